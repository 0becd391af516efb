//! Expands the wildcards `*`, `?` and `**` in Citius paths.
//!
//! A path component is taken literally if an entry of exactly that name exists and no earlier component was expanded.
//! So the path of an existing file never matches other files, even if it contains wildcard characters.

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::print_warnings;
use citius_client::raw::wire::WILDCARDS;
use citius_client::{Client, EntryKind, Error, Status, WalkError};
use glob::Pattern;
use std::collections::BTreeSet;

/// The most paths that one pattern may stand for.
const MATCHES_MAX: usize = 1_000_000;

/// Selects which matches of a pattern a command receives.
#[derive(Clone, Copy)]
pub(super) enum Matches<'a> {
    All,
    /// Only matches that are not below another match. This is for commands that work on whole trees.
    Outermost,
    /// Only matches among the paths that this function returns, such as all paths that have a certain setting.
    Among(&'a dyn Fn() -> Result<Vec<String>, Error>),
}

/// The part of a pattern between two slashes.
#[derive(Debug, PartialEq)]
enum Part {
    Name(String),
    /// A pattern, after the text with which all its matches begin.
    Names(String, Pattern),
    /// `**`: any number of directories; at the end, everything below.
    AnyDepth,
}

struct Search<'a> {
    client: &'a Client,
    global: &'a GlobalArgs,
    is_for_directories: bool,
    found: BTreeSet<String>,
}

impl Matches<'_> {
    pub(super) fn for_command(is_recursive: bool) -> Self {
        if is_recursive { Self::Outermost } else { Self::All }
    }
}

/// Replaces each wildcard pattern by its sorted matches. Other paths are passed through, and need not exist.
///
/// # Errors
/// `NotFound` if a pattern matches nothing. The command then fails before it acts on any path.
pub(super) fn expand<'a>(
    client: &Client,
    global: &GlobalArgs,
    texts: impl IntoIterator<Item = &'a String>,
    matches: Matches<'_>,
) -> Result<Vec<String>, CliError> {
    let mut paths = Vec::new();
    for text in texts {
        if global.literal || !text.starts_with('/') || !text.contains(WILDCARDS) {
            paths.push(text.clone());
        } else {
            paths.extend(expand_one(client, global, text, matches)?);
        }
    }
    Ok(paths)
}

fn expand_one(client: &Client, global: &GlobalArgs, text: &str, matches: Matches<'_>) -> Result<Vec<String>, CliError> {
    let mut top = String::new();
    let mut parts = Vec::new();
    for name in text.split('/').filter(|name| !name.is_empty()) {
        let as_written = format!("{top}/{name}");
        match Part::parse(name) {
            _ if parts.is_empty() && name.contains(WILDCARDS) && is_name(client, &as_written)? => top = as_written,
            Part::Name(name) if parts.is_empty() => top = format!("{top}/{name}"),
            Part::AnyDepth if parts.last() == Some(&Part::AnyDepth) => {}
            part => parts.push(part),
        }
    }
    if parts.is_empty() {
        return Ok(vec![top]);
    }
    let mut search = Search { client, global, is_for_directories: text.ends_with('/'), found: BTreeSet::new() };
    search.visit(&top, EntryKind::Directory, &parts)?;
    let found = search.found;
    let is_outermost = |path: &&String| !path.match_indices('/').any(|(end, _)| found.contains(&path[..end]));
    let (paths, which): (Vec<_>, _) = match matches {
        Matches::All => (found.into_iter().collect(), ""),
        Matches::Outermost => (found.iter().filter(is_outermost).cloned().collect(), ""),
        Matches::Among(list) => {
            (list()?.into_iter().filter(|path| found.contains(path)).collect(), " with this setting")
        }
    };
    if paths.is_empty() {
        let message = format!("no path{which} in the namespace matches {text}; if it is not a pattern, add --literal");
        return Err(CliError::from_status(Status::NotFound, message));
    }
    Ok(paths)
}

impl Part {
    /// Parses one path component of a pattern. A backslash escapes only wildcards, and brackets are always literal.
    fn parse(text: &str) -> Self {
        if text == "**" {
            return Self::AnyDepth;
        }
        let mut name = String::new();
        let mut pattern = String::new();
        let mut prefix = None;
        let mut characters = text.chars().peekable();
        while let Some(character) = characters.next() {
            if WILDCARDS.contains(&character) {
                prefix.get_or_insert_with(|| name.clone());
                if character == '?' || characters.peek() != Some(&'*') {
                    pattern.push(character);
                }
            } else {
                let literal =
                    characters.next_if(|next| character == '\\' && WILDCARDS.contains(next)).unwrap_or(character);
                name.push(literal);
                pattern.push_str(&Pattern::escape(&literal.to_string()));
            }
        }
        prefix.map_or(Self::Name(name), |prefix| {
            Self::Names(prefix, Pattern::new(&pattern).expect("all else is escaped"))
        })
    }
}

