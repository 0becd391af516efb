//! Checks that no type of the replicated state has more methods than a reader can survey. The limit on the length of
//! files does not show that, because a type can have `impl` blocks in any number of them.

use std::collections::BTreeMap;
use std::str::FromStr;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use crate::finding::Finding;
use crate::rust_source::holds_only_tests;

const CHECK: &str = "methods";
const FOLDER: &str = "control/state/src";
const METHODS_MAX: usize = 200;

/// Finds the types with too many methods, given the path and the text of each file. Types of one name count together.
pub(crate) fn check<'a>(files: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<Finding> {
    let mut counts = BTreeMap::new();
    for (_, text) in files.filter(|(path, _)| path.starts_with(FOLDER) && !holds_only_tests(path)) {
        // Another check reports a file that is not valid Rust.
        count(TokenStream::from_str(text).unwrap_or_default(), &mut counts);
    }
    let finding = |(name, count)| {
        let advice = "give methods to the subjects whose tables they use";
        Finding::in_file(CHECK, FOLDER, format!("{name} has {count} methods, and the limit is {METHODS_MAX}: {advice}"))
    };
    counts.into_iter().filter(|(_, count)| *count > METHODS_MAX).map(finding).collect()
}

/// Adds the functions of all `impl` blocks to the counts of their types.
fn count(items: TokenStream, counts: &mut BTreeMap<String, usize>) {
    let mut head = Vec::new();
    for tree in items {
        match tree {
            TokenTree::Group(body) if body.delimiter() == Delimiter::Brace => match type_of(&std::mem::take(&mut head))
            {
                Some(name) => {
                    let words = Vec::from_iter(body.stream().into_iter().map(|tree| tree.to_string()));
                    *counts.entry(name).or_default() += words.iter().filter(|word| *word == "fn").count();
                }
                None => count(body.stream(), counts),
            },
            TokenTree::Punct(punct) if punct.as_char() == ';' => head.clear(),
            TokenTree::Ident(_) | TokenTree::Punct(_) => head.push(tree.to_string()),
            TokenTree::Group(_) | TokenTree::Literal(_) => {}
        }
    }
}

/// The name of the type, if these tokens are the head of an `impl` block: its last word outside of angle brackets.
fn type_of(head: &[String]) -> Option<String> {
    let mut tokens = head.iter().map(String::as_str).skip_while(|token| *token == "#");
    tokens.next().filter(|token| *token == "impl")?;
    let mut depth = 0;
    let outer = tokens.take_while(|token| *token != "where").filter(|token| {
        depth += i32::from(*token == "<") - i32::from(*token == ">");
        depth <= 0 && token.starts_with(char::is_alphabetic)
    });
    outer.last().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(second_path: &str, second_text: &str) -> Vec<String> {
        let full = format!("use a::B; /// Doc.\nimpl<'a> Big<'a> {{ {} }}", "fn f() { fn g() {} }".repeat(METHODS_MAX));
        let files = [("control/state/src/lib.rs", full.as_str()), (second_path, second_text)];
        check(files.into_iter()).into_iter().map(|finding| finding.message).collect()
    }

    #[test]
    fn adds_up_the_blocks_of_a_type_in_all_files() {
        for text in
            ["impl crate::Big<'_> { fn h() {} }", "mod m { impl<T> From<T> for Big<T> where T: X { fn h() {} } }"]
        {
            let found = findings("control/state/src/a/b.rs", text);
            assert!(found.len() == 1 && found[0].starts_with("Big has 201 methods"), "{found:?}");
        }
    }

    #[test]
    fn counts_no_other_type_test_or_crate() {
        let one_more = "impl Big { fn h() {} }";
        assert_eq!(findings("control/state/src/a.rs", "impl From<Big> for Small { fn h() {} }"), [""; 0]);
        assert_eq!(findings("control/state/src/a.rs", "fn f() -> impl Big { fn h() {} }"), [""; 0]);
        assert_eq!(findings("control/state/src/tests/a.rs", one_more), [""; 0]);
        assert_eq!(findings("control/master/src/a.rs", one_more), [""; 0]);
    }
}
