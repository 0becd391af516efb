//! Sends the write-back queue to the cluster, and renews and returns the write lease.
//!
//! Queued changes are already acknowledged, so a failure cannot be returned to the program. Each change is retried
//! until the cluster accepts or refuses it, and a file whose name is refused is stored under another name. Refusals
//! usually mean that another host made changes while this one was unreachable.
//!
//! Expected cost: consecutive files are created in one batch, and share one sync of the workers' journals. Each change
//! then costs one entry in the master's log. The entries are written one after another, which preserves their order.

use super::editor::Editor;
use super::queue::{Change, Queued, Stage};
use super::{NodeId, Vfs};
use crate::error::{Error, Result};
use citius_client::{Attributes, PathChange, Status};
use citius_rpc::{Backoff, Deadline, race};
use citius_wire::{
    LeaseStanding, NAME_BYTES_MAX, WRITE_LEASE_POLL_INTERVAL, WriteLeaseStep, conflict_name, stable_hash,
};
use core::time::Duration;
use futures::future::{join, join_all};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(2));
/// If the oldest queued change has kept failing for this long, the mount stops renewing its write lease, so that other
/// hosts can proceed.
const STUCK_MAX: Duration = Duration::from_secs(20);
/// If the path of a queued file stays busy for this long, the mount assumes that another host is writing it, and stores
/// the file under another name. A failed attempt by this mount can also keep the path busy, but only for a minute, so
/// this limit must be longer than that.
const BUSY_MAX: Duration = Duration::from_secs(90);
/// A file of at least this length goes straight to its under-store if the workers' journals have no room for it,
/// because it may never fit.
const UNJOURNALED_BYTES_MIN: u64 = 4 << 20;
/// The lease number used for a write lease that was taken over from the previous server process.
const INHERITED_LEASE: u64 = 0;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    First,
    /// A retry. An earlier attempt may have taken effect.
    Repeated,
    /// A retry after another writer has kept the file's path busy for `BUSY_MAX`. If the path is still busy, the file
    /// is stored under another name.
    LastForName,
    /// A retry after the workers' journals had no room. A large file goes straight to its under-store.
    WithoutJournal,
}

/// Whether the error is a definite refusal, which a retry would only repeat.
pub(super) fn is_refusal(status: Status) -> bool {
    use Status::*;
    let is_about_names = matches!(status, NotFound | AlreadyExists | NotEmpty | NotADirectory | IsADirectory);
    let is_about_others = matches!(status, VersionChanged | Conflict | FileBusy);
    is_about_names || is_about_others || matches!(status, PermissionDenied | InvalidArgument | ReadOnly | Unsupported)
}

impl Vfs {
    /// Sends queued changes and maintains the write lease. Never returns. Cancelling it while the mount [has queued
    /// changes](Vfs::has_queued_changes) can lose a file.
    pub async fn write_back(&self) {
        let keep_leases = async {
            loop {
                self.until(|queue| queue.lease_number()).await;
                self.hold_lease().await;
            }
        };
        join(self.keep_sending(), keep_leases).await;
    }

    /// At shutdown, gives back the write lease (this mount's exclusive right to change a subtree). [`Vfs::write_back`]
    /// must have sent the whole queue, and its future must have been dropped.
    pub async fn return_lease(&self) {
        self.end_write_back();
        self.hold_lease().await;
    }

    /// Takes over the write lease of the previous process. If that fails, this process has to wait for the lease to
    /// expire, like other hosts.
    pub(super) async fn inherit_lease(&self) {
        if self.queue().is_returning()
            && let Err(error) = self.ask_for_lease(INHERITED_LEASE, WriteLeaseStep::Inherit).await
        {
            tracing::warn!(%error, "other hosts may not wait for the last changes of the previous server");
        }
    }

    /// Renews the write lease until it is recalled, lost or no longer needed. Then sends the queue, registers the
    /// still-open new files with the master, and gives the lease back.
    async fn hold_lease(&self) {
        let Some(number) = self.queue().lease_number() else { return };
        let settle = async {
            self.until(|queue| queue.is_returning().then_some(())).await;
            drop(self.write_back.creating.write().await);
            let last = self.queue().last();
            self.until_sent(last).await;
            let open: Vec<_> = self.nodes.lock().open().map(|node| (node.record.id, node.record.stage)).collect();
            let unannounced = open.into_iter().filter(|(_, stage)| *stage == Stage::Unannounced);
            let announce = |(id, _)| async move {
                // Retry until the new file is registered with the master, or has been closed.
                while let Ok(mut file) = self.edit(id).await
                    && file.announce().await.is_err()
                {
                    drop(file);
                    self.client().config().runtime.sleep(WRITE_LEASE_POLL_INTERVAL).await;
                }
            };
            join_all(unannounced.map(announce)).await;
        };
        race(settle, self.keep_renewing(number)).await;
        // Ignore errors: if the request is lost, the lease expires by itself.
        drop(self.ask_for_lease(number, WriteLeaseStep::Return).await);
        self.queue().end_lease();
    }

