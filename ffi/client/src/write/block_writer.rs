//! Writes one block of a file, through memory mapped from a local worker or over a socket.
//!
//! A worker drops an unfinished block when its connection ends, so a block uses one connection from start to end.
//! Normally each block has its own connection. Once [`OWN_CONNECTIONS_MAX`] blocks are unfinished, further blocks share
//! connections, so that thousands of open files do not exhaust the program's descriptors or the worker's connections.

use crate::calls::retry::Retry;
use crate::calls::wait::{QUESTION_INTERVAL, lack_of_memory};
use crate::client::ClientInner;
use crate::cluster::routes::Routes;
use crate::config::{ABORT_TIMEOUT, WRITE_WINDOW};
use crate::error::Error;
use crate::mapped::mapping::{MapError, WritableBlock};
use crate::stats::add;
use citius_rpc::{Checkout, Deadline, Fault, Peer, Usage, boxed, race};
use citius_wire::{Access, Created, Failure, Handle, MapWrite, Owner, Reopen, Request, Seal, Status, Write};
use core::future::pending;
use core::time::Duration;
use std::sync::Arc;

/// With this many unfinished blocks, further blocks share connections.
const OWN_CONNECTIONS_MAX: usize = 64;
/// How often a writer that is waiting for a reply checks whether to give up.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A file that is being written, and the workers that get it.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) client: &'a ClientInner,
    pub(super) routes: &'a Routes,
    pub(super) created: &'a Created,
}

/// The error of an attempt, and whether it used an idle pooled connection, which may simply have gone stale.
pub(super) type FailedAttempt = (Fault, bool);

impl Target<'_> {
    /// Whether further blocks should share connections. Each unfinished block normally has its own, so this is true
    /// when many blocks are unfinished.
    pub(super) fn is_crowded(&self) -> bool {
        Arc::strong_count(&self.client.unfinished_blocks) > OWN_CONNECTIONS_MAX
    }

    /// Gets a connection to a shard, and a handle for writing the file on that connection. The file's capability proves
    /// to the worker that this client may write.
    pub(super) async fn attach(
        &self,
        owner: Owner,
        usage: Usage,
        deadline: Deadline,
    ) -> Result<(Checkout, Handle), FailedAttempt> {
        let checkout = self.routes.checkout(owner, &self.client.peers, usage, deadline).await;
        let mut channel = checkout.map_err(|fault| (fault, false))?;
        match deadline.limit(channel.attach(self.created.file, Access::Write, &self.created.capability)).await {
            Ok(handle) => Ok((channel, handle)),
            Err(fault) => Err((fault, channel.was_idle())),
        }
    }

    /// Pauses before retrying a failed request to a shard that holds blocks of the file.
    ///
    /// # Errors
    /// `Aborted` if its worker has left the ring or was restarted; as [`Retry::wait_after`].
    pub(super) async fn before_retry(
        &self,
        retry: &mut Retry<'_>,
        owner: Owner,
        failed: FailedAttempt,
    ) -> Result<(), Error> {
        let (fault, was_idle) = failed;
        let may_have_left = match &fault {
            Fault::Refused(_) | Fault::Broken(_) | Fault::TimedOut(_) => true,
            // A restarted worker answers, but knows neither the file nor its blocks.
            Fault::Failed(failure) => matches!(failure.status, Status::NotFound | Status::InvalidArgument),
            _ => false,
        };
        if may_have_left && self.has_left(owner).await {
            let message = format!(
                "the worker at {} left the cluster together with blocks of this file: write the file again",
                self.routes.ring().members[owner.member].data_address
            );
            return Err(Error::new(Status::Aborted, message));
        }
        retry.wait_after(fault, &self.routes.peer(owner, &self.client.peers), was_idle).await
    }

    /// Whether the worker of `owner` has left the cluster; see [`ClientInner::has_left_ring`].
    pub(super) async fn has_left(&self, owner: Owner) -> bool {
        self.client.has_left_ring(self.routes, owner, self.client.deadline_after(ABORT_TIMEOUT)).await
    }
}

