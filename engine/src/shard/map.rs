//! Exports complete blocks to local clients: a sealed, read-only memfd and the checksums of its sectors.

use super::cached_block::Hold;
use super::fetch::{Fill, keeps_being_freed};
use super::join::Layout;
use super::memory::failure_of;
use super::read::{not_cached, unless_cancelled};
use super::{AttachedFile, BlockRange, Shard};
use crate::cache::{AccessKind, Event, FilePath, Purpose};
use crate::tier::mem::{BlockMem, JoinState, MemError, Memory};
use citius_wire::{ClientId, Counters, Failure, Load, LoadReason, Map, MapMode, Mapped, Status};
use std::mem::discriminant;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;

/// A file that was changed or renamed a moment ago is cached only after it has rested. Other clients may free memory
/// meanwhile.
const REST_INTERVAL: Duration = Duration::from_millis(25);
const REST_ATTEMPTS: usize = 3;
/// Attempts to export a block before it is freed again, or while another task fetches it.
const ATTEMPTS_MAX: usize = 16;

impl Shard {
    /// Returns a descriptor of a complete block. `mode` says what to do if parts of it are missing.
    ///
    /// # Errors
    /// `WrongEpoch`; `NotFound` if parts are missing in [`MapMode::Resident`]; or the reason why the block cannot be
    /// completed; `NoSpace` also if a file map of it would leave writers no room; `Busy` while its file is joined.
    pub(crate) async fn map(
        self: &Rc<Self>,
        file: &Rc<AttachedFile>,
        Map { index, mode, .. }: Map,
        has_client_left: impl Fn() -> bool,
    ) -> Result<(Mapped, OwnedFd), Failure> {
        let wanted = file.whole_block(index)?;
        // A file map would hold the blocks that have yet to move, and wait for the others.
        if mode == MapMode::Copy && self.file_being_joined() == Some(wanted.block.file) {
            return Err(being_joined());
        }
        self.verify_kept(wanted.block).await;
        // Accesses to the mapping are invisible here, so a map counts as one read of the whole block.
        // The owner counts the miss of an extra copy.
        let was_cached = self.is_cached(&wanted);
        let outcome: fn(&mut Counters) = if was_cached || mode == MapMode::CopyIfRoom {
            |counters| counters.hits += 1
        } else if self.disk_file(file, &wanted).is_some_and(|disk| disk.stored.file.contains(&wanted.range)) {
            |counters| counters.disk_hits += 1
        } else {
            |counters| counters.misses += 1
        };
        for _ in 0..ATTEMPTS_MAX {
            if mode == MapMode::Resident && self.blocks.borrow().crcs(wanted.block).is_none() {
                return Err(not_cached(&wanted));
            }
            let hold = match mode {
                MapMode::Copy => self.load_rested(file, &wanted, mode, Fill::Map).await?,
                MapMode::CopyIfRoom if !self.has_room_for_extra(&wanted) => {
                    return Err(Failure::new(Status::NoSpace, "the worker of this host has no room for an extra copy"));
                }
                MapMode::CopyIfRoom => self.load_whole(file, &wanted, MapMode::Copy, Fill::Map).await?,
                MapMode::Resident | MapMode::Complete => self.load_whole(file, &wanted, mode, Fill::Map).await?,
            };
            if let Some(exported) = self.export(&hold).await? {
                if mode == MapMode::Copy
                    && hold.set_in_file_map(true)
                    && let Err(refusal) = self.check_file_map_limit(file).await
                {
                    hold.set_in_file_map(false);
                    return Err(refusal);
                }
                // A reader that has stopped waiting gets the bytes over a socket, where they count.
                if has_client_left() {
                    return Ok(exported);
                }
                self.counters.borrow_mut().maps += 1;
                outcome(&mut self.counters.borrow_mut());
                let from_disk = self.disk.take_served(wanted.block);
                let bytes = hold.count_mapped(wanted.block_length, from_disk, file.client, was_cached);
                self.counters.borrow_mut().read_bytes += bytes;
                return Ok(exported);
            }
        }
        Err(keeps_being_freed(file))
    }

    /// Loads a whole block into memory, unless `cancelled` ends before its turn. The load that completes a file also waits
    /// until that is joined.
    ///
    /// # Errors
    /// As [`Shard::map`]; `NoSpace` also if its file is pinned, and pins have reached their limit.
    pub(crate) async fn load(
        self: &Rc<Self>,
        file: &Rc<AttachedFile>,
        Load { index, reason, .. }: Load,
        client: ClientId,
        cancelled: impl Future<Output = ()>,
    ) -> Result<(), Failure> {
        let wanted = file.whole_block(index)?;
        let (loads, bytes) = (&self.worker_state()?.loads, u64::from(wanted.block_length));
        let admit = |traffic| loads.admit((client, file.claims.mount), bytes, traffic);
        let in_flight = unless_cancelled(cancelled, self.traffic_of_store(file, &wanted).await?.map(admit)).await?;
        let mode = match reason {
            LoadReason::Requested => MapMode::Complete,
            LoadReason::Copy => MapMode::Copy,
            LoadReason::Upcoming => return self.fetch_ahead(file, &wanted, Fill::Ahead(Purpose::Read)).await,
            LoadReason::Speculative => return self.fetch_ahead(file, &wanted, Fill::Ahead(Purpose::Speculation)).await,
        };
        let placed = self.place_in_joined_file(file, &wanted).await;
        let hold = self.retry_after_refresh(async || self.load_rested(file, &wanted, mode, Fill::Load).await).await?;
        if let Some(_arrived) = in_flight {
            loads.record(bytes);
        }
        hold.sample(wanted.block_length, wanted.range.clone(), AccessKind::Fill, 0);
        self.cache.send([Event::Loaded(hold.id, FilePath::new(file.claims.mount, &file.claims.path))]);
        if let Some(refusal) = self.cache.shared.ask(|cache| cache.pin_refusal(hold.id)) {
            self.cache.shared.ask(|cache| cache.check_pin_share(hold.id))?;
            return Err(failure_of(&refusal));
        }
        drop((hold, placed));
        self.join_loaded(Layout::of(&file.claims)).await;
        Ok(())
    }

