//! Paths of the namespace. A [`NamespacePath`] is always absolute, normalized and within the length limits.
//!
//! `.` and `..` are resolved lexically when a path is parsed, so no code that takes a `NamespacePath` can be led out of
//! a mount by dots. Names are UTF-8, have at most 255 bytes each, and contain neither `/` nor NUL.

use crate::status::{Failure, Status};
use core::fmt;

/// The longest path, in bytes.
pub const PATH_BYTES_MAX: usize = 4096;
/// The longest name, in bytes.
pub const NAME_BYTES_MAX: usize = 255;
/// The name of a success marker, as Hadoop, Spark and Flink write it.
pub const SUCCESS_MARKER: &str = "_SUCCESS";
/// The most characters of an invalid path or name that an error message quotes.
const QUOTED_CHARS_MAX: usize = 80;

/// An absolute, normalized path: `/`, or `/a/b` without a slash at its end.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NamespacePath(String);

impl NamespacePath {
    /// The path `/`.
    pub fn root() -> Self {
        Self("/".to_owned())
    }

    /// Parses and normalizes a path. Repeated slashes count as one, and a slash at the end is removed.
    ///
    /// # Errors
    /// `InvalidArgument` if it is not absolute; `InvalidName` if a name contains NUL, or a name or the path is too
    /// long; `EscapesMount` if `..` leads above `/`.
    pub fn parse(text: &str) -> Result<Self, Failure> {
        if !text.starts_with('/') {
            return Err(Failure::invalid(format!("{} is not a namespace path: it must start with /", Quoted(text))));
        }
        let path = if is_plain(text) { text.to_owned() } else { normalize(text)? };
        if path.len() > PATH_BYTES_MAX {
            return Err(Failure::name_too_long(format!(
                "the path has {} bytes, at most {PATH_BYTES_MAX} are allowed",
                path.len()
            )));
        }
        Ok(Self(path))
    }

    /// Becomes `text`, in the memory that it has, if a quick check shows that `text` is valid and normalized. Returns
    /// whether it did; otherwise use [`NamespacePath::parse`].
    #[inline]
    pub fn try_assign(&mut self, text: &str) -> bool {
        let is_plain = text.starts_with('/') && is_plain(text);
        if is_plain {
            self.0.clear();
            self.0.push_str(text);
        }
        is_plain
    }

    /// The round in which a copy of many files writes the one at `path`: 0, or a higher number for a success marker. A round
    /// begins only when all files of the lower ones have succeeded, so a marker never vouches for a part of its directory.
    /// That directory includes the markers below it, which therefore come earlier.
    pub fn copy_round(path: &str) -> usize {
        let mut names = path.rsplit('/');
        if names.next() == Some(SUCCESS_MARKER) { usize::MAX - names.count() } else { 0 }
    }

    /// The path as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Converts the path into text.
    pub fn into_string(self) -> String {
        self.0
    }

    /// Whether it is `/`.
    pub fn is_root(&self) -> bool {
        self.0.len() == 1
    }

    /// The directory that contains it; `None` for `/`.
    pub fn parent(&self) -> Option<Self> {
        self.parent_str().map(|parent| Self(parent.to_owned()))
    }

    /// As [`NamespacePath::parent`], without allocating.
    pub fn parent_str(&self) -> Option<&str> {
        self.split().map(|(parent, _)| if parent.is_empty() { "/" } else { parent })
    }

    /// Its last name; `None` for `/`.
    pub fn name(&self) -> Option<&str> {
        self.split().map(|(_, name)| name)
    }

    /// The path of a child.
    ///
    /// # Errors
    /// `InvalidName` if `name` is not a valid name, or the path would be too long.
    pub fn join(&self, name: &str) -> Result<Self, Failure> {
        if name.is_empty() || name == "." || name == ".." || name.contains('/') {
            return Err(Failure::new(Status::InvalidName, format!("{} is not a valid file name", Quoted(name))));
        }
        Self::parse(&format!("{}/{name}", self.prefix()))
    }