    async fn keep_renewing(&self, number: u64) {
        loop {
            let sent = self.lease_time();
            let is_stuck = self.write_back.failure.lock().as_ref().is_some_and(|(_, since)| sent >= *since + STUCK_MAX);
            let standing = match is_stuck {
                true => Some(LeaseStanding::Ended),
                false => self.ask_for_lease(number, WriteLeaseStep::Poll).await.ok(),
            };
            if let Some(standing) = standing {
                self.queue().note_poll(standing, sent, self.lease_time());
                self.write_back.changed.notify_waiters();
            }
            if standing != Some(LeaseStanding::Held) {
                self.client().config().runtime.sleep(WRITE_LEASE_POLL_INTERVAL).await;
            }
        }
    }

    async fn keep_sending(&self) {
        loop {
            let changed = self.write_back.changed.notified();
            let next = self.queue().next_run(self.lease_time());
            match next {
                Ok(run) => self.send_run(&run).await,
                Err(Some(rest)) => {
                    Deadline::on(self.client().config().runtime, rest).timeout(changed).await.unwrap_or(())
                }
                Err(None) => changed.await,
            }
        }
    }

    async fn send_run(&self, run: &[Queued]) {
        let prepare = |queued| async move {
            if let Some(mut file) = self.queued_file(queued).await
                && let Some(draft) = file.draft_if_any().filter(|draft| draft.is_dirty())
            {
                draft.prepare_publication().await;
            }
        };
        join_all(run.iter().map(prepare)).await;
        for (index, queued) in run.iter().enumerate() {
            self.send_until_done(queued, &run[index + 1..]).await;
            let slot = self.queue().finish_first();
            self.nodes.lock().saved().free(slot);
            self.write_back.changed.notify_waiters();
        }
    }

    async fn send_until_done(&self, queued: &Queued, later: &[Queued]) {
        let runtime = self.client().config().runtime;
        let mut backoff = BACKOFF;
        let mut attempt = if self.queue().may_have_sent(queued.number) { Attempt::Repeated } else { Attempt::First };
        let mut failing_since = None;
        let mut busy_since = None;
        while let Err(error) = self.send(queued, attempt).await {
            let now = self.lease_time();
            if failing_since.is_none() {
                tracing::warn!(path = queued.path, %error, "cannot send a change yet; it is kept, and later ones wait");
                // Abort the writes already started for the later files of this batch. They take up room in the cluster,
                // and this change may be failing for lack of room.
                for later in later {
                    if let Some(draft) = self.queued_file(later).await.as_mut().and_then(Editor::draft_if_any) {
                        draft.withdraw_publication().await;
                    }
                }
            }
            let has_status = |status| matches!(&error, Error::Failed(error) if error.status() == status);
            busy_since = has_status(Status::FileBusy).then(|| busy_since.unwrap_or(now));
            let is_taken = busy_since.is_some_and(|since| now >= since + BUSY_MAX);
            attempt = match attempt {
                _ if is_taken => Attempt::LastForName,
                Attempt::First | Attempt::Repeated if has_status(Status::NoSpace) => Attempt::WithoutJournal,
                _ => Attempt::Repeated,
            };
            *self.write_back.failure.lock() = Some((error, *failing_since.get_or_insert(now)));
            runtime.sleep(backoff.next_pause(runtime)).await;
        }
        *self.write_back.failure.lock() = None;
    }