/// A block that is being written sequentially. If it is dropped before `seal` has completed it, its connection is
/// closed as soon as no other block uses the connection.
pub(super) struct BlockWriter {
    channel: Checkout,
    /// The worker's first shard, which can tell whether the worker is out of memory.
    first_shard: Arc<Peer>,
    handle: Handle,
    index: u32,
    /// Offset of the block in the file.
    start: u64,
    filled: u32,
    /// The block's memory, mapped from a local worker. If this is `None`, the bytes are sent over the socket.
    mapped: Option<WritableBlock>,
    /// The number of write requests that have not been answered yet.
    outstanding: usize,
    /// Counts the block among the client's unfinished blocks. `None` once the block is sealed.
    unfinished: Option<Arc<()>>,
}

impl BlockWriter {
    /// Opens a block on a shard. `use_map` allows writing through mapped memory, where the worker offers it.
    ///
    /// Every step can be retried, since nothing is written yet.
    pub(super) async fn open(
        target: Target<'_>,
        owner: Owner,
        index: u32,
        use_map: bool,
        deadline: Deadline,
    ) -> Result<Self, Error> {
        let Target { client, routes, created } = target;
        let mut retry = Retry::new(deadline, client);
        loop {
            let usage = if target.is_crowded() { Usage::SharedWrites } else { Usage::Exclusive };
            let unfinished = Some(Arc::clone(&client.unfinished_blocks));
            let (channel, handle) = match target.attach(owner, usage, deadline).await {
                Ok(attached) => attached,
                Err(failed) => {
                    target.before_retry(&mut retry, owner, failed).await?;
                    continue;
                }
            };
            let first_shard = routes.peer(Owner { shard: 0, ..owner }, &client.peers);
            let start = u64::from(index) * u64::from(created.block_bytes);
            let mut block = Self {
                channel,
                first_shard,
                handle,
                index,
                start,
                filled: 0,
                mapped: None,
                outstanding: 0,
                unfinished,
            };
            if use_map
                && usage == Usage::Exclusive
                && block.channel.is_unix()
                && let Err(fault) = block.map(client, created.block_bytes, deadline).await
            {
                let peer = Arc::clone(block.channel.peer());
                let was_idle = block.channel.was_idle();
                drop(block);
                retry.wait_after(fault, &peer, was_idle).await?;
                continue;
            }
            return Ok(block);
        }
    }

    /// Maps the block for writing. If the worker does not support that, succeeds and leaves the block to be sent over
    /// the socket.
    async fn map(&mut self, client: &ClientInner, block_bytes: u32, deadline: Deadline) -> Result<(), Fault> {
        match self.call(client, &MapWrite { handle: self.handle, index: self.index }, deadline).await {
            Err(Fault::Failed(Failure { status: Status::Unsupported, .. })) => return Ok(()),
            called => called?,
        };
        let mapped = WritableBlock::new(&self.channel.take_descriptor()?, block_bytes).map_err(|error| match error {
            MapError::Kernel(error) => Fault::Broken(error.into()),
            MapError::Invalid(what) => Fault::Unexpected(what),
        });
        self.mapped = Some(mapped?);
        Ok(())
    }

    /// Has the worker discard the content with which this block was staged.
    pub(super) async fn reopen(&mut self, client: &ClientInner) -> Result<(), Error> {
        let reopen = Reopen { handle: self.handle, index: self.index };
        self.call(client, &reopen, client.deadline()).await.map(drop).map_err(|fault| self.error(fault))
    }

    /// Whether the block is written through mapped memory.
    pub(super) fn is_mapped(&self) -> bool {
        self.mapped.is_some()
    }

    /// The number of bytes appended so far.
    pub(super) fn filled(&self) -> u32 {
        self.filled
    }

    /// Appends bytes, which must fit into the block.
    pub(super) async fn append(&mut self, client: &ClientInner, bytes: &[u8], deadline: Deadline) -> Result<(), Error> {
        if let Some(block) = &mut self.mapped {
            let count = block.append(bytes);
            assert_eq!(count, bytes.len(), "the writer ends a write at the end of its block");
            add(&client.stats.mapped_write_bytes, bytes.len() as u64);
        } else {
            self.send(client, bytes, deadline).await.map_err(|fault| self.error(fault))?;
            add(&client.stats.frame_write_bytes, bytes.len() as u64);
        }
        self.filled += bytes.len() as u32;
        Ok(())
    }

    /// Waits until the worker has taken all bytes so far.
    pub(super) async fn flush(&mut self, client: &ClientInner, deadline: Deadline) -> Result<(), Error> {
        self.receive_replies(client, 0, deadline).await.map_err(|fault| self.error(fault))
    }

