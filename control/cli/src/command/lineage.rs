//! `citius lineage create`, `ls`, `show`, `rm` and `recompute`.

use crate::args::{GlobalArgs, LineageCommand, LineageCreateArgs};
use crate::error::CliError;
use crate::output::{
    counted, eprint_line, escape_unprintable, human_bytes, human_nanos, json_line, print_table, print_value,
};
use citius_api::Lineage;
use citius_client::raw::wire::shell_word;
use citius_client::{Client, LineageId, LineageInfo, LineageSpec, NamespacePath};
use std::io::{self, Write};

/// Runs a subcommand of `citius lineage`.
pub(crate) fn run(client: &Client, global: &GlobalArgs, command: &LineageCommand) -> Result<(), CliError> {
    match command {
        LineageCommand::Create(args) => create(client, global, args),
        LineageCommand::Ls => {
            let records: Vec<Lineage> = client.lineages()?.into_iter().map(Lineage::from).collect();
            print_table(global, &records, &[">id", "state", ">runs", ">recovery", ">size", "parents", "outputs"], row)
        }
        LineageCommand::Show { record } => {
            let record = Lineage::from(client.lineage(find(client, record)?)?);
            print_value(global, &record, |out| show(&record, out))
        }
        LineageCommand::Rm { records } => {
            super::for_each(records, |record| Ok(client.lineage_remove(find(client, record)?)?))
        }
        LineageCommand::Recompute { records, detach } => {
            let ids = records.iter().map(|record| find(client, record)).collect::<Result<Vec<_>, _>>()?;
            // All are started first, so that they run side by side.
            ids.iter().try_for_each(|id| client.lineage_start_recompute(*id))?;
            super::for_each(&ids, |id| finish(client, global, *id, *detach))
        }
    }
}

fn create(client: &Client, global: &GlobalArgs, args: &LineageCreateArgs) -> Result<(), CliError> {
    let spec = LineageSpec {
        command: args.command.clone(),
        environment: args.environment.clone(),
        inputs: args.inputs.clone(),
        outputs: args.outputs.clone(),
        runner: args.runner.clone(),
        is_deterministic: !args.non_deterministic,
        recovery_bound_ms: args.recovery_bound.as_millis() as u64,
        time_limit_ms: args.time_limit.as_millis() as u64,
        checkpoint_delay_ms: args.checkpoint_delay.as_millis() as u64,
    };
    let id = client.lineage_submit(&spec)?.id;
    if !global.json {
        writeln!(io::stdout(), "{id}")?;
    }
    finish(client, global, id, args.detach)
}

/// Waits for the outputs of a record unless `detach` is set, and prints its state.
fn finish(client: &Client, global: &GlobalArgs, id: LineageId, detach: bool) -> Result<(), CliError> {
    let result = if detach { client.lineage(id) } else { client.lineage_wait(id) };
    if global.json {
        return Ok(json_line(&mut io::stdout(), &Lineage::from(result?))?);
    }
    if result.is_err()
        && let Ok(failed) = client.lineage(id)
    {
        failed.run.log.lines().for_each(|line| eprint_line!("{}", log_line(line)));
    }
    let record = Lineage::from(result?);
    if !global.quiet && !detach {
        eprint_line!("{}: {}, {}", escape_unprintable(&record.outputs.join(", ")), size(&record), record.state);
    }
    Ok(())
}

/// The record with this number, or the newest one with an output at or above this path.
fn find(client: &Client, text: &str) -> Result<LineageId, CliError> {
    if let Ok(number) = text.parse() {
        return Ok(LineageId(number));
    }
    let path = NamespacePath::parse(text)?;
    let writes_it = |record: &&LineageInfo| {
        record.spec.outputs.iter().any(|output| NamespacePath::parse(output).is_ok_and(|output| path.is_under(&output)))
    };
    let found = client.lineages()?.iter().rfind(writes_it).map(|record| record.id);
    found.ok_or_else(|| {
        CliError::not_found(format!("{path} is the output of no lineage record: see `citius lineage ls`"))
    })
}

fn row(record: &Lineage) -> Vec<String> {
    vec![
        record.id.to_string(),
        record.state.clone(),
        record.runs.to_string(),
        recovery(record),
        human_bytes(record.bytes),
        parents(record),
        escape_unprintable(&record.outputs.join(", ")),
    ]
}

fn show(record: &Lineage, out: &mut dyn Write) -> io::Result<()> {
    let environment = record.environment.iter().map(|(name, value)| format!("{name}={}", shell_word(value)));
    let command: Vec<String> = environment.chain(record.command.iter().map(shell_word)).collect();
    let facts = [
        ("record", record.id.to_string()),
        ("state", record.state.clone()),
        ("failure", record.failure.clone().unwrap_or_default()),
        ("command", command.join(" ")),
        ("runner", record.runner.clone()),
        ("inputs", record.inputs.join(", ")),
        ("changed", record.changed_input.clone().unwrap_or_default()),
        ("outputs", record.outputs.join(", ")),
        ("size", format!("{}, {} lost", size(record), record.lost_files)),
        ("parents", parents(record)),
        ("runs", format!("{} (slowest {}, limit {})", record.runs, time(record.run_ms), time(record.time_limit_ms))),
        ("recovery", format!("{} (bound {})", recovery(record), time(record.recovery_bound_ms))),
        ("job", record.job.map(|job| job.to_string()).unwrap_or_default()),
        ("external id", record.external_id.clone().unwrap_or_default()),
    ];
    for (label, value) in facts.iter().filter(|(_, value)| !value.is_empty()) {
        writeln!(out, "{label:<13}{}", escape_unprintable(value))?;
    }
    record.log.lines().try_for_each(|line| writeln!(out, "{}", log_line(line)))
}

fn log_line(line: &str) -> String {
    format!("| {}", escape_unprintable(&line.replace('\t', "    ")))
}

fn size(record: &Lineage) -> String {
    format!("{} in {}", human_bytes(record.bytes), counted(record.files, "file"))
}

fn parents(record: &Lineage) -> String {
    record.parents.iter().map(u64::to_string).collect::<Vec<_>>().join(",")
}

fn recovery(record: &Lineage) -> String {
    record.recovery_ms.map_or("unknown".to_owned(), time)
}

fn time(ms: u64) -> String {
    if ms == 0 { "-".to_owned() } else { human_nanos(ms as f64 * 1e6) }
}
