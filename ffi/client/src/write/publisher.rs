//! The client side of the publisher, the worker component that writes a file into its under-store. The worker that owns
//! block 0 has this role. The client reports each sealed (complete) block in order, or names a file to copy. The
//! publisher *stages* the data, which means uploading it invisibly, until the client asks it to publish the file.
//! The client may also report the parts of a block before it seals the block.
//!
//! Only a few block uploads may be outstanding at a time. The writer waits when there are more, so it cannot get far
//! ahead of the store. All requests can be repeated: a publisher that has already staged a block, or copied or
//! published the file, confirms it again.

use crate::calls::retry::Retry;
use crate::config::STAGES_OUTSTANDING_MAX;
use crate::error::Error;
use crate::write::block_writer::{FailedAttempt, Target, no_worker_for_file};
use citius_rpc::{Channel, Checkout, Deadline, Fault, STOP_CHECK_INTERVAL, Usage, race};
use citius_wire::{
    Closing, CopiedRange, Failure, Handle, Owner, Publish, Published, Request, Restage, Stage, StageCopy, StageParts,
    Status, TakeParts, UploadName,
};
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

/// How often to check whether a worker that has not answered is still an active member of the cluster.
const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// For a request that has the time limit of a transfer; see [`Publisher::call`].
const UNTIL_DEADLINE: Option<&fn() -> bool> = None;

/// The connection to the worker that uploads the file, and the blocks that this worker has not uploaded yet.
#[derive(Default)]
pub(super) struct Publisher {
    channel: Option<(Checkout, Handle)>,
    /// The complete blocks whose upload is not confirmed yet, in order. A block without a request id still has to be
    /// reported to the worker that uploads the file.
    staging: VecDeque<StagingBlock>,
    /// The ids of the unanswered `StageParts` on the connection.
    parts: Vec<u64>,
}

struct StagingBlock {
    index: u32,
    length: u32,
    copied: Vec<CopiedRange>,
    id: Option<u64>,
}

/// The retry state of one request to the publisher, the worker that uploads the file.
struct Attempts<'a> {
    target: Target<'a>,
    owner: Owner,
    retry: Retry<'a>,
    /// Whether an attempt has got no reply.
    is_interrupted: bool,
}

impl<'a> Attempts<'a> {
    fn new(target: Target<'a>) -> Result<Self, Error> {
        let owner = target.routes.owner(target.created.place, 0).ok_or_else(no_worker_for_file)?;
        let retry = Retry::new(target.client.transfer_deadline(), target.client);
        Ok(Self { target, owner, retry, is_interrupted: false })
    }

    fn deadline(&self) -> Deadline {
        self.retry.deadline()
    }

    /// Monitors a server-side copy, which has no time limit. Fails once `should_continue` returns false or the worker
    /// is no longer an active member of the cluster.
    async fn watch_copy<T>(&self, should_continue: &impl Fn() -> bool) -> Result<T, Fault> {
        let runtime = self.target.client.config.runtime;
        let mut checked_at = runtime.now();
        loop {
            runtime.sleep(STOP_CHECK_INTERVAL).await;
            if !should_continue() {
                return Err(Failure::new(Status::Aborted, "the copy was cancelled").into());
            }
            if runtime.elapsed(checked_at) > MEMBERSHIP_CHECK_INTERVAL {
                if self.target.has_left(self.owner).await {
                    return Err(Fault::TimedOut(MEMBERSHIP_CHECK_INTERVAL));
                }
                checked_at = runtime.now();
            }
        }
    }
}

impl Publisher {
    /// Asks the publisher (the worker that uploads the file) to upload a completed block to the under-store. Waits
    /// while too many uploads are outstanding.
    pub(super) async fn stage(
        &mut self,
        target: Target<'_>,
        index: u32,
        length: u32,
        copied: Vec<CopiedRange>,
    ) -> Result<(), Error> {
        self.staging.push_back(StagingBlock { index, length, copied, id: None });
        // When many files are open, wait for all block uploads to finish and release the connection, so that
        // connections do not run out.
        let is_crowded = target.is_crowded();
        self.wait_for_stages(target, if is_crowded { 0 } else { STAGES_OUTSTANDING_MAX }).await?;
        self.channel.take_if(|_| is_crowded);
        Ok(())
    }

