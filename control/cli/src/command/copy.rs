//! `citius cp`: copies files into the namespace, out of it, and within it.

use super::interrupt::Interrupt;
use super::pool::{self, TaskSender};
use super::progress::Progress;
use crate::args::{CpArgs, GlobalArgs, WriteTypeFlag};
use crate::error::CliError;
use crate::output::{eprint_line, escape_unprintable};
use citius_api::cache::Progress as _;
use citius_client::{
    Client, CreateOptions, EntryKind, File, MountInfo, NamespacePath, Operation, PUT_BYTES_MAX, Status, Walk, WriteType,
};
use std::cell::RefCell;
use std::fs;
use std::io::{Read, Write};
use std::net::ToSocketAddrs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// Size of a read or write.
const CHUNK_BYTES: usize = 4 << 20;

/// Files that are written together, and their bytes.
const SMALL_FILES_MAX: usize = 256;
const SMALL_FILES_BYTES_MAX: u64 = 1 << 20;
/// How often a pipe is checked for a reader.
const READER_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(50);

/// Source or destination of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
enum CopyPath {
    /// A path on this machine.
    Local(PathBuf),
    /// A path in the namespace.
    Namespace(String),
}

/// The unit of work of a thread.
enum Task {
    File {
        from: CopyPath,
        to: CopyPath,
    },
    /// Files of this machine that are short enough to be written together.
    SmallWrites(Vec<SmallFile<PathBuf, String>>),
    /// Files of the namespace that are short enough to be read together.
    SmallReads(Vec<SmallFile<String, PathBuf>>),
}

struct SmallFile<Source, Target> {
    from: Source,
    to: Target,
}

/// Collects small files into tasks.
struct SmallFiles<Source, Target> {
    files: Vec<SmallFile<Source, Target>>,
    bytes: u64,
    task: fn(Vec<SmallFile<Source, Target>>) -> Task,
}

impl<Source, Target> SmallFiles<Source, Target> {
    fn new(task: fn(Vec<SmallFile<Source, Target>>) -> Task) -> Self {
        Self { files: Vec::new(), bytes: 0, task }
    }

    /// Adds a file. Returns a task when there are enough.
    fn add(&mut self, from: Source, to: Target, bytes: u64) -> Option<Task> {
        self.files.push(SmallFile { from, to });
        self.bytes += bytes;
        let is_full = self.files.len() >= SMALL_FILES_MAX || self.bytes >= SMALL_FILES_BYTES_MAX;
        if is_full { self.take() } else { None }
    }

    /// The task for the files so far.
    fn take(&mut self) -> Option<Task> {
        self.bytes = 0;
        let files = std::mem::take(&mut self.files);
        (!files.is_empty()).then(|| (self.task)(files))
    }
}

impl CopyPath {
    /// Parses an argument: a path that starts with `/` is in the namespace; relative paths and `file:` are on this
    /// machine.
    fn parse(text: &str) -> Self {
        match text.strip_prefix("file:") {
            Some(rest) => Self::Local(PathBuf::from(rest.strip_prefix("//").unwrap_or(rest))),
            None if text.starts_with('/') => Self::Namespace(text.to_owned()),
            None => Self::Local(PathBuf::from(text)),
        }
    }

    /// Last component of the path. `DIR/.` stands for the contents of DIR, as for cp(1), and keeps its dot.
    fn name(&self) -> Result<String, CliError> {
        let name = match self {
            Self::Local(path) if path.as_os_str() == "." || path.as_os_str().as_bytes().ends_with(b"/.") => {
                return Ok(".".to_owned());
            }
            Self::Local(path) => match fs::canonicalize(path) {
                Ok(path) => path.file_name().and_then(|name| Some(name.to_str()?.to_owned())),
                Err(error) => return Err(local_error(path, &error)),
            },
            Self::Namespace(path) => path.trim_end_matches('/').rsplit('/').next().map(str::to_owned),
        };
        name.filter(|name| !name.is_empty())
            .ok_or_else(|| CliError::usage(format!("{self} has no file name: give the full path of the destination")))
    }

    fn join(&self, name: &str) -> Self {
        match self {
            Self::Local(path) => Self::Local(path.join(name)),
            Self::Namespace(path) => Self::Namespace(format!("{}/{name}", path.trim_end_matches('/'))),
        }
    }

