//! Puts paths in the place of `{input}`, `{output}` and so on, so that no name becomes code.
//!
//! The master refuses a new record with a path that needs quotes inside a longer argument. But an output can be renamed,
//! and stored records may have such paths, so each run decides again:
//!
//! | the placeholder is | it becomes |
//! |---|---|
//! | for a plain path, or in an argument that is one plain word | the path |
//! | in the script of `sh -c` | the variable with the path, in quotes |
//! | in quotes in other text | the path, if that cannot end the quotes |
//! | anywhere else | an error |

use crate::failed;
use citius_client::Error;
use citius_wire::{is_plain_word, is_unprintable, placeholder_variable};

const SHELLS: [&str; 6] = ["sh", "ash", "bash", "dash", "ksh", "zsh"];

/// The name of each placeholder, and its path.
pub(crate) struct Placeholders<'a>(pub(crate) Vec<(String, &'a String)>);

impl Placeholders<'_> {
    pub(crate) fn fill_command(&self, command: &[String]) -> Result<Vec<String>, Error> {
        command.iter().enumerate().map(|(i, argument)| self.fill(argument, precedes_script(&command[..i]))).collect()
    }

    /// The given variables, and one with each path.
    pub(crate) fn fill_environment(&self, given: &[(String, String)]) -> Result<Vec<(String, String)>, Error> {
        let given = given.iter().map(|(name, value)| Ok((name.clone(), self.fill(value, false)?)));
        given.chain(self.0.iter().map(|(name, path)| Ok((placeholder_variable(name), (*path).clone())))).collect()
    }

    /// Other braces stay, also those in the paths.
    fn fill(&self, template: &str, is_script: bool) -> Result<String, Error> {
        let mut text = String::new();
        let mut done = 0;
        for (at, _) in template.match_indices('{') {
            let Some((name, _)) = template[at + 1..].split_once('}') else { break };
            let Some((_, path)) = self.0.iter().find(|(known, _)| known == name) else { continue };
            text += &template[done..at];
            done = at + name.len() + 2;
            if is_plain_word(path) || (is_plain_word(template) && !is_script) {
                text += path;
                continue;
            }
            let variable = placeholder_variable(name);
            text += &within_code(&template[..at], path, &variable, is_script).ok_or_else(|| {
                failed(format!(
                    "{path:?} would become code in place of {{{name}}}: give it a name without special characters, or \
                     use the variable {variable} in a new record"
                ))
            })?;
        }
        Ok(text + &template[done..])
    }
}

/// Whether the next argument after these is the script of a shell.
fn precedes_script(arguments: &[String]) -> bool {
    let is_shell = |word: &String| word.rsplit('/').next().is_some_and(|name| SHELLS.contains(&name));
    let is_script_flag = |word: &String| word.starts_with('-') && !word.starts_with("--") && word.contains('c');
    arguments.last().is_some_and(is_script_flag) && arguments.iter().any(is_shell)
}

/// The text that stands for a path that needs quotes, after the code `before`.
fn within_code(before: &str, path: &str, variable: &str, is_script: bool) -> Option<String> {
    let Some((quote, quoted)) = open_quote(before) else {
        return is_script.then(|| format!("\"${variable}\""));
    };
    // A string with other words may be code itself, as for `eval` or `ssh`.
    let may_be_code = !quoted.is_empty() && !is_plain_word(quoted);
    if may_be_code && !is_plain_word(&path.replace(' ', "")) {
        None
    } else if is_script {
        Some(format!("{quote}\"${variable}\"{quote}"))
    } else {
        (!path.contains(|c| "'\"\\$`{}".contains(c) || is_unprintable(c))).then(|| path.to_owned())
    }
}

/// The quote that is open at the end of some code, and the text after it.
fn open_quote(code: &str) -> Option<(char, &str)> {
    let mut open = None;
    let mut characters = code.char_indices();
    while let Some((at, c)) = characters.next() {
        match (open, c) {
            (None | Some(('"', _)), '\\') => _ = characters.next(),
            (None, '\'' | '"') => open = Some((c, &code[at + 1..])),
            (Some((quote, _)), _) if quote == c => open = None,
            _ => {}
        }
    }
    open
}

#[cfg(test)]
mod tests {
    use super::*;

    fn last_filled(command: &[&str], path: &str) -> Option<String> {
        let path = path.to_owned();
        Placeholders(vec![("input".to_owned(), &path)]).fill_command(&crate::launch::words(command)).ok()?.pop()
    }

    #[test]
    fn words_get_the_path_as_it_is() {
        assert_eq!(last_filled(&["job", "--in={input}/a"], "/{input}; b").unwrap(), "--in=/{input}; b/a");
        assert_eq!(last_filled(&["sh", "-c", "cat {{input}} {x} {"], "/a").unwrap(), "cat {/a} {x} {");
    }

    #[test]
    fn scripts_get_a_variable() {
        for (script, expected) in [
            (r#"echo "a" \' {input}"#, r#"echo "a" \' "$CITIUS_INPUT""#),
            ("cat '{input}/a'", r#"cat ''"$CITIUS_INPUT"'/a'"#),
            (r#"cat "{input}""#, r#"cat """$CITIUS_INPUT""""#),
        ] {
            assert_eq!(last_filled(&["/bin/bash", "-ec", script], "/a'; b").unwrap(), expected);
        }
        assert_eq!(last_filled(&["sh", "-c", "eval 'cat {input}'"], "/a; b"), None);
    }

    #[test]
    fn other_code_gets_only_paths_that_stay_within_their_quotes() {
        let python = |code, path| last_filled(&["python", "-c", code], path);
        assert_eq!(python("open('{input}')", "/a (1)").unwrap(), "open('/a (1)')");
        assert_eq!(python("open('{input}')", "/a'); b"), None);
        assert_eq!(python("run {input}", "/a b"), None);
    }
}
