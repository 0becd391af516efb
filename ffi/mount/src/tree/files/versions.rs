//! Decides what the handles of an open file see when another host has published a new version.
//!
//! The kernel has one page cache per node, so all handles of a node see the same version. As a rule, the handles follow
//! appends, and switch to the newest version when a file lock is taken. After other changes they keep the old content,
//! and the name moves to a new node with the same inode number. `Response::to` has the exceptions.
//!
//! Cost: while a program polls an open file for changes, the mount sends one `stat` per attribute timeout. It sends
//! none if a metadata lease covers the file.

use crate::error::{Error, Result};
use crate::tree::files::editor::{Editor, detach_if_moved};
use crate::tree::handle::OpenFlags;
use crate::tree::id::NodeId;
use crate::tree::metadata::{Entry, Metadata};
use crate::tree::nodes::node::Node;
use crate::tree::nodes::open_file::OpenFile;
use crate::tree::saved::record::{Record, Stage};
use crate::tree::vfs::Vfs;
use citius_client::{AsyncFile, Status, TrackedFile};
use citius_rpc::Deadline;
use core::time::Duration;
use rustix::fs::FileType;
use rustix::io::Errno;
use std::sync::Arc;

/// How long an `fstat`, or a read at the end of a file, waits to learn of a newer version. The limit keeps cached files
/// readable without a master.
const NEWS_TIMEOUT: Duration = Duration::from_secs(2);
/// For this long after an open, `fstat` succeeds even if another host has replaced the file, because the program
/// probably just wants the length before reading. Later it fails with `ESTALE`.
const FIRST_STAT_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason for asking for the metadata of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatPurpose {
    /// A program has called `stat`, and may be watching the file for changes.
    Inquiry,
    /// The kernel needs the length for a read or a seek.
    Length,
}

/// The kind of call that makes the mount check whether an open file has a newer version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Occasion {
    Stat,
    Open,
    Lock,
}

/// The result of comparing a node with the newest version at its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// The node still stands for the file at its path.
    Current,
    /// The file was replaced. This node keeps the old content for its open handles, and the path now belongs to another
    /// node.
    Replaced,
    Gone,
}

/// How the open handles of a node react to a newer version of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Response {
    Follow,
    /// The handles keep their version, and the node keeps its name. The decision is put off until the file is next
    /// opened, locked or published.
    Wait,
    GiveWay,
}

/// How a newer version relates to an open file.
#[derive(Clone, Copy)]
struct News {
    /// Whether the newer version only appends bytes to the open one.
    is_longer_version: bool,
    /// Whether the open file has unpublished changes, which are all appends.
    has_only_appended: bool,
}

impl Response {
    fn to(news: News, record: &Record, occasion: Occasion) -> Self {
        match occasion {
            _ if record.backing.is_some() => Self::GiveWay,
            // Without a stable id (one that survives renames and new versions), the file is known only by its path. The
            // newer version may then be an unrelated file, which some of the users who share this node are not allowed
            // to read.
            _ if record.has_several_users && record.stable_id.is_none() => Self::GiveWay,
            Occasion::Lock => Self::Follow,
            // Switch to a version that another host has appended to, but only if all local writers append too. A write
            // at an offset computed from the old length would silently overwrite the added bytes.
            _ if news.is_longer_version && !record.has_editors => Self::Follow,
            Occasion::Stat if record.writers > 0 || record.uses_locks => Self::Wait,
            // The file is being appended to. The next appends will be added to the newest version, so switch to that
            // version to let all processes on this mount see them.
            Occasion::Open if news.has_only_appended || record.has_only_appenders() => Self::Follow,
            // The file is used with locks, and none is held now. Programs that use locks expect the content to change
            // at such times, so the handles can switch.
            Occasion::Open if record.uses_locks && !record.has_locks => Self::Follow,
            Occasion::Stat | Occasion::Open => Self::GiveWay,
        }
    }
}