impl Search<'_> {
    /// Collects the paths below the existing `path` that match `parts`, the remaining components of the pattern. For
    /// the root directory, `path` is empty.
    fn visit(&mut self, path: &str, kind: EntryKind, parts: &[Part]) -> Result<(), CliError> {
        let Some((part, rest)) = parts.split_first() else { return self.add(path, kind) };
        match part {
            _ if kind != EntryKind::Directory => {}
            Part::Name(name) => {
                let child = format!("{path}/{name}");
                if let Some(kind) = kind_of(self.client, &child)? {
                    self.visit(&child, kind, rest)?;
                }
            }
            Part::Names(prefix, pattern) => {
                for (child, kind, _) in self.children(path, prefix, |name| pattern.matches(name))? {
                    self.visit(&child, kind, rest)?;
                }
            }
            Part::AnyDepth => {
                if !rest.is_empty() {
                    self.visit(path, kind, rest)?;
                }
                for (child, kind, is_link) in self.children(path, "", |_| true)? {
                    if rest.is_empty() {
                        self.add(&child, kind)?;
                    }
                    // `**` does not follow links, as in a shell. Otherwise `rm` would reach files outside the tree.
                    if kind == EntryKind::Directory && !is_link {
                        self.visit(&child, kind, parts)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, path: &str, kind: EntryKind) -> Result<(), CliError> {
        if kind == EntryKind::Directory || !self.is_for_directories {
            self.found.insert(path.to_owned());
        }
        if self.found.len() > MATCHES_MAX {
            let message =
                format!("a pattern matches more than {MATCHES_MAX} paths: narrow it, or name their directories");
            return Err(CliError::usage(message));
        }
        Ok(())
    }

    /// Returns the wanted children of a directory, and whether each is a link. The listing is read to its end before the
    /// search descends, because each open listing takes a connection.
    fn children(
        &self,
        dir: &str,
        prefix: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<(String, EntryKind, bool)>, Error> {
        let mut children = Vec::new();
        let dir_path = format!("{dir}/");
        let listed = self.client.list_prefix(&dir_path, prefix, |info| {
            if is_wanted(&info.path) {
                children.push((format!("{dir}/{}", info.path), info.kind, info.own.link.is_some()));
            }
        });
        match listed {
            Ok(count @ 1..) => {
                let skipped = Error::from(WalkError::SkippedNames { dir: dir_path, count });
                print_warnings(self.global, &[skipped.to_string()]);
            }
            Err(error) if !is_missing(&error) => return Err(error),
            _ => {}
        }
        Ok(children)
    }
}

/// Whether a path exists, or is a new file that is still being written.
fn is_name(client: &Client, path: &str) -> Result<bool, Error> {
    let is_written = match client.writers(path) {
        Err(error) if is_missing(&error) => false,
        writers => !writers?.is_empty(),
    };
    Ok(is_written || kind_of(client, path)?.is_some())
}

fn kind_of(client: &Client, path: &str) -> Result<Option<EntryKind>, Error> {
    match client.stat(path) {
        Err(error) if is_missing(&error) => Ok(None),
        info => info.map(|info| Some(info.kind)),
    }
}

/// Whether an error means that a path does not exist. `InvalidName` counts, because some under-stores allow no
/// wildcards in names.
fn is_missing(error: &Error) -> bool {
    matches!(error.status(), Status::NotFound | Status::NotADirectory | Status::InvalidName)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unescaped_stars_and_question_marks_are_wildcards() {
        assert_eq!(Part::parse(r"a\*[1]\b\?"), Part::Name(r"a*[1]\b?".into()));
        for (text, matching, other) in [
            ("x[1]*", "x[1].csv", "x1.csv"),
            ("[!*", "[!a", "a"),
            ("?.csv", "ü.csv", "ab.csv"),
            ("***.csv", ".csv", "a.txt"),
            (r"a\**", "a*b", "ab"),
        ] {
            let Part::Names(prefix, pattern) = Part::parse(text) else { panic!("{text}") };
            assert!(matching.starts_with(&prefix) && pattern.matches(matching) && !pattern.matches(other), "{text}");
        }
    }
}
