//! Chooses the workers that get each block of a file, and has them commit to an `async-through` file.

use crate::calls::retry::Retry;
use crate::cluster::routes::Routes;
use crate::error::Error;
use crate::write::block_writer::{Target, no_worker_for_file};
use citius_rpc::Usage;
use citius_wire::{Attach, Commit, Created, Handle, Owner, Patch, PatchedBlock, Place, Request, Ring, WriteType};
use futures::future::try_join_all;
use std::collections::BTreeMap;

/// The shards to write a block to. They are in the order of the ring, so that two writers do not each hold the memory
/// that the other waits for.
pub(super) fn holders(routes: &Routes, created: &Created, index: u32) -> Result<Vec<Owner>, Error> {
    let mut holders = vec![routes.owner(created.place, index).ok_or_else(no_worker_for_file)?];
    if created.write_type == WriteType::AsyncThrough {
        holders.extend(routes.ring().replica(created.place, index));
    }
    holders.sort_unstable_by_key(|holder| holder.member);
    Ok(holders)
}

/// Waits until all `blocks` sealed blocks of a file would survive the crash of any one machine.
pub(super) async fn commit(target: Target<'_>, blocks: u32) -> Result<(), Error> {
    for (holder, must_sync) in commits(target.routes.ring(), target.created.place, blocks) {
        call(target, holder, |handle| Commit { handle, must_sync }).await?;
    }
    Ok(())
}

/// The content of a [`Patch`].
pub(super) struct BlockPatch {
    pub(super) source: Attach,
    pub(super) block: PatchedBlock,
    pub(super) bytes: Vec<u8>,
}

/// Has all holders of these blocks make them from those of a pending file.
pub(super) async fn patch(target: Target<'_>, patches: &[BlockPatch]) -> Result<(), Error> {
    let mut calls = Vec::new();
    for BlockPatch { source, block, bytes } in patches {
        let request = |handle| Patch { handle, source: source.clone(), bytes: bytes.clone(), block: block.clone() };
        for holder in holders(target.routes, target.created, block.index)? {
            calls.push(call(target, holder, request));
        }
    }
    try_join_all(calls).await.map(drop)
}

async fn call<R: Request>(target: Target<'_>, holder: Owner, request: impl Fn(Handle) -> R) -> Result<R::Reply, Error> {
    let deadline = target.client.transfer_deadline();
    let mut retry = Retry::new(deadline, target.client);
    let attempt = || async {
        let (mut channel, handle) = target.attach(holder, Usage::Bulk, deadline).await?;
        let called = deadline.limit(channel.call(&request(handle))).await;
        called.map_err(|fault| (fault, channel.was_idle()))
    };
    loop {
        match attempt().await {
            Ok(reply) => return Ok(reply),
            Err(failed) => target.before_retry(&mut retry, holder, failed).await?,
        }
    }
}

/// One shard of each worker that holds blocks, and whether it owns one that has no copy on another host.
pub(super) fn commits(ring: &Ring, place: Place, blocks: u32) -> Vec<(Owner, bool)> {
    let mut by_member = BTreeMap::new();
    let mut add = |holder: Owner, must_sync| by_member.entry(holder.member).or_insert((holder, false)).1 |= must_sync;
    let host = |holder: Owner| &ring.members[holder.member].host;
    for (owner, replica) in (0..blocks).filter_map(|i| Some((ring.owner(place, i)?, ring.replica(place, i)))) {
        add(owner, replica.is_none_or(|replica| host(replica) == host(owner)));
        if let Some(replica) = replica {
            add(replica, false);
        }
    }
    by_member.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::{Epoch, Incarnation, Member, WorkerId};

    fn syncs(hosts: &[&str]) -> Vec<bool> {
        let member = |(id, host): (u64, &&str)| Member {
            worker: WorkerId(id),
            incarnation: Incarnation(1),
            data_address: String::new(),
            socket_path: String::new(),
            host: (*host).to_owned(),
            shards: 2,
            weight: 1,
            disk_weight: 0,
            zone: String::new(),
        };
        let ring = Ring { epoch: Epoch(1), members: (1..).zip(hosts).map(member).collect() };
        commits(&ring, Place(7), 100).into_iter().map(|(_, must_sync)| must_sync).collect()
    }

    #[test]
    fn waits_for_disks_only_without_a_second_host() {
        assert_eq!(syncs(&["a"]), [true]);
        assert_eq!(syncs(&["a", "a"]), [true; 2]);
        assert_eq!(syncs(&["a", "b"]), [false; 2]);
        assert_eq!(syncs(&["a", "a", "a", "b"]), [false; 4]);
    }
}
