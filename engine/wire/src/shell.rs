//! Quotes names for the commands that messages advise, so that a pasted command acts on exactly these names.
//!
//! `ci/tidy` checks that messages use these functions.

use std::fmt::{Display, Write};
use std::path::Path;

/// The characters that make a path a pattern for the command line.
pub const WILDCARDS: [char; 2] = ['*', '?'];

/// Returns `value` as one word of a shell, in quotes if it needs them.
///
/// Characters that would not survive being shown and copied are escaped within `$'…'` (POSIX.1-2024): unprintable ones,
/// white space other than single spaces, and the backtick, which ends a command in a message.
pub fn shell_word(value: &(impl Display + ?Sized)) -> String {
    quote(value.to_string().as_bytes())
}

/// Returns a path or a name as an operand of a `citius` command, which then takes it neither as a pattern nor as a flag.
pub fn shell_operand(value: &(impl Display + ?Sized)) -> String {
    let text = value.to_string();
    let literal = if text.contains(WILDCARDS) { "--literal " } else { "" };
    let end_of_flags = if text.starts_with('-') { "-- " } else { "" };
    format!("{literal}{end_of_flags}{}", shell_word(&text))
}

/// Returns a path of this machine as one word of a shell, which no command takes as a flag.
pub fn shell_file(path: impl AsRef<Path>) -> String {
    let bytes = path.as_ref().as_os_str().as_encoded_bytes();
    if bytes.starts_with(b"-") { quote(&[b"./", bytes].concat()) } else { quote(bytes) }
}

/// Whether a character is a control character, or has no shape of its own but changes or hides others: Unicode's general
/// category Cf (format), line and paragraph separators, and blank fillers. Joiners (U+200C, U+200D) and variation
/// selectors do not count, because Persian, Indic scripts and emoji need them.
pub fn is_unprintable(c: char) -> bool {
    c.is_control()
        || matches!(c,
        '\u{ad}' | '\u{34f}' | '\u{600}'..='\u{605}' | '\u{61c}' | '\u{6dd}' | '\u{70f}' | '\u{115f}' | '\u{1160}'
        | '\u{180e}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}'
        | '\u{3164}' | '\u{feff}' | '\u{ffa0}' | '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

fn quote(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if is_plain_word(text) => text.to_owned(),
        Ok(text) if !text.contains(needs_escape) && !text.contains("  ") => {
            format!("'{}'", text.replace('\'', r"'\''"))
        }
        _ => with_escapes(bytes),
    }
}

/// Whether a shell takes the text as one word, and as it is.
pub fn is_plain_word(text: &str) -> bool {
    // Shells expand `{a..z}`, and zsh also `=name`.
    let is_expanded = text.starts_with('=') || (text.contains('{') && text.contains(".."));
    let is_ordinary = |c: char| (c.is_alphanumeric() && !is_unprintable(c)) || "-_./:=@+{}".contains(c);
    !text.is_empty() && !is_expanded && text.chars().all(is_ordinary)
}

fn needs_escape(c: char) -> bool {
    is_unprintable(c) || c == '`' || (c.is_whitespace() && c != ' ')
}

/// Quotes are escaped in octal too, so that a shell without `$'…'` still sees one word.
fn with_escapes(bytes: &[u8]) -> String {
    let escape = |word: &mut String, bytes: &[u8]| bytes.iter().for_each(|byte| _ = write!(word, "\\{byte:03o}"));
    let mut word = "$'".to_owned();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if needs_escape(c) || c == '\'' || c == '\\' || (c == ' ' && word.ends_with(' ')) {
                escape(&mut word, c.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                word.push(c);
            }
        }
        escape(&mut word, chunk.invalid());
    }
    word + "'"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_only_as_far_as_they_need() {
        for (text, word) in [
            ("s3://bucket/día=1/{input}", "s3://bucket/día=1/{input}"),
            ("", "''"),
            ("/it's $HOME", r"'/it'\''s $HOME'"),
            ("/{a..c}", "'/{a..c}'"),
            ("~", "'~'"),
            ("/a\n1'`\\", r"$'/a\0121\047\140\134'"),
            ("/a  b", r"$'/a \040b'"),
            ("/\u{202e}", r"$'/\342\200\256'"),
        ] {
            assert_eq!(shell_word(text), word);
        }
        assert_eq!(quote(b"/\xff"), r"$'/\377'");
    }

    #[test]
    fn names_are_neither_patterns_nor_flags() {
        assert_eq!(["/a", "/a*", "-r"].map(shell_operand), ["/a", "--literal '/a*'", "-- -r"]);
        assert_eq!(["home", "-home"].map(shell_file), ["home", "./-home"]);
    }
}