    /// Whether the path is a directory; `None` if it does not exist.
    fn is_dir(&self, client: &Client) -> Result<Option<bool>, CliError> {
        match self {
            Self::Local(path) => match fs::metadata(path) {
                Ok(metadata) => Ok(Some(metadata.is_dir())),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
                Err(error) => Err(local_error(path, &error)),
            },
            Self::Namespace(path) => match client.stat(path) {
                Ok(info) => Ok(Some(info.kind == EntryKind::Directory)),
                Err(error) if error.status() == Status::NotFound => Ok(None),
                Err(error) => Err(error.into()),
            },
        }
    }

    /// Whether the path is `dir` or below it, so that a copy of `dir` would never end. A folder can have several paths:
    /// one on this machine, and one in each mount of it.
    fn is_in(&self, dir: &Self, mounts: &[MountInfo]) -> bool {
        if let (Self::Namespace(path), Self::Namespace(dir)) = (self, dir)
            && let (Ok(path), Ok(dir)) = (NamespacePath::parse(path), NamespacePath::parse(dir))
            && path.is_under(&dir)
        {
            return true;
        }
        match (self.resolve(mounts), dir.resolve(mounts)) {
            (Some(path), Some(dir)) => path.starts_with(dir),
            _ => false,
        }
    }

    /// Returns the path on this machine, with symbolic links resolved; `None` if it is not on this machine.
    fn resolve(&self, mounts: &[MountInfo]) -> Option<PathBuf> {
        let path = match self {
            Self::Local(path) => std::path::absolute(path).ok()?,
            Self::Namespace(path) => {
                let path = NamespacePath::parse(path).ok()?;
                let path_in_mount = |mount: &MountInfo| {
                    let mount_path = NamespacePath::parse(&mount.path).ok()?;
                    let uri =
                        mount.uri.strip_prefix("file://").or(mount.uri.strip_prefix("file:")).unwrap_or(&mount.uri);
                    let below = path.relative_to(&mount_path)?;
                    Some((mount_path.as_str().len(), uri.starts_with('/').then(|| Path::new(uri).join(below))))
                };
                mounts.iter().filter_map(path_in_mount).max_by_key(|(length, _)| *length)?.1?
            }
        };
        // The last components may not exist yet.
        let existing = path.ancestors().find_map(|ancestor| Some((ancestor, fs::canonicalize(ancestor).ok()?)));
        let (ancestor, resolved) = existing?;
        Some(resolved.join(path.strip_prefix(ancestor).ok()?))
    }

    fn create_dir(&self, client: &Client) -> Result<(), CliError> {
        let file_exists =
            || CliError::failure(format!("cannot replace the file {self} by a directory: delete it first"));
        match self {
            Self::Local(path) => fs::create_dir_all(path).map_err(|error| match error.kind() {
                std::io::ErrorKind::AlreadyExists => file_exists(),
                _ => local_error(path, &error),
            }),
            Self::Namespace(path) => client.mkdir(path, true).map_err(|error| match error.status() {
                Status::AlreadyExists => file_exists(),
                _ => error.into(),
            }),
        }
    }
}

impl std::fmt::Display for CopyPath {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Local(path) => f.write_str(&escape_unprintable(&path.to_string_lossy())),
            Self::Namespace(path) => f.write_str(&escape_unprintable(path)),
        }
    }
}

/// Copies files and directories.
pub(crate) fn run(client: &Client, global: &GlobalArgs, args: &CpArgs) -> Result<(), CliError> {
    let (sources, destination) = args.paths()?;
    let to = CopyPath::parse(destination);
    let to_is_dir = to.is_dir(client)?;
    if sources.len() > 1 && to_is_dir != Some(true) {
        return Err(CliError::usage(format!("cannot copy several sources to {to}: choose an existing directory")));
    }
    if destination.ends_with('/') && to_is_dir != Some(true) && !args.recursive {
        return Err(CliError::not_found(format!(
            "{to} is not a directory: create it first, or omit the slash at the end"
        )));
    }
    let progress = Progress::new(global, "copying");
    let bytes = AtomicU64::new(0);
    let interrupt = Interrupt::watch()?;
    let summary = pool::run(
        args.jobs,
        |tasks| {
            for from in sources {
                let from = CopyPath::parse(from);
                let target = || if to_is_dir == Some(true) { Ok(to.join(&from.name()?)) } else { Ok(to.clone()) };
                // After a failure, the other sources are still copied.
                if let Err(error) =
                    target().and_then(|target| list_tasks(client, args, &from, &target, tasks, &progress, &interrupt))
                {
                    tasks.send(Err(error))?;
                }
            }
            Ok(())
        },
        |task: Task| {
            let on_progress = |count| {
                bytes.fetch_add(count, Ordering::Relaxed);
                progress.advance(count);
                interrupt.check()
            };
            match task {
                _ if interrupt.check().is_err() => vec![interrupt.check()],
                Task::File { from, to } => vec![copy(client, args, &from, &to, on_progress)],
                Task::SmallWrites(files) => write_small_files(client, args, files, on_progress),
                Task::SmallReads(files) => read_small_files(client, args, &files, on_progress),
            }
        },
    );
    progress.clear();
    interrupt.check()?;
    if let (CopyPath::Namespace(path), None) = (&to, to_is_dir)
        && Path::new(path).is_dir()
    {
        eprint_line!("note: {to} is in the Citius namespace; for the folder on this machine, use file:{to}");
    }
    summary.finish(global, "copied", bytes.into_inner())
}

