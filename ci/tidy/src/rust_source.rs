//! Extracts from a Rust file the paths that it mentions, the macros that it calls, its attributes and its messages.
//!
//! `proc-macro2` splits the text into tokens, so words in comments and strings do not count as code. Macros are not
//! expanded and names are not resolved: `use std::{fs, time::Instant}` gives the paths `std::fs` and
//! `std::time::Instant`, and a later `fs::read` gives `fs::read`. So a check that searches for a path finds the import,
//! whatever name the code uses afterwards. A crate that is imported by its name alone, as in `extern crate rand` or
//! `use rand as r`, gives `rand::self`, which distinguishes it from a variable.

use std::str::FromStr;

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};

use crate::finding::Finding;
use crate::tree::Tree;

const CHECK: &str = "rust";

/// The parts of one `.rs` file that the checks use.
pub(crate) struct RustSource {
    pub(crate) path: String,
    /// Identifiers and paths, with segments joined by `::`, in the order of the text.
    pub(crate) mentions: Vec<Mention>,
    /// Names of the called macros, without path and `!`.
    pub(crate) macro_calls: Vec<Mention>,
    pub(crate) attributes: Vec<Attribute>,
    pub(crate) messages: Vec<Message>,
}

/// A string among the arguments of a macro, outside test code.
pub(crate) struct Message {
    /// The string as it is written, but with its continued lines joined.
    pub(crate) text: String,
    /// The first token of each later argument.
    pub(crate) arguments: Vec<String>,
    pub(crate) line: usize,
}

/// A name and the line where it occurs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Mention {
    pub(crate) name: String,
    pub(crate) line: usize,
    /// Whether it is under `#[cfg(test)]`, or in a file with only tests.
    pub(crate) in_test: bool,
}

/// An inner or outer attribute. Doc comments are attributes with the name `doc`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Attribute {
    pub(crate) name: String,
    /// All identifiers in it, at any depth, including the name.
    pub(crate) words: Vec<String>,
    pub(crate) line: usize,
    /// Whether it has the form `#![…]`, which applies to the whole file or module.
    pub(crate) is_inner: bool,
}

impl RustSource {
    /// Lexes all Rust files of the tree. A file that is not valid Rust is a finding.
    pub(crate) fn lex_all(tree: &Tree) -> (Vec<Self>, Vec<Finding>) {
        let mut sources = Vec::new();
        let mut findings = Vec::new();
        for (path, text) in tree.texts().filter(|(path, _)| path.ends_with(".rs")) {
            match Self::lex(path, text) {
                Ok(source) => sources.push(source),
                Err(error) => findings.push(Finding::at_line(
                    CHECK,
                    path,
                    error.span().start().line,
                    format!("is not valid Rust: {error}"),
                )),
            }
        }
        (sources, findings)
    }

    /// Lexes one file.
    pub(crate) fn lex(path: &str, text: &str) -> Result<Self, proc_macro2::LexError> {
        let trees: Vec<TokenTree> = TokenStream::from_str(text)?.into_iter().collect();
        let mut source = Self {
            path: path.to_owned(),
            mentions: Vec::new(),
            macro_calls: Vec::new(),
            attributes: Vec::new(),
            messages: Vec::new(),
        };
        source.walk(&trees, holds_only_tests(path));
        Ok(source)
    }

    /// Whether the file is `{room}.rs` or in the folder `room`.
    pub(crate) fn is_in(&self, room: &str) -> bool {
        self.path.strip_prefix(room).is_some_and(|rest| rest == ".rs" || rest.starts_with('/'))
    }

    fn walk(&mut self, trees: &[TokenTree], enclosing_test: bool) {
        let mut in_test = enclosing_test;
        let mut at = 0;
        while at < trees.len() {
            match &trees[at] {
                TokenTree::Punct(punct) if punct.as_char() == '#' => {
                    let is_inner = is_punct(trees.get(at + 1), '!');
                    let body_at = at + 1 + usize::from(is_inner);
                    if let Some(body) = group(trees.get(body_at), Delimiter::Bracket) {
                        in_test |= self.attribute(body, is_inner, in_test);
                        at = body_at;
                    }
                    at += 1;
                }
                TokenTree::Ident(_) => at = self.path_at(trees, at, "", in_test),
                TokenTree::Group(inner) => {
                    let inner_trees: Vec<TokenTree> = inner.stream().into_iter().collect();
                    self.walk(&inner_trees, in_test);
                    // The closing brace ends the item, and with it the effect of `#[cfg(test)]`.
                    if inner.delimiter() == Delimiter::Brace {
                        in_test = enclosing_test;
                    }
                    at += 1;
                }
                TokenTree::Punct(punct) => {
                    if punct.as_char() == ';' {
                        in_test = enclosing_test;
                    }
                    at += 1;
                }
                TokenTree::Literal(_) => at += 1,
            }
        }
    }

