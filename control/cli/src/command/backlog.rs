//! `citius backlog ls`, `save` and `discard`.

use crate::args::{BacklogCommand, GlobalArgs};
use crate::error::CliError;
use crate::output::{counted, eprint_line, escape_unprintable, human_bytes, print_list, table};
use citius_client::Client;
use citius_client::raw::wire::{PENDING_LISTED_MAX, PendingInfo, PendingKind, is_at_or_below};
use serde_json::json;
use std::fs::{DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

const CHUNK_BYTES: u64 = 4 << 20;

/// Runs a subcommand of `citius backlog`.
pub(crate) fn run(client: &Client, global: &GlobalArgs, command: &BacklogCommand) -> Result<(), CliError> {
    let summary = match command {
        BacklogCommand::Ls { path } => return list(global, &client.pending_changes(path)?),
        BacklogCommand::Save { path, folder } => {
            let mut count = 0;
            for change in failing(client, path)? {
                count += save(client, &change.path, folder)?;
            }
            format!("saved {} in {}", counted(count, "file"), folder.display())
        }
        BacklogCommand::Discard { path } => {
            let changes = failing(client, path)?;
            changes.iter().try_for_each(|change| client.discard_pending(&change.path))?;
            format!("discarded {}", counted(changes.len() as u64, "change"))
        }
    };
    if !global.quiet {
        eprint_line!("{summary}");
    }
    Ok(())
}

fn list(global: &GlobalArgs, changes: &[PendingInfo]) -> Result<(), CliError> {
    let kind = |change: &PendingInfo| match change.kind {
        PendingKind::Upload(length) => ("upload", Some(length)),
        PendingKind::Mkdir => ("mkdir", None),
        PendingKind::Delete => ("delete", None),
    };
    let failure = |change: &PendingInfo| change.failure.as_ref().map(ToString::to_string);
    let as_json = |change: &PendingInfo| {
        let (kind, length) = kind(change);
        json!({"path": change.path, "change": kind, "length": length, "age_ms": change.age_ms, "failure": failure(change)})
    };
    let row = |change: &PendingInfo| {
        let (kind, length) = kind(change);
        vec![
            escape_unprintable(&change.path),
            kind.to_owned(),
            length.map(human_bytes).unwrap_or_default(),
            format!("{} s", change.age_ms / 1000),
            escape_unprintable(&failure(change).unwrap_or_default()),
        ]
    };
    let as_table = |_: &[_]| table(&["PATH", "CHANGE", ">SIZE", ">AGE", "FAILURE"], changes.iter().map(row));
    Ok(print_list(global, &Vec::from_iter(changes.iter().map(as_json)), as_table)?)
}

/// The changes at and below a path that fail. A pending directory above it is not among them.
fn failing(client: &Client, path: &str) -> Result<Vec<PendingInfo>, CliError> {
    let top = citius_client::NamespacePath::parse(path).map_err(citius_client::Error::from)?;
    let mut changes = client.pending_changes(path)?;
    changes.retain(|change| change.failure.is_some());
    if changes.len() == PENDING_LISTED_MAX {
        eprint_line!(
            "more changes may be failing: save and discard these {PENDING_LISTED_MAX}, and then the next ones"
        );
    }
    changes.retain(|change| is_at_or_below(&change.path, top.as_str().trim_end_matches('/')));
    Ok(changes)
}

/// Saves the pending files at and below a path, and returns their number. Only this account can read the copies.
fn save(client: &Client, path: &str, folder: &Path) -> Result<u64, CliError> {
    let changes = client.pending_changes(path)?;
    let files: Vec<_> = changes.iter().filter(|change| matches!(change.kind, PendingKind::Upload(_))).collect();
    if changes.len() == PENDING_LISTED_MAX {
        return Err(CliError::failure(format!("{path} has too many pending files: save it with `citius cp -r`")));
    }
    for change in &files {
        let target = folder.join(change.path.trim_start_matches('/'));
        DirBuilder::new().recursive(true).mode(0o700).create(target.parent().unwrap_or(folder))?;
        let source = client.open(&change.path)?;
        let mut copy = File::options().write(true).create(true).truncate(true).mode(0o600).open(&target)?;
        for start in (0..source.len()).step_by(CHUNK_BYTES as usize) {
            let mut chunk = vec![0; CHUNK_BYTES.min(source.len() - start) as usize];
            source.read_exact_at(&mut chunk, start)?;
            copy.write_all(&chunk)?;
        }
        copy.sync_all()?;
    }
    Ok(files.len() as u64)
}