    /// Locks the file that a queued change publishes. Returns `None` for other kinds of change, or if the previous
    /// server process has already published the file.
    async fn queued_file(&self, queued: &Queued) -> Option<Editor<'_>> {
        let Change::Publish(id) = queued.change else { return None };
        let stage = self.nodes.lock().get(id).ok()?.record.stage;
        if stage == Stage::Queued { self.edit_even_if_queued(id).await.ok() } else { None }
    }

    /// Sends one queued change. An error means that the caller must retry.
    async fn send(&self, queued: &Queued, attempt: Attempt) -> Result<()> {
        let path = &queued.path;
        let sent = match &queued.change {
            Change::Publish(_) => match self.queued_file(queued).await {
                Some(mut file) => return file.send(attempt).await,
                None => return Ok(()),
            },
            Change::Mkdir(attributes) => self.make_directory(path, attributes).await,
            Change::Delete(seen) => self.client().send_queued_delete(path, *seen).await,
            Change::SetAttributes(attributes) if attributes.is_empty() => Ok(()),
            Change::SetAttributes(attributes) => self.client().set_attributes(path, attributes.clone()).await,
        };
        let Err(error) = sent else { return Ok(()) };
        match error.status() {
            Status::NotFound => {}
            Status::AlreadyExists if attempt == Attempt::First => self.queue().spare_attributes(path),
            Status::AlreadyExists => {}
            status if is_refusal(status) || status == Status::NoSpace => {
                self.report(&format!("a change of {path} was undone: {}", error.message()));
            }
            _ => return Err(error.into()),
        }
        Ok(())
    }

    /// Logs a refused change, and makes the next fsync of a directory fail with the same message.
    fn report(&self, text: &str) {
        tracing::warn!("{text}");
        *self.write_back.refusal.lock() = Some(Error::lost(text));
    }

    /// Creates a directory, and also its parents if another host has removed them.
    async fn make_directory(
        &self,
        path: &str,
        attributes: &Attributes,
    ) -> core::result::Result<(), citius_client::Error> {
        let client = self.client();
        let mkdir = |parents| {
            let change = PathChange::Mkdir { path, parents, attributes };
            client.change_once(client.new_change_id(), change, self.config.write_type)
        };
        match mkdir(false).await {
            Err(error) if error.status() == Status::NotFound => mkdir(true).await,
            made => made,
        }
    }
}

impl Editor<'_> {
    /// Tries once to publish a queued file; after an error the caller retries. Before returning the error, this
    /// recreates a missing parent directory, or gives a refused file another name.
    async fn send(&mut self, attempt: Attempt) -> Result<()> {
        let vfs = self.vfs;
        let id = self.id;
        let note = |write, length| vfs.note_publication(id, write, length);
        let published = match self.draft_if_any().filter(|draft| draft.is_dirty()) {
            Some(draft) if attempt == Attempt::WithoutJournal && draft.length() >= UNJOURNALED_BYTES_MIN => {
                draft.try_to_store(note).await
            }
            Some(draft) => draft.try_to_publish(note).await,
            None => Ok(()),
        };
        let Err(error) = published else {
            self.update_node();
            return vfs.nodes.lock().update(id, |node| node.record.set_stage(Stage::Direct));
        };
        let path = self.tracked()?.path().unwrap_or_default().to_owned();
        let status = match (error.status(), path.rsplit_once('/')) {
            (Status::FileBusy, _) if attempt != Attempt::LastForName => None,
            (Status::NotFound, Some(("", _))) => None,
            (Status::NotFound, Some((directory, _))) => {
                let made = vfs.make_directory(directory, &Attributes::default()).await;
                made.err().map(|error| error.status()).filter(|status| *status != Status::AlreadyExists)
            }
            (status, _) => Some(status),
        };
        if status.is_some_and(is_refusal) {
            let kept_at = self.move_aside().await?;
            vfs.report(&format!("{path} is kept as {kept_at}: {}", error.message()));
        }
        Err(error.into())
    }

    /// Gives a file a `.conflict-` name after the cluster has refused its path, and returns the new path. If the
    /// refused name was already such a name, the file also moves up one directory.
    async fn move_aside(&mut self) -> Result<String> {
        let vfs = self.vfs;
        let place = {
            let nodes = vfs.nodes.lock();
            let place_of = |id| nodes.get(id).ok().and_then(|node| node.record.place.clone());
            let (parent, name) = place_of(self.id).unwrap_or((NodeId::ROOT, String::new()));
            let (parent, name) = match name.strip_prefix('_').and_then(|rest| rest.rsplit_once(".conflict-")) {
                Some((own, _)) => (place_of(parent).map_or(NodeId::ROOT, |(above, _)| above), own),
                None => (parent, &*name),
            };
            let (client, serial) = vfs.client().new_change_id();
            let tag = stable_hash(&serial.to_string(), &client.0) as u32;
            (nodes.path(parent).map_or(NodeId::ROOT, |_| parent), conflict_name(name, tag, NAME_BYTES_MAX))
        };
        let kept_at = vfs.path((place.0, Some(&place.1))).unwrap_or_default();
        vfs.note_change(&kept_at);
        vfs.nodes.lock().relocate(self.id, Some(place));
        self.tracked()?.follow_rename(kept_at.clone(), false).await;
        Ok(kept_at)
    }
}