    /// Loads a block for a client that wants the whole file, and may therefore wait until a changed file has rested.
    /// Readers bypass the cache instead.
    async fn load_rested(
        self: &Rc<Self>,
        file: &Rc<AttachedFile>,
        wanted: &BlockRange,
        mode: MapMode,
        fill: Fill,
    ) -> Result<Hold, Failure> {
        for _ in 0..REST_ATTEMPTS {
            match self.load_whole(file, wanted, mode, fill).await {
                Err(failure) if failure.status == Status::NoSpace => self.sleep(REST_INTERVAL).await?,
                loaded => return loaded,
            }
        }
        self.load_whole(file, wanted, mode, fill).await
    }

    async fn load_whole(
        self: &Rc<Self>,
        file: &Rc<AttachedFile>,
        wanted: &BlockRange,
        mode: MapMode,
        fill: Fill,
    ) -> Result<Hold, Failure> {
        let block = wanted.block;
        let is_here = self.blocks.borrow().crcs(block).is_some();
        if !is_here && mode != MapMode::Copy {
            self.check_owner(file, block.index).await?;
        } else if !is_here && !file.has_source() && !self.owns(file, block.index)? {
            let message = format!("block {block} is only in the memory of another worker, and is not copied");
            return Err(Failure::new(Status::Unsupported, message));
        }
        self.fetch_missing(file, wanted, fill).await
    }

    /// Exports a complete block. Returns `None` if the block was removed or is being changed; the caller loads it
    /// again.
    async fn export(self: &Rc<Self>, hold: &Hold) -> Result<Option<(Mapped, OwnedFd)>, Failure> {
        let _growing = hold.growing.lock().await;
        let Some((memory, length)) = self.complete_memory(hold) else { return Ok(None) };
        if let Memory::Part(part) = &memory
            && part.file().state() == JoinState::Filling
        {
            return Err(being_joined());
        }
        let memory = match memory {
            Memory::Part(part) if part.file().state() == JoinState::Sealed => {
                let descriptor = part.file().descriptor().map_err(|error| no_descriptor(&error))?;
                return Ok(self.mapped(hold, length, part.offset() as u64).zip(Some(descriptor)));
            }
            // The memfd must have exactly the length of its block, so that a client sees no page of another block.
            Memory::Block(memory) if memory.is_exported() || memory.length() == length as usize => memory,
            other => {
                let Some(own) = self.move_to_own_memfd(hold, &other, length).await? else { return Ok(None) };
                own
            }
        };
        match memory.export() {
            Ok(()) => {}
            Err(MemError::Busy) => return Ok(None),
            Err(error) => return Err(Failure::new(Status::Internal, error.to_string())),
        }
        let descriptor = memory.descriptor().map_err(|error| no_descriptor(&error))?;
        Ok(self.mapped(hold, length, 0).zip(Some(descriptor)))
    }

    /// The reply for a block whose bytes begin at `offset` of its memfd. `None` if the block is not complete.
    fn mapped(&self, hold: &Hold, length: u32, offset: u64) -> Option<Mapped> {
        Some(Mapped { length, crcs: self.blocks.borrow().crcs(hold.block.get())?.to_vec(), offset })
    }

    fn complete_memory(&self, hold: &Hold) -> Option<(Memory, u32)> {
        let blocks = self.blocks.borrow();
        let block = hold.block.get();
        blocks.crcs(block)?;
        Some((self.indexed(hold.id)?.memory, blocks.stat(block)?.length))
    }

    /// Moves a block to a memfd of its own with the exact length. This is the only copy that a map may cost.
    async fn move_to_own_memfd(
        self: &Rc<Self>,
        hold: &Hold,
        from: &Memory,
        length: u32,
    ) -> Result<Option<Rc<BlockMem>>, Failure> {
        let length = length as usize;
        let purpose = Purpose::Load(Some(hold.id));
        let own = self.with_pages(purpose, async || BlockMem::new(&self.pool, length)).await?;
        self.with_pages(purpose, async || own.allocate(0..length.max(1)).await).await?;
        self.copy_memory(from, &Memory::Block(Rc::clone(&own)), length).await?;
        // Its file may have been joined meanwhile.
        let is_same = self.complete_memory(hold).is_some_and(|(now, _)| discriminant(&now) == discriminant(from));
        Ok((is_same && self.move_block(hold.block.get(), &Memory::Block(Rc::clone(&own)))).then_some(own))
    }
}

fn being_joined() -> Failure {
    Failure::new(Status::Busy, "the file is being joined for a mount: try again")
}

pub(super) fn no_descriptor(error: &MemError) -> Failure {
    Failure::new(Status::Busy, format!("{error}: raise `ulimit -n` of the worker"))
}
