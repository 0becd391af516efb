//! Reads many small files with a few round trips: one to the master for all of them, and three to each shard.
//!
//! ```text
//! paths ──► master: opened ──by owner──► Attach … │ Read … │ Detach … ──► contents
//!                                             └ any failure ──► File::read_at, with its retries
//! ```

use crate::client::{Client, ClientInner};
use crate::config::READ_PIECE_BYTES;
use crate::connection::{Connection, Fault};
use crate::deadline::Deadline;
use crate::dispatch::ShardRequest as _;
use crate::error::Error;
use crate::file::File;
use crate::loader::connect;
use crate::namespace::parse_path;
use crate::routes::Routes;
use crate::shard_requests::ReadRequest;
use crate::version::{Version, open_operation, parse_opened};
use citius_wire::{Attach, Detach, ExitCode, Handle, Owner};
use std::collections::HashMap;
use std::sync::Arc;

/// Files that share round trips. A shard queues as many requests of a connection.
const FILES_MAX: usize = 256;

/// A file of which nothing was returned yet.
struct SmallFile {
    /// Its position among the paths.
    position: usize,
    version: Version,
    content: Vec<u8>,
    handle: Option<Handle>,
    is_read: bool,
}

/// The files to read from one shard.
struct Group {
    routes: Arc<Routes>,
    owner: Owner,
    files: Vec<SmallFile>,
}

impl Client {
    /// Reads whole files, and returns their contents in the order of the paths. This is much faster than opening each, if they
    /// are small. All contents are in memory at the same time.
    ///
    /// Blocks for at most [`Config::timeout`](crate::Config::timeout) without progress.
    ///
    /// # Errors
    /// For each file, as [`Client::open`] and [`File::read_at`].
    pub fn read_files(&self, paths: &[impl AsRef<str>]) -> Vec<Result<Vec<u8>, Error>> {
        paths.chunks(FILES_MAX).flat_map(|part| read_part(&self.0, part)).collect()
    }
}

fn read_part(client: &Arc<ClientInner>, paths: &[impl AsRef<str>]) -> Vec<Result<Vec<u8>, Error>> {
    let mut results: Vec<Result<Vec<u8>, Error>> = Vec::with_capacity(paths.len());
    let mut files = Vec::new();
    for (position, opened) in open_all(client, paths).into_iter().enumerate() {
        results.push(opened.map(|version| {
            files.push(SmallFile { position, version, content: Vec::new(), handle: None, is_read: false });
            Vec::new()
        }));
    }
    let deadline = client.deadline();
    let (groups, mut others) = group_by_owner(client, files, deadline);
    for mut group in groups {
        // Files without a result are read one by one, which repeats what can be repeated and finds the reason.
        if let Ok(mut connection) = connect(client, &group.routes, group.owner)
            && read_group(client, &mut connection, &mut group.files, deadline).is_ok()
        {
            connection.release(&client.dialer);
        }
        for file in group.files {
            if file.is_read { results[file.position] = Ok(file.content) } else { others.push(file) }
        }
    }
    let mut unavailable: Option<Error> = None;
    for SmallFile { position, version, .. } in others {
        results[position] = match &unavailable {
            // The others would wait as long.
            Some(error) => Err(error.clone()),
            None => read_whole(client, version),
        };
        if let Err(error) = &results[position]
            && error.exit_code() == ExitCode::Unavailable
        {
            unavailable = Some(error.clone());
        }
    }
    results
}

/// Opens all paths with one call to the master.
fn open_all(client: &ClientInner, paths: &[impl AsRef<str>]) -> Vec<Result<Version, Error>> {
    let paths: Vec<_> = paths.iter().map(|path| parse_path(path.as_ref())).collect();
    let operations: Vec<_> = paths.iter().flatten().map(|path| open_operation(client, path)).collect();
    let mut outcomes = if operations.is_empty() { Vec::new() } else { client.execute_batch(&operations) }.into_iter();
    let opened = paths.into_iter().map(|path| {
        let path = path?;
        let outcome = outcomes.next().expect("each operation has an outcome");
        Version::from_opened(client, &path, parse_opened(client, &path, outcome)?)
    });
    opened.collect()
}

