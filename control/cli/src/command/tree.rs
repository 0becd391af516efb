//! `citius find` and `citius du`.

use super::pattern::{Matches, expand};
use crate::args::{DuArgs, FindArgs, GlobalArgs, KindFlag};
use crate::error::CliError;
use crate::output::{counted, escape_unprintable, human_bytes, json_line, table};
use citius_api::Metadata;
use citius_client::{Client, EntryKind, Persistence, Walk, WalkEntry};
use serde_json::json;
use std::io::{self, Write};

/// Prints the entries that meet all conditions.
pub(crate) fn find(client: &Client, global: &GlobalArgs, args: &FindArgs) -> Result<(), CliError> {
    let mut out = io::stdout().lock();
    super::for_each_found(client, &expand(client, global, &args.paths, Matches::Outermost)?, |_, info| {
        visit_all(Walk::of(client, info), global, |entry| match is_match(args, entry) {
            true if global.json => Ok(json_line(&mut out, &Metadata::new(&entry.path, &entry.info))?),
            true => Ok(writeln!(out, "{}", escape_unprintable(&entry.path))?),
            false => Ok(()),
        })
    })
}

fn is_match(args: &FindArgs, WalkEntry { path, info }: &WalkEntry) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    let is_file = info.kind == EntryKind::File;
    args.name.as_ref().is_none_or(|pattern| pattern.matches(name))
        && args.kind.is_none_or(|kind| (kind == KindFlag::File) == is_file)
        && args.min_size.is_none_or(|bytes| is_file && info.length >= bytes)
        && (!args.unpersisted || (is_file && info.persistence != Persistence::Persisted))
}

/// Prints the size of each tree.
pub(crate) fn du(client: &Client, global: &GlobalArgs, args: &DuArgs) -> Result<(), CliError> {
    let mut out = io::stdout().lock();
    let mut rows = Vec::new();
    let result = super::for_each_found(client, &expand(client, global, &args.paths, Matches::All)?, |path, info| {
        let mut size = TreeSize { cached_bytes: args.cached.then_some(0), ..TreeSize::default() };
        let visited = visit_all(Walk::of(client, info), global, |entry| size.add(client, entry));
        let TreeSize { files, directories, bytes, cached_bytes } = size;
        if global.json {
            let value = json!({
                "path": path, "files": files, "directories": directories, "bytes": bytes, "cached_bytes": cached_bytes,
            });
            json_line(&mut out, &value)?;
        } else {
            let cached = cached_bytes.map_or("-".to_owned(), human_bytes);
            rows.push(vec![
                human_bytes(bytes),
                cached,
                files.to_string(),
                directories.to_string(),
                escape_unprintable(path),
            ]);
        }
        visited
    });
    if !rows.is_empty() {
        write!(out, "{}", table(&[">size", ">cached", ">files", ">directories", "path"], rows))?;
    }
    result
}

#[derive(Default)]
struct TreeSize {
    files: u64,
    /// Includes the top directory.
    directories: u64,
    bytes: u64,
    /// `None` unless it is wanted.
    cached_bytes: Option<u64>,
}

impl TreeSize {
    fn add(&mut self, client: &Client, WalkEntry { path, info }: &WalkEntry) -> Result<(), CliError> {
        if info.kind == EntryKind::Directory {
            self.directories += 1;
            return Ok(());
        }
        self.files += 1;
        self.bytes = self.bytes.saturating_add(info.length);
        if let Some(cached_bytes) = &mut self.cached_bytes {
            *cached_bytes += citius_api::file(client, path)?.cached_bytes;
        }
        Ok(())
    }
}

/// Visits a whole tree. Errors are printed as they occur, and make the result partial.
pub(super) fn visit_all(
    walk: Walk<'_>,
    global: &GlobalArgs,
    mut visit: impl FnMut(&WalkEntry) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let mut errors = 0;
    for entry in walk {
        match entry.map_err(CliError::from).and_then(|entry| visit(&entry)) {
            Ok(()) => {}
            // Each further entry would wait for its own timeout.
            Err(error) if error.is_closed_pipe() || error.is_unavailable() => return Err(error),
            Err(error) => {
                error.report(global.json);
                errors += 1;
            }
        }
    }
    match errors {
        0 => Ok(()),
        _ => Err(CliError::partial(format!("the result is incomplete because of {}", counted(errors, "error")))),
    }
}