/// Sends a task for each file at and below `from`, and creates the target directories. A failure concerns one name
/// only: the listing continues with the others.
fn list_tasks(
    client: &Client,
    args: &CpArgs,
    from: &CopyPath,
    to: &CopyPath,
    tasks: &TaskSender<'_, Task>,
    progress: &Progress,
    interrupt: &Interrupt,
) -> Result<(), CliError> {
    let is_dir = from.is_dir(client)?.ok_or_else(|| not_found(from))?;
    if is_dir && !args.recursive {
        return Err(CliError::usage(format!("{from} is a directory: use --recursive to copy it")));
    }
    // Mounted folders can be compared with local paths only if the master runs on this machine.
    let mounts = if is_dir && is_this_machine(client.master()) { client.mounts()? } else { Vec::new() };
    if is_dir && to.is_in(from, &mounts) {
        return Err(CliError::usage(format!("cannot copy {from} into itself as {to}: choose another destination")));
    }
    let send = |task| {
        interrupt.check()?;
        tasks.send(task)
    };
    match from {
        CopyPath::Namespace(path) => {
            let mut base = None;
            let mut small_files = SmallFiles::new(Task::SmallReads);
            for entry in Walk::new(client, path)? {
                let entry = match entry {
                    Ok(entry) => entry,
                    Err(error) => {
                        send(Err(error.into()))?;
                        continue;
                    }
                };
                let base = base.get_or_insert_with(|| entry.path.clone());
                let relative_path = entry.path[base.len()..].trim_start_matches('/');
                let target = if relative_path.is_empty() { to.clone() } else { to.join(relative_path) };
                if entry.info.kind == EntryKind::Directory {
                    target.create_dir(client)?;
                } else {
                    progress.add_total(entry.info.length);
                    let task = match target {
                        CopyPath::Local(to) if is_dir && entry.info.length <= PUT_BYTES_MAX as u64 => {
                            small_files.add(entry.path, to, entry.info.length)
                        }
                        to => Some(Task::File { from: CopyPath::Namespace(entry.path), to }),
                    };
                    task.map_or(Ok(()), |task| send(Ok(task)))?;
                }
            }
            small_files.take().map_or(Ok(()), |task| send(Ok(task)))?;
        }
        CopyPath::Local(path) if !is_dir => {
            progress.add_total(fs::metadata(path).map_or(0, |metadata| metadata.len()));
            send(Ok(Task::File { from: from.clone(), to: to.clone() }))?;
        }
        CopyPath::Local(path) => {
            let mut small_files = SmallFiles::new(Task::SmallWrites);
            let mut pending = vec![(path.clone(), to.clone())];
            while let Some((dir, target)) = pending.pop() {
                target.create_dir(client)?;
                for entry in fs::read_dir(&dir).map_err(|error| local_error(&dir, &error))? {
                    match inspect_entry(&entry.map_err(|error| local_error(&dir, &error))?, path) {
                        Ok((path, name, metadata)) if metadata.is_dir() => pending.push((path, target.join(&name))),
                        Ok((path, name, metadata)) => {
                            progress.add_total(metadata.len());
                            let task = match target.join(&name) {
                                // The other write types keep the files in memory.
                                CopyPath::Namespace(to)
                                    if metadata.len() <= PUT_BYTES_MAX as u64 && args.write_type.is_none() =>
                                {
                                    small_files.add(path, to, metadata.len())
                                }
                                to => Some(Task::File { from: CopyPath::Local(path), to }),
                            };
                            task.map_or(Ok(()), |task| send(Ok(task)))?;
                        }
                        Err(error) => send(Err(error))?,
                    }
                }
            }
            small_files.take().map_or(Ok(()), |task| send(Ok(task)))?;
        }
    }
    Ok(())
}

