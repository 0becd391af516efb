//! Escapes the segments of object keys (the parts between slashes) that are not valid file names.
//!
//! Every escaped name contains a control character. Citius writes no key with one, so escaped names never collide with
//! ordinary names. With `→` for a tab, the rules are:
//!
//! - The empty segment, `.` and `..` become `→`, `.→` and `..→`.
//! - A character below 0x20 becomes `→` and two hexadecimal digits, as in `a→0Ab`. DEL stays unchanged.
//! - A segment too long for a file name becomes its *head* (about the first 224 bytes), `→~`, and a digest of the whole
//!   segment.
//! - A directory that has the same name as an object gets `→` appended.
//!
//! Escaping preserves the sort order, except among segments with the same head. A listing can therefore still be
//! streamed, and resumed at any name.

use std::{borrow::Cow, fmt::Write};

use ring::digest::{SHA256, digest};

use citius_understore::COMPONENT_BYTES_MAX;

/// The escape character. A tab is valid in XML, is harmless on a terminal, and sorts before all printable characters.
const ESCAPE: char = '\t';
const DIGEST_MARK: &str = "\t~";
const DIGEST_BYTES: usize = 12;
/// A segment that is too long is shortened to its *head*: the shortest prefix whose escaped form has at least this many
/// bytes.
const HEAD_BYTES_MIN: usize = 224;

const _: () = assert!(HEAD_BYTES_MIN + 3 + DIGEST_MARK.len() + 2 * DIGEST_BYTES < COMPONENT_BYTES_MAX);

/// The result of unescaping a file name: one slash-separated segment of an object key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Segment {
    Whole(String),
    /// Only the start of a segment that was too long for a file name. The rest must be found by listing its directory.
    Head(String),
}

/// Whether a name or path contains a control character, as every escaped name does.
pub(super) fn is_escaped(text: &str) -> bool {
    text.bytes().any(|byte| byte.is_ascii_control())
}

/// Whether a key segment is empty, `.` or `..`, and so cannot be used as a file name.
pub(super) fn is_empty_or_dots(segment: &str) -> bool {
    matches!(segment, "" | "." | "..")
}

/// Converts a segment of a key to a valid file name.
pub(super) fn escape(segment: &str) -> Cow<'_, str> {
    if is_empty_or_dots(segment) {
        return format!("{segment}{ESCAPE}").into();
    }
    let name = escape_controls(segment);
    let Some(head) = head_of(segment).filter(|_| name.len() > COMPONENT_BYTES_MAX) else { return name };
    let mut name = escape_controls(head).into_owned() + DIGEST_MARK;
    for byte in &digest(&SHA256, segment.as_bytes()).as_ref()[..DIGEST_BYTES] {
        write!(name, "{byte:02x}").expect("writing to a String cannot fail");
    }
    name.into()
}

/// The escaped name of a directory that is hidden by an object with the same name.
pub(super) fn escape_hidden(segment: &str) -> String {
    format!("{}{ESCAPE}", escape(segment))
}

/// Reverses `escape_hidden`, which escapes the name of a directory if an object has the same name. Returns that
/// object's name, or `None` if `name` was not escaped in this way.
pub(super) fn hiding_name(name: &str) -> Option<&str> {
    name.strip_suffix(ESCAPE).filter(|rest| !is_empty_or_dots(rest))
}

/// Reverses [`escape`]. Returns `None` for a name that it cannot have produced.
pub(super) fn unescape(name: &str) -> Option<Segment> {
    if let Some((head, digits)) = name.rsplit_once(DIGEST_MARK) {
        let segment = unescape_controls(head)?;
        let is_canonical = head_of(&segment) == Some(&segment) && escape_controls(&segment) == head;
        return (is_canonical && digits.len() == 2 * DIGEST_BYTES).then_some(Segment::Head(segment));
    }
    let segment = match name.strip_suffix(ESCAPE) {
        Some(dots) => dots.to_owned(),
        None => unescape_controls(name)?,
    };
    (escape(&segment) == name).then_some(Segment::Whole(segment))
}

