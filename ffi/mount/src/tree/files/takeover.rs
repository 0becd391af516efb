//! Lets open files and their unpublished changes (drafts) survive a restart of the mount's server process.
//!
//! Each call saves the draft, then the state of its node, and only then answers. The kernel resends unanswered calls to
//! the next process, and they may or may not have taken effect. Most calls can simply be repeated. The following need
//! more care:
//!
//! - A write must not append twice. Its call id is saved together with its bytes, so a repeat is recognized.
//! - Publishing a file or creating a link saves the id of its cluster write. The next process asks the master whether
//!   that write succeeded.
//! - A mkdir, delete or rename saves its request id with the parent directory. The next process resends the request,
//!   and the master executes each id only once.
//! - For a mkdir or delete in the write-back queue, the next process sends the queue and repeats the call, which may
//!   find its work already done.
//! - For a create, the next process first discards the new file, which no program has seen.
//! - After an `O_EXCL` create, the master keeps the name reserved for this mount, so the next process can take it
//!   again.
//!
//! A node's saved state says which saved draft is valid. If a draft was not saved, or it is unknown whether it was
//! published, the file behaves as after a write error.

use crate::error::Result;
use crate::tree::call::{Call, NewNode};
use crate::tree::files::editor::Editor;
use crate::tree::id::NodeId;
use crate::tree::metadata::Metadata;
use crate::tree::nodes::node::Node;
use crate::tree::nodes::open_file::OpenFile;
use crate::tree::nodes::tree::Nodes;
use crate::tree::saved::record::{Record, Request, Stage, Unanswered};
use crate::tree::tables::path_locks::Access;
use crate::tree::vfs::Vfs;
use citius_client::{Error, FileKey, PathChange, SavedDraft, SpoolSpace, Status, TrackedFile, WriteType};
use rkyv::{Archive, Deserialize, Serialize, rancor};
use std::collections::BTreeMap;

/// The most process ids that are saved with a file's unpublished changes. They tell which processes wrote the changes,
/// and so whose close publishes the file. If there are more, none is saved, and after a server restart any writer's
/// close publishes it.
const AUTHORS_MAX: usize = 64;

/// The node fields that change with each write. They are saved together with the file's unpublished changes, so that a
/// write need not also save the node's `Record`.
#[derive(Archive, Serialize, Deserialize)]
struct Note {
    metadata: Metadata,
    written_by: u64,
    authors: Vec<Option<u64>>,
    opener: Option<u32>,
}

/// A write that the cluster completed, although the previous server process ended before learning the result.
struct Published {
    write: FileKey,
    /// The id of the file version that the write produced.
    key: FileKey,
    length: u64,
}

impl Node {
    /// Loads the unpublished changes that the previous server process saved for this node. Returns `None` if there are
    /// none or they cannot be read.
    pub(crate) fn inherit_draft(&mut self, space: &SpoolSpace) -> Option<()> {
        let saved = SavedDraft::load(&space.for_user(self.record.file_uid), self.record.saved_as?)?;
        let note = rkyv::from_bytes::<Note, rancor::Failure>(saved.note()).ok()?;
        self.record.metadata = Metadata { length: saved.length(), ..note.metadata };
        (self.written_by, self.authors) = (note.written_by, note.authors.into_iter().collect());
        self.opener = note.opener;
        self.inherited = Some(Box::new(saved));
        Some(())
    }

    /// Serializes the node fields that are saved together with the file's unpublished changes. Returns `None` if the
    /// file is no longer open.
    fn note(&self) -> Option<Vec<u8>> {
        let authors =
            if self.authors.len() > AUTHORS_MAX { vec![None] } else { self.authors.iter().copied().collect() };
        let note = Note { metadata: self.record.metadata, written_by: self.written_by, authors, opener: self.opener };
        rkyv::api::high::to_bytes_in::<_, rancor::Failure>(&note, Vec::new()).ok().filter(|_| self.record.handles > 0)
    }
}

impl Nodes {
    /// Maps each node with saved unpublished changes to the number of the local file that holds them.
    pub(crate) fn saved_drafts(&self) -> BTreeMap<NodeId, u64> {
        self.table().awake().filter_map(|node| Some((node.record.id, node.record.saved_as?))).collect()
    }
}

/// A call that creates, removes or renames a directory entry. If the call was resent after a restart, this also holds
/// the request that the previous server process sent to the cluster.
pub(crate) struct NameChange<'a> {
    vfs: &'a Vfs,
    directory: NodeId,
    call: Call,
    sent: Option<Request>,
}