/// Whether an address is a loopback address.
fn is_this_machine(address: &str) -> bool {
    address.to_socket_addrs().is_ok_and(|mut addresses| addresses.all(|address| address.ip().is_loopback()))
}

/// The error for a missing source. If the path exists on this machine, the message says how to name it.
fn not_found(from: &CopyPath) -> CliError {
    let hint = match from {
        CopyPath::Namespace(path) if Path::new(path).exists() => {
            format!(" in the Citius namespace; for the path on this machine, use file:{path}")
        }
        _ => String::new(),
    };
    CliError::not_found(format!("{from} does not exist{hint}"))
}

/// Returns path, name and metadata of an entry below the local directory `top`. Symbolic links are followed.
fn inspect_entry(entry: &fs::DirEntry, top: &Path) -> Result<(PathBuf, String, fs::Metadata), CliError> {
    let path = entry.path();
    let failed = |error: std::io::Error| local_error(&path, &error);
    let metadata = fs::metadata(&path).map_err(failed)?;
    if metadata.is_dir() && entry.file_type().map_err(failed)?.is_symlink() && is_ancestor(&path, &metadata, top) {
        let reason = "it is a symbolic link to a directory that contains it";
        return Err(CliError::failure(format!("skipped {}: {reason}", path.display())));
    }
    if !metadata.is_dir() && !metadata.is_file() {
        return Err(CliError::failure(format!("skipped {}: it is neither a file nor a directory", path.display())));
    }
    let name = entry
        .file_name()
        .into_string()
        .map_err(|_| CliError::failure(format!("skipped {}: its name is not UTF-8", path.display())))?;
    Ok((path, name, metadata))
}

/// Whether the directory that the link at `path` leads to is one of those from `top` down to the link.
fn is_ancestor(path: &Path, metadata: &fs::Metadata, top: &Path) -> bool {
    let ancestors = path.ancestors().skip(1).take_while(|ancestor| ancestor.starts_with(top));
    let mut ids = ancestors.filter_map(|ancestor| fs::metadata(ancestor).ok()).map(|found| (found.dev(), found.ino()));
    ids.any(|id| id == (metadata.dev(), metadata.ino()))
}

/// Writes small files with one request. The master needs two entries of its log for all of them, and four for each file that is
/// written by itself.
fn write_small_files(
    client: &Client,
    args: &CpArgs,
    files: Vec<SmallFile<PathBuf, String>>,
    on_progress: impl Fn(u64) -> Result<(), CliError>,
) -> Vec<Result<(), CliError>> {
    let (mut results, mut operations, mut names) = (Vec::new(), Vec::with_capacity(files.len()), Vec::new());
    for SmallFile { from, to } in files {
        match fs::read(&from) {
            Ok(content) if content.len() <= PUT_BYTES_MAX => {
                names.push((to.clone(), content.len() as u64));
                operations.push(Operation::Put { path: to, overwrite: args.force, parents: false, content });
            }
            // It has grown since it was listed.
            Ok(_) => {
                let copied = copy(client, args, &CopyPath::Local(from), &CopyPath::Namespace(to), &on_progress);
                results.push(copied);
            }
            Err(error) => results.push(Err(local_error(&from, &error))),
        }
    }
    let written = client.batch(operations).into_iter().zip(names);
    results.extend(written.map(|(result, (path, length))| match result {
        Ok(_) => on_progress(length),
        Err(error) if error.to_string().contains(&path) => Err(error.into()),
        Err(error) => Err(CliError::from_status(error.status(), format!("{path}: {error}"))),
    }));
    results
}

/// Reads small files together, and writes them to this machine.
fn read_small_files(
    client: &Client,
    args: &CpArgs,
    files: &[SmallFile<String, PathBuf>],
    on_progress: impl Fn(u64) -> Result<(), CliError>,
) -> Vec<Result<(), CliError>> {
    let paths: Vec<&str> = files.iter().map(|file| file.from.as_str()).collect();
    let contents = client.read_files(&paths);
    let write = |(content, file): (Result<Vec<u8>, citius_client::Error>, &SmallFile<String, PathBuf>)| {
        let content = content?;
        write_local(args, &file.to, &on_progress, |write| write(&content))
    };
    contents.into_iter().zip(files).map(write).collect()
}

