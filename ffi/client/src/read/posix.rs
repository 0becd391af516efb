//! Zero-copy reads for a POSIX mount: a descriptor for FUSE passthrough, and views of mapped blocks.

use crate::client::AsyncClient;
use crate::error::Error;
use crate::mapped::view::View;
use crate::read::file::AsyncFile;
use crate::read::version::dispatch::{IfHung, ShardRequest, Target, Tracked, dispatch};
use citius_rpc::{Channel, Fault, Usage, boxed};
use citius_wire::{Epoch, Handle, JoinFiles, MapFile, Owner, Status};
use rustix::fd::OwnedFd;
use rustix::fs::{SealFlags, fcntl_get_seals, fstat};

impl AsyncClient {
    /// Asks this host's worker, if there is one, to *join* large cached files. Joining moves all blocks of a file into
    /// one memfd, as [`AsyncFile::descriptor`] requires. The worker keeps doing so until it restarts. Returns when the
    /// files cached so far are joined.
    ///
    /// # Errors
    /// If the master or that worker does not answer within [`Config::timeout`](crate::Config::timeout).
    #[boxed]
    pub async fn join_local_files(&self) -> Result<(), Error> {
        let deadline = self.0.deadline();
        let routes = self.0.routes_since(Epoch(0), deadline).await?;
        let Some(member) = routes.local_member() else { return Ok(()) };
        let call = async {
            let mut worker = routes.checkout(Owner { member, shard: 0 }, &self.0.peers, Usage::Bulk, deadline).await?;
            deadline.limit(worker.call(&JoinFiles {})).await
        };
        call.await.map(drop).map_err(|fault| Error::from_fault(fault, "the worker of this host"))
    }
}

impl AsyncFile {
    /// Whether the file's mount refused writes when the file was opened.
    pub fn is_read_only(&self) -> bool {
        self.0.current().is_read_only
    }

    /// Whether the file is in a scratch directory.
    pub fn is_scratch(&self) -> bool {
        self.0.current().hold.is_some()
    }

    /// Whether the open may have used cached metadata, so that the under-store may have another version already.
    pub fn may_be_outdated(&self) -> bool {
        self.0.current().may_be_outdated
    }

    /// Returns a read-only descriptor of a sealed memory file with this file's verified content. The memory belongs to
    /// the worker on this host, which cannot reuse it while the descriptor is open or mapped.
    ///
    /// # Errors
    /// After any of these errors, fall back to ordinary reads:
    /// - `NotFound` if the worker has not [joined](AsyncClient::join_local_files) the file's blocks into one memfd. If
    ///   it has all blocks, this call makes it start doing so.
    /// - `NoSpace` if too little memory would be left for writers.
    /// - `Unsupported` if this host has no worker, or the worker uses the hugepage pool.
    #[boxed]
    pub async fn descriptor(&self) -> Result<OwnedFd, Error> {
        let client = &*self.0.client;
        let version = self.0.pinned();
        let routes = version.routes(client, client.deadline()).await?;
        let not_local = || Error::new(Status::Unsupported, "no worker shares its memory with this client");
        let owner = version.owner(&routes, 0).filter(|owner| routes.is_local(*owner));
        let member = owner.map(|owner| owner.member).or_else(|| routes.local_member());
        let ring = routes.ring();
        let member = member.filter(|_| client.config.map).ok_or_else(not_local)?;
        let target = Target::Shard(ring.members[member].worker, ring.copy_holder(member, version.place(), 0).shard);
        let request = Tracked::new(MapFileRequest { target, length: version.info.length, descriptor: None });
        let mut answered = dispatch(client, version, vec![request], client.deadline()).await?;
        let descriptor = answered.pop().and_then(|request| request.descriptor).ok_or_else(not_local)?;
        // The reads that follow cannot be seen, so they count as one read of the whole file.
        self.0.count_read(version.info.length as usize, None);
        Ok(descriptor)
    }

    /// Like [`AsyncFile::read_mapped`], but returns a view of the bytes instead of copying them. The bytes must be in
    /// one block. A forked process must not use this view.
    pub fn view_mapped(&self, offset: u64, length: usize) -> Option<View> {
        let view = self.view_without_read_ahead(offset, length)?;
        self.0.note_mapped_read(self.0.pinned(), offset..offset + view.len() as u64, view.touch);
        Some(view)
    }

    pub(super) fn view_without_read_ahead(&self, offset: u64, length: usize) -> Option<View> {
        let version = self.0.pinned();
        let block_bytes = u64::from(version.info.block_bytes);
        let end = offset.saturating_add(length as u64);
        let end =
            Some(end.min(version.info.length)).filter(|end| offset < *end && *end <= version.block_end(offset))?;
        let slot = version.slots.get_or_make((offset / block_bytes) as u32, &self.0.client.blocks)?;
        let block = slot.block()?;
        let start = (offset % block_bytes) as usize;
        let range = start..start + (end - offset) as usize;
        let (_, touch) = block.view(range.clone()).ok()?;
        self.0.count_read(range.len(), None);
        Some(View::new(block, range, touch))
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

    fn if_hung(&self) -> IfHung {
        IfHung::Skip
    }

    fn queue(&self, channel: &mut Channel, handle: Handle, _: &[u8]) {
        channel.queue(&MapFile { handle });
    }

    async fn receive(&mut self, channel: &mut Channel) -> Result<(), Fault> {
        channel.reply::<MapFile>()?;
        let descriptor = channel.take_descriptor()?;
        let seals = SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE;
        let is_sealed = fcntl_get_seals(&descriptor).is_ok_and(|found| found.contains(seals));
        if !is_sealed || !fstat(&descriptor).is_ok_and(|stat| stat.st_size as u64 == self.length) {
            return Err(Fault::Unexpected("it sent memory without seals, or with another length than the file's"));
        }
        self.descriptor = Some(descriptor);
        Ok(())
    }
}
