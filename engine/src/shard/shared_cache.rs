//! The worker's [`Cache`] behind its lock, and the delivery of its commands to shards, devices and waiting tasks.
//!
//! The lock is taken for a miss, for each page of a write and for an eviction; never for a read from memory or from an
//! open file of a device. Nothing blocks under it.

use super::erasures::ErasureProgress;
use super::join_schedule::JoinSchedule;
use super::read_sample::WorkerSample;
use super::unread::{SharedUnread, Unread};
use super::{ShardInbox, ShardMessage};
use crate::agent::HeldBlock;
use crate::cache::policy::{Eviction, TierChoice};
use crate::cache::{
    Cache, CacheConfig, Command, DeviceLimits, DeviceRead, EntryId, Event, FilePath, Heat, Purpose, Refusal, Ticket,
};
use crate::error::{Error, Result};
use crate::tier::disk::{BlockFile, Device, DeviceConfig, DiskError, Folder, Job, Piece, Record, Store, TierConfig};
use citius_shares::SharedPool;
use citius_wire::units::room_bytes;
use citius_wire::{BlockId, CacheUsage, ClusterId, DeviceState, DeviceUsage, FileKey, Place, Recalled, SharedLimit};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};

/// How often the cache learns the time.
const TICK_INTERVAL: Duration = Duration::from_millis(50);
/// A device that has work and completes nothing for this long has failed.
pub(super) const DEVICE_TIMEOUT: Duration = Duration::from_secs(60);
/// A device that keeps reads waiting for this long, and transfers nothing, is passed by until it answers.
const HANG_TIMEOUT: Duration = Duration::from_millis(1700);
/// How long a stopping worker copies its memory to the devices, and how often it looks whether that is done.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(8);
const FLUSH_INTERVAL: Duration = Duration::from_millis(2);
/// How long a stopping worker waits for the jobs of a device.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct SharedCache {
    state: Mutex<State>,
    disks: Vec<Disk>,
    pub(super) memory_bytes: u64,
    /// The bytes of the `must-cache` files of users.
    pub(super) must_cache: SharedPool,
    /// The memfds that clients are asked to unmap.
    pub(super) recalled: watch::Sender<Recalled>,
    pub(super) joins: JoinSchedule,
    pub(super) sample: Arc<WorkerSample>,
    /// The sum of [`StoredBlock::unread`], also over the files that are gone.
    pub(super) unread: SharedUnread,
    number_next: AtomicU64,
    pub(super) erasures: ErasureProgress,
}

struct State {
    cache: Cache,
    shards: Vec<Arc<ShardInbox>>,
    waiters: HashMap<Ticket, oneshot::Sender<Result<(), Refusal>>>,
    stored: HashMap<EntryId, Arc<StoredBlock>>,
}

/// A configured device.
struct Disk {
    tier: String,
    config: DeviceConfig,
    /// These two are empty if it failed at start.
    folder: OnceLock<Arc<Folder>>,
    device: OnceLock<Device>,
    failure: OnceLock<String>,
}

/// The last value of a counter of a device's work, and since when it has had it.
#[derive(Clone, Copy, Default)]
struct Progress(Option<u64>, Duration);

impl Progress {
    /// `counter` is `None` while the device has nothing to do.
    fn stalled_for(&mut self, counter: Option<u64>, now: Duration) -> Duration {
        if counter.is_none() || counter != self.0 {
            *self = Self(counter, now);
        }
        now - self.1
    }
}

/// A block on a device.
pub(crate) struct StoredBlock {
    pub(super) id: EntryId,
    pub(super) file: BlockFile,
    pub(super) folder: Arc<Folder>,
    /// Tells the shards that have the file open.
    pub(super) is_deleted: AtomicBool,
    /// The fetches that nobody had read when the block left memory. The files that replace this one share it.
    pub(super) unread: Arc<SharedUnread>,
    device: usize,
    heat: Mutex<Heat>,
}

/// A [`Command::Store`] on its way to its device.
pub(crate) struct Move {
    target: EntryId,
    device: usize,
    older: Option<Arc<StoredBlock>>,
}

/// A request for memory. Dropping it before its answer was taken cancels it, or gives the pages back.
pub(super) struct Reservation<'a> {
    cache: &'a Arc<SharedCache>,
    ticket: Ticket,
    bytes: u64,
    pub(super) answer: oneshot::Receiver<Result<(), Refusal>>,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        if self.answer.is_terminated() {
            return;
        }
        let mut state = self.cache.lock();
        state.waiters.remove(&self.ticket);
        let is_granted = self.answer.try_recv() == Ok(Ok(()));
        let event = if is_granted { Event::Freed { bytes: self.bytes } } else { Event::Cancel(self.ticket) };
        self.cache.handle(&mut state, [event]);
    }
}

