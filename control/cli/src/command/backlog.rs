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
use std::time::Instant;

const CHUNK_BYTES: u64 = 4 << 20;

/// Runs a subcommand of `citius backlog`.
pub(crate) fn run(client: &Client, global: &GlobalArgs, command: &BacklogCommand) -> Result<(), CliError> {
    let summary = match command {
        BacklogCommand::Ls { path } => return list(global, &pending(client, path)?),
        BacklogCommand::Save { path, folder } => {
            pending(client, path)?;
            let changes = failing(client, path)?;
            if changes.len() == PENDING_LISTED_MAX && changes.iter().all(is_file) {
                let text =
                    format!("{path} has too many failing files: use `citius cp -r`, or `backlog discard --save`");
                return Err(CliError::failure(text));
            }
            let files: Vec<_> = changes.into_iter().filter(is_file).collect();
            files.iter().try_for_each(|file| save(client, &file.path, folder))?;
            format!("saved {} in {}", counted(files.len() as u64, "file"), folder.display())
        }
        BacklogCommand::Discard { path, save } => {
            format!("discarded {}", counted(discard(client, global, path, save.as_deref())?, "change"))
        }
    };
    if !global.quiet {
        eprint_line!("{summary}");
    }
    Ok(())
}

fn list(global: &GlobalArgs, changes: &[PendingInfo]) -> Result<(), CliError> {
    if changes.len() == PENDING_LISTED_MAX && !global.quiet {
        eprint_line!("only the first {PENDING_LISTED_MAX} changes are shown; `citius cluster` counts all");
    }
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

/// A mistyped path is an error, because an empty list would say that all is stored.
fn pending(client: &Client, path: &str) -> Result<Vec<PendingInfo>, CliError> {
    let changes = client.pending_changes(path)?;
    if changes.is_empty() {
        client.stat(path)?;
    }
    Ok(changes)
}

/// The changes at and below a path that fail, files first. A pending directory above it is not among them.
fn failing(client: &Client, path: &str) -> Result<Vec<PendingInfo>, CliError> {
    let top = citius_client::NamespacePath::parse(path).map_err(citius_client::Error::from)?;
    let mut changes = client.pending_changes(path)?;
    changes
        .retain(|change| change.failure.is_some() && is_at_or_below(&change.path, top.as_str().trim_end_matches('/')));
    Ok(changes)
}

fn is_file(change: &PendingInfo) -> bool {
    matches!(change.kind, PendingKind::Upload(_))
}

/// Discards all files before any directory, so that none goes unnamed or unsaved. Returns the number of changes.
fn discard(client: &Client, global: &GlobalArgs, path: &str, folder: Option<&Path>) -> Result<u64, CliError> {
    pending(client, path)?;
    let began = Instant::now();
    let mut count = 0;
    loop {
        let elapsed_ms = began.elapsed().as_millis() as u64;
        let mut changes = failing(client, path)?;
        let Some(has_files) = changes.first().map(is_file) else { return Ok(count) };
        changes.retain(|change| is_file(change) == has_files && change.age_ms >= elapsed_ms);
        if changes.is_empty() {
            return Err(CliError::failure(format!("programs are still changing {path}: stop them, and try again")));
        }
        for change in changes {
            folder.filter(|_| has_files).map_or(Ok(()), |folder| save(client, &change.path, folder))?;
            client.discard_pending(&change.path)?;
            count += 1;
            if !global.quiet {
                eprint_line!("{}", escape_unprintable(&change.path));
            }
        }
    }
}

/// Copies a file into a folder, under its path in the namespace. Only this account can read the copy.
fn save(client: &Client, path: &str, folder: &Path) -> Result<(), CliError> {
    let target = folder.join(path.trim_start_matches('/'));
    DirBuilder::new().recursive(true).mode(0o700).create(target.parent().unwrap_or(folder))?;
    let source = client.open_no_follow(path)?;
    let mut copy = File::options().write(true).create(true).truncate(true).mode(0o600).open(&target)?;
    for start in (0..source.len()).step_by(CHUNK_BYTES as usize) {
        let mut chunk = vec![0; CHUNK_BYTES.min(source.len() - start) as usize];
        source.read_exact_at(&mut chunk, start)?;
        copy.write_all(&chunk)?;
    }
    Ok(copy.sync_all()?)
}
