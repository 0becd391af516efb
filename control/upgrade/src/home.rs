//! The steps from an old log to a new one. The caller locks the home.
//!
//! ```text
//!  raft/        the log; its file `format` says whether it is of 0.1.0
//!  upgrade/
//!    old/       a copy of the old log, because opening a log can change it
//!    new/       the new log, and after the exchange the old one
//!    join       in a master that leaves the state to another one: the addresses of the others
//! ```
//!
//! The only change of `raft/` is one atomic exchange with `upgrade/new/`. Until then, each start begins anew. The old log
//! is deleted once the master runs on the new one, because it has the keys of stores in plain text.

use crate::old_log::OldLog;
use crate::{Error, peers, renames};
use citius_control::raft::host::FOUNDER_ID;
use citius_control::raft::private;
use citius_understore::Registry;
use citius_wire::Token;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

const OLD_FORMAT: &str = "citius-master 1";
const NEW_FORMAT: &str = "citius-master 4";
/// The master's small files beside its log, which stay with its state.
const KEPT_FILES: [&str; 3] = ["listen", "home-root", "retired"];

/// How a master must start.
#[derive(Debug, PartialEq, Eq)]
pub enum Start {
    /// As it is configured.
    AsConfigured,
    /// As the only member of its cluster, which other masters may then join.
    Alone,
    /// By joining the masters at these addresses, which are separated by commas.
    Joining(String),
}

/// The steps after which a process may end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The copy of the old log is replayed.
    Copied,
    /// The buckets have the deferred renames.
    Renamed,
    /// The new log has its state, or the addresses to join are noted.
    Written,
    /// The new log is whole and synced.
    Completed,
    /// The new log has taken the place of the old one.
    Exchanged,
}

/// Is told of each step. An error ends the upgrade there, as a crash would.
type Observer<'a> = &'a (dyn Fn(Step) -> Result<(), Error> + Sync);

/// Converts the log in a master's home if it is of 0.1.0. Call [`finish`] once the master has started.
///
/// With several masters, this listens on `listen`, and waits until all of them do. Then the master with the newest log
/// converts it, and the others join that one.
///
/// # Errors
/// The home cannot be read or written, or a bucket does not make an acknowledged rename.
pub async fn upgrade_master(home: &Path, listen: SocketAddr, token: &Token, stores: Registry) -> Result<Start, Error> {
    upgrade_observed(home, listen, token, stores, &|_| Ok(())).await
}

/// As [`upgrade_master`], for tests that interrupt it.
pub async fn upgrade_observed(
    home: &Path,
    listen: SocketAddr,
    token: &Token,
    stores: Registry,
    done: Observer<'_>,
) -> Result<Start, Error> {
    let layout = Layout::of(home);
    if layout.has_old_log()? {
        tracing::warn!("the home {} is of Citius 0.1.0, and is being upgraded", home.display());
        let log = layout.read_copy()?;
        done(Step::Copied)?;
        let id = read(&layout.log.join("member"))?.and_then(|id| id.parse().ok()).unwrap_or(FOUNDER_ID);
        let others = log.coverage.members.iter().filter(|(member, _)| *member != id);
        let others = Vec::from_iter(others.map(|(_, address)| address.as_str()));
        // The others know this master by the port that it had.
        let last = read(&layout.log.join("listen"))?.and_then(|text| text.parse::<SocketAddr>().ok());
        let listen = last.filter(|last| listen.port() == 0 && last.ip() == listen.ip()).unwrap_or(listen);
        if log.coverage.members.is_empty() {
            // This master has never got a log, so it may still found or join a cluster.
            layout.empty(None, done)?;
            finish(home)?;
        } else if others.is_empty()
            || layout.log.join("retired").exists()
            || peers::has_newest_log(listen, token, &others, (log.coverage.last, id)).await?
        {
            layout.convert(log, stores, done).await?;
        } else {
            layout.empty(Some(&others.join(",")), done)?;
        }
    }
    Ok(match read(&layout.work.join("join"))? {
        Some(masters) => Start::Joining(masters),
        None if layout.work.exists() && layout.log.join("log").exists() => Start::Alone,
        None => Start::AsConfigured,
    })
}