    /// Records an attribute. Returns whether it marks the following item as test code.
    fn attribute(&mut self, body: &Group, is_inner: bool, in_test: bool) -> bool {
        let trees: Vec<TokenTree> = body.stream().into_iter().collect();
        let mut words = Vec::new();
        collect_words(&trees, &mut words);
        let name = words.first().cloned().unwrap_or_default();
        self.attributes.push(Attribute { name, words, line: body.span_open().start().line, is_inner });
        self.walk(&trees, in_test);
        is_test_attribute(body)
    }

    /// Records the path, use tree or macro call that starts with the identifier at `at`, and returns the index after
    /// it.
    fn path_at(&mut self, trees: &[TokenTree], at: usize, prefix: &str, in_test: bool) -> usize {
        let line = trees[at].span().start().line;
        let mut name = prefix.to_owned();
        push_segment(&mut name, &trees[at].to_string());
        let mut next = at + 1;
        while is_punct(trees.get(next), ':') && is_punct(trees.get(next + 1), ':') {
            match trees.get(next + 2) {
                Some(TokenTree::Ident(segment)) => push_segment(&mut name, &segment.to_string()),
                Some(TokenTree::Group(branches)) if branches.delimiter() == Delimiter::Brace => {
                    self.use_branches(branches, &name, in_test);
                    return next + 3;
                }
                _ => {
                    next += 2;
                    break;
                }
            }
            next += 3;
        }
        if next == at + 1 && prefix.is_empty() && imports(&trees[..at]) {
            name.push_str("::self");
        }
        self.mention(&name, line, in_test);
        if is_punct(trees.get(next), '!')
            && let Some(TokenTree::Group(arguments)) = trees.get(next + 1)
        {
            let last = name.rsplit("::").next().unwrap_or_default().to_owned();
            self.macro_calls.push(Mention { name: last, line, in_test });
            if !in_test {
                self.message(arguments);
            }
        }
        next
    }

    /// Records the first string among the arguments of a macro.
    fn message(&mut self, arguments: &Group) {
        let trees: Vec<TokenTree> = arguments.stream().into_iter().collect();
        let mut starts = trees.split(|tree| is_punct(Some(tree), ',')).filter_map(<[_]>::first);
        if let Some(string) = starts.find(|tree| matches!(tree, TokenTree::Literal(_))) {
            let text = string.to_string().split("\\\n").map(str::trim_start).collect();
            let arguments = starts.map(ToString::to_string).collect();
            self.messages.push(Message { text, arguments, line: string.span().start().line });
        }
    }

    /// Records the branches of `prefix::{…}`.
    fn use_branches(&mut self, branches: &Group, prefix: &str, in_test: bool) {
        let trees: Vec<TokenTree> = branches.stream().into_iter().collect();
        let mut at = 0;
        while at < trees.len() {
            if matches!(trees[at], TokenTree::Ident(_)) {
                self.path_at(&trees, at, prefix, in_test);
                // Skip the rest of the branch, `as name`, which mentions no other path.
                while at < trees.len() && !is_punct(trees.get(at), ',') {
                    at += 1;
                }
            }
            at += 1;
        }
    }

    fn mention(&mut self, name: &str, line: usize, in_test: bool) {
        self.mentions.push(Mention { name: name.to_owned(), line, in_test });
    }
}

/// Whether the brackets of an attribute mark its item as test code.
pub(crate) fn is_test_attribute(body: &Group) -> bool {
    let mut words = Vec::new();
    collect_words(&Vec::from_iter(body.stream()), &mut words);
    // With `not` or `any`, the item is most often product code, so it is treated as such.
    let has = |word: &str| words.iter().any(|other| other == word);
    words.first().is_some_and(|name| name == "cfg") && has("test") && !has("not") && !has("any")
}

/// Whether cargo compiles the file only for tests or benchmarks.
pub(crate) fn holds_only_tests(path: &str) -> bool {
    let mut components = path.split('/');
    let file = components.next_back();
    file == Some("tests.rs") || components.any(|folder| matches!(folder, "tests" | "benches"))
}

/// Whether the tokens after `before` are the path of an import.
fn imports(before: &[TokenTree]) -> bool {
    let is_word = |tree: &TokenTree, word: &str| matches!(tree, TokenTree::Ident(ident) if ident == word);
    match before {
        [.., last] if is_word(last, "use") => true,
        [.., first, last] => is_word(first, "extern") && is_word(last, "crate"),
        _ => false,
    }
}

fn push_segment(name: &mut String, segment: &str) {
    // `std::fs::{self}` means `std::fs`.
    if segment == "self" && !name.is_empty() {
        return;
    }
    if !name.is_empty() {
        name.push_str("::");
    }
    name.push_str(segment);
}

