//! Checks that `ci/tidy/lines.txt` has the lines of code of each crate, so that growth shows in a diff.
//!
//! A line counts if it has a token of a Rust file below the crate's `src/`. Comments and tests do not count.

use std::collections::BTreeSet;
use std::str::FromStr;

use proc_macro2::{Delimiter, Span, TokenStream, TokenTree};

use crate::finding::Finding;
use crate::rust_source::{holds_only_tests, is_test_attribute};
use crate::tree::Tree;

const CHECK: &str = "lines";
pub(crate) const RECORD: &str = "ci/tidy/lines.txt";
/// The argument with which tidy rewrites [`RECORD`].
pub(crate) const WRITE_FLAG: &str = "--write-lines";

/// Compares the record with the code.
pub(crate) fn check(tree: &Tree) -> Option<Finding> {
    let message = format!("is out of date: run `cargo run -p citius-tidy -- {WRITE_FLAG}`, and commit the result");
    (tree.text(RECORD) != Some(&record(tree))).then(|| Finding::in_file(CHECK, RECORD, message))
}

/// Returns what the record must contain. It has no total, in which any two changes would conflict.
pub(crate) fn record(tree: &Tree) -> String {
    let crates = tree.paths().filter_map(|path| path.strip_suffix("/Cargo.toml"));
    crates.map(|folder| format!("{folder} {}\n", count(tree, &format!("{folder}/src/")))).collect()
}

fn count(tree: &Tree, folder: &str) -> usize {
    let (mut counts, mut test_modules) = (Vec::new(), Vec::new());
    for (path, text) in tree.texts().filter(|(path, _)| path.starts_with(folder) && !holds_only_tests(path)) {
        let Some(module) = path.strip_suffix(".rs") else { continue };
        let mut code = Code::default();
        // Another check reports a file that is not valid Rust.
        code.add(TokenStream::from_str(text).unwrap_or_default());
        let parent = ["/lib", "/main", "/mod"].iter().find_map(|name| module.strip_suffix(name)).unwrap_or(module);
        test_modules.extend(code.test_modules.iter().map(|name| format!("{parent}/{name}/")));
        counts.push((format!("{module}/"), code.lines.len()));
    }
    let is_test = |module: &str| test_modules.iter().any(|test| module.starts_with(test));
    counts.iter().filter(|(module, _)| !is_test(module)).map(|(_, lines)| lines).sum()
}

/// The code of one file.
#[derive(Default)]
struct Code {
    lines: BTreeSet<usize>,
    /// The modules in other files that it declares only for tests.
    test_modules: Vec<String>,
}

impl Code {
    fn add(&mut self, stream: TokenStream) {
        let trees: Vec<TokenTree> = stream.into_iter().collect();
        let mut rest = trees.as_slice();
        while let [first, later @ ..] = rest {
            rest = match (first, later) {
                (
                    TokenTree::Punct(hash),
                    [TokenTree::Group(body), after @ ..] | [_, TokenTree::Group(body), after @ ..],
                ) if hash.as_char() == '#' && body.stream().to_string().starts_with("doc =") => after,
                (TokenTree::Punct(hash), [TokenTree::Group(body), after @ ..])
                    if hash.as_char() == '#' && is_test_attribute(body) =>
                {
                    self.skip_item(after)
                }
                (TokenTree::Group(group), _) => {
                    self.mark(group.span_open());
                    self.add(group.stream());
                    self.mark(group.span_close());
                    later
                }
                _ => {
                    self.mark(first.span());
                    later
                }
            };
        }
    }

    fn mark(&mut self, span: Span) {
        self.lines.extend(span.start().line..=span.end().line);
    }

    /// Returns what follows an item, a statement or a field. As rustfmt lays them out, each ends with its line.
    fn skip_item<'a>(&mut self, trees: &'a [TokenTree]) -> &'a [TokenTree] {
        let is_end = |pair: &[TokenTree]| {
            let is_closing = match &pair[0] {
                TokenTree::Group(group) => group.delimiter() == Delimiter::Brace,
                other => matches!(other, TokenTree::Punct(punct) if matches!(punct.as_char(), ';' | ',')),
            };
            is_closing && pair[0].span().end().line < pair[1].span().start().line
        };
        let (item, rest) = trees.split_at(trees.windows(2).position(is_end).map_or(trees.len(), |at| at + 1));
        if let [.., TokenTree::Ident(keyword), TokenTree::Ident(name), TokenTree::Punct(_)] = item
            && keyword == "mod"
        {
            self.test_modules.push(name.to_string());
        }
        rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIBRARY: &str = r#"
//! Comments do not count.
#[cfg(test)]
mod model;
#[cfg(test)]
use std::{fs, io};

/// Neither does this one.
#[derive(Debug)]
struct Pair {
    #[cfg(test)]
    probe: Result<u8, u8>,
    /* nor this */
    text: [u8; "two
        lines".len()], // five lines count
}

#[cfg(test)]
mod tests {
    fn test() {}
}
"#;

    fn tree(record: &str) -> Tree {
        let code = "fn one() {}\n";
        Tree::of(&[
            ("engine/Cargo.toml", ""),
            ("engine/src/lib.rs", LIBRARY),
            ("engine/src/model.rs", code),
            ("engine/src/model/part.rs", code),
            ("engine/src/tests.rs", code),
            ("engine/tests/main.rs", code),
            ("engine/wire/Cargo.toml", ""),
            ("engine/wire/src/model.rs", code),
            (RECORD, record),
        ])
    }

    #[test]
    fn counts_each_crate_without_comments_and_tests() {
        assert_eq!(record(&tree("")), "engine 5\nengine/wire 1\n");
    }

    #[test]
    fn the_record_must_match_the_code() {
        assert!(check(&tree("engine 5\nengine/wire 1\n")).is_none());
        assert!(check(&tree("engine 4\nengine/wire 1\n")).is_some());
    }
}
