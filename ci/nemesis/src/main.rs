//! The command line of the nemesis, the tool that injects faults into a real cluster.
#![allow(clippy::print_stdout)]

use std::env;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};
use citius_nemesis::{Options, SERVE_ARGUMENT, Scoreboard, run, serve_system_calls};
use clap::Parser;

/// Inject random faults into a cluster of Citius, and check what its clients saw. Needs root
#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    options: Options,
    /// This process already runs in its own Linux namespaces
    #[arg(long, hide = true)]
    isolated: bool,
}

fn main() -> Result<ExitCode> {
    if env::args_os().nth(1).is_some_and(|argument| argument == SERVE_ARGUMENT) {
        return serve_system_calls().map(|()| ExitCode::SUCCESS);
    }
    let arguments = Arguments::parse();
    if !arguments.isolated {
        // Run in new namespaces, so that the kernel removes all processes, mounts and networks however the run ends.
        let error = Command::new("unshare")
            .args(["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"])
            // PID 1 of the new namespace would ignore Ctrl-C, so run a shell as PID 1 and this program as its child.
            .args(["sh", "-c", "\"$@\"; exit $?", "sh"])
            .arg(env::current_exe()?)
            .args(env::args_os().skip(1))
            .arg("--isolated")
            .exec();
        return Err(error).context("cannot run unshare: install util-linux");
    }
    let record = run(&arguments.options)?;
    println!("\n{}", Scoreboard(&record));
    Ok(if record.has_passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