fn copy(
    client: &Client,
    args: &CpArgs,
    from: &CopyPath,
    to: &CopyPath,
    on_progress: impl Fn(u64) -> Result<(), CliError>,
) -> Result<(), CliError> {
    match (from, to) {
        (CopyPath::Local(from), CopyPath::Namespace(to)) => {
            let mut file = fs::File::open(from).map_err(|error| local_error(from, &error))?;
            let mut writer = client.create(to, options(args))?;
            with_buffer(|buffer| {
                loop {
                    let count = file.read(buffer).map_err(|error| local_error(from, &error))?;
                    if count == 0 {
                        return Ok::<_, CliError>(());
                    }
                    writer.append(&buffer[..count])?;
                    on_progress(count as u64)?;
                }
            })?;
            writer.close()?;
        }
        (CopyPath::Namespace(from), CopyPath::Namespace(to)) => {
            if NamespacePath::parse(from).ok() == NamespacePath::parse(to).ok() {
                return Err(CliError::usage(format!("cannot copy {from} to itself")));
            }
            let source = client.open(from)?;
            if let Some(length) = copy_in_store(client, args, &source, to, || on_progress(0).is_ok())? {
                return on_progress(length);
            }
            let mut writer = client.create(to, options(args))?;
            read_all(&source, |chunk| {
                writer.append(chunk)?;
                on_progress(chunk.len() as u64)
            })?;
            writer.close()?;
        }
        (CopyPath::Namespace(from), CopyPath::Local(to)) => {
            write_local(args, to, on_progress, |write| read_all(&client.open(from)?, write))?;
        }
        (CopyPath::Local(from), CopyPath::Local(_)) => {
            return Err(CliError::usage(format!(
                "cannot copy {}: source and destination are both on this machine; paths in the Citius namespace start \
                 with /",
                from.display()
            )));
        }
    }
    Ok(())
}

/// Lets the under-store copy the file, and returns the file's length. Returns `None` if the under-store cannot copy it,
/// or if the copy must be cached.
fn copy_in_store(
    client: &Client,
    args: &CpArgs,
    from: &File,
    to: &str,
    should_continue: impl Fn() -> bool,
) -> Result<Option<u64>, CliError> {
    if !matches!(args.write_type, None | Some(WriteTypeFlag::Through)) {
        return Ok(None);
    }
    let options = CreateOptions { write_type: WriteType::Through, ..options(args) };
    match client.copy_in_store(from, to, options, &should_continue) {
        Ok(written) => Ok(Some(written.length)),
        Err(error) if error.status() == Status::Unsupported => Ok(None),
        Err(_) if !should_continue() => Err(CliError::interrupted()),
        Err(error) => Err(error.into()),
    }
}

/// Passes a buffer of [`CHUNK_BYTES`], which each thread keeps: clearing a new one takes longer than copying a small file.
fn with_buffer<T>(work: impl FnOnce(&mut [u8]) -> T) -> T {
    thread_local!(static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) });
    BUFFER.with_borrow_mut(|buffer| {
        buffer.resize(CHUNK_BYTES, 0);
        work(buffer)
    })
}

/// Writes a file of this machine, whose bytes `produce` passes on. It has a temporary name until it is complete. Links at its
/// path are followed. A device or a pipe is written to, and stays what it is.
fn write_local(
    args: &CpArgs,
    to: &Path,
    on_progress: impl Fn(u64) -> Result<(), CliError>,
    produce: impl FnOnce(&mut dyn FnMut(&[u8]) -> Result<(), CliError>) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let resolved;
    let mut to = to;
    if fs::symlink_metadata(to).is_ok() {
        resolved = fs::canonicalize(to).unwrap_or_else(|_| to.to_owned());
        to = &resolved;
        match fs::metadata(to) {
            Ok(metadata) if !metadata.is_file() => {
                let mut target = open_special(to, || on_progress(0))?;
                return produce(&mut |chunk| {
                    target.write_all(chunk).map_err(|error| local_error(to, &error))?;
                    on_progress(chunk.len() as u64)
                });
            }
            Ok(_) if !args.force => return Err(already_exists(to)),
            _ => {}
        }
    }
    let temporary = temporary_path(to);
    let write = || -> Result<(), CliError> {
        let mut file = fs::File::create(&temporary).map_err(|error| local_error(&temporary, &error))?;
        produce(&mut |chunk| {
            file.write_all(chunk).map_err(|error| local_error(&temporary, &error))?;
            on_progress(chunk.len() as u64)
        })?;
        rename_into_place(&temporary, to, args.force)
    };
    write().inspect_err(|_| drop(fs::remove_file(&temporary)))
}