/// Start and stop.
impl SharedCache {
    /// Creates an empty cache, and locks the folders of its devices. [`SharedCache::restore`] must follow before it is
    /// used.
    ///
    /// # Errors
    /// If a folder is unsuitable. A broken disk is only taken out of use.
    pub(crate) fn open(
        tiers: &[TierConfig],
        eviction: Eviction,
        tier_choice: &'static dyn TierChoice,
        memory_bytes: u64,
        memfds_max: u64,
    ) -> Result<Arc<Self>> {
        let mut devices = Vec::new();
        let mut disks = Vec::new();
        for (number, tier) in tiers.iter().enumerate() {
            for device in &tier.devices {
                devices.push(DeviceLimits {
                    tier: number,
                    capacity_bytes: device.capacity_bytes,
                    eviction: tier.eviction,
                });
                let tier = tier.name.clone();
                let config = device.clone();
                disks.push(Disk {
                    tier,
                    config,
                    folder: OnceLock::new(),
                    device: OnceLock::new(),
                    failure: OnceLock::new(),
                });
            }
        }
        let tier_names = tiers.iter().map(|tier| tier.name.clone()).collect();
        let capacity_bytes = room_bytes(memory_bytes, devices.iter().map(|device| device.capacity_bytes).sum());
        let cache = Cache::new(&CacheConfig { memory_bytes, memfds_max, eviction, devices, tier_names, tier_choice });
        let this = Arc::new(Self {
            state: Mutex::new(State { cache, shards: Vec::new(), waiters: HashMap::new(), stored: HashMap::new() }),
            disks,
            memory_bytes,
            must_cache: SharedPool::new(SharedLimit::MustCacheBytes, memory_bytes),
            joins: JoinSchedule::default(),
            recalled: watch::Sender::new(Recalled { version: 1, inodes: Vec::new() }),
            sample: WorkerSample::new(eviction, capacity_bytes),
            unread: SharedUnread::default(),
            number_next: AtomicU64::new(0),
            erasures: ErasureProgress::new(),
        });
        for (number, disk) in this.disks.iter().enumerate() {
            match Folder::lock(&disk.config) {
                Ok(folder) => drop(disk.folder.set(Arc::new(folder))),
                Err(error)
                    if matches!(error.raw_os_error(), Some(libc::EIO | libc::EROFS | libc::ENOSPC | libc::EUCLEAN)) =>
                {
                    this.send(this.classify(number, &DiskError::Failed(error)));
                }
                Err(source) => {
                    return Err(Error::Tier { tier: disk.tier.clone(), path: disk.config.path.clone(), source });
                }
            }
        }
        Ok(this)
    }

    /// Starts the devices, with the blocks that they have of this cluster: keys mean nothing in another. Blocks while
    /// their indexes are read.
    pub(crate) fn restore(self: &Arc<Self>, cluster: ClusterId) {
        let mut found = Vec::new();
        for (device, disk) in self.disks.iter().enumerate() {
            let (Some(folder), this) = (disk.folder.get(), Arc::downgrade(self)) else { continue };
            let report =
                move |error| this.upgrade().into_iter().for_each(|this| this.send(this.classify(device, &error)));
            match Device::start(Arc::clone(folder), cluster.0, report) {
                Ok((started, records)) => {
                    disk.device.get_or_init(|| started);
                    found.extend(records.into_iter().map(|record| (device, record)));
                }
                Err(error) => {
                    folder.unlock();
                    self.send(self.classify(device, &DiskError::Failed(error)));
                }
            }
        }
        // A new device has no content, and so has missed none.
        let seen = self.working_devices().filter_map(|device| device.erased_until);
        self.resume_erasures(seen.min().unwrap_or(u64::MAX));
        for (device, (Record { file, block, mount, path }, other_key)) in found {
            let mut state = self.lock();
            let id = EntryId(self.next_number());
            let bytes = self.add_stored(&mut state, id, device, file, Arc::default());
            let restored = Event::Restored { id, device, block, file: FilePath::new(mount, &path), bytes };
            self.handle(
                &mut state,
                other_key.map(|key| Event::OtherKey(block.file, key)).into_iter().chain([restored]),
            );
        }
    }