impl NameChange<'_> {
    /// Whether the previous server process had reached the given step of this call.
    pub(crate) fn has_reached(&self, wanted: u8) -> bool {
        matches!(self.sent, Some(Request::Change { step, .. }) if step >= wanted)
    }

    /// Whether the previous server process may already have added this change to the write-back queue.
    pub(crate) fn was_queued(&self) -> bool {
        matches!(self.sent, Some(Request::Queued))
    }

    /// Whether the kernel has resent this call after a server restart. Such calls bypass the write-back queue.
    pub(crate) fn is_resent(&self) -> bool {
        self.call.is_resent
    }

    pub(crate) fn note_queued(&self) {
        self.note(Request::Queued);
    }

    /// Sends a change to the master. A system call can need several changes, which `step` numbers. If this mount's
    /// previous process sent the same step before it crashed, the master returns the original result. The write-back
    /// queue must have been sent first.
    pub(crate) async fn execute(&self, step: u8, change: PathChange<'_>, path: &str) -> Result<(), Error> {
        self.execute_as(step, change, path, self.vfs.config.write_type).await
    }

    /// As `execute`, but waits as far as `write_type` says.
    pub(crate) async fn execute_as(
        &self,
        step: u8,
        change: PathChange<'_>,
        path: &str,
        write_type: WriteType,
    ) -> Result<(), Error> {
        let id = match self.sent {
            Some(Request::Change { step: sent, id }) if sent == step => id,
            _ => self.vfs.client().new_change_id(),
        };
        if !self.was_queued() {
            self.note(Request::Change { step, id });
        }
        self.vfs.client().change_once(id, change, write_type).await.map_err(|error| error.with_path(path))
    }

    /// For a link or symlink that is created by writing a file: whether the previous server process completed that
    /// write.
    pub(crate) async fn is_written(&self) -> Result<bool> {
        let Some(Request::Write(write)) = self.sent else { return Ok(false) };
        let unknown = |error| Error::new(Status::Aborted, format!("the link may or may not have been made: {error}"));
        Ok(self.vfs.client().outcome_of_write(write).await.map_err(unknown)?.is_some())
    }

    pub(crate) fn note_write(&self, write: FileKey) {
        self.note(Request::Write(write));
    }

    fn note(&self, request: Request) {
        let naming = Some(Unanswered::Naming { call: self.call.id, request });
        drop(self.vfs.nodes.lock().update(self.directory, |node| node.record.unanswered = naming));
    }
}

impl Vfs {
    pub(crate) fn name_change(&self, directory: NodeId, call: Call) -> NameChange<'_> {
        let sent = match self.nodes.lock().get(directory).ok().and_then(|node| node.record.unanswered) {
            Some(Unanswered::Naming { call: id, request }) if id == call.id => Some(request),
            _ => None,
        };
        NameChange { vfs: self, directory, call, sent }
    }

    pub(crate) fn note_publication(&self, id: NodeId, write: FileKey, length: u64) {
        drop(
            self.nodes
                .lock()
                .update(id, |node| node.record.unanswered = Some(Unanswered::Publication { write, length })),
        );
    }

    /// Restores all files that had unpublished changes in the previous server process. Each would also be restored at
    /// its first use, but new files should reserve their paths at the master again promptly.
    pub async fn resume_drafts(&self) {
        let saved = self.nodes.lock().saved_drafts();
        let resume = |(id, _)| async move {
            let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
            drop(self.edit_even_if_queued(id).await);
        };
        futures::future::join_all(saved.into_iter().map(resume)).await;
        if self.is_taken_over() {
            self.reopen_scratch_files().await;
        }
    }

    /// After a server restart, reopens the open files in scratch (cache-only) directories. The master may evict such
    /// files unless a client has them open, and the previous process's opens protect them only for a limited time.
    async fn reopen_scratch_files(&self) {
        let open: Vec<_> = self.nodes.lock().open().map(|node| node.record.id).collect();
        let mounts = if open.is_empty() { Vec::new() } else { self.scratch_mounts().await };
        for id in open {
            if !self.is_in_any(id, &mounts) {
                continue;
            }
            let (_, _guard) = self.lock_paths([(id, None)], Access::Use).await;
            if let Ok(mut file) = self.edit(id).await
                && let Ok(tracked) = file.tracked()
            {
                // Ignore errors here, because the next read reports them.
                drop(tracked.content().await);
                drop(self.nodes.lock().update(id, |node| node.uncopied_since = Some(self.now())));
            }
        }
    }

    /// Removes the file that the previous server process created for this call before it could answer, so that the call
    /// can be repeated.
    pub(crate) async fn undo_create(&self, new: &NewNode<'_>, call: Call) -> Result<()> {
        let is_result = |node: &&Node| node.record.opened_by == call.id;
        let found = self.nodes.lock().child(new.parent, new.name).filter(is_result).map(|node| node.record.id);
        let Some(id) = found else { return Ok(()) };
        let mut file = self.edit(id).await?;
        if let Some(open) = &mut *file.open {
            open.unlink().await;
        }
        let mut nodes = self.nodes.lock();
        nodes.relocate(id, None);
        nodes.update(id, |Node { record, .. }| (record.lookups, record.handles, record.writers) = (0, 0, 0))
    }
}