/// Returns the *head* of a key segment: the prefix that is kept if the segment is shortened to fit a file name. `None`
/// if the segment is shorter than a head. No head is a prefix of another head.
pub(super) fn head_of(segment: &str) -> Option<&str> {
    let mut escaped_bytes = 0;
    segment.char_indices().find_map(|(at, character)| {
        escaped_bytes += if character < ' ' { 3 } else { character.len_utf8() };
        (escaped_bytes >= HEAD_BYTES_MIN).then(|| &segment[..at + character.len_utf8()])
    })
}

/// The segment after which a listing must start to find all names that follow `name`. It is empty if the listing must
/// start at the first key.
pub(super) fn segment_before(name: &str) -> &str {
    let plain = name.split(|character| character < ' ').next().unwrap_or_default();
    if is_empty_or_dots(plain) { "" } else { head_of(plain).unwrap_or(plain) }
}

fn escape_controls(segment: &str) -> Cow<'_, str> {
    if !is_escaped(segment) {
        return segment.into();
    }
    let mut name = String::new();
    for character in segment.chars() {
        match character < ' ' {
            true => write!(name, "{ESCAPE}{:02X}", character as u8).expect("writing to a String cannot fail"),
            false => name.push(character),
        }
    }
    name.into()
}

fn unescape_controls(name: &str) -> Option<String> {
    let mut pieces = name.split(ESCAPE);
    let mut segment = pieces.next()?.to_owned();
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2)?;
        segment.push(u8::from_str_radix(digits, 16).ok()?.into());
        segment.push_str(rest);
    }
    Some(segment)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use citius_understore::check_component;

    const SEGMENT: &str = "(x{220,222}|x{250})?[\\x00\\t\\n\\x7f .0A~ü]{0,6}";

    proptest! {
        #[test]
        fn names_are_valid_and_lead_back_to_their_segments(segment in SEGMENT) {
            let name = escape(&segment);
            prop_assert_eq!(check_component(&name), Ok(()));
            let is_ordinary = check_component(&segment).is_ok() && !is_escaped(&segment);
            prop_assert_eq!(is_escaped(&name), !is_ordinary);
            prop_assert!(!is_ordinary || name == segment);
            match unescape(&name) {
                Some(Segment::Head(head)) => prop_assert_eq!(head_of(&segment), Some(head.as_str())),
                other => prop_assert_eq!(other, Some(Segment::Whole(segment.clone()))),
            }
            let hidden = escape_hidden(&segment);
            prop_assert_eq!((hiding_name(&name), hiding_name(&hidden)), (None, Some(&*name)));
        }

        #[test]
        fn each_segment_has_only_one_name(name in "[\\t\\n.0Aa+]{1,6}") {
            if let Some(Segment::Whole(segment)) = unescape(&name) {
                prop_assert_eq!(escape(&segment), name.as_str());
            }
        }

        #[test]
        fn order_is_kept_except_within_a_head(first in SEGMENT, second in SEGMENT) {
            if first < second && (head_of(&first).is_none() || head_of(&first) != head_of(&second)) {
                prop_assert!(escape_hidden(&first).as_str() < &*escape(&second));
            }
            if escape(&first) < escape(&second) {
                let name = escape(&first);
                let start = segment_before(&name);
                prop_assert!(start.is_empty() || start < second.as_str());
            }
        }
    }

    /// The escaped names must not change, because users write them into scripts.
    #[test]
    fn names_are_as_documented() {
        for (segment, name) in [("", "\t"), (".", ".\t"), ("..", "..\t"), ("a\nb\t", "a\t0Ab\t09"), ("\x7f", "\x7f")] {
            assert_eq!(escape(segment), name);
        }
        assert_eq!(escape(&"x".repeat(256)), "x".repeat(224) + "\t~85e62acd750c4eb56b7b6a1d");
    }
}