    /// Tells the publisher that the owner of a block has its first `length` bytes. This does not wait for the reply. If
    /// the request is lost, the block's `stage` makes up for it.
    pub(super) async fn stage_parts(&mut self, target: Target<'_>, index: u32, length: u32) -> Result<(), Error> {
        let mut attempts = Attempts::new(target)?;
        loop {
            let failed = match self.receive_staged(&attempts, STAGES_OUTSTANDING_MAX).await {
                Ok((channel, handle)) => {
                    let id = channel.queue(&StageParts { handle: *handle, index, length });
                    match attempts.deadline().limit(channel.flush()).await {
                        Ok(()) => {
                            self.parts.push(id);
                            return Ok(());
                        }
                        Err(fault) => (fault, channel.was_idle()),
                    }
                }
                Err(failed) => failed,
            };
            self.before_retry(&mut attempts, failed).await?;
        }
    }

    /// Waits until the publisher has taken all blocks so far but `unstaged_max`.
    pub(super) async fn wait_for_stages(&mut self, target: Target<'_>, unstaged_max: usize) -> Result<(), Error> {
        let mut attempts = Attempts::new(target)?;
        while let Err(failed) = self.receive_staged(&attempts, unstaged_max).await.map(drop) {
            self.before_retry(&mut attempts, failed).await?;
        }
        Ok(())
    }

    /// Has the `changed` ranges of a block uploaded again, after the block was written a second time. It is not retried:
    /// the caller can start a new write.
    pub(super) async fn restage(
        &mut self,
        target: Target<'_>,
        index: u32,
        length: u32,
        changed: Vec<Range<u64>>,
    ) -> Result<(), Error> {
        let attempts = Attempts::new(target)?;
        let failed = |fault| Error::from_fault(fault, "the worker that uploads the file");
        let (channel, handle) = self.receive_staged(&attempts, 0).await.map_err(|(fault, _)| failed(fault))?;
        let restage = Restage { handle: *handle, index, length, changed };
        attempts.deadline().limit(channel.call(&restage)).await.map(drop).map_err(failed)
    }

    /// Makes the parts that the bucket has of an upload the content of the file.
    pub(super) async fn take_parts(
        &mut self,
        target: Target<'_>,
        upload: &UploadName,
        length: u64,
    ) -> Result<(), Error> {
        let take = |handle| TakeParts { handle, upload: upload.clone(), length };
        self.call(&mut Attempts::new(target)?, take, UNTIL_DEADLINE).await.map(drop)
    }

    /// Has the under-store copy the file that `capability` names, and waits until it has.
    pub(super) async fn copy(
        &mut self,
        target: Target<'_>,
        capability: &[u8],
        should_continue: &impl Fn() -> bool,
    ) -> Result<(), Error> {
        let copy = |handle| StageCopy { handle, capability: capability.into() };
        self.call(&mut Attempts::new(target)?, copy, Some(should_continue)).await.map(drop)
    }

    /// Waits until all blocks are uploaded, and then has the worker make the file visible in the under-store.
    pub(super) async fn publish(
        &mut self,
        target: Target<'_>,
        length: u64,
        closing: Closing,
    ) -> Result<Published, Error> {
        let mut attempts = Attempts::new(target)?;
        let publish = |handle| Publish { handle, length, closing: closing.clone() };
        let published = self.call(&mut attempts, publish, UNTIL_DEADLINE).await;
        published.map_err(|error| with_doubt(error, attempts.is_interrupted))
    }

