//! `citius mount attributes`: shows, repairs and removes the indexes that Citius has added to a bucket.

use crate::args::{GlobalArgs, MountAttributesArgs};
use crate::error::CliError;
use crate::output::{counted, escape_unprintable, human_bytes, print_value, print_warnings};
use citius_client::raw::wire::{INDEXES_LISTED_MAX, shell_operand};
use citius_client::{Client, EntryKind};
use serde::Serialize;

/// The indexes at and below a path. The counts of `only_in_indexes` would be lost with them.
#[derive(Default, Serialize)]
struct Report {
    indexes: u64,
    bytes: u64,
    entries: u64,
    only_in_indexes: OnlyInIndexes,
    unreadable: Vec<Unreadable>,
    /// Whether there are no further indexes.
    is_complete: bool,
}

#[derive(Default, Serialize)]
struct OnlyInIndexes {
    private_paths: u64,
    links: u64,
    other_paths: u64,
}

#[derive(Serialize)]
struct Unreadable {
    path: String,
    reason: String,
}

pub(super) fn run(client: &Client, global: &GlobalArgs, args: &MountAttributesArgs) -> Result<(), CliError> {
    let path = &args.path;
    client.stat(path)?;
    let (mut directories, mut report) = inspect(client, path)?;
    if args.repair || args.scan {
        repair(client, global, &report.unreadable, args.force)?;
        if args.scan {
            scan(client, path)?;
        }
        (directories, report) = inspect(client, path)?;
    }
    let mut removed = 0;
    while args.remove && !directories.is_empty() {
        if let Some(loss) = report.loss().filter(|_| !args.force) {
            return Err(CliError::failure(format!(
                "removing the indexes would lose {loss}; add --force to accept that"
            )));
        }
        directories.iter().try_for_each(|directory| client.remove_index(directory))?;
        removed += report.indexes;
        let was_complete = report.is_complete;
        (directories, report) = inspect(client, path)?;
        if was_complete {
            break;
        }
    }
    let done = if removed > 0 { format!("Removed {}. ", counted(removed, "index object")) } else { String::new() };
    print_value(global, &report, |out| writeln!(out, "{done}{}", report.to_text(path)))
}

/// Replaces unreadable indexes. In a cluster with users that needs `force`, because it may open private paths.
fn repair(client: &Client, global: &GlobalArgs, indexes: &[Unreadable], force: bool) -> Result<(), CliError> {
    if let Some(Unreadable { path, .. }) = indexes.first().filter(|_| !force)
        && client.users()?.iter().any(|user| !user.is_superuser())
    {
        return Err(CliError::failure(format!(
            "the rights in {} would be lost, which may open subdirectories of {path} to users: restore them in the \
             bucket, or add --force to accept that",
            counted(indexes.len() as u64, "unreadable index object")
        )));
    }
    for Unreadable { path, .. } in indexes {
        client.rebuild_index(path)?;
        let warning = format!(
            "replaced the index of {path}; rights that neither the objects nor the masters had are lost, so check them \
             with `citius ls -l {}`",
            shell_operand(path)
        );
        print_warnings(global, &[warning]);
    }
    Ok(())
}

/// Rebuilds the index of each directory in a tree.
fn scan(client: &Client, top: &str) -> Result<(), CliError> {
    let mut directories = vec![top.trim_end_matches('/').to_owned()];
    while let Some(directory) = directories.pop() {
        let path = if directory.is_empty() { "/" } else { &directory };
        client.rebuild_index(path)?;
        for entry in client.list(path)? {
            let entry = entry?;
            if entry.kind == EntryKind::Directory && !entry.is_mount {
                directories.push(format!("{directory}/{}", entry.path));
            }
        }
    }
    Ok(())
}

fn inspect(client: &Client, top: &str) -> Result<(Vec<String>, Report), CliError> {
    let directories = client.list_indexes(top)?;
    let mut report = Report { is_complete: directories.len() < INDEXES_LISTED_MAX, ..Report::default() };
    for path in &directories {
        let index = client.inspect_index(path)?;
        report.indexes += 1;
        report.bytes += index.bytes;
        report.entries += index.entries;
        report.only_in_indexes.private_paths += index.only_private;
        report.only_in_indexes.links += index.only_links;
        report.only_in_indexes.other_paths += index.only_others;
        report.unreadable.extend(index.fault.map(|reason| Unreadable { path: path.clone(), reason }));
    }
    Ok((directories, report))
}

impl Report {
    /// Describes what the objects alone would not say.
    fn loss(&self) -> Option<String> {
        let OnlyInIndexes { private_paths, links, other_paths } = self.only_in_indexes;
        let unreadable = self.unreadable.len() as u64;
        let parts = [
            (private_paths, format!("the rights that protect {}", counted(private_paths, "path"))),
            (links, format!("the kind of {}", counted(links, "link"))),
            (other_paths, format!("the owner, mode, time or extended attributes of {}", counted(other_paths, "path"))),
            (unreadable, format!("whatever is in {}", counted(unreadable, "unreadable object"))),
        ];
        let parts: Vec<_> = parts.into_iter().filter(|(count, _)| *count > 0).map(|(_, text)| text).collect();
        (!parts.is_empty()).then(|| parts.join("; "))
    }

    fn to_text(&self, path: &str) -> String {
        if self.indexes == 0 {
            return format!("The bucket has no indexes for {}.", escape_unprintable(path));
        }
        let mut text = format!(
            "Citius has added {}{} below .citius-attributes/ ({}), with the attributes of {}.\nWithout them you would lose {}.",
            if self.is_complete { "" } else { "more than " },
            counted(self.indexes, "index object"),
            human_bytes(self.bytes),
            counted(self.entries, "path"),
            self.loss().unwrap_or_else(|| "nothing: the objects say the same, but listings would not show it".into()),
        );
        for Unreadable { reason, .. } in &self.unreadable {
            text += &format!("\nunreadable: {}", escape_unprintable(reason));
        }
        text
    }
}
