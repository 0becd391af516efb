//! `citius stat`.

use super::list;
use crate::args::{GlobalArgs, StatArgs};
use crate::error::CliError;
use crate::output::{counted, escape_unprintable, format_time, human_bytes, json_line, table};
use citius_client::{Client, EntryKind, FileInfo, Persistence, ResidentBlock, block_length};
use serde_json::json;
use std::fmt::Display;
use std::io::{self, Write};

/// Prints metadata and cached blocks of each path.
pub(crate) fn run(client: &Client, global: &GlobalArgs, args: &StatArgs) -> Result<(), CliError> {
    super::for_each(&args.paths, |path| {
        let info = client.stat(path)?;
        let blocks = match (info.kind, info.persistence) {
            (EntryKind::File, Persistence::Persisted | Persistence::MemoryOnly) => {
                client.open(path)?.resident()?.into_iter().map(|resident| resident.block).collect()
            }
            _ => Vec::new(),
        };
        let mut out = io::stdout().lock();
        if global.json { json_line(&mut out, &to_json(&info, &blocks)) } else { print(&info, &blocks, &mut out) }?;
        Ok(())
    })
}

fn to_json(info: &FileInfo, blocks: &[ResidentBlock]) -> serde_json::Value {
    let mut value = list::to_json(&info.path, info);
    let blocks_json: Vec<_> = blocks
        .iter()
        .map(|block| {
            json!({
                "index": block.index,
                "length": block_length(info.length, info.block_bytes, block.index),
                "tiers": { "mem": block.memory_bytes },
                "complete": block.complete,
                "dirty": block.dirty,
            })
        })
        .collect();
    value["block_bytes"] = json!(info.block_bytes);
    value["mount"] = json!(info.mount.0);
    value["cached_bytes"] = json!(cached_bytes(blocks));
    value["blocks"] = json!(blocks_json);
    value
}

fn cached_bytes(blocks: &[ResidentBlock]) -> u64 {
    blocks.iter().map(|block| block.memory_bytes).sum()
}

fn print(info: &FileInfo, blocks: &[ResidentBlock], out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "{}", escape_unprintable(&info.path))?;
    if info.kind == EntryKind::Directory {
        field(out, "kind", if info.is_mount { "directory (mount)" } else { "directory" })?;
        return print_attributes(info, out);
    }
    field(out, "kind", "file")?;
    field(out, "size", format!("{} ({} bytes)", human_bytes(info.length), info.length))?;
    print_attributes(info, out)?;
    field(out, "version", info.version)?;
    field(
        out,
        "persisted",
        match info.persistence {
            Persistence::Persisted => "yes",
            Persistence::MemoryOnly => "no, in memory only",
            Persistence::Lost => "LOST: the file was in memory only, and every copy is gone",
        },
    )?;
    field(
        out,
        "cached",
        format!("{} in {}", human_bytes(cached_bytes(blocks)), counted(blocks.len() as u64, "block")),
    )?;
    if blocks.is_empty() {
        return Ok(());
    }
    let rows = blocks.iter().map(|block| {
        vec![
            block.index.to_string(),
            human_bytes(u64::from(block_length(info.length, info.block_bytes, block.index))),
            human_bytes(block.memory_bytes),
            match (block.complete, block.dirty) {
                (_, true) => "dirty",
                (true, _) => "complete",
                (false, _) => "partial",
            }
            .to_owned(),
        ]
    });
    write!(out, "{}", table(&[">block", ">size", ">cached", "state"], rows))
}

/// Prints the modification time, and the attributes that are set.
fn print_attributes(info: &FileInfo, out: &mut impl Write) -> io::Result<()> {
    field(out, "modified", format_time(info.modified_ms).trim_end())?;
    let attributes = info.attributes.clone().unwrap_or_default();
    for (name, value) in [
        ("accessed", attributes.accessed_ms.map(format_time)),
        ("owner", attributes.owner),
        ("group", attributes.group),
        ("mode", attributes.mode.map(|mode| format!("{mode:04o}"))),
    ] {
        if let Some(value) = value {
            field(out, name, escape_unprintable(&value))?;
        }
    }
    Ok(())
}

fn field(out: &mut impl Write, name: &str, value: impl Display) -> io::Result<()> {
    writeln!(out, "  {name:<10} {value}")
}
