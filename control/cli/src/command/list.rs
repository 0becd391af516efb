//! `citius ls`.

use super::pattern::{Matches, expand};
use crate::args::{GlobalArgs, LsArgs};
use crate::error::CliError;
use crate::mode::{format_mode, mode_of};
use crate::output::{eprint_line, escape_unprintable, format_time, human_bytes, json_line};
use citius_api::Metadata;
use citius_client::{Client, EntryKind, Error, FileInfo, Persistence, WalkError};
use serde_json::json;
use std::io::{self, BufWriter, Write};

/// Lists the entries of directories, and files themselves.
pub(crate) fn run(client: &Client, global: &GlobalArgs, args: &LsArgs) -> Result<(), CliError> {
    let mut out = BufWriter::new(io::stdout().lock());
    let paths = expand(client, global, &args.paths, Matches::for_command(args.recursive))?;
    let has_headings = !global.json && (args.recursive || paths.len() > 1);
    super::for_each_found(client, &paths, |_, info| list(client, global, args, &info, has_headings, &mut out))?;
    out.flush()?;
    Ok(())
}

fn list(
    client: &Client,
    global: &GlobalArgs,
    args: &LsArgs,
    info: &FileInfo,
    has_headings: bool,
    out: &mut impl Write,
) -> Result<(), CliError> {
    if info.kind == EntryKind::File || args.directory {
        return print_entry(global, args, &info.path, info, out);
    }
    let began = client.config().runtime.lease_time();
    let mut pending = vec![info.path.clone()];
    while let Some(dir) = pending.pop() {
        if has_headings {
            writeln!(out, "{}:", escape_unprintable(&dir))?;
        }
        let mut subdirectories = Vec::new();
        let mut listing = client.list_from(&dir, &args.after, args.limit)?;
        if args.recursive {
            listing = listing.in_walk(began, dir == info.path);
        }
        for info in listing.by_ref() {
            let info = info?;
            let path = format!("{}/{}", dir.trim_end_matches('/'), info.path);
            print_entry(global, args, &path, &info, out)?;
            if args.recursive && info.kind == EntryKind::Directory {
                subdirectories.push(path);
            }
        }
        if listing.unnameable() > 0 && !global.quiet {
            out.flush()?;
            let message =
                Error::from(WalkError::SkippedNames { dir: dir.clone(), count: listing.unnameable() }).to_string();
            if global.json {
                let warning = json!({ "message": message, "path": dir, "names": listing.unnameable() });
                eprint_line!("{}", json!({ "warning": warning }));
            } else {
                eprint_line!("warning: {}", escape_unprintable(&message));
            }
        }
        pending.extend(subdirectories.into_iter().rev());
        if has_headings && !pending.is_empty() {
            writeln!(out)?;
        }
    }
    Ok(())
}

fn print_entry(
    global: &GlobalArgs,
    args: &LsArgs,
    path: &str,
    info: &FileInfo,
    out: &mut impl Write,
) -> Result<(), CliError> {
    if global.json {
        json_line(out, &Metadata::new(path, info))?;
        return Ok(());
    }
    let is_dir = info.kind == EntryKind::Directory;
    let name = format!("{}{}", escape_unprintable(&info.path), if is_dir && info.path != "/" { "/" } else { "" });
    if args.long {
        let length = if args.human { human_bytes(info.length) } else { info.length.to_string() };
        let state = match (is_dir, info.persistence, info.is_mount) {
            (_, _, true) => "mount",
            (true, ..) => "dir",
            (_, Persistence::Persisted, _) => "persisted",
            (_, Persistence::Pending, _) => "pending",
            (_, Persistence::MemoryOnly, _) => "memory-only",
            (_, Persistence::Lost, _) => "LOST",
        };
        let mode = format_mode(mode_of(info), info.kind);
        let time = format_time(info.modified_ms);
        let attributes = info.attributes.clone().unwrap_or_default();
        let [owner, group] =
            [attributes.owner, attributes.group].map(|name| escape_unprintable(name.as_deref().unwrap_or("-")));
        writeln!(out, "{mode}  {owner:<8} {group:<8} {length:>14}  {time}  {state:<11}  {name}")?;
    } else {
        writeln!(out, "{name}")?;
    }
    Ok(())
}
