//! `citius man` and `citius completion`, which are generated from the definition of the arguments.

mod markdown;

use crate::args::{Cli, CompletionArgs, ManArgs};
use crate::error::CliError;
use clap::{Command, CommandFactory};
use std::io::{self, Write};

/// Prints a completion script.
pub(crate) fn completion(args: &CompletionArgs) -> Result<(), CliError> {
    // The generator panics if it cannot write, as on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "citius", &mut script);
    Ok(io::stdout().write_all(&script)?)
}

/// Writes manual pages, or prints them as Markdown.
pub(crate) fn man(args: &ManArgs) -> Result<(), CliError> {
    let Some(dir) = &args.dir else { return Ok(markdown::write(Cli::command(), &mut io::stdout().lock())?) };
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(with_examples_last(Cli::command()), dir))
        .map_err(|error| CliError::failure(format!("cannot write manual pages to {}: {error}", dir.display())))
}

/// Manual pages show only the text after the help, and the examples stand before it.
fn with_examples_last(command: Command) -> Command {
    let texts = [command.get_before_help(), command.get_after_help()];
    let texts: Vec<_> = texts.into_iter().flatten().map(ToString::to_string).collect();
    command.after_help(texts.join("\n\n")).mut_subcommands(with_examples_last)
}
