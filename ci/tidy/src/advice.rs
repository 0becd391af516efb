//! Checks that messages quote the names in the commands that they advise, with the functions of
//! `engine/wire/src/shell.rs`.
//!
//! A command is text of several words between backticks, in a format string that is not test code.

use crate::finding::Finding;
use crate::rust_source::{Message, RustSource};

const CHECK: &str = "advice";

/// The folders of the product's code.
const PRODUCT: &[&str] = &["control", "engine", "ffi"];

/// Names of variables that need no quotes, because they hold numbers, or words that the program itself has chosen.
const SAFE_NAMES: &[&str] = &["id", "worker", "process_id", "pages", "needed", "runner", "feature", "command", "flags"];

const OPERAND: &str = "shell_operand";
const QUOTING_FUNCTIONS: &[&str] = &[OPERAND, "shell_word", "shell_file"];

pub(crate) fn check(sources: &[RustSource]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for source in sources.iter().filter(|source| PRODUCT.iter().any(|folder| source.is_in(folder))) {
        for message in &source.messages {
            findings.extend(fault(message).map(|text| Finding::at_line(CHECK, &source.path, message.line, text)));
        }
    }
    findings
}

fn fault(message: &Message) -> Option<String> {
    let mut arguments = message.arguments.iter();
    for (index, part) in message.text.replace("{{", "").split('`').enumerate() {
        let is_command = index % 2 == 1 && part.contains(' ');
        // One call of `shell_operand` serves all later operands of the command.
        let mut needs_operand = part.starts_with("citius ");
        for (at, _) in part.match_indices('{') {
            let name = part[at + 1..].split(['}', ':']).next().unwrap_or_default();
            let function = if name.is_empty() { arguments.next().map(String::as_str) } else { None };
            if !is_command || SAFE_NAMES.contains(&name) {
                continue;
            }
            let follows_flag = part[..at].split_whitespace().last().is_some_and(|word| word.starts_with("--"));
            let allowed = if needs_operand && !follows_flag { &[OPERAND] } else { QUOTING_FUNCTIONS };
            if !function.is_some_and(|function| allowed.contains(&function)) {
                return Some(format!(
                    "`{part}` has {{{name}}} as it is: write {{}}, and pass {}(…)",
                    allowed.join(" or ")
                ));
            }
            needs_operand &= function != Some(OPERAND);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(code: &str) -> usize {
        check(&[RustSource::lex("control/a.rs", code).expect("lexes")]).len()
    }

    #[test]
    fn finds_names_that_are_not_quoted() {
        for code in [
            r#"format!("run `citius rm {path}`")"#,
            r#"format!("{}: run `kill {}`", shell_word(&a), b)"#,
            r#"write!(out, "run `citius rm {}`", shell_word(&path))"#,
            "format!(\"run `citius \\\n   rm {0}`\", path)",
        ] {
            assert_eq!(findings(code), 1, "{code}");
        }
    }

    #[test]
    fn accepts_quoted_names_and_text_that_is_no_command() {
        for code in [
            r#"format!("{}: `citius mv {} {}`", f(a, b), shell_operand(&a), shell_word(&b))"#,
            r#"format!("`{name}` is {what}: `citius job show {id} --home {}`", shell_file(home))"#,
            r#"#[cfg(test)] fn f() { format!("`citius rm {path}`") }"#,
        ] {
            assert_eq!(findings(code), 0, "{code}");
        }
    }
}