impl Editor<'_> {
    /// Saves the file's unpublished changes for a server restart, and returns the number of the local file that holds
    /// them.
    pub(crate) fn save(&mut self) -> Option<u64> {
        let vfs = self.vfs;
        let id = self.id;
        self.draft_if_any()?.save(|| vfs.nodes.lock().get(id).ok()?.note())
    }

    /// After a restart of the FUSE server, reopens the node's file if the previous process had it open, and restores
    /// any saved changes.
    pub(crate) async fn resume(&mut self) -> Result<()> {
        let vfs = self.vfs;
        let record = self.record()?;
        if record.saved_as.is_some() {
            return self.resume_changes(&record).await;
        }
        if record.handles == 0 || record.version.is_none() {
            return Ok(());
        }
        // Fall back to the caller if the mount can no longer act for the user who opened the file, so that the file can
        // still be closed.
        let user = vfs.for_user(record.file_uid).await.unwrap_or_else(|_| vfs.clone());
        self.find_last_path(&user, &record).await?;
        if vfs.last_path(self.id).is_some() {
            let file = self.resumed_file(&user, &record);
            self.begin(
                &user,
                if record.backing.is_some() { OpenFile::PassedThrough(file) } else { OpenFile::Reading(file) },
            );
        }
        Ok(())
    }

    /// Restores the unpublished changes that the previous server process saved. It is safe to cancel this while it
    /// queries the cluster, because the saved changes stay in the node until the query has returned.
    ///
    /// A failed restore is not retried, and the changes count as lost. The failure also fails the current FUSE call,
    /// which may be a write. A later restore could then produce a file that lacks the bytes of that write.
    async fn resume_changes(&mut self, record: &Record) -> Result<()> {
        let vfs = self.vfs;
        let (user, published) = match vfs.for_user(record.file_uid).await {
            Ok(user) => (user.clone(), self.ask_cluster(&user, record).await),
            Err(error) => (vfs.clone(), Err(error)),
        };
        let saved = vfs.nodes.lock().update(self.id, |node| node.inherited.take())?;
        let saved = saved.ok_or_else(|| crate::Error::lost("the saved changes of this open file are lost"))?;
        let held_path = saved.held_path();
        self.begin(&user, OpenFile::Reading(self.resumed_file(&user, record)));
        let draft = self.draft()?;
        draft.restore(*saved);
        match published {
            Ok(Some(Published { write, key, length })) => {
                if let Err(error) = draft.finish_publication(write, key, length).await {
                    tracing::warn!(%error, "appends to a file that the previous server has published will not follow a rename");
                }
            }
            Ok(None) if held_path && record.stage == Stage::Direct => drop(draft.take_path_again().await),
            Ok(None) => {}
            // It is unknown whether the previous process published the file. In write-back mode, keep the changes
            // anyway. At worst they are published twice, the second time as a conflicting copy under another name.
            Err(_) if record.stage != Stage::Direct => {}
            Err(error) => {
                let error = draft.fail(Error::new(Status::Aborted, error.to_string()));
                tracing::warn!(%error, "cannot go on with an open file, whose writer gets EIO");
            }
        }
        self.update_node();
        Ok(())
    }

    fn resumed_file(&self, user: &Vfs, record: &Record) -> TrackedFile {
        let path = self.vfs.path_or_placeholder(self.id);
        let mut file = TrackedFile::resumed(user.client(), &path, record.version, record.stable_id);
        if self.vfs.last_path(self.id).is_none() {
            file.forget_path();
        }
        file
    }

    /// Asks the master for the file's current path, and whether the previous server process's last attempt to publish
    /// the file succeeded.
    async fn ask_cluster(&self, user: &Vfs, record: &Record) -> Result<Option<Published>> {
        self.find_last_path(user, record).await?;
        let Some(Unanswered::Publication { write, length }) = record.unanswered else { return Ok(None) };
        Ok(user.client().outcome_of_write(write).await?.map(|key| Published { write, key, length }))
    }

    async fn find_last_path(&self, user: &Vfs, record: &Record) -> Result<()> {
        let Some(stable_id) = record.stable_id.filter(|_| self.vfs.last_path(self.id).is_none()) else { return Ok(()) };
        let path = user.client().locate(stable_id).await?;
        self.vfs.nodes.lock().update(self.id, |node| node.moved_to = path)
    }
}
