//! All commands and options as one Markdown page: docs/reference/commands.md.

use clap::builder::StyledStr;
use clap::{Arg, Command};
use std::collections::{BTreeMap, HashMap};
use std::io::{self, Write};

const HEAD: &str = "# Commands and options

This page is the output of `citius man --markdown`. `citius --help` groups the commands by task, and
`citius COMMAND --help` has examples.";

/// The description of each option that has been printed, with the command that it was printed for.
type Printed = HashMap<String, String>;

pub(super) fn write(root: Command, out: &mut impl Write) -> io::Result<()> {
    let mut root = root.disable_help_subcommand(true).disable_help_flag(true);
    root.build();
    writeln!(out, "{HEAD}\n\n{}\n\n## Global options", prose(root.get_after_help()))?;
    let mut printed = Printed::new();
    write_arguments(root.get_name(), root.get_arguments(), &mut printed, out)?;
    subcommands(&root).try_for_each(|command| write_command(command, 2, &mut printed, out))
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set())
}

fn write_command(command: &Command, level: usize, printed: &mut Printed, out: &mut impl Write) -> io::Result<()> {
    let name = command.get_bin_name().unwrap_or(command.get_name());
    writeln!(out, "\n{} {name}\n", "#".repeat(level))?;
    writeln!(out, "{}", prose(command.get_long_about().or(command.get_about())))?;
    write_arguments(name, command.get_arguments().filter(|argument| !argument.is_global_set()), printed, out)?;
    subcommands(command).try_for_each(|command| write_command(command, level + 1, printed, out))
}

/// Lists the arguments of a command. An option that an earlier command has too gets only a link to that command.
fn write_arguments<'a>(
    command: &str,
    arguments: impl Iterator<Item = &'a Arg>,
    printed: &mut Printed,
    out: &mut impl Write,
) -> io::Result<()> {
    let mut lines = Vec::new();
    let mut shared = BTreeMap::<String, Vec<String>>::new();
    for argument in arguments.filter(|argument| !argument.is_hide_set()) {
        let short = argument.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
        let line = format!("{short}`{argument}`: {}", sentences(argument).join(". "));
        let first = printed.entry(line.clone()).or_insert_with(|| command.to_owned());
        match argument.get_long() {
            Some(long) if first != command => shared.entry(first.clone()).or_default().push(format!("`--{long}`")),
            _ => lines.push(line),
        }
    }
    for (first, options) in shared {
        lines.push(format!("{}: as for [`{first}`](#{})", options.join(", "), first.replace(' ', "-")));
    }
    if !lines.is_empty() {
        writeln!(out)?;
    }
    lines.iter().try_for_each(|line| writeln!(out, "- {line}."))
}

fn sentences(argument: &Arg) -> Vec<String> {
    let help = prose(argument.get_long_help().or(argument.get_help()));
    let mut sentences = vec![help.trim_end_matches('.').to_owned()];
    if argument.is_required_set() && !argument.is_positional() {
        sentences.push("Required".to_owned());
    }
    if argument.is_last_set() {
        sentences.push("It follows `--`".to_owned());
    }
    if argument.get_action().takes_values() {
        let values: Vec<_> =
            argument.get_possible_values().iter().map(|value| format!("`{}`", value.get_name())).collect();
        sentences.extend((!values.is_empty()).then(|| format!("One of {}", values.join(", "))));
        let default = argument.get_default_values().first().filter(|_| !argument.is_hide_default_value_set());
        sentences.extend(default.map(|value| format!("Default: `{}`", value.display())));
    }
    sentences.extend(argument.get_env().map(|name| format!("Variable: `{}`", name.display())));
    sentences
}

/// A help text on one line. Its brackets and stars are not markup, but its code spans are.
fn prose(help: Option<&StyledStr>) -> String {
    let mut text = String::new();
    let mut is_code = false;
    for c in help.map(ToString::to_string).unwrap_or_default().replace("\n\n", " ").chars() {
        is_code ^= c == '`';
        if !is_code && matches!(c, '[' | ']' | '*') {
            text.push('\\');
        }
        text.push(c);
    }
    text
}