    /// Requests the memory that the worker takes over from the previous one. Returns whether it was granted.
    pub(crate) async fn reserve_kept(self: &Arc<Self>, bytes: u64) -> bool {
        bytes == 0 || (&mut self.reserve(bytes, Purpose::Load(None)).answer).await == Ok(Ok(()))
    }

    /// Adds the next shard.
    pub(super) fn add_shard(&self, inbox: Arc<ShardInbox>) {
        self.lock().shards.push(inbox);
    }

    pub(super) fn shards(&self) -> Vec<Arc<ShardInbox>> {
        self.lock().shards.clone()
    }

    /// Tells the cache the time, and watches the devices. Never returns.
    pub(crate) async fn run_clock(self: Arc<Self>) {
        // Ticks are counted, so that time in which the process was stopped ends no wait.
        let mut now = Duration::ZERO;
        let mut progress = vec![[Progress::default(); 2]; self.disks.len()];
        loop {
            let before = Instant::now();
            tokio::time::sleep(TICK_INTERVAL).await;
            now += before.elapsed().min(2 * TICK_INTERVAL);
            self.send([Event::Tick { now_ms: now.as_millis() as u64 }]);
            for (number, [jobs, reads]) in progress.iter_mut().enumerate() {
                let Some(device) = self.disks[number].device.get() else { continue };
                device.folder.set_hung(reads.stalled_for(device.folder.progress_for_reads(), now) > HANG_TIMEOUT);
                if jobs.stalled_for(device.progress(), now) > DEVICE_TIMEOUT {
                    self.send(self.classify(number, &DiskError::Failed(std::io::ErrorKind::TimedOut.into())));
                }
            }
        }
    }

    /// Copies the blocks in memory to the devices, lets those finish their jobs, and releases their folders.
    pub(crate) async fn stop_devices(self: &Arc<Self>) {
        let flush = async {
            self.send([Event::Stopping]);
            while !self.ask(Cache::is_flushed) {
                tokio::time::sleep(FLUSH_INTERVAL).await;
                self.send([Event::Stopping]);
            }
        };
        if self.has_devices() && tokio::time::timeout(FLUSH_TIMEOUT, flush).await.is_err() {
            tracing::warn!("the disk tiers have not taken all of the memory within {FLUSH_TIMEOUT:?}");
        }
        let stop = |device: &Device| {
            let (stopped, wait) = oneshot::channel();
            device.submit(Job::Stop(stopped));
            wait
        };
        if tokio::time::timeout(STOP_TIMEOUT, futures::future::join_all(self.devices().map(stop))).await.is_err() {
            tracing::warn!("a device of a disk tier was still writing at shutdown");
        }
    }
}

/// Events and commands.
impl SharedCache {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A number for an entry, a ticket or a writer.
    pub(super) fn next_number(&self) -> u64 {
        self.number_next.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn send(self: &Arc<Self>, events: impl IntoIterator<Item = Event>) {
        self.handle(&mut self.lock(), events);
    }

    pub(crate) fn ask<T>(&self, question: impl FnOnce(&Cache) -> T) -> T {
        question(&self.lock().cache)
    }

    pub(super) fn reserve(self: &Arc<Self>, bytes: u64, purpose: Purpose) -> Reservation<'_> {
        let ticket = Ticket(self.next_number());
        let (sender, answer) = oneshot::channel();
        let mut state = self.lock();
        state.waiters.insert(ticket, sender);
        self.handle(&mut state, [Event::Reserve { ticket, bytes, purpose }]);
        Reservation { cache: self, ticket, bytes, answer }
    }

    fn handle(self: &Arc<Self>, state: &mut State, events: impl IntoIterator<Item = Event>) {
        for command in state.cache.handle(events) {
            self.deliver(state, command);
        }
        self.devices().for_each(|device| device.set_urgent(state.cache.is_urgent()));
    }