fn collect_words(trees: &[TokenTree], words: &mut Vec<String>) {
    for tree in trees {
        match tree {
            TokenTree::Ident(word) => words.push(word.to_string()),
            TokenTree::Group(inner) => {
                let inner: Vec<TokenTree> = inner.stream().into_iter().collect();
                collect_words(&inner, words);
            }
            TokenTree::Punct(_) | TokenTree::Literal(_) => {}
        }
    }
}

fn is_punct(tree: Option<&TokenTree>, wanted: char) -> bool {
    matches!(tree, Some(TokenTree::Punct(punct)) if punct.as_char() == wanted)
}

fn group(tree: Option<&TokenTree>, wanted: Delimiter) -> Option<&Group> {
    match tree {
        Some(TokenTree::Group(group)) if group.delimiter() == wanted => Some(group),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(mentions: &[Mention]) -> Vec<&str> {
        mentions.iter().map(|mention| mention.name.as_str()).collect()
    }

    fn lex(text: &str) -> RustSource {
        RustSource::lex("src/lib.rs", text).expect("lexes")
    }

    #[test]
    fn use_trees_give_full_paths() {
        let source = lex("use std::{fs::{self, File as F}, time::Instant, *};");
        assert_eq!(names(&source.mentions), ["use", "std::fs", "std::fs::File", "std::time::Instant"]);
    }

    #[test]
    fn distinguishes_imported_crate_from_variable() {
        let source = lex("use a as b; extern crate c; fn f() { d; }");
        let names = names(&source.mentions);
        assert!(names.contains(&"a::self") && names.contains(&"c::self") && names.contains(&"d"));
    }

    #[test]
    fn finds_paths_in_code_but_not_in_comments_and_strings() {
        let source = lex("// a::b\n/* /* c::d */ */ fn f() { let _: Vec::<x::Y> = g::h(\"i::j\", r#\"k::l\"#); }");
        let names = names(&source.mentions);
        assert!(names.contains(&"x::Y") && names.contains(&"g::h"));
        for absent in ["a::b", "c::d", "i::j", "k::l"] {
            assert!(!names.contains(&absent), "{absent}");
        }
    }

    #[test]
    fn distinguishes_macro_calls_from_inequality() {
        let source = lex("fn f() { if a != (b) { std::todo!(); vec![1]; } }");
        assert_eq!(names(&source.macro_calls), ["todo", "vec"]);
    }

    #[test]
    fn cfg_test_applies_to_one_item() {
        let source = lex(
            "#[cfg(test)] use a::A;\nuse b::B;\n#[cfg(test)]\n#[rustfmt::skip]\nmod t { fn f() { c::C; } use d::D; }\nfn g() { e::E }\n#[cfg(not(test))] fn h() { i::I }",
        );
        let in_test: Vec<_> = source
            .mentions
            .iter()
            .filter(|mention| mention.in_test && mention.name.contains("::"))
            .map(|mention| mention.name.as_str())
            .collect();
        assert_eq!(in_test, ["a::A", "rustfmt::skip", "c::C", "d::D"]);
        let line = source.mentions.iter().find(|mention| mention.name == "e::E");
        assert_eq!(line.map(|mention| mention.line), Some(6));
    }

    #[test]
    fn test_files_are_test_code() {
        for path in ["engine/tests/cold.rs", "engine/src/shard/tests.rs", "benches/benches/a.rs"] {
            let source = RustSource::lex(path, "use a::A;").expect("lexes");
            assert!(source.mentions.iter().all(|mention| mention.in_test), "{path}");
        }
    }

    #[test]
    fn attributes_list_their_identifiers() {
        let source = lex("#![allow(unsafe_code)]\n#[cfg_attr(x, ignore)] fn f() {}");
        assert_eq!(source.attributes[0].words, ["allow", "unsafe_code"]);
        assert!(source.attributes[0].is_inner);
        assert_eq!(source.attributes[1].words, ["cfg_attr", "x", "ignore"]);
        assert_eq!(source.attributes[1].line, 2);
    }

    #[test]
    fn room_is_a_file_or_a_folder() {
        let at = |path: &str| RustSource::lex(path, "").expect("lexes").is_in("engine/src/shard");
        assert!(at("engine/src/shard.rs") && at("engine/src/shard/index.rs"));
        assert!(!at("engine/src/shards.rs") && !at("engine/src/host/shard.rs"));
    }

    #[test]
    fn finds_invalid_rust() {
        let (sources, findings) = RustSource::lex_all(&Tree::of(&[("a.rs", "\nfn f( {"), ("b.rs", "")]));
        assert_eq!((sources.len(), findings.len()), (1, 1));
        assert_eq!(findings[0].path, "a.rs");
    }
}
