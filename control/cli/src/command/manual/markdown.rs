//! All commands and options as one Markdown page: docs/reference/commands.md.

use clap::builder::StyledStr;
use clap::{Arg, Command};
use std::io::{self, Write};

pub(super) fn write(root: Command, out: &mut impl Write) -> io::Result<()> {
    let mut root = root.disable_help_subcommand(true).disable_help_flag(true);
    root.build();
    writeln!(out, "# Commands and options\n\nThis page is the output of `citius man --markdown`.\n")?;
    writeln!(out, "| command | purpose |\n|---|---|")?;
    for command in subcommands(&root) {
        writeln!(out, "| [`{0}`](#citius-{0}) | {1} |", command.get_name(), prose(command.get_about()))?;
    }
    writeln!(out, "\n{}\n\n## Global options", prose(root.get_after_help()))?;
    write_arguments(root.get_arguments(), out)?;
    subcommands(&root).try_for_each(|command| write_command(command, 2, out))
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set())
}

fn write_command(command: &Command, level: usize, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "\n{} {}\n", "#".repeat(level), command.get_bin_name().unwrap_or(command.get_name()))?;
    writeln!(out, "{}\n", prose(command.get_long_about().or(command.get_about())))?;
    writeln!(out, "```text\n{}", command.clone().render_usage())?;
    if let Some(examples) = command.get_before_help() {
        writeln!(out, "\n{examples}")?;
    }
    writeln!(out, "```")?;
    write_arguments(command.get_arguments().filter(|argument| !argument.is_global_set()), out)?;
    subcommands(command).try_for_each(|command| write_command(command, level + 1, out))
}

fn write_arguments<'a>(arguments: impl Iterator<Item = &'a Arg>, out: &mut impl Write) -> io::Result<()> {
    for (index, argument) in arguments.filter(|argument| !argument.is_hide_set()).enumerate() {
        let gap = if index == 0 { "\n" } else { "" };
        let short = argument.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
        writeln!(out, "{gap}- {short}`{argument}`: {}.", sentences(argument).join(". "))?;
    }
    Ok(())
}

fn sentences(argument: &Arg) -> Vec<String> {
    let help = prose(argument.get_long_help().or(argument.get_help()));
    let mut sentences = vec![help.trim_end_matches('.').to_owned()];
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
