//! Implements the `Shards` interface, through which the worker's background tasks use the shards, by sending messages
//! to the shards' inboxes.

use super::message::ask;
use super::{Shard, ShardInbox, ShardMessage, SharedBlock};
use crate::agent::{HeldBlock, SealedBlock, Shards};
use bytes::Bytes;
use citius_wire::{BlockId, Counters, Failure, FileKey, Status};
use futures::future::BoxFuture;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How long the worker's background tasks wait for a shard's reply.
const SHARD_REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The inboxes of all shards, by number.
pub(crate) struct Inboxes(pub(crate) Vec<Arc<ShardInbox>>);

impl Shards for Inboxes {
    fn notify_view(&self) {
        self.broadcast(|| ShardMessage::ViewChanged);
    }

    fn notify_staged(&self, shard: u16, block: BlockId, keep: bool) {
        if let Some(shard) = self.0.get(usize::from(shard)) {
            drop(shard.send(ShardMessage::Staged { block, keep }));
        }
    }

    fn rekey(&self, from: FileKey, to: FileKey) -> bool {
        self.broadcast(|| ShardMessage::Rekey { from, to })
    }

    fn drop_file(&self, file: FileKey) -> bool {
        self.broadcast(|| ShardMessage::Drop { file })
    }

    fn share_block(&self, shard: u16, block: BlockId) -> BoxFuture<'_, Result<SealedBlock, Failure>> {
        Box::pin(self.borrow(shard, move |shard| shard.share_block(block)))
    }

    fn share_range(
        &self,
        shard: u16,
        block: BlockId,
        range: Range<usize>,
    ) -> BoxFuture<'_, Result<SealedBlock, Failure>> {
        Box::pin(self.borrow(shard, move |shard| shard.share_range(block, range)))
    }

    fn counters(&self) -> BoxFuture<'_, Counters> {
        Box::pin(async {
            let mut sum = Counters::default();
            for answer in self.query(Shard::report_counters).await {
                sum.add(&answer);
            }
            sum
        })
    }

    fn dirty_files(&self, age: Duration) -> BoxFuture<'_, Vec<FileKey>> {
        Box::pin(async move { self.query(move |shard| shard.writes.older_than(age, shard.now_ms())).await.concat() })
    }

    fn memory_only_files(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async { self.query(|shard| shard.writes.memory_only_files()).await.concat() })
    }
}

impl Inboxes {
    /// The blocks in memory that a draining worker should hand over to their next owners.
    pub(crate) async fn blocks_to_hand_on(&self) -> Vec<HeldBlock> {
        self.query(Shard::blocks_to_hand_on).await.into_iter().flatten().collect()
    }

    async fn borrow(
        &self,
        shard: u16,
        share: impl FnOnce(&Shard) -> Result<SharedBlock, Failure> + Send + 'static,
    ) -> Result<SealedBlock, Failure> {
        let no_answer = || Failure::new(Status::Unavailable, format!("shard {shard} does not answer"));
        let answer = ask(self.0.get(usize::from(shard)).ok_or_else(no_answer)?, share);
        let shared =
            timeout(SHARD_REPLY_TIMEOUT, answer).await.map_err(|_| no_answer())?.map_err(|_| no_answer())??;
        Ok(SealedBlock { crcs: shared.crcs().to_vec(), bytes: Bytes::from_owner(shared) })
    }

    /// Sends a message to every shard. Returns false if a shard did not get it, because its inbox is full.
    fn broadcast(&self, message: impl Fn() -> ShardMessage) -> bool {
        let sent = self.0.iter().filter(|shard| shard.send(message()).is_ok()).count();
        if sent < self.0.len() {
            tracing::warn!("the inbox of a shard is full");
        }
        sent == self.0.len()
    }

    /// Sends a question to every shard, and returns the replies that arrive in time.
    async fn query<Answer: Send + 'static>(
        &self,
        question: impl Fn(&Shard) -> Answer + Copy + Send + 'static,
    ) -> Vec<Answer> {
        let waiting: Vec<_> = self.0.iter().map(|inbox| ask(inbox, question)).collect();
        let mut answers = Vec::with_capacity(waiting.len());
        for answer in waiting {
            if let Ok(Ok(answer)) = timeout(SHARD_REPLY_TIMEOUT, answer).await {
                answers.push(answer);
            }
        }
        answers
    }
}
