//! `citius ls`.

use crate::args::{GlobalArgs, LsArgs};
use crate::error::CliError;
use crate::output::{eprint_line, escape_unprintable, format_time, human_bytes, json_line};
use citius_client::{Client, EntryKind, FileInfo, Persistence};
use serde_json::{Value, json};
use std::io::{self, BufWriter, Write};

/// Lists the entries of directories, and files themselves.
pub(crate) fn run(client: &Client, global: &GlobalArgs, args: &LsArgs) -> Result<(), CliError> {
    let mut out = BufWriter::new(io::stdout().lock());
    super::for_each(&args.paths, |path| list(client, global, args, path, &mut out))?;
    out.flush()?;
    Ok(())
}

fn list(client: &Client, global: &GlobalArgs, args: &LsArgs, path: &str, out: &mut impl Write) -> Result<(), CliError> {
    let info = client.stat(path)?;
    if info.kind == EntryKind::File {
        return print_entry(global, args, &info.path, &info, out);
    }
    let has_headings = !global.json && (args.recursive || args.paths.len() > 1);
    let mut pending = vec![info.path];
    while let Some(dir) = pending.pop() {
        if has_headings {
            writeln!(out, "{}:", escape_unprintable(&dir))?;
        }
        let mut subdirectories = Vec::new();
        let mut listing = client.list_from(&dir, &args.after, args.limit)?;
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
            let message = super::skipped_names_message(&dir, listing.unnameable());
            if global.json {
                let warning = json!({ "message": message, "path": dir, "names": listing.unnameable() });
                eprint_line!("{}", json!({ "warning": warning }));
            } else {
                eprint_line!("warning: {message}");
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
        json_line(out, &to_json(path, info))?;
        return Ok(());
    }
    let is_dir = info.kind == EntryKind::Directory;
    let name = format!("{}{}", escape_unprintable(&info.path), if is_dir { "/" } else { "" });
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
        writeln!(out, "{length:>14}  {}  {state:<11}  {name}", format_time(info.modified_ms))?;
    } else {
        writeln!(out, "{name}")?;
    }
    Ok(())
}

/// Returns a file or directory as JSON. `path` is its full path.
pub(crate) fn to_json(path: &str, info: &FileInfo) -> Value {
    let is_file = info.kind == EntryKind::File;
    let attributes = info.attributes.clone().unwrap_or_default();
    json!({
        "path": path,
        "kind": if is_file { "file" } else { "directory" },
        "length": info.length,
        "modified_ms": info.modified_ms,
        "version": is_file.then(|| info.version.to_string()),
        "persisted": info.persistence == Persistence::Persisted,
        "pending": info.persistence == Persistence::Pending,
        "lost": info.persistence == Persistence::Lost,
        "is_mount": info.is_mount,
        "owner": attributes.owner,
        "group": attributes.group,
        "mode": attributes.mode.map(|mode| format!("{mode:04o}")),
        "accessed_ms": attributes.accessed_ms,
    })
}