    /// Tells the worker that the block is complete (seals it), and returns the block's length.
    pub(super) async fn seal(mut self, client: &ClientInner) -> Result<u32, Error> {
        self.flush(client, client.transfer_deadline()).await?;
        // Allow more time for a block that was sent over the socket. The worker may have spilled it to disk, and must
        // then wait for free memory before it can seal the block.
        let deadline = if self.is_mapped() { client.deadline() } else { client.transfer_deadline() };
        // Unmap first, because the worker does not seal a block that can still be written.
        self.mapped = None;
        let seal = Seal { handle: self.handle, index: self.index, length: self.filled };
        let mut retry = Retry::new(client.deadline(), client);
        while let Err(fault) = self.call(client, &seal, deadline).await {
            if !fault.is_answer() || !self.channel.is_quiet() {
                // A retry would need a new connection, but the worker drops the block when this connection closes.
                return Err(self.error(fault));
            }
            retry.wait_after(fault, self.channel.peer(), false).await?;
        }
        self.unfinished = None;
        Ok(self.filled)
    }

    async fn send(&mut self, client: &ClientInner, bytes: &[u8], deadline: Deadline) -> Result<(), Fault> {
        self.receive_replies(client, WRITE_WINDOW - 1, deadline).await?;
        let write = Write { handle: self.handle, offset: self.start + u64::from(self.filled) };
        self.outstanding += 1;
        race(self.channel.send_with_payload(&write, bytes), watch_memory(client, &self.first_shard, deadline)).await
    }

    /// Receives replies until at most `outstanding_max` write requests are still unanswered.
    #[boxed]
    async fn receive_replies(
        &mut self,
        client: &ClientInner,
        outstanding_max: usize,
        deadline: Deadline,
    ) -> Result<(), Fault> {
        while self.outstanding > outstanding_max {
            race(self.channel.receive(0), watch_memory(client, &self.first_shard, deadline)).await?;
            self.outstanding -= 1;
            self.channel.reply::<Write>()?;
        }
        Ok(())
    }

    async fn call<R: Request>(
        &mut self,
        client: &ClientInner,
        request: &R,
        deadline: Deadline,
    ) -> Result<R::Reply, Fault> {
        race(self.channel.call(request), watch_memory(client, &self.first_shard, deadline)).await
    }

    fn error(&self, fault: Fault) -> Error {
        Error::from_fault(fault, self.channel.peer().name())
    }
}

impl Drop for BlockWriter {
    fn drop(&mut self) {
        if self.unfinished.is_some() {
            self.channel.retire();
        }
    }
}

/// Watches a pending write request for a lack of memory on the worker. Fails at the deadline, or earlier if the worker
/// has no memory and the writer may not wait any longer.
pub(super) async fn watch_memory<T>(
    client: &ClientInner,
    first_shard: &Arc<Peer>,
    deadline: Deadline,
) -> Result<T, Fault> {
    let config = &client.config;
    let since = client.config.runtime.now();
    let mut ask_after = config.wait_timeout.unwrap_or(Duration::MAX).min(QUESTION_INTERVAL);
    let mut reason = None;
    loop {
        drop(deadline.at_most(STALL_CHECK_INTERVAL).limit(pending::<Result<(), Fault>>()).await);
        let waited = config.runtime.elapsed(since);
        if waited >= ask_after && deadline.remaining().is_some() {
            ask_after = waited + QUESTION_INTERVAL;
            reason = lack_of_memory(client, first_shard, deadline).await;
        }
        let is_late = config.wait_timeout.is_some_and(|timeout| waited >= timeout)
            || deadline.remaining().is_none_or(|left| left <= 2 * STALL_CHECK_INTERVAL);
        if let Some(reason) = reason.as_ref().filter(|reason| is_late || !config.may_wait(reason, waited)) {
            // Report `TimedOut`, because `Busy` would be retried.
            return Err(Failure::new(Status::TimedOut, format!("{reason} (given up after {waited:.0?})")).into());
        }
        deadline.remaining().ok_or(Fault::TimedOut(deadline.allowed()))?;
    }
}

/// The error if no worker can hold the file.
pub(super) fn no_worker_for_file() -> Error {
    Error::new(Status::Unavailable, "no worker is running that could hold the file: see `citius cluster`")
}