/// Opens a device or a pipe for writing. Waits until a program reads from the pipe, as other commands do.
fn open_special(path: &Path, on_wait: impl Fn() -> Result<(), CliError>) -> Result<fs::File, CliError> {
    use rustix::fs::{Mode, OFlags, fcntl_setfl, open};
    let failed = |errno: rustix::io::Errno| local_error(path, &errno.into());
    loop {
        match open(path, OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC | OFlags::NOCTTY, Mode::empty()) {
            Err(rustix::io::Errno::NXIO) => std::thread::sleep(READER_POLL_INTERVAL),
            opened => {
                let file = opened.map_err(failed)?;
                fcntl_setfl(&file, OFlags::empty()).map_err(failed)?;
                return Ok(file.into());
            }
        }
        on_wait()?;
    }
}

/// Renames a complete file to its final name. Without `replace`, it fails if a file of that name was created meanwhile.
fn rename_into_place(temporary: &Path, to: &Path, replace: bool) -> Result<(), CliError> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    use rustix::io::Errno;
    let flags = if replace { RenameFlags::empty() } else { RenameFlags::NOREPLACE };
    match renameat_with(CWD, temporary, CWD, to, flags) {
        Err(Errno::EXIST) => Err(already_exists(to)),
        // Some file systems do not support RENAME_NOREPLACE. The caller has already checked that no file exists.
        Err(Errno::INVAL) if !replace => fs::rename(temporary, to).map_err(|error| local_error(to, &error)),
        result => result.map_err(|errno| local_error(to, &errno.into())),
    }
}

fn already_exists(to: &Path) -> CliError {
    CliError::failure(format!("{} already exists: use --force to replace it", to.display()))
}

/// Returns a path in the directory of `to` that is unique among the copies on this machine. It does not contain the
/// name of `to`, which may already have the maximum length.
fn temporary_path(to: &Path) -> PathBuf {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    to.with_file_name(format!(".citius-part-{}-{number}", std::process::id()))
}

fn read_all(file: &File, mut process: impl FnMut(&[u8]) -> Result<(), CliError>) -> Result<(), CliError> {
    with_buffer(|buffer| {
        let mut at = 0;
        loop {
            // Reads to the end instead of asking for the length: that would fix a version that may have been replaced
            // already, while the first read switches to the new version.
            let count = file.read_at(buffer, at)?;
            process(&buffer[..count])?;
            at += count as u64;
            if count < buffer.len() {
                return Ok(());
            }
        }
    })
}

fn options(args: &CpArgs) -> CreateOptions {
    CreateOptions {
        overwrite: args.force,
        write_type: match args.write_type {
            None | Some(WriteTypeFlag::CacheThrough) => WriteType::CacheThrough,
            Some(WriteTypeFlag::Through) => WriteType::Through,
            Some(WriteTypeFlag::MustCache) => WriteType::MustCache,
            Some(WriteTypeFlag::AsyncThrough) => WriteType::AsyncThrough,
        },
        ..CreateOptions::default()
    }
}

/// Converts an I/O error of this machine.
fn local_error(path: &Path, error: &std::io::Error) -> CliError {
    let message = format!("{}: {error}", path.display());
    match error.kind() {
        std::io::ErrorKind::NotFound => CliError::not_found(message),
        std::io::ErrorKind::PermissionDenied => CliError::denied(message),
        _ => CliError::failure(message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_local_and_namespace_paths() {
        assert_eq!(CopyPath::parse("/a"), CopyPath::Namespace("/a".into()));
        assert_eq!(CopyPath::parse("./a"), CopyPath::Local("./a".into()));
        assert_eq!(CopyPath::parse("a"), CopyPath::Local("a".into()));
        assert_eq!(CopyPath::parse("file:/tmp/a"), CopyPath::Local("/tmp/a".into()));
        assert_eq!(CopyPath::parse("file:///tmp/a"), CopyPath::Local("/tmp/a".into()));
        assert_eq!(CopyPath::parse("/a/").join("b"), CopyPath::Namespace("/a/b".into()));
    }
}
