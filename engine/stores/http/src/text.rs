//! Encodes and parses parts of URLs and headers.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Encodes everything except the unreserved characters of RFC 3986, as signatures require.
pub const STRICT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// Like [`STRICT`], but keeps slashes.
pub const STRICT_PATH: &AsciiSet = &STRICT.remove(b'/');

/// Percent-encodes a path, except its slashes.
pub fn encode_path(path: &str) -> String {
    utf8_percent_encode(path, STRICT_PATH).to_string()
}

/// Whether a path contains `.` or `..` as a segment. URLs cannot express that, because servers and proxies replace
/// `a/../b` by `b`.
pub fn has_dot_segments(path: &str) -> bool {
    path.split('/').any(|component| matches!(component, "." | ".."))
}

/// Whether the value switches an option on.
pub fn is_true(value: &str) -> bool {
    matches!(value.to_ascii_lowercase().as_str(), "true" | "1" | "yes" | "on" | "y" | "t")
}

/// Whether the value switches an option off, so that it contains no key and no server name.
pub fn is_false(value: &str) -> bool {
    matches!(value.to_ascii_lowercase().as_str(), "false" | "0" | "no" | "off" | "n" | "f")
}

/// Formats an error and its causes in one line.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let cause = error.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
        source = error.source();
    }
    text
}

/// Parses an RFC 3339 time to milliseconds since 1970. Returns zero if it is invalid.
pub fn rfc3339_ms(text: &str) -> i64 {
    chrono::DateTime::parse_from_rfc3339(text).map_or(0, |time| time.timestamp_millis())
}

/// Parses an HTTP date to milliseconds since 1970. Returns zero if it is invalid.
pub fn http_time_ms(text: &str) -> i64 {
    chrono::DateTime::parse_from_rfc2822(text).map_or(0, |time| time.timestamp_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_paths_except_slashes() {
        assert_eq!(encode_path("a b/ü+%#?"), "a%20b/%C3%BC%2B%25%23%3F");
    }

    #[test]
    fn invalid_times_are_zero() {
        assert_eq!(http_time_ms("Wed, 21 Oct 2015 07:28:00 GMT"), 1_445_412_480_000);
        assert_eq!(rfc3339_ms("2015-10-21T07:28:00.5Z"), 1_445_412_480_500);
        assert_eq!((http_time_ms("soon"), rfc3339_ms("")), (0, 0));
    }
}