/// Converts the homes of all masters of a cluster, none of which runs. The first home gets the newest state, and the
/// masters of the others must join that one.
///
/// # Errors
/// As [`upgrade_master`].
pub async fn upgrade_together(homes: &[PathBuf], stores: Registry) -> Result<(), Error> {
    let layouts = Vec::from_iter(homes.iter().map(|home| Layout::of(home)));
    let Some((first, others)) = layouts.split_first() else { return Ok(()) };
    if first.has_old_log()? {
        let mut newest = first.read_copy()?;
        for other in others {
            if other.has_old_log()? {
                newest = std::cmp::max_by_key(other.read_copy()?, newest, |log| log.coverage.last);
            }
        }
        first.convert(newest, stores, &|_| Ok(())).await?;
    }
    for (other, home) in others.iter().zip(&homes[1..]) {
        if other.has_old_log()? {
            other.clear_work()?;
            other.empty(None, &|_| Ok(()))?;
            finish(home)?;
        }
    }
    Ok(())
}

/// Deletes what an upgrade has left in a home, with the old log.
///
/// # Errors
/// It cannot be deleted.
pub fn finish(home: &Path) -> Result<(), Error> {
    Layout::of(home).remove_work()
}

/// The directories of an upgrade.
pub(crate) struct Layout {
    home: PathBuf,
    log: PathBuf,
    work: PathBuf,
    new: PathBuf,
}

impl Layout {
    pub(crate) fn of(home: &Path) -> Self {
        let work = home.join("upgrade");
        Self { home: home.to_owned(), log: home.join("raft"), new: work.join("new"), work }
    }

    pub(crate) fn has_old_log(&self) -> Result<bool, Error> {
        Ok(read(&self.log.join("format"))?.as_deref() == Some(OLD_FORMAT))
    }

    /// Replays a copy of the old log.
    pub(crate) fn read_copy(&self) -> Result<OldLog, Error> {
        self.clear_work()?;
        let copy = self.work.join("old");
        copy_tree(&self.log, &copy).map_err(Error::home("copy", &self.log))?;
        OldLog::replay(&copy)
    }

    pub(crate) fn clear_work(&self) -> Result<(), Error> {
        self.remove_work()?;
        private::create_dir(&self.new).map_err(Error::home("create", &self.new))
    }

    fn remove_work(&self) -> Result<(), Error> {
        match fs::remove_dir_all(&self.work) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::home("remove", &self.work)(error)),
            _ => Ok(()),
        }
    }

    /// Replaces the old log by a new one with the state of `log`.
    async fn convert(&self, mut log: OldLog, stores: Registry, done: Observer<'_>) -> Result<(), Error> {
        renames::finish_all(&mut log, stores).await?;
        done(Step::Renamed)?;
        log.write(&self.new)?;
        done(Step::Written)?;
        for name in KEPT_FILES {
            read(&self.log.join(name))?.map_or(Ok(()), |line| write(&self.new.join(name), &line))?;
        }
        self.exchange(done)
    }

    /// Replaces the old log by none.
    pub(crate) fn empty(&self, masters_to_join: Option<&str>, done: Observer<'_>) -> Result<(), Error> {
        masters_to_join.map_or(Ok(()), |masters| write(&self.work.join("join"), masters))?;
        done(Step::Written)?;
        read(&self.log.join("listen"))?.map_or(Ok(()), |line| write(&self.new.join("listen"), &line))?;
        self.exchange(done)
    }

    fn exchange(&self, done: Observer<'_>) -> Result<(), Error> {
        write(&self.new.join("format"), NEW_FORMAT)?;
        let sync = |dir: &Path| File::open(dir).and_then(|dir| dir.sync_all()).map_err(Error::home("sync", dir));
        [&self.new, &self.work, &self.home].into_iter().try_for_each(|dir| sync(dir))?;
        done(Step::Completed)?;
        renameat_with(CWD, &self.new, CWD, &self.log, RenameFlags::EXCHANGE)
            .map_err(|error| Error::home("replace", &self.log)(error.into()))?;
        done(Step::Exchanged)?;
        sync(&self.home).and_then(|()| sync(&self.work))
    }
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    private::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let (from, to) = entry.map(|entry| (entry.path(), to.join(entry.file_name())))?;
        if from.is_dir() {
            copy_tree(&from, &to)?;
        } else {
            fs::copy(from, to)?;
        }
    }
    Ok(())
}

/// The line in a file; `None` if there is no such file.
fn read(path: &Path) -> Result<Option<String>, Error> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text.trim_end().to_owned())),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(Error::home("read", path)(error)),
    }
}

fn write(path: &Path, line: &str) -> Result<(), Error> {
    let written = private::create_file(path).and_then(|mut file| writeln!(file, "{line}").and(file.sync_all()));
    written.map_err(Error::home("write", path))
}