    fn deliver(self: &Arc<Self>, state: &mut State, command: Command) {
        let State { shards, waiters, stored, .. } = state;
        // There is at most one command for each block, and the cache waits for its answer.
        let tell = |shard: u16, message| shards[usize::from(shard)].send_unbounded(message);
        let mut answer = |ticket, result| waiters.remove(&ticket).map(|waiter| waiter.send(result));
        match command {
            Command::Grant(ticket) => drop(answer(ticket, Ok(()))),
            Command::Refuse(ticket, refusal) => drop(answer(ticket, Err(refusal))),
            Command::Evict { shard, id } => tell(shard, ShardMessage::Evict(id)),
            Command::Spill { shard, writer } => tell(shard, ShardMessage::Spill(writer)),
            Command::Relabel { shard, id } => tell(shard, ShardMessage::Relabel(id)),
            Command::Trim { shard } => tell(shard, ShardMessage::Trim),
            Command::Store { target, device, memory, file } => {
                let older = file.map(|id| Arc::clone(&stored[&id]));
                let length = older.as_ref().map_or(0, |older| older.file.length);
                let to = Move { target, device, older };
                match memory {
                    Some((shard, id)) => tell(shard, ShardMessage::Demote(id, to)),
                    None => self.store(to, length, Vec::new()),
                }
            }
            Command::Record { id, block, file: FilePath { mount, path }, other_key } => {
                let record = Record { file: stored[&id].file.clone(), block, mount, path: path.to_string() };
                self.device(stored[&id].device).submit(Job::Record((record, other_key)));
            }
            Command::Delete(id) => {
                let block = stored.remove(&id).expect("the cache deletes a file once");
                block.is_deleted.store(true, Ordering::Relaxed);
                // A failed device is left alone. What is intact on it serves again after a restart.
                if self.disks[block.device].failure.get().is_none() {
                    self.device(block.device).submit(Job::Delete(block.file.clone()));
                }
            }
        }
    }
}

/// Devices.
impl SharedCache {
    pub(super) fn has_devices(&self) -> bool {
        !self.disks.is_empty()
    }