impl Vfs {
    /// Runs `refresh`, which invalidates the kernel's page cache for the file, if that cache may hold outdated content.
    /// Concurrent callers wait until it is done.
    pub async fn if_pages_are_stale(&self, id: NodeId, refresh: impl Future<Output = ()>) {
        let stale = |node: &Node| node.record.has_stale_pages.then_some((node.record.version, node.record.epoch));
        let stale_now =
            || self.nodes.lock().get(id).ok().and_then(|node| Some((stale(node)?, Arc::clone(&node.content))));
        let Some((_, content)) = stale_now() else { return };
        // Let only one caller refresh. An invalidation makes the kernel ignore attribute replies that are in flight, so
        // a second refresh could discard the new length that the first caller is fetching.
        let _turn = content.refreshing.lock().await;
        let Some((before, _)) = stale_now() else { return };
        self.nodes.lock().table().peek(id, |node| node.is_refreshed.set(node.record.follows_locks()));
        refresh.await;
        drop(self.nodes.lock().update(id, |node| node.record.has_stale_pages &= stale(node) != Some(before)));
    }

    /// Returns the offset and value of a file's last byte. The caller stores that byte in the page cache, which tells
    /// the kernel the new length. This is done only for files on which programs take locks, and which do not use
    /// passthrough. For other files, the result is `None`.
    pub async fn last_locked_byte(&self, id: NodeId) -> Option<(u64, u8)> {
        let record = self.nodes.lock().get(id).ok()?.record.without_places();
        let offset = record.metadata.length.checked_sub(1).filter(|_| record.follows_locks())?;
        Some((offset, *self.read(id, None, offset, 1).await.ok()?.as_ref().first()?))
    }

    /// Returns the metadata of a file that is open only for reading or appending. The length includes other hosts'
    /// appends. If the file was replaced, a program's `fstat` gets `ESTALE` (except just after an open). Without that
    /// error, `tail -F` would never notice the replacement.
    pub(crate) async fn watch(&self, id: NodeId, purpose: StatPurpose) -> Result<Entry> {
        let is_recent = |time: Option<_>, age_max| time.is_some_and(|time| self.age(time) < age_max);
        let is_due = !is_recent(self.nodes.lock().get(id)?.compared_at, self.config.attribute_timeout);
        if let Some(path) = self.last_path(id).filter(|_| is_due) {
            let deadline = Deadline::on(self.client().config().runtime, NEWS_TIMEOUT);
            let standing = deadline.timeout(self.compare_with_newest(id, &path)).await;
            let mut nodes = self.nodes.lock();
            let node = nodes.get(id)?;
            let (standing, age) = standing.and_then(Result::ok).unwrap_or((Standing::Current, Duration::ZERO));
            if standing != Standing::Replaced {
                nodes.update(id, |node| node.compared_at = self.now().checked_sub(age))?;
            } else if purpose == StatPurpose::Inquiry && !is_recent(node.opened_at, FIRST_STAT_TIMEOUT) {
                return Err(Error::Explained(Errno::STALE, format!("{path} was replaced while it was open")));
            }
        }
        self.nodes.lock().get(id).map(|node| self.aged_entry(node))
    }

    /// A node's metadata as it was last compared.
    pub(crate) fn aged_entry(&self, node: &Node) -> Entry {
        Entry { age: node.compared_at.map_or(Duration::ZERO, |time| self.age(time)), ..node.entry() }
    }

    /// Also returns the age of what the node was compared with.
    async fn compare_with_newest(&self, id: NodeId, path: &str) -> Result<(Standing, Duration)> {
        let asked_at = self.nodes.lock().stamp;
        let (found, seen) = self.look_at(path, asked_at).await?;
        let version = self.nodes.lock().get(id)?.record.version;
        let Some(info) = found.filter(|info| version.is_some_and(|version| version.key == info.version)) else {
            return Ok((self.edit(id).await?.revalidate(Occasion::Stat).await?, seen.age.spent()));
        };
        let metadata = Metadata::of(&info, &self.config);
        self.nodes.lock().update(id, |node| {
            if node.changed_at <= asked_at {
                self.observe(node, &info, metadata, seen);
            }
            (Standing::Current, seen.age.spent())
        })
    }
}

