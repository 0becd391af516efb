//! `citius stat`.

use super::pattern::{Matches, expand};
use crate::args::{GlobalArgs, StatArgs};
use crate::error::CliError;
use crate::output::{counted, escape_unprintable, format_time, human_bytes, json_line, table};
use citius_api::{File, FileState, Kind, Metadata};
use citius_client::{Client, MEMORY_TIER};
use serde_json::json;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, Write};

/// Prints metadata and cached blocks of each path.
pub(crate) fn run(client: &Client, global: &GlobalArgs, args: &StatArgs) -> Result<(), CliError> {
    super::for_each(&expand(client, global, &args.paths, Matches::All)?, |path| {
        let file = citius_api::file(client, path)?;
        let mut out = io::stdout().lock();
        if !global.json {
            return Ok(print(&file, &mut out)?);
        }
        let mut value = json!(file);
        value["blocks"] = json!(file.copies);
        Ok(json_line(&mut out, &value)?)
    })
}

/// Such as `mem 2.0 MiB, ssd 64.0 MiB`.
fn describe_tiers(tiers: &BTreeMap<String, u64>) -> String {
    let mut used: Vec<_> = tiers.iter().filter(|(_, bytes)| **bytes > 0).collect();
    used.sort_by_key(|(tier, _)| *tier != MEMORY_TIER);
    let texts = used.into_iter().map(|(tier, bytes)| format!("{} {}", escape_unprintable(tier), human_bytes(*bytes)));
    texts.collect::<Vec<_>>().join(", ")
}

fn print(file: &File, out: &mut impl Write) -> io::Result<()> {
    let metadata = &file.metadata;
    writeln!(out, "{}", escape_unprintable(&metadata.path))?;
    if let Some(uri) = &file.uri {
        field(out, "uri", escape_unprintable(uri))?;
    }
    if metadata.kind == Kind::Directory {
        field(out, "kind", if metadata.is_mount { "directory (mount)" } else { "directory" })?;
        print_attributes(metadata, out)?;
        return print_pin(file, out);
    }
    field(out, "kind", "file")?;
    field(out, "size", format!("{} ({} bytes)", human_bytes(metadata.length), metadata.length))?;
    print_attributes(metadata, out)?;
    let persisted = match metadata.state {
        FileState::Persisted => "yes",
        FileState::Pending => "not yet, it is being written in the background",
        FileState::MemoryOnly => "no, in memory only",
        FileState::Lost => "LOST: the file was in memory only, and every copy is gone",
    };
    field(out, "persisted", persisted)?;
    print_pin(file, out)?;
    if let Some(writer) = &file.writer {
        let name = writer.address.as_ref().unwrap_or(&writer.client);
        field(out, "writer", format!("{name}, since {}", format_time(writer.started_ms)))?;
    }
    field(
        out,
        "cached",
        format!("{} in {}", human_bytes(file.cached_bytes), counted(file.copies.len() as u64, "block")),
    )?;
    if file.copies.is_empty() {
        return Ok(());
    }
    field(out, "tiers", describe_tiers(&file.tiers))?;
    let rows = file.copies.iter().map(|block| {
        let state = match (block.complete, block.dirty) {
            (_, true) => "dirty",
            (true, _) => "complete",
            (false, _) => "partial",
        };
        let size = human_bytes(u64::from(block.length));
        let cached = human_bytes(block.cached_bytes);
        vec![
            block.index.to_string(),
            size,
            cached,
            state.to_owned(),
            describe_tiers(&block.tiers),
            block.worker.clone(),
        ]
    });
    write!(out, "{}", table(&[">block", ">size", ">cached", "state", "tiers", "worker"], rows))
}

fn print_pin(file: &File, out: &mut impl Write) -> io::Result<()> {
    match &file.pinned_by {
        None => Ok(()),
        Some(path) if *path == file.metadata.path => field(out, "pinned", "yes"),
        Some(path) => field(out, "pinned", format!("yes, with {}", escape_unprintable(path))),
    }
}

/// Prints the modification time, the attributes that are set, and the version of a file.
fn print_attributes(metadata: &Metadata, out: &mut impl Write) -> io::Result<()> {
    field(out, "modified", format_time(metadata.modified_ms).trim_end())?;
    for (name, value) in [
        ("accessed", &metadata.accessed_ms.map(format_time)),
        ("owner", &metadata.owner),
        ("group", &metadata.group),
        ("mode", &metadata.mode),
        ("version", &metadata.version),
    ] {
        if let Some(value) = value {
            field(out, name, escape_unprintable(value))?;
        }
    }
    Ok(())
}

fn field(out: &mut impl Write, name: &str, value: impl Display) -> io::Result<()> {
    writeln!(out, "  {name:<10} {value}")
}
