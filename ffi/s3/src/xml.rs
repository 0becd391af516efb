//! Keeps names intact in XML. The serializer of s3s refuses most control characters, and writes the others as they are: a
//! parser then turns a carriage return into a line feed.

use http::header;
use s3s::HttpResponse;
use std::fmt::Write as _;

/// Stands for the `&` of a character reference, which s3s would escape. XML lacks this character.
const REFERENCE: char = '\u{ffff}';

/// Whether a parser would change or refuse a character that is written as it is.
fn needs_reference(character: char) -> bool {
    character.is_control() && !matches!(character, '\t' | '\n')
        || matches!(character, '\u{2028}' | '\u{fffe}' | '\u{ffff}')
}

/// Whether XML 1.0 has a character, at least as a reference.
pub(crate) fn is_allowed(character: char) -> bool {
    !matches!(character, '\0'..='\u{8}' | '\u{b}' | '\u{c}' | '\u{e}'..='\u{1f}' | '\u{fffe}' | '\u{ffff}')
}

/// Prepares a key or a tag for a document, so that [`escape`] can write the characters that XML 1.0 lacks.
pub(crate) fn text(plain: &str) -> String {
    let mut text = String::with_capacity(plain.len());
    for character in plain.chars() {
        match is_allowed(character) {
            true => text.push(character),
            false => text += &format!("{REFERENCE}#x{:x};", u32::from(character)),
        }
    }
    text
}

/// Writes special characters in a document of s3s as references, as S3 does. A strict parser refuses those that XML 1.0
/// lacks, and its client then asks for `encoding-type=url`. An error has only messages, and so shows `\u{ffff}`.
pub(crate) fn escape(mut response: HttpResponse) -> HttpResponse {
    // Only the content of an object comes with this header.
    let is_document = !response.headers().contains_key(header::ACCEPT_RANGES);
    let Some(body) = is_document.then(|| response.body().bytes()).flatten() else { return response };
    let Some(text) = str::from_utf8(&body).ok().filter(|text| text.contains(needs_reference)) else { return response };
    let is_error = !response.status().is_success();
    let mut escaped = String::with_capacity(text.len());
    for (at, character) in text.char_indices() {
        let written = match character {
            _ if !needs_reference(character) => escaped.write_char(character),
            _ if is_error && !is_allowed(character) => write!(escaped, "{}", character.escape_unicode()),
            REFERENCE if text[at + REFERENCE.len_utf8()..].starts_with("#x") => escaped.write_char('&'),
            _ => write!(escaped, "&#x{:x};", u32::from(character)),
        };
        written.expect("a string takes any text");
    }
    *response.body_mut() = escaped.into();
    response
}

/// Returns a key for an answer that only repeats the request's. It is left out if clients could not parse it.
pub(crate) fn repeated(key: String) -> Option<String> {
    key.chars().all(is_allowed).then_some(key)
}
