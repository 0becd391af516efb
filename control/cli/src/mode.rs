//! Permission bits: the notation of chmod(1), and that of `ls -l`.

use citius_client::{EntryKind, FileInfo};
use std::str::FromStr;

const ALL_BITS: u32 = 0o7777;
const EXECUTE_BITS: u32 = 0o111;

/// An octal mode such as `640`, or symbolic changes such as `u+x,go-w`. There is no umask, so `+w` means `a+w`.
#[derive(Clone, Debug)]
pub(crate) struct ModeChange(Vec<Step>);

#[derive(Clone, Debug)]
struct Step {
    /// The mode bits of the classes (user, group, others) that this step changes.
    mask: u32,
    /// `+`, `-` or `=`.
    operator: char,
    permissions: Permissions,
}

#[derive(Clone, Debug)]
enum Permissions {
    Bits(u32),
    /// A permission list with `X`: these bits, plus execute if the path is a directory or already has an execute bit.
    BitsAndSearch(u32),
    /// Copies the `rwx` bits of the user, the group or others, as in `g=u`. Holds their bit offset in the mode.
    OfClass(u32),
}

/// Returns the mode of a path. The master names none for a directory with 755, or a file with 644, that has no attributes.
pub(crate) fn mode_of(info: &FileInfo) -> u32 {
    let default = if info.kind == EntryKind::Directory { 0o755 } else { 0o644 };
    info.attributes.as_ref().and_then(|attributes| attributes.mode).map_or(default, |mode| mode & 0o7777)
}

/// Formats a mode as `ls -l` does, such as `drwxr-xr-t`.
pub(crate) fn format_mode(mode: u32, kind: EntryKind) -> String {
    let mut text = String::from(if kind == EntryKind::Directory { 'd' } else { '-' });
    for (shift, special_bit, special) in [(6, 0o4000, 's'), (3, 0o2000, 's'), (0, 0o1000, 't')] {
        let has = |bit: u32| (mode >> shift) & bit != 0;
        text.push(if has(4) { 'r' } else { '-' });
        text.push(if has(2) { 'w' } else { '-' });
        text.push(match (mode & special_bit != 0, has(1)) {
            (true, true) => special,
            (true, false) => special.to_ascii_uppercase(),
            (false, true) => 'x',
            (false, false) => '-',
        });
    }
    text
}

impl ModeChange {
    /// The mode after this change.
    pub(crate) fn apply(&self, mode: u32, kind: EntryKind) -> u32 {
        self.0.iter().fold(mode, |mode, Step { mask, operator, permissions }| {
            let can_search = kind == EntryKind::Directory || mode & EXECUTE_BITS != 0;
            let bits = match *permissions {
                Permissions::BitsAndSearch(bits) if can_search => bits | EXECUTE_BITS,
                Permissions::Bits(bits) | Permissions::BitsAndSearch(bits) => bits,
                Permissions::OfClass(shift) => ((mode >> shift) & 0o7) * 0o111,
            } & mask;
            match operator {
                '+' => mode | bits,
                '-' => mode & !bits,
                _ => (mode & !mask) | bits,
            }
        })
    }
}

impl FromStr for ModeChange {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let steps = if text.starts_with(|first: char| first.is_ascii_digit()) {
            let bits = u32::from_str_radix(text, 8).ok().filter(|bits| *bits <= ALL_BITS);
            bits.map(|bits| vec![Step { mask: ALL_BITS, operator: '=', permissions: Permissions::Bits(bits) }])
        } else {
            text.split(',').map(parse_clause).collect::<Option<Vec<_>>>().map(|clauses| clauses.concat())
        };
        steps.map(Self).ok_or("expected an octal mode such as 640, or changes such as u+x,go-w")
    }
}

/// Parses one clause of a symbolic mode, such as `go-w+r`.
fn parse_clause(text: &str) -> Option<Vec<Step>> {
    const OPERATORS: [char; 3] = ['+', '-', '='];
    let mut pieces = text.split(OPERATORS);
    let classes = bits_of(pieces.next()?, &[('u', 0o4700), ('g', 0o2070), ('o', 0o1007), ('a', ALL_BITS)])?;
    let mask = if classes == 0 { ALL_BITS } else { classes };
    let step = |(operator, letters): (char, &str)| {
        let bits = bits_of(
            letters,
            &[('r', 0o444), ('w', 0o222), ('x', EXECUTE_BITS), ('X', 0), ('s', 0o6000), ('t', 0o1000)],
        );
        let permissions = match letters {
            "u" => Permissions::OfClass(6),
            "g" => Permissions::OfClass(3),
            "o" => Permissions::OfClass(0),
            _ if letters.contains('X') => Permissions::BitsAndSearch(bits?),
            _ => Permissions::Bits(bits?),
        };
        Some(Step { mask, operator, permissions })
    };
    let operators = text.chars().filter(|character| OPERATORS.contains(character));
    operators.zip(pieces).map(step).collect::<Option<Vec<_>>>().filter(|steps| !steps.is_empty())
}

fn bits_of(letters: &str, table: &[(char, u32)]) -> Option<u32> {
    letters.chars().try_fold(0, |bits, letter| Some(bits | table.iter().find(|(known, _)| *known == letter)?.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_modes_as_chmod_does() {
        for (text, before, file, directory) in [
            ("0640", 0o777, "-rw-r-----", "drw-r-----"),
            ("u+x,go-w", 0o666, "-rwxr--r--", "drwxr--r--"),
            ("a=rX", 0o600, "-r--r--r--", "dr-xr-xr-x"),
            ("go+X", 0o700, "-rwx--x--x", "drwx--x--x"),
            ("g=u-w,o=", 0o707, "-rwxr-x---", "drwxr-x---"),
            ("ug+s,+t", 0o700, "-rws--S--T", "drws--S--T"),
            ("-w", 0o666, "-r--r--r--", "dr--r--r--"),
        ] {
            let after = |kind| format_mode(text.parse::<ModeChange>().unwrap().apply(before, kind), kind);
            assert_eq!([EntryKind::File, EntryKind::Directory].map(after), [file, directory], "{text}");
        }
        for text in ["", "u", "8", "10000", "u+q", "z+r", "u+r,", "u=go"] {
            assert!(text.parse::<ModeChange>().is_err(), "{text}");
        }
    }
}
