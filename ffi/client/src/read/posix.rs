//! The calls of a POSIX mount on an open file: a descriptor to pass through to, replies without a copy, and read-ahead.

use crate::error::Error;
use crate::mapped::view::View;
use crate::read::dispatch::{ShardRequest, Target, Tracked, dispatch};
use crate::read::file::AsyncFile;
use citius_rpc::{Channel, Fault};
use citius_wire::{Handle, MapFile, ReadAhead, ReadType, Status};
use core::ops::Range;
use rustix::fd::OwnedFd;
use rustix::fs::{SealFlags, fcntl_get_seals, fstat};
use std::sync::Arc;

impl AsyncFile {
    /// A read-only descriptor of a sealed file with exactly the bytes of this one, verified. It is the memory of the worker on this
    /// host, which cannot reuse it while it is open or mapped. The first call for a file waits while the worker copies it.
    ///
    /// # Errors
    /// `NotFound` unless that worker has the whole file in memory; `NoSpace` if it has no room for the copy; `Unsupported` without
    /// such a worker, or if it uses the hugepage pool. Read the file then.
    pub async fn descriptor(&self) -> Result<OwnedFd, Error> {
        let (client, version) = (&*self.0.client, self.0.pinned());
        let routes = version.routes(client, client.deadline()).await?;
        let not_local = || Error::new(Status::Unsupported, "no worker shares its memory with this client");
        let owner = routes.owner(version.place(), 0).filter(|owner| routes.is_local(*owner));
        let member = owner.map(|owner| owner.member).or_else(|| routes.local_member());
        let (ring, member) = (routes.ring(), member.filter(|_| client.config.map).ok_or_else(not_local)?);
        let target = Target::Shard(ring.members[member].worker, ring.copy_holder(member, version.place(), 0).shard);
        let request = Tracked::new(MapFileRequest { target, length: version.info.length, descriptor: None });
        let mut answered = dispatch(client, version, vec![request], client.deadline()).await?;
        answered.pop().and_then(|request| request.descriptor).ok_or_else(not_local)
    }

    /// Like [`AsyncFile::read_mapped`] without the copy, for bytes of one block. A forked process must not use this view.
    pub fn view_mapped(&self, offset: u64, length: usize) -> Option<View> {
        let version = self.0.pinned();
        let (block_bytes, end) = (u64::from(version.info.block_bytes), offset.saturating_add(length as u64));
        let end =
            Some(end.min(version.info.length)).filter(|end| offset < *end && *end <= version.block_end(offset))?;
        let slot = version.slots.get_or_make((offset / block_bytes) as u32, &self.0.client.blocks)?;
        let (block, start) = (slot.block()?, (offset % block_bytes) as usize);
        let range = start..start + (end - offset) as usize;
        let (_, touch) = block.view(range.clone()).ok()?;
        self.0.continue_readahead(version, offset, touch, slot);
        Some(View::new(block, range, touch))
    }

    /// Has the workers fetch a range of bytes in the background, if the read type caches. Errors are left to the read that follows.
    pub fn read_ahead(&self, range: Range<u64>) {
        let (version, mut requests) = (self.0.current(), Vec::new());
        let (mut offset, end) = (range.start, range.end.min(version.info.length));
        while offset < end && version.read_type != ReadType::NoCache {
            let index = (offset / u64::from(version.info.block_bytes)) as u32;
            let length = (version.block_end(offset).min(end) - offset) as u32;
            if version.slots.get(index).is_none_or(|slot| slot.try_read().is_none()) {
                requests.push(Tracked::new(ReadAheadRequest { index, offset, length }));
            }
            offset += u64::from(length);
        }
        if !requests.is_empty() {
            let file = Arc::clone(&self.0);
            let send =
                async move { drop(dispatch(&file.client, file.current(), requests, file.client.deadline()).await) };
            drop(self.0.client.config.runtime.spawn(Box::pin(send)));
        }
    }
}

struct MapFileRequest {
    target: Target,
    length: u64,
    descriptor: Option<OwnedFd>,
}

impl ShardRequest for MapFileRequest {
    const LOCAL_ONLY: bool = true;

    fn target(&self) -> Target {
        self.target
    }

    fn queue(&self, channel: &mut Channel, handle: Handle, _: &[u8]) {
        channel.queue(&MapFile { handle });
    }

    async fn receive(&mut self, channel: &mut Channel) -> Result<(), Fault> {
        channel.reply::<MapFile>()?;
        let (descriptor, seals) = (channel.take_descriptor()?, SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE);
        let is_sealed = fcntl_get_seals(&descriptor).is_ok_and(|found| found.contains(seals));
        if !is_sealed || !fstat(&descriptor).is_ok_and(|stat| stat.st_size as u64 == self.length) {
            return Err(Fault::Unexpected("it sent memory without seals, or with another length than the file's"));
        }
        self.descriptor = Some(descriptor);
        Ok(())
    }
}

struct ReadAheadRequest {
    index: u32,
    offset: u64,
    length: u32,
}

impl ShardRequest for ReadAheadRequest {
    fn target(&self) -> Target {
        Target::Block(self.index)
    }

    fn queue(&self, channel: &mut Channel, handle: Handle, _: &[u8]) {
        channel.queue(&ReadAhead { handle, length: self.length, offset: self.offset });
    }

    async fn receive(&mut self, channel: &mut Channel) -> Result<(), Fault> {
        channel.reply::<ReadAhead>().map(drop)
    }
}
