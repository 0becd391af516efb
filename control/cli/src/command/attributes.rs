//! `citius chmod`, `chown` and `touch`.

use super::pattern::{Matches, expand};
use super::tree::visit_all;
use crate::args::{ChmodArgs, ChownArgs, GlobalArgs, Targets, TouchArgs};
use crate::error::CliError;
use crate::mode::mode_of;
use citius_client::{AclTag, Attributes, Client, CreateOptions, FileInfo, Operation, Status, Time, Walk, is_link};

/// The most changes that are sent in one batch. The master commits a batch as one Raft log entry.
const BATCH_CHANGES_MAX: usize = 256;

/// Runs `citius chmod`.
pub(crate) fn chmod(client: &Client, global: &GlobalArgs, args: &ChmodArgs) -> Result<(), CliError> {
    change_all(client, global, &args.targets, &[], |path, info| {
        Ok(setting(path, Attributes::of_mode(Some(args.mode.apply(mode_of(info), info.kind)))))
    })
}

/// Runs `citius chown`.
pub(crate) fn chown(client: &Client, global: &GlobalArgs, args: &ChownArgs) -> Result<(), CliError> {
    let names = if args.force { Vec::new() } else { args.owner.names() };
    change_all(client, global, &args.targets, &names, |path, _| Ok(setting(path, args.owner.clone())))
}

fn setting(path: &str, attributes: Attributes) -> Operation {
    Operation::SetAttributes { path: path.to_owned(), attributes: Box::new(attributes) }
}

/// Creates empty files, and sets the times of paths that exist. It never changes content.
pub(crate) fn touch(client: &Client, global: &GlobalArgs, args: &TouchArgs) -> Result<(), CliError> {
    let now_ns = std::time::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_nanos() as u64);
    let time = args.date.unwrap_or(Time::from_ns(now_ns));
    let times = Attributes {
        modified: (args.modification || !args.access).then_some(time),
        accessed: (args.access || !args.modification).then_some(time),
        ..Attributes::default()
    };
    super::for_each(&expand(client, global, &args.paths, Matches::All)?, |path| {
        match client.set_attributes(path, times.clone()) {
            Err(error) if error.status() == Status::NotFound && args.no_create => return Ok(()),
            Err(error) if error.status() == Status::NotFound && !path.ends_with('/') => {}
            result => return Ok(result?),
        }
        // A new file already has the current time, so times are stored only if a date was given.
        let terms = if args.date.is_some() { times.clone() } else { Attributes::default() }.into();
        match client.create_with(path, CreateOptions::default(), &terms).and_then(|writer| writer.close()) {
            Err(error) if error.status() == Status::AlreadyExists => Ok(client.set_attributes(path, times.clone())?),
            written => Ok(written.map(drop)?),
        }
    })
}

/// Applies the operation that `change` returns to each target path. Fails if the cluster does not know one of the users
/// and groups in `names`.
pub(super) fn change_all(
    client: &Client,
    global: &GlobalArgs,
    targets: &Targets,
    names: &[AclTag],
    change: impl Fn(&str, &FileInfo) -> Result<Operation, CliError>,
) -> Result<(), CliError> {
    let send = |batch: &mut Vec<Operation>| {
        let results = client.batch(std::mem::take(batch));
        super::combine(results.len(), results.into_iter().map(|result| Ok(result.map(drop)?)))
    };
    super::for_each(&expand(client, global, &targets.paths, Matches::for_command(targets.recursive))?, |path| {
        if !names.is_empty() {
            client.check_names(path, names.to_vec()).map_err(|error| match error.status() {
                Status::NotFound => {
                    CliError::not_found(format!("{error}, or use --force for a name that will come later"))
                }
                _ => error.into(),
            })?;
        }
        if !targets.recursive {
            return send(&mut vec![change(path, &client.stat(path)?)?]);
        }
        let mut batch = Vec::new();
        let visited = visit_all(Walk::new(client, path)?, global, |entry| {
            let operation = change(&entry.path, &entry.info)?;
            // Like chmod(1) and setfacl(1), this passes over the links in a tree.
            if !(is_link(&entry.info) && operation.describes_content()) {
                batch.push(operation);
            }
            if batch.len() < BATCH_CHANGES_MAX { Ok(()) } else { send(&mut batch) }
        });
        send(&mut batch).and(visited)
    })
}
