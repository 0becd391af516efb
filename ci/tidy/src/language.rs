//! Finds metaphors and unclear comments in Rust files, and names the standard term to use instead.
//!
//! The check covers code, comments and strings. Paths in `ci/tidy/language-todo.txt` are not checked yet; an entry
//! whose files have no findings any more is itself a finding.

use crate::allowlist::Allowlist;
use crate::finding::Finding;
use crate::tree::Tree;

const CHECK: &str = "language";
const TODO_LIST: &str = "ci/tidy/language-todo.txt";

/// This file is not checked, because it contains the words that it searches for.
const THIS_FILE: &str = "ci/tidy/src/language.rs";

/// Each word with the standard term to use instead.
///
/// Words match whole identifiers, in upper and lower case as written. A word that begins with `_` matches the end of an
/// identifier. Ordinary English words are listed with a keyword, so that they match only where an item is defined.
const TERMS: &[(&str, &str)] = &[
    ("Airport", "`InFlight`"),
    ("AtTheDoor", "unauthenticated connection"),
    ("Ballast", "hugepage reservation"),
    ("Conduct", "service configuration"),
    ("Giver", "credential provider"),
    ("Glance", "local stat"),
    ("Hall", "connection limiter"),
    ("Landing", "`ReadSink`"),
    ("Lane", "pipeline"),
    ("Manner", "create options"),
    ("Patience", "time budget"),
    ("Provisions", "batch cache"),
    ("Remnant", "orphaned upload"),
    ("Roster", "worker registry"),
    ("Swept", "garbage-collection report"),
    ("Touchdown", "`ReadSink`"),
    ("Trip", "`FetchTask`"),
    ("Trouble", "attempt errors"),
    ("Wish", "access pattern"),
    ("_PATIENCE", "`_TIMEOUT`"),
    ("abreast", "bounded join"),
    ("fn fly", "`fetch`"),
    ("fn found", "`bootstrap` for a cluster, `find` for a search"),
    ("fn told", "`to_message`"),
    ("lose_the_silent", "`expire_dead_workers`"),
    ("mod alone", "single-node network"),
    ("mod bell", "eventfd waker"),
    ("mod chores", "recovery and garbage collection"),
    ("mod gone", "stale versions"),
    ("mod halves", "rename recovery"),
    ("mod keeper", "snapshot scheduler"),
    ("mod sight", "path resolution"),
    ("mod works", "shard requests"),
    ("struct Sink", "block writer"),
    ("struct Temporary", "credential cache"),
    ("struct Visitor", "connection"),
    ("take_off", "`start_fetch`"),
];

/// Beginnings of doc comments that describe an item by a question instead of naming it.
const UNCLEAR_OPENINGS: &[&str] = &["Who ", "Whoever ", "What ", "Whether somebody"];

/// Checks all Rust files, except those below a path in the to-do list.
pub(crate) fn check(tree: &Tree) -> Vec<Finding> {
    let (todo, mut findings) = Allowlist::read(tree, TODO_LIST, CHECK);
    let (postponed, found): (Vec<Finding>, Vec<Finding>) = tree
        .texts()
        .filter(|(path, _)| path.ends_with(".rs") && *path != THIS_FILE)
        .flat_map(|(path, text)| in_file(path, text))
        .partition(|finding| todo.has_prefix_of(&finding.path));
    findings.extend(found);
    findings.extend(todo.stale(|prefix| postponed.iter().any(|finding| finding.path.starts_with(prefix))));
    findings
}

fn in_file(path: &str, text: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut in_doc = false;
    for (index, line) in text.lines().enumerate() {
        let mut find = |message: String| findings.push(Finding::at_line(CHECK, path, index + 1, message));
        for (word, term) in TERMS {
            if let Some(found) = whole_word(line, word) {
                find(format!("`{found}` is not a standard term: use {term}"));
            }
        }
        let doc = doc_text(line);
        if let Some(opening) = doc.and_then(|doc| UNCLEAR_OPENINGS.iter().find(|opening| doc.starts_with(**opening)))
            && !in_doc
        {
            let opening = opening.trim_end();
            find(format!("the doc comment begins with `{opening}`: begin with the noun or verb that names the item"));
        }
        in_doc = doc.is_some();
    }
    findings
}