/// Groups the files that one request reads by their owner. Returns the others separately.
fn group_by_owner(client: &ClientInner, files: Vec<SmallFile>, deadline: Deadline) -> (Vec<Group>, Vec<SmallFile>) {
    let (mut groups, mut others) = (HashMap::new(), Vec::new());
    for mut file in files {
        let length = file.version.info.length as usize;
        let is_one_read = file.version.block_count() == 1 && length <= READ_PIECE_BYTES;
        let routes = file.version.routes(client, deadline).ok().filter(|_| is_one_read);
        let Some((routes, owner)) = routes.and_then(|it| it.owner(file.version.place(), 0).map(|owner| (it, owner)))
        else {
            others.push(file);
            continue;
        };
        file.content = vec![0; length];
        let shard = (routes.ring().members[owner.member].worker, owner.shard);
        groups.entry(shard).or_insert_with(|| Group { routes, owner, files: Vec::new() }).files.push(file);
    }
    (groups.into_values().collect(), others)
}

/// Reads the files of one shard. Those that fail stay unread.
fn read_group(
    client: &ClientInner,
    connection: &mut Connection,
    files: &mut [SmallFile],
    deadline: Deadline,
) -> Result<(), Fault> {
    let mut files: Vec<&mut SmallFile> = files.iter_mut().collect();
    exchange(
        connection,
        &mut files,
        deadline,
        |connection, file| {
            connection.queue(&Attach { capability: file.version.access().capability.to_vec() });
        },
        |connection, file, _| {
            file.handle = Some(connection.reply::<Attach>()?.handle);
            Ok(())
        },
    )?;
    let mut attached: Vec<(Handle, &mut SmallFile)> =
        files.into_iter().filter_map(|file| Some((file.handle?, file))).collect();
    exchange(
        connection,
        &mut attached,
        deadline,
        |connection, (handle, file)| {
            let mode = file.version.read_type.mode();
            ReadRequest::new(&client.stats, &file.version, 0, &mut file.content, mode).queue(connection, *handle);
        },
        |connection, (_, file), deadline| {
            let mode = file.version.read_type.mode();
            ReadRequest::new(&client.stats, &file.version, 0, &mut file.content, mode).receive(connection, deadline)?;
            file.is_read = true;
            Ok(())
        },
    )?;
    exchange(
        connection,
        &mut attached,
        deadline,
        |connection, (handle, _)| {
            connection.queue(&Detach { handle: *handle });
        },
        |connection, _, _| connection.reply::<Detach>().map(drop),
    )
}

/// Sends one request for each item, and then receives the replies, in any order. Ignores failures of single requests.
fn exchange<T>(
    connection: &mut Connection,
    items: &mut [T],
    mut deadline: Deadline,
    mut queue: impl FnMut(&mut Connection, &mut T),
    mut receive: impl FnMut(&mut Connection, &mut T, Deadline) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let first_id = connection.request_id_next();
    items.iter_mut().for_each(|item| queue(connection, item));
    connection.flush(deadline)?;
    for _ in 0..items.len() {
        let id = connection.receive(0, deadline)?.request_id;
        let item = id.checked_sub(first_id).and_then(|index| items.get_mut(index as usize));
        let item = item.ok_or(Fault::Unexpected("it sent a reply to an unknown request"))?;
        match receive(connection, item, deadline) {
            Err(fault) if !fault.leaves_connection_whole() => return Err(fault),
            _ => deadline = deadline.renewed(),
        }
    }
    Ok(())
}

/// Reads a file with all retries.
fn read_whole(client: &Arc<ClientInner>, version: Version) -> Result<Vec<u8>, Error> {
    // One byte more than expected shows that this is the end.
    let mut content = vec![0; version.info.length as usize + 1];
    let file = File::from_version(client, version);
    let mut filled = 0;
    loop {
        filled += file.read_at(&mut content[filled..], filled as u64)?;
        if filled < content.len() {
            content.truncate(filled);
            return Ok(content);
        }
        content.resize(2 * filled, 0);
    }
}
