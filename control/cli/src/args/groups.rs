//! The commands in `citius --help`, grouped by task. clap itself can list them only under one heading.

use clap::Command;
use std::fmt::Write as _;

const GROUPS: &[(&str, &[&str])] = &[
    ("Run a cluster", &["local", "stop", "playground", "master", "worker"]),
    ("Connect stores and programs", &["run", "mount", "fuse", "umount", "s3", "hub", "csi"]),
    ("Read files", &["ls", "cat", "head", "tail", "stat", "find", "du"]),
    ("Change files", &["cp", "mv", "rm", "mkdir", "touch"]),
    ("Control the cache", &["df", "load", "free", "pin", "unpin", "quota", "ttl"]),
    ("Follow background work", &["job", "persist", "backlog", "lineage"]),
    ("Control access", &["user", "token", "whoami", "chmod", "chown", "getfacl", "setfacl", "tls"]),
    ("Watch and diagnose", &["ui", "cluster", "top", "profile", "doctor", "bench"]),
    ("Maintain a cluster", &["masters", "workers", "config"]),
    ("Set up the shell", &["completion", "man"]),
];

/// Makes the help of the program list its commands in groups.
pub(crate) fn with_groups(program: Command) -> Command {
    let (header, literal) = (*program.get_styles().get_header(), *program.get_styles().get_literal());
    let width = GROUPS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or_default();
    let mut groups = String::new();
    for (task, names) in GROUPS {
        _ = writeln!(groups, "{header}{task}:{header:#}");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            _ = writeln!(groups, "  {literal}{:width$}{literal:#}  {about}", command.get_name());
        }
        groups.push('\n');
    }
    program.help_template(format!(
        "{{before-help}}{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{groups}\
         {header}Global options:{header:#}\n{{options}}{{after-help}}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Cli;
    use clap::CommandFactory;

    #[test]
    fn help_shows_each_command_once_and_the_options() {
        let program = Cli::command();
        let visible = program.get_subcommands().filter(|command| !command.is_hide_set());
        let mut commands = Vec::from_iter(visible.map(Command::get_name));
        let mut grouped = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| *names).copied());
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands, "each command belongs in one of GROUPS");

        let help = with_groups(Cli::command()).render_help().to_string();
        for command in commands {
            assert_eq!(help.matches(&format!("\n  {command} ")).count(), 1, "{command} in {help}");
        }
        assert!(help.contains("Read files:\n  ls ") && help.contains("--token-file") && help.contains("Exit codes"));
    }
}