/// The identifier in `line` that matches a word of [`TERMS`], with its keyword if the word has one.
fn whole_word<'a>(line: &'a str, word: &str) -> Option<&'a str> {
    let is_part = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word).find_map(|(at, _)| {
        let end = at + word.len();
        let start = line[..at].trim_end_matches(is_part).len();
        let is_whole = start == at || word.starts_with('_');
        (is_whole && !line[end..].starts_with(is_part)).then(|| &line[start..end])
    })
}

/// The text of a line that is a doc comment.
fn doc_text(line: &str) -> Option<&str> {
    let line = line.trim_start();
    line.strip_prefix("///").or_else(|| line.strip_prefix("//!")).map(str::trim_start)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(files: &[(&str, &str)]) -> Vec<String> {
        check(&Tree::of(files)).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn finds_every_listed_word_and_names_its_term() {
        for (word, term) in TERMS {
            let expected = [format!("a.rs:2: [language] `{word}` is not a standard term: use {term}")];
            for text in [format!("\n{word}(x);"), format!("\n// Calls {word}."), format!("\npub(crate) {word}")] {
                assert_eq!(findings(&[("a.rs", &text)]), expected, "{text}");
            }
        }
    }

    #[test]
    fn matches_whole_identifiers_in_the_given_case() {
        assert_eq!(
            findings(&[("a.rs", "const HELLO_PATIENCE: u8 = 1;")]),
            ["a.rs:1: [language] `HELLO_PATIENCE` is not a standard term: use `_TIMEOUT`"]
        );
        for text in [
            "struct AirportCode; struct Airports; fn take_offer() {} // airport",
            "const HELLO_PATIENCE_MAX: u8 = 1;",
            "let gone = found.told(); // It works alone.",
            "use std::io::Sink; impl Visitor for A {} // Temporary files.",
        ] {
            assert_eq!(findings(&[("a.rs", text)]), [""; 0], "{text}");
        }
        assert_eq!(findings(&[("a.md", "Airport"), (THIS_FILE, "Airport")]), [""; 0]);
    }

    #[test]
    fn finds_doc_comments_that_begin_with_a_question() {
        for text in [
            "//! What a mount costs.",
            "    /// Who asks.",
            "/// Whoever asks.",
            "/// Whether somebody asks.",
            "// A comment.\n/// What it is.",
        ] {
            let found = findings(&[("a.rs", text)]);
            assert!(found.len() == 1 && found[0].contains("the doc comment begins with `Wh"), "{text}: {found:?}");
        }
        for text in [
            "/// The client that\n/// What follows is the second line.",
            "/// Whether it is open.",
            "/// Whatever.",
            "// What an ordinary comment says.",
        ] {
            assert_eq!(findings(&[("a.rs", text)]), [""; 0], "{text}");
        }
    }

    #[test]
    fn skips_files_in_the_todo_list_until_they_are_clean() {
        let list = (TODO_LIST, "engine/src # Not yet checked.\n");
        assert_eq!(findings(&[("engine/src/a.rs", "struct Airport;"), list]), [""; 0]);
        assert_eq!(findings(&[("engine/tests/a.rs", "struct Airport;"), ("engine/src/a.rs", "Roster"), list]).len(), 1);
        let stale =
            "ci/tidy/language-todo.txt:1: [language] `engine/src` no longer needs an exception: delete this line";
        assert_eq!(findings(&[("engine/src/a.rs", "struct InFlight;"), list]), [stale]);
    }

    #[test]
    fn this_file_has_the_right_path() {
        assert_eq!(THIS_FILE, file!());
    }
}