impl Editor<'_> {
    /// Checks whether another host has moved or deleted the open file since the last check. If so, detaches the node
    /// from its name and returns true.
    pub(crate) async fn has_left(&mut self) -> Result<bool> {
        let Some(open) = &mut *self.open else { return Ok(false) };
        open.tracked_mut().follow_stable_id().await?;
        Ok(detach_if_moved(open.tracked_mut(), &mut self.vfs.nodes.lock(), self.id))
    }

    /// Like [`Editor::revalidate`], for an open. The first open of a version also makes a test read, and opens the file
    /// again if another program has replaced it in the under-store.
    pub(crate) async fn open_newest(&mut self, flags: OpenFlags) -> Result<Standing> {
        let known = self.record()?;
        let standing = self.revalidate(Occasion::Open).await?;
        if standing != Standing::Current || known.handles > 0 || flags.truncates {
            return Ok(standing);
        }
        if self.tracked()?.version() != known.version && self.is_replaced_in_store().await? {
            *self.open = None;
            // Invalidate the kernel's cache, which has the modification time of the old version.
            self.vfs.nodes.lock().update(self.id, |node| node.record.has_stale_pages = true)?;
            return self.switch_to_newest(Occasion::Open).await;
        }
        Ok(standing)
    }

    /// Compares the node with the newest version at its path, and switches to that version if appropriate.
    pub(crate) async fn revalidate(&mut self, occasion: Occasion) -> Result<Standing> {
        if self.has_left().await? { Ok(Standing::Gone) } else { self.switch_to_newest(occasion).await }
    }

    /// Opens the newest version of the file. If programs have an older version open, a [`Response`] decides whether
    /// their handles switch to the new one.
    pub(crate) async fn switch_to_newest(&mut self, occasion: Occasion) -> Result<Standing> {
        let vfs = self.vfs;
        let Some(path) = vfs.last_path(self.id) else { return Ok(Standing::Gone) };
        if self.stage()? != Stage::Direct {
            return Ok(Standing::Current);
        }
        let newer = match &mut *self.open {
            Some(open) => open.newer_version().await,
            None => vfs.client().open(&path).await.map(Some),
        };
        let newer = match newer {
            Ok(None) => return Ok(Standing::Current),
            Err(error) if matches!(error.status(), Status::NotFound | Status::IsADirectory) => None,
            newer => newer?.map(|file| (Metadata::of(&file.info(), &vfs.config), file)),
        };
        let Some((metadata, file)) = newer.filter(|(metadata, _)| metadata.kind() == FileType::RegularFile) else {
            vfs.nodes.lock().note_missing(self.id);
            return Ok(Standing::Gone);
        };
        match self.response_to(&file, occasion).await? {
            Response::Follow => self.follow(&path, file, metadata).map(|()| Standing::Current),
            Response::Wait => Ok(Standing::Current),
            Response::GiveWay => {
                vfs.nodes.lock().displace(self.id, metadata);
                Ok(Standing::Replaced)
            }
        }
    }

    async fn response_to(&self, newer: &AsyncFile, occasion: Occasion) -> Result<Response> {
        let Some(open) = &*self.open else { return Ok(Response::Follow) };
        let is_longer_version = match open.tracked().version() {
            Some(version) => version.is_start_of(newer).await,
            None => true,
        };
        let news = News { is_longer_version, has_only_appended: open.has_only_appended() };
        Ok(Response::to(news, &self.record()?, occasion))
    }

    fn follow(&mut self, path: &str, file: AsyncFile, metadata: Metadata) -> Result<()> {
        let vfs = self.vfs;
        let info = file.info();
        vfs.nodes.lock().update(self.id, |node| {
            let is_other_version = node.record.version.is_some_and(|version| version.key != info.version);
            node.record.has_stale_pages |= is_other_version || node.record.metadata.length != info.length;
            node.uncopied_since = Some(vfs.now());
            node.observe(&info, metadata);
        })?;
        match &mut *self.open {
            Some(open) => open.switch_to(file)?,
            None => self.begin(vfs, OpenFile::Reading(TrackedFile::opened(vfs.client(), path, file))),
        }
        Ok(())
    }
}