    /// Its names, from the root down.
    pub fn names(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.0.split('/').filter(|name| !name.is_empty())
    }

    /// Whether it is `base` or a descendant of `base`.
    pub fn is_under(&self, base: &Self) -> bool {
        self.0.strip_prefix(base.prefix()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// The rest of the path after `base`, without a leading slash; `None` if it is not under `base`. For a mount at
    /// `base`, this is the path in the under-store.
    pub fn relative_to(&self, base: &Self) -> Option<&str> {
        let rest = self.0.strip_prefix(base.prefix())?;
        match rest.strip_prefix('/') {
            Some(relative) => Some(relative),
            None => rest.is_empty().then_some(""),
        }
    }

    /// The text before `/name` in the path of a child: empty for `/`.
    fn prefix(&self) -> &str {
        if self.is_root() { "" } else { &self.0 }
    }

    fn split(&self) -> Option<(&str, &str)> {
        if self.is_root() { None } else { self.0.rsplit_once('/') }
    }
}

/// Quotes text in an error message: escaped, and only its beginning, because it is untrusted and may be of any length.
struct Quoted<'a>(&'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.char_indices().nth(QUOTED_CHARS_MAX) {
            Some((cut, _)) => write!(f, "{:?}…", &self.0[..cut]),
            None => write!(f, "{:?}", self.0),
        }
    }
}

/// Whether an absolute path is short and has no NUL, no empty name and no name that starts with a dot. [`normalize`]
/// would return it unchanged. This is true of nearly all paths, and is checked for 16 bytes at a time.
fn is_plain(text: &str) -> bool {
    const STEP: usize = 16;
    let bytes = text.as_bytes();
    if bytes.len() > NAME_BYTES_MAX || text.ends_with('/') {
        return false;
    }
    match bytes.last_chunk::<{ STEP + 1 }>() {
        Some(last) => {
            !has_unusual_pair(last)
                && !(0..(bytes.len() - 1) / STEP).any(|i| has_unusual_pair(&bytes[i * STEP..][..=STEP]))
        }
        None => !has_unusual_pair(bytes),
    }
}

/// The loop has no branch, so the compiler vectorises it.
#[inline(always)]
fn has_unusual_pair(bytes: &[u8]) -> bool {
    let is_unusual = |(before, byte): (&u8, &u8)| (*byte == 0) | (*before == b'/') & matches!(byte, b'/' | b'.');
    bytes.iter().zip(&bytes[1..]).fold(false, |found, pair| found | is_unusual(pair))
}

/// Removes empty names, `.` and `..` from an absolute path, and checks the remaining names.
fn normalize(text: &str) -> Result<String, Failure> {
    let mut path = String::with_capacity(text.len());
    for name in text.split('/') {
        match name {
            "" | "." => {}
            ".." => {
                let parent = path.rfind('/').ok_or_else(|| {
                    Failure::new(Status::EscapesMount, format!("{} leads above /: it has too many `..`", Quoted(text)))
                })?;
                path.truncate(parent);
            }
            _ => {
                check_name(name)?;
                path.push('/');
                path.push_str(name);
            }
        }
    }
    if path.is_empty() {
        path.push('/');
    }
    Ok(path)
}

/// Checks the length and the characters of one name.
fn check_name(name: &str) -> Result<(), Failure> {
    if name.len() > NAME_BYTES_MAX {
        return Err(Failure::name_too_long(format!(
            "a file name has {} bytes, at most {NAME_BYTES_MAX} are allowed: {}",
            name.len(),
            Quoted(name)
        )));
    }
    if name.contains('\0') {
        return Err(Failure::new(Status::InvalidName, "a file name contains a NUL byte"));
    }
    Ok(())
}

