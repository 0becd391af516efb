//! Writes and closes a small file with a single request to each worker that must store it. Its payload is the whole
//! content.
//!
//! Every attempt sends everything again, so the file survives a broken connection.

use crate::calls::retry::Retry;
use crate::error::Error;
use crate::stats::add;
use crate::write::block_writer::{FailedAttempt, Target, no_worker_for_file, watch_memory};
use crate::write::publisher::with_doubt;
use crate::write::replication;
use citius_rpc::{Deadline, Fault, Usage, race};
use citius_wire::{Closing, Owner, Published, Put, WriteType};
use futures::future::try_join_all;

/// Sends a small file to the workers that its write type requires. If a worker also wrote the file to its under-store,
/// the reply has the `FileKey` of that stored version.
pub(super) async fn put(target: Target<'_>, content: &[u8], closing: Closing) -> Result<Published, Error> {
    let Target { client, routes, created } = target;
    let owner = routes.owner(created.place, 0).ok_or_else(no_worker_for_file)?;
    let holders = match created.write_type {
        write_type if content.is_empty() && !write_type.is_persisted_at_close() => Vec::new(),
        WriteType::AsyncThrough => replication::commits(routes.ring(), created.place, 1),
        _ => vec![(owner, false)],
    };
    let crc = crc32fast::hash(content);
    // All holders get the file at once. The order of `replication::holders` is for open blocks, which keep their memory
    // on one worker while their writer waits for another. A put cannot deadlock in that way: a worker that has found
    // memory for it seals and journals the block, and may then evict it, whatever happens on the other holder.
    let put_at_holder = async |(holder, must_sync): (Owner, bool)| {
        let incarnation = routes.ring().members[holder.member].incarnation;
        let request =
            Put { capability: created.capability.clone(), incarnation, must_sync, crc, closing: closing.clone() };
        let published = put_at(target, holder, &request, content).await?;
        add(&client.stats.frame_write_bytes, content.len() as u64);
        Ok::<_, Error>(published)
    };
    let puts: Vec<_> = holders.into_iter().map(put_at_holder).collect();
    Ok(try_join_all(puts).await?.pop().unwrap_or_else(|| Published::of(created.file)))
}

async fn put_at(target: Target<'_>, holder: Owner, request: &Put, content: &[u8]) -> Result<Published, Error> {
    let mut retry = Retry::new(target.client.transfer_deadline(), target.client);
    let mut is_interrupted = false;
    loop {
        let failed = match attempt(target, holder, request, content, retry.deadline()).await {
            Ok(published) => return Ok(published),
            Err(failed) => failed,
        };
        is_interrupted |= matches!(failed.0, Fault::Broken(_) | Fault::TimedOut(_));
        let may_be_published = is_interrupted && target.created.write_type.is_persisted_at_close();
        target.before_retry(&mut retry, holder, failed).await.map_err(|error| with_doubt(error, may_be_published))?;
    }
}

async fn attempt(
    Target { client, routes, .. }: Target<'_>,
    holder: Owner,
    request: &Put,
    content: &[u8],
    deadline: Deadline,
) -> Result<Published, FailedAttempt> {
    let checkout = routes.checkout(holder, &client.peers, Usage::SharedWrites, deadline).await;
    let mut channel = checkout.map_err(|fault| (fault, false))?;
    let first_shard = routes.peer(Owner { shard: 0, ..holder }, &client.peers);
    let reply = race(channel.call_with_payload(request, content), watch_memory(client, &first_shard, deadline)).await;
    reply.map_err(|fault| (fault, channel.was_idle()))
}
