//! `citius stat`.

use super::{list, pin};
use crate::args::{GlobalArgs, StatArgs};
use crate::error::CliError;
use crate::output::{counted, escape_unprintable, format_time, human_bytes, json_line, table};
use citius_client::{Client, EntryKind, FileInfo, MEMORY_TIER, Persistence, ResidentBlock, block_length};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, Write};

/// Prints metadata and cached blocks of each path.
pub(crate) fn run(client: &Client, global: &GlobalArgs, args: &StatArgs) -> Result<(), CliError> {
    let pins = pin::pins(client)?;
    super::for_each(&args.paths, |path| {
        let info = client.stat(path)?;
        let blocks = match (info.kind, info.persistence) {
            (EntryKind::File, Persistence::Persisted | Persistence::Pending | Persistence::MemoryOnly) => {
                client.open(path)?.resident()?.into_iter().map(|resident| resident.block).collect()
            }
            _ => Vec::new(),
        };
        let pinned_by = pin::pinned_by(&pins, &info.path, &info);
        let mut out = io::stdout().lock();
        if global.json {
            json_line(&mut out, &to_json(&info, pinned_by, &blocks))
        } else {
            print(&info, pinned_by, &blocks, &mut out)
        }?;
        Ok(())
    })
}

fn to_json(info: &FileInfo, pinned_by: Option<&str>, blocks: &[ResidentBlock]) -> Value {
    let mut value = list::to_json(&info.path, info);
    let blocks_json: Vec<_> = blocks
        .iter()
        .map(|block| {
            json!({
                "index": block.index,
                "length": block_length(info.length, info.block_bytes, block.index),
                "tiers": Value::from_iter(bytes_by_tier(std::slice::from_ref(block))),
                "complete": block.complete,
                "dirty": block.dirty,
            })
        })
        .collect();
    value["block_bytes"] = json!(info.block_bytes);
    value["mount"] = json!(info.mount.0);
    value["cached_bytes"] = json!(cached_bytes(blocks));
    value["tiers"] = Value::from_iter(bytes_by_tier(blocks));
    value["pinned_by"] = json!(pinned_by);
    value["blocks"] = json!(blocks_json);
    value
}

fn cached_bytes(blocks: &[ResidentBlock]) -> u64 {
    blocks.iter().map(|block| block.cached_bytes).sum()
}

/// The bytes in memory, and in each disk tier that holds any. A byte can be both in memory and on disk.
fn bytes_by_tier(blocks: &[ResidentBlock]) -> Vec<(&str, u64)> {
    let mut on_disk = BTreeMap::new();
    for block in blocks.iter().filter(|block| block.disk_bytes > 0) {
        *on_disk.entry(block.disk_tier.as_str()).or_default() += block.disk_bytes;
    }
    let in_memory = blocks.iter().map(|block| block.memory_bytes).sum();
    std::iter::once((MEMORY_TIER, in_memory)).chain(on_disk).collect()
}

/// Such as `mem 2.0 MiB, ssd 64.0 MiB`.
fn describe_tiers(blocks: &[ResidentBlock]) -> String {
    let used = bytes_by_tier(blocks).into_iter().filter(|(_, bytes)| *bytes > 0);
    used.map(|(tier, bytes)| format!("{} {}", escape_unprintable(tier), human_bytes(bytes)))
        .collect::<Vec<_>>()
        .join(", ")
}

fn print(info: &FileInfo, pinned_by: Option<&str>, blocks: &[ResidentBlock], out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "{}", escape_unprintable(&info.path))?;
    if info.kind == EntryKind::Directory {
        field(out, "kind", if info.is_mount { "directory (mount)" } else { "directory" })?;
        print_attributes(info, out)?;
        return print_pin(info, pinned_by, out);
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
            Persistence::Pending => "not yet, it is being written in the background",
            Persistence::MemoryOnly => "no, in memory only",
            Persistence::Lost => "LOST: the file was in memory only, and every copy is gone",
        },
    )?;
    print_pin(info, pinned_by, out)?;
    field(
        out,
        "cached",
        format!("{} in {}", human_bytes(cached_bytes(blocks)), counted(blocks.len() as u64, "block")),
    )?;
    if blocks.is_empty() {
        return Ok(());
    }
    field(out, "tiers", describe_tiers(blocks))?;
    let rows = blocks.iter().map(|block| {
        vec![
            block.index.to_string(),
            human_bytes(u64::from(block_length(info.length, info.block_bytes, block.index))),
            human_bytes(block.cached_bytes),
            match (block.complete, block.dirty) {
                (_, true) => "dirty",
                (true, _) => "complete",
                (false, _) => "partial",
            }
            .to_owned(),
            describe_tiers(std::slice::from_ref(block)),
        ]
    });
    write!(out, "{}", table(&[">block", ">size", ">cached", "state", "tiers"], rows))
}

fn print_pin(info: &FileInfo, pinned_by: Option<&str>, out: &mut impl Write) -> io::Result<()> {
    match pinned_by {
        None => Ok(()),
        Some(path) if path == info.path => field(out, "pinned", "yes"),
        Some(path) => field(out, "pinned", format!("yes, with {}", escape_unprintable(path))),
    }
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
