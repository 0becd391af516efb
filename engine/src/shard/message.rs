//! Messages from other threads to a shard.

use super::Shard;
use super::join::JoinStep;
use super::shared_cache::Move;
use crate::agent::SharedWorkerState;
use crate::cache::{EntryId, WriterId};
use crate::inbox::Inbox;
use crate::net::acceptor::Accepted;
use crate::warm_restart::ShardShare;
use citius_wire::{BlockId, FileKey};
use std::sync::Arc;
use tokio::sync::oneshot;

pub(crate) type ShardInbox = Inbox<ShardMessage>;

/// A message to a shard.
pub(crate) enum ShardMessage {
    /// The state of the worker that the shard belongs to. Always the first message.
    SharedWorkerState(Arc<SharedWorkerState>),
    /// The keeper, and memory of the previous worker. Comes before the first connection.
    Adopt(ShardShare),
    /// A client connection after its handshake.
    Connection(Accepted),
    /// The agent has a newer view of the cluster.
    ViewChanged,
    /// A written file is persisted: its blocks are clean now and get a new key.
    Rekey {
        /// The key while the file was written.
        from: FileKey,
        /// The key of the persisted file.
        to: FileKey,
    },
    /// A file was deleted.
    Drop {
        file: FileKey,
    },
    /// The publisher has staged a block in the under-store.
    Staged {
        block: BlockId,
        /// Whether the block stays cached.
        keep: bool,
    },
    /// A shard joins the file of this block.
    Join(BlockId, JoinStep),
    /// See [`ask`].
    Ask(Box<dyn FnOnce(&Shard) + Send>),
    /// Commands of the cache: see [`Command`](crate::cache::Command).
    Evict(EntryId),
    Relabel(EntryId),
    Spill(WriterId),
    Demote(EntryId, Move),
    Trim,
    /// Stop the shard.
    Stop,
}

/// Has a shard answer a question, after the messages that it has now. There is no answer if its inbox is full, or if it
/// stops.
pub(super) fn ask<Answer: Send + 'static>(
    inbox: &ShardInbox,
    question: impl FnOnce(&Shard) -> Answer + Send + 'static,
) -> oneshot::Receiver<Answer> {
    let (reply, answer) = oneshot::channel();
    drop(inbox.send(ShardMessage::Ask(Box::new(move |shard| drop(reply.send(question(shard)))))));
    answer
}