    /// The capacity of the devices that have not failed.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.disks.iter().filter(|disk| disk.failure.get().is_none()).map(|disk| disk.config.capacity_bytes).sum()
    }

    /// Those on devices. A device does not record the place of a renamed file, whose blocks may go to the wrong worker.
    pub(crate) fn blocks_to_hand_on(&self) -> Vec<HeldBlock> {
        let state = self.lock();
        let describe = |stored: &Arc<StoredBlock>| {
            let (block, file) = state.cache.block_to_hand_on(stored.id)?;
            let place = Place::of_path(file.mount, &file.path);
            Some(HeldBlock { block, file, place, length: stored.file.length, ranges: stored.file.ranges.clone() })
        };
        state.stored.values().filter_map(describe).collect()
    }

    fn devices(&self) -> impl Iterator<Item = &Device> {
        self.disks.iter().filter_map(|disk| disk.device.get())
    }

    pub(super) fn working_devices(&self) -> impl Iterator<Item = &Device> {
        self.disks.iter().filter(|disk| disk.failure.get().is_none()).filter_map(|disk| disk.device.get())
    }

    fn device(&self, number: usize) -> &Device {
        self.disks[number].device.get().expect("a device that failed at start gets no blocks")
    }

    pub(super) fn tier_of(&self, block: &StoredBlock) -> &str {
        &self.disks[block.device].tier
    }

    /// Locks the cache, in which the devices then have a file under this key, if they have it at all.
    fn lock_for(self: &Arc<Self>, file: FileKey) -> MutexGuard<'_, State> {
        let mut state = self.lock();
        if state.cache.is_stored_under_other_key(file) {
            self.handle(&mut state, [Event::Asked(file)]);
        }
        state
    }

    pub(super) fn stored(self: &Arc<Self>, block: BlockId) -> Option<Arc<StoredBlock>> {
        let state = self.lock_for(block.file);
        state.cache.stored(block).map(|id| Arc::clone(&state.stored[&id]))
    }

    /// The blocks of a file that are on devices, with their indexes.
    pub(super) fn stored_blocks(self: &Arc<Self>, file: FileKey) -> Vec<(u32, Arc<StoredBlock>)> {
        let state = self.lock_for(file);
        state.cache.stored_blocks(file).map(|(block, id)| (block.index, Arc::clone(&state.stored[&id]))).collect()
    }

    /// Has a device write the file of a block of `length` bytes.
    pub(super) fn store(self: &Arc<Self>, to: Move, length: u32, memory: Vec<Piece>) {
        let this = Arc::clone(self);
        let Move { target, device, older } = to;
        let unread = older.as_ref().map_or_default(|older| Arc::clone(&older.unread));
        let done = Box::new(move |file: Option<BlockFile>| {
            let mut state = this.lock();
            let bytes = file.map(|file| this.add_stored(&mut state, target, device, file, unread));
            this.handle(&mut state, [Event::Stored { target, bytes }]);
        });
        let older = older.map(|older| (Arc::clone(&older.folder), older.file.clone()));
        self.device(device).submit(Job::Store(Store { length, memory, older, done }));
    }

    /// Ends a move for which there is nothing to write.
    pub(super) fn skip(self: &Arc<Self>, to: &Move) {
        self.send([Event::Stored { target: to.target, bytes: None }]);
    }

    /// Returns the size of the file.
    fn add_stored(
        &self,
        state: &mut State,
        id: EntryId,
        device: usize,
        file: BlockFile,
        unread: Arc<SharedUnread>,
    ) -> u64 {
        let bytes = file.disk_bytes();
        let folder = Arc::clone(&self.device(device).folder);
        let block = StoredBlock {
            id,
            file,
            folder,
            is_deleted: AtomicBool::new(false),
            unread,
            device,
            heat: Mutex::default(),
        };
        state.stored.insert(id, Arc::new(block));
        bytes
    }

    /// Records that a reader takes bytes of a block from its device. Returns whether the block should move into memory.
    pub(super) fn record_read(&self, block: &StoredBlock, bytes: u64) -> bool {
        let total_bytes = self.devices().map(|device| device.folder.served_bytes.load(Ordering::Relaxed)).sum();
        let read =
            DeviceRead { bytes, block_bytes: block.file.valid_bytes(), total_bytes, memory_bytes: self.memory_bytes };
        block.heat.lock().unwrap_or_else(PoisonError::into_inner).record(&read)
    }

    /// Takes over the unread fetches of a block that leaves memory, if a device has it. Returns whether one has.
    pub(super) fn keep_unread(&self, block: BlockId, unread: Unread) -> bool {
        let state = self.lock();
        let Some(id) = state.cache.stored(block) else { return false };
        [&self.unread, &state.stored[&id].unread].into_iter().for_each(|sum| sum.add(unread));
        true
    }

    /// Ends the count of up to `bytes` of a file as unread, and returns what that has ended.
    pub(super) fn take_unread(&self, block: &StoredBlock, bytes: usize) -> Unread {
        let taken = block.unread.take(bytes as u64);
        if taken != Unread::default() {
            self.unread.subtract(taken);
        }
        taken
    }

    /// Draws the consequences of a failed read.
    pub(super) fn read_failed(self: &Arc<Self>, block: &StoredBlock, error: &DiskError) {
        if !block.is_deleted.load(Ordering::Relaxed) {
            let is_lost = !matches!(error, DiskError::Busy(_));
            self.send(
                self.classify(block.device, error).into_iter().chain(is_lost.then_some(Event::Removed(block.id))),
            );
        }
    }

    /// Logs an error of a device, and returns what it means for the cache.
    fn classify(&self, device: usize, error: &DiskError) -> Option<Event> {
        let disk = &self.disks[device];
        let tier = &disk.tier;
        let path = disk.config.path.display();
        match error {
            DiskError::Failed(_) => {
                disk.failure.set(error.to_string()).ok()?;
                tracing::error!(tier, %path, %error, "a device has failed, and is out of use until the worker restarts");
                Some(Event::DeviceFailed(device))
            }
            DiskError::Full => {
                tracing::warn!(tier, %path, "the file system is full: the cache on it stays at its size");
                Some(Event::DeviceFull(device))
            }
            DiskError::Damaged(_) | DiskError::Busy(_) => {
                tracing::warn!(tier, %path, %error, "cannot use a cached block; it will be fetched again");
                None
            }
        }
    }

    /// The use of devices, pins and quotas, and the predicted misses.
    pub(crate) fn usage(&self) -> CacheUsage {
        let prediction = self.sample.predict(room_bytes(self.memory_bytes, self.disk_bytes()));
        let state = self.lock();
        let usage = |(number, disk): (usize, &Disk)| {
            let (used_bytes, blocks) = state.cache.device_usage(number);
            let folder = disk.device.get().map(|device| &device.folder);
            DeviceUsage {
                tier: disk.tier.clone(),
                path: disk.config.path.display().to_string(),
                capacity_bytes: disk.config.capacity_bytes,
                used_bytes,
                blocks,
                read_bytes: folder.map_or(0, |folder| folder.read_bytes.load(Ordering::Relaxed)),
                written_bytes: folder.map_or(0, |folder| folder.written_bytes.load(Ordering::Relaxed)),
                state: match disk.failure.get() {
                    Some(reason) => DeviceState::Failed(reason.clone()),
                    None if folder.is_some_and(|folder| folder.is_hung()) => DeviceState::Hung,
                    None => DeviceState::Working,
                },
            }
        };
        CacheUsage {
            devices: self.disks.iter().enumerate().map(usage).collect(),
            rules: state.cache.rule_usage(),
            prediction,
        }
    }
}