    /// Waits until all blocks are staged, and repeats a request until it has its reply. With `should_continue`, that is
    /// asked in place of a time limit.
    async fn call<R: Request>(
        &mut self,
        attempts: &mut Attempts<'_>,
        request: impl Fn(Handle) -> R,
        should_continue: Option<&impl Fn() -> bool>,
    ) -> Result<R::Reply, Error> {
        loop {
            let failed = match self.receive_staged(attempts, 0).await {
                Ok((channel, handle)) => {
                    let request = request(*handle);
                    let called = match should_continue {
                        Some(go_on) => race(channel.call(&request), attempts.watch_copy(go_on)).await,
                        None => attempts.deadline().limit(channel.call(&request)).await,
                    };
                    let fault = match called {
                        Ok(reply) => return Ok(reply),
                        Err(fault) => fault,
                    };
                    attempts.is_interrupted |= matches!(fault, Fault::Broken(_) | Fault::TimedOut(_));
                    (fault, channel.was_idle())
                }
                Err(failed) => failed,
            };
            self.before_retry(attempts, failed).await?;
        }
    }

    /// Gives up the connection after a failure, and pauses before the retry. Blocks whose upload is unconfirmed will be
    /// reported again on a new connection.
    async fn before_retry(&mut self, attempts: &mut Attempts<'_>, failed: FailedAttempt) -> Result<(), Error> {
        self.channel.take().inspect(|(channel, _)| channel.retire());
        self.staging.iter_mut().for_each(|staging| staging.id = None);
        self.parts.clear();
        if attempts.deadline().remaining().is_none() && !matches!(failed.0, Fault::TimedOut(_)) {
            // Renew the deadline: the store has been copying for longer than one call may take, and may still be at
            // work.
            attempts.retry.record_progress(attempts.deadline().renewed());
        }
        attempts.target.before_retry(&mut attempts.retry, attempts.owner, failed).await
    }

    /// Asks the worker to upload the blocks that it has not been told of yet, and waits until at most `unstaged_max`
    /// uploads are unconfirmed. With 0, no reply is outstanding then. Returns the connection and the file's handle on it.
    async fn receive_staged(
        &mut self,
        attempts: &Attempts<'_>,
        unstaged_max: usize,
    ) -> Result<&mut (Checkout, Handle), FailedAttempt> {
        let attached = match self.channel.take() {
            Some(attached) => attached,
            None => attempts.target.attach(attempts.owner, Usage::Exclusive, attempts.deadline()).await?,
        };
        let attached = self.channel.insert(attached);
        let exchange = exchange_stages(&mut attached.0, attached.1, &mut self.staging, &mut self.parts, unstaged_max);
        attempts.deadline().limit(exchange).await.map_err(|fault| (fault, attached.0.was_idle()))?;
        Ok(attached)
    }
}

/// Adjusts the error of a request to publish a file, if an earlier attempt got no reply. That attempt may have
/// succeeded, for example just before the worker restarted. The error then says that the file may have been written
/// anyway.
pub(super) fn with_doubt(error: Error, is_interrupted: bool) -> Error {
    match error.status() {
        Status::InvalidArgument | Status::NotFound if is_interrupted => Error::new(
            Status::Unavailable,
            "the worker was restarted while it published the file, which may be complete or absent: look, and write it \
             again if it is absent",
        ),
        Status::Aborted if is_interrupted => error.with_remark("an attempt got no reply, so the file may be complete"),
        _ => error,
    }
}

async fn exchange_stages(
    channel: &mut Channel,
    handle: Handle,
    staging: &mut VecDeque<StagingBlock>,
    parts: &mut Vec<u64>,
    unstaged_max: usize,
) -> Result<(), Fault> {
    for block in staging.iter_mut().filter(|block| block.id.is_none()) {
        block.id = Some(channel.queue(&Stage {
            handle,
            index: block.index,
            length: block.length,
            copied: block.copied.clone(),
        }));
    }
    channel.flush().await?;
    while staging.len() > unstaged_max || unstaged_max == 0 && !parts.is_empty() {
        let id = channel.receive(0).await?.request_id;
        if let Some(at) = parts.iter().position(|part| *part == id) {
            parts.swap_remove(at);
            match channel.reply::<StageParts>() {
                // An older worker does not know the request.
                Ok(_) | Err(Fault::Failed(_)) => continue,
                Err(fault) => return Err(fault),
            }
        }
        let at = staging.iter().position(|block| block.id == Some(id)).ok_or(Fault::UNKNOWN_REPLY)?;
        channel.reply::<Stage>()?;
        staging.remove(at);
    }
    Ok(())
}