impl fmt::Display for NamespacePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for NamespacePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_are_copied_last_and_the_deepest_first() {
        let mut paths = ["_SUCCESS", "/t/_SUCCESS", "/t/a/_SUCCESS", "/t/_SUCCESS/part", "/t/NO_SUCCESS"];
        paths.sort_by_key(|path| NamespacePath::copy_round(path));
        assert_eq!(paths, ["/t/_SUCCESS/part", "/t/NO_SUCCESS", "/t/a/_SUCCESS", "/t/_SUCCESS", "_SUCCESS"]);
    }
    use proptest::prelude::*;

    fn path(text: &str) -> NamespacePath {
        NamespacePath::parse(text).unwrap()
    }

    #[test]
    fn normalizes_dots_and_slashes() {
        for (text, expected) in [
            ("/", "/"),
            ("//", "/"),
            ("/a/", "/a"),
            ("/a//b/./c", "/a/b/c"),
            ("/a/../b", "/b"),
            ("/a/b/../..", "/"),
            ("/ ü%#+/?", "/ ü%#+/?"),
        ] {
            assert_eq!(path(text).as_str(), expected, "{text}");
        }
    }

    #[test]
    fn invalid_paths_have_the_right_status() {
        let status = |text: &str| NamespacePath::parse(text).unwrap_err().status;
        assert_eq!(status("a"), Status::InvalidArgument);
        assert_eq!(status(""), Status::InvalidArgument);
        assert_eq!(status("/.."), Status::EscapesMount);
        assert_eq!(status("/a/../../b"), Status::EscapesMount);
        assert_eq!(status("/a\0"), Status::InvalidName);
        assert_eq!(status(&format!("/{}", "n".repeat(256))), Status::InvalidName);
        assert_eq!(status(&"/n".repeat(2049)), Status::InvalidName);
        assert!(NamespacePath::parse(&format!("/{}", "n".repeat(255))).is_ok());
        assert!(NamespacePath::parse(&"/n".repeat(2048)).is_ok());
    }

    #[test]
    fn errors_quote_only_the_beginning() {
        for text in [format!("x{}", "\u{1}".repeat(1 << 20)), format!("/../{}", "ü".repeat(1 << 20))] {
            let error = NamespacePath::parse(&text).unwrap_err();
            assert!(error.message.len() < 1_000, "{} bytes", error.message.len());
        }
        assert_eq!(
            NamespacePath::parse("a\n").unwrap_err().message,
            "\"a\\n\" is not a namespace path: it must start with /"
        );
    }

    #[test]
    fn parent_name_and_relative_path() {
        let p = path("/data/a/b");
        assert_eq!(p.parent(), Some(path("/data/a")));
        assert_eq!(p.name(), Some("b"));
        assert_eq!(path("/x").parent(), Some(NamespacePath::root()));
        assert_eq!(NamespacePath::root().parent(), None);
        assert_eq!(p.relative_to(&path("/data")), Some("a/b"));
        assert_eq!(p.relative_to(&NamespacePath::root()), Some("data/a/b"));
        assert_eq!(p.relative_to(&p), Some(""));
        assert_eq!(p.relative_to(&path("/dat")), None);
        assert!(p.is_under(&path("/data")) && !path("/database").is_under(&path("/data")));
    }

    proptest! {
        #[test]
        fn parsing_is_idempotent_and_never_leaves_dots(text in "(/|\\.|[a-c]|ü){0,24}") {
            if let Ok(parsed) = NamespacePath::parse(&format!("/{text}")) {
                prop_assert_eq!(&NamespacePath::parse(parsed.as_str()).unwrap(), &parsed);
                prop_assert!(parsed.names().all(|name| name != "." && name != ".."));
            }
        }

        /// The quick check accepts no path that `normalize` would change or refuse.
        #[test]
        fn normalize_keeps_normalized_paths(text in "(/|\\.|[a-c]|ü|\0|e{1,40}|[d]{255}){0,12}") {
            let text = format!("/{text}");
            if is_plain(&text) {
                prop_assert_eq!(normalize(&text).ok(), Some(text));
            }
        }
    }
}
