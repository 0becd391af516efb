//! The bytes that a worker has in flight to and from its stores, shared equally by its transfers.
//!
//! A *transfer* is the upload of one file, or one client's read-ahead in one file. It counts while it has a request in
//! flight or waiting. Each may always have one request in flight, so none can stop another, and a stalled store holds
//! only the shares of its own transfers. Further ones must fit into three quarters of the requests that their store allows
//! now. Beyond one block, a request must also fit into:
//! - the budget, beside those of all transfers;
//! - an equal share of the budget;
//! - for an upload, its [`Window`], because a part that shares a slow link with too many others runs into its time
//!   limit. That of a reader is kept by its client.
//!
//! Reads that a program waits for do not ask the budget. So they find the store's queue empty, while the other requests
//! wait here, where they can be cancelled. [`Ledger`] decides, without clock or lock.

use std::{
    collections::HashMap,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use citius_wire::{ClientId, Window, units::BLOCK_BYTES_DEFAULT};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

use crate::{BufferMemory, BufferRoom, FileId, Traffic};

/// The bytes that any transfer may have in flight. A writer's memory is taken in whole blocks anyway.
pub const SHARE_BYTES_MIN: u64 = BLOCK_BYTES_DEFAULT as u64;
/// The most bytes that one request fetches from a remote store.
pub const REMOTE_READ_BYTES_MAX: u32 = 16 << 20;
/// Transfers leave one part in this many of a store's requests to the calls that programs wait for.
const SPARED_PART: u64 = 4;

/// A file, and the client that reads it.
type TransferId = (FileId, Option<ClientId>);

/// The budget of a worker. Clones share it. The default is empty, and so allows each transfer one block.
#[derive(Debug, Clone, Default)]
pub struct Budget(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    ledger: Mutex<Ledger>,
    memory: Option<Arc<dyn BufferMemory>>,
    released: Notify,
}

#[derive(Debug, Default)]
struct Ledger {
    bytes_max: u64,
    bytes: u64,
    accounts: HashMap<TransferId, Account>,
}

#[derive(Debug, Default)]
struct Account {
    bytes: u64,
    /// Its requests that wait or are in flight.
    requests: usize,
    /// Keeps the waiting requests in their order.
    queue: Arc<tokio::sync::Mutex<()>>,
}

/// The limits of a transfer besides the budget.
#[derive(Debug, Clone, Copy)]
struct Limits {
    /// Divided among all transfers.
    shared_bytes: u64,
    own_bytes: u64,
}

impl Ledger {
    /// Counts a waiting request as in flight, if it fits.
    fn admit(&mut self, id: TransferId, bytes: u64, limits: Limits, has_store_room: bool) -> bool {
        let share = (limits.shared_bytes.min(self.bytes_max) / self.accounts.len() as u64).min(limits.own_bytes);
        let account = self.accounts.get_mut(&id).expect("a waiting request has an account");
        let after = account.bytes + bytes;
        let has_room = after <= SHARE_BYTES_MIN || after <= share && self.bytes + bytes <= self.bytes_max;
        let fits = account.bytes == 0 || has_store_room && has_room;
        if fits {
            (account.bytes, self.bytes) = (after, self.bytes + bytes);
        }
        fits
    }

    fn release(&mut self, id: TransferId, bytes: u64) {
        let account = self.accounts.get_mut(&id).expect("a request has an account");
        (account.bytes, account.requests) = (account.bytes - bytes, account.requests - 1);
        self.bytes -= bytes;
        if account.requests == 0 {
            self.accounts.remove(&id);
        }
    }
}

impl Budget {
    /// Creates a budget of `bytes_max`. The buffers of uploads count in `memory`, if there is one.
    pub fn new(bytes_max: u64, memory: Option<Arc<dyn BufferMemory>>) -> Self {
        let ledger = Mutex::new(Ledger { bytes_max, ..Ledger::default() });
        Self(Arc::new(Shared { ledger, memory, released: Notify::new() }))
    }

    /// Starts the upload of a file.
    pub fn upload(&self, file: FileId) -> UploadShare {
        let window = Mutex::new((Window::EAGER, 0));
        UploadShare(Arc::new(Upload { budget: self.clone(), file, began: Instant::now(), window }))
    }

    /// Waits until a reader may fetch `bytes` ahead from the store of `traffic`. It gets an equal share of `shared_bytes` too.
    pub async fn read_ahead(
        &self,
        file: FileId,
        client: Option<ClientId>,
        bytes: u64,
        traffic: Traffic,
        shared_bytes: impl Fn() -> u64,
    ) -> Reservation {
        let limits = || Limits { shared_bytes: shared_bytes(), own_bytes: u64::MAX };
        self.reserve((file, client), (bytes, bytes.div_ceil(REMOTE_READ_BYTES_MAX.into())), traffic, limits).await
    }

    async fn reserve(
        &self,
        id: TransferId,
        (bytes, requests): (u64, u64),
        traffic: Traffic,
        limits: impl Fn() -> Limits,
    ) -> Reservation {
        let queue = {
            let mut ledger = self.0.ledger.lock();
            let account = ledger.accounts.entry(id).or_default();
            account.requests += 1;
            Arc::clone(&account.queue)
        };
        let mut reservation = Reservation { budget: self.clone(), id, traffic, bytes: 0, requests: 0 };
        let _first = queue.lock().await;
        loop {
            let mut released = pin!(self.0.released.notified());
            released.as_mut().enable();
            if reservation.try_fill((bytes, requests), limits()) {
                return reservation;
            }
            released.await;
        }
    }
}

/// Bytes in flight, until this is dropped.
#[derive(Debug)]
pub struct Reservation {
    budget: Budget,
    id: TransferId,
    traffic: Traffic,
    bytes: u64,
    requests: u64,
}

impl Reservation {
    fn try_fill(&mut self, (bytes, requests): (u64, u64), limits: Limits) -> bool {
        let (allowed, reserved) = (self.traffic.concurrency_limit() as u64, self.traffic.reserved_requests());
        let mut ledger = self.budget.0.ledger.lock();
        let has_store_room = reserved.load(Relaxed) < allowed - allowed / SPARED_PART;
        let fits = ledger.admit(self.id, bytes, limits, has_store_room);
        if fits {
            reserved.fetch_add(requests, Relaxed);
            (self.bytes, self.requests) = (bytes, requests);
        }
        fits
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.traffic.reserved_requests().fetch_sub(self.requests, Relaxed);
        self.budget.0.ledger.lock().release(self.id, self.bytes);
        self.budget.0.released.notify_waiters();
    }
}

/// An upload's share of a [`Budget`]. Clones are the same upload.
#[derive(Debug, Clone)]
pub struct UploadShare(Arc<Upload>);

#[derive(Debug)]
struct Upload {
    budget: Budget,
    file: FileId,
    began: Instant,
    /// The window, and how often it was closed. Only parts that are sent after that open it again.
    window: Mutex<(Window, u64)>,
}

/// A part's bytes in flight, until this is dropped.
#[derive(Debug)]
pub struct PartInFlight {
    reservation: Reservation,
    sent_at: Duration,
    closings: u64,
}

impl UploadShare {
    /// Takes room for `bytes` that are about to be copied for this upload. If the memory has none, the window closes, so
    /// that the upload goes on with the one block that any transfer may have.
    pub fn room_for_buffer(&self, bytes: u64) -> BufferRoom {
        let room = BufferRoom::take(self.0.budget.0.memory.clone(), bytes);
        if !room.fits() {
            let (window, closings) = &mut *self.0.window.lock();
            (*window, *closings) = (Window::EAGER, *closings + 1);
        }
        room
    }

    /// Waits until a part of `bytes` may be sent to the store of `traffic`.
    pub async fn reserve(&self, bytes: u64, traffic: &Traffic) -> PartInFlight {
        let Upload { budget, file, began, window } = &*self.0;
        let limits = || Limits { shared_bytes: u64::MAX, own_bytes: window.lock().0.growth_bytes() };
        let reservation = budget.reserve((*file, None), (bytes, 1), traffic.clone(), limits).await;
        PartInFlight { reservation, sent_at: began.elapsed(), closings: window.lock().1 }
    }

    /// Ends the flight of a part that the store has taken.
    pub fn deliver(&self, PartInFlight { reservation, sent_at, closings }: PartInFlight) {
        let (window, closings_now) = &mut *self.0.window.lock();
        if closings == *closings_now {
            // A pause of the writer must not make the link look slow.
            window.record(0, sent_at);
            window.record(reservation.bytes, self.0.began.elapsed());
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::FutureExt;

    use super::*;

    const MIB: u64 = 1 << 20;

    /// Takes all that a reader of this file gets without waiting, in requests of 16 MiB.
    fn take(budget: &Budget, file: u8) -> Vec<Reservation> {
        let next =
            || budget.read_ahead(FileId([file; 16]), None, 16 * MIB, Traffic::default(), || u64::MAX).now_or_never();
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn transfers_share_equally_and_none_is_shut_out() {
        let budget = Budget::new(1024 * MIB, None);
        let mut first = take(&budget, 1);
        let second = take(&budget, 2);
        assert_eq!((first.len(), second.len()), (64, 4));
        first.truncate(1);
        let more = [take(&budget, 1), take(&budget, 2)];
        assert_eq!((1 + more[0].len(), 4 + more[1].len()), (32, 32));
        drop((first, second, more));
        let ledger = budget.0.ledger.lock();
        assert!(ledger.bytes == 0 && ledger.accounts.is_empty(), "{ledger:?}");
    }

    #[test]
    fn short_requests_leave_a_quarter_of_their_store_but_each_transfer_gets_one() {
        let budget = Budget::new(1024 * MIB, None);
        let store = || Traffic::new(crate::TrafficSettings { max_concurrency: 8, ..Default::default() });
        let take = |file, traffic: &Traffic| {
            let next =
                || budget.read_ahead(FileId([file; 16]), None, 1000, traffic.clone(), || u64::MAX).now_or_never();
            Vec::from_iter(std::iter::from_fn(next))
        };
        let (one, other) = (store(), store());
        let taken = [take(1, &one), take(2, &one), take(3, &other)];
        assert_eq!(taken.each_ref().map(Vec::len), [6, 1, 6]);
        drop(taken);
        assert_eq!(take(2, &one).len(), 6);
    }

    fn take_parts(share: &UploadShare, traffic: &Traffic) -> Vec<PartInFlight> {
        std::iter::from_fn(|| tokio::task::unconstrained(share.reserve(8 * MIB, traffic)).now_or_never()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_opens_in_one_round_unless_its_link_is_slow() {
        for (pause, round, parts) in [(0, 1, 128), (600, 1, 128), (0, 5, 32), (600, 60, 8)] {
            let (share, traffic) = (Budget::new(4096 * MIB, None).upload(FileId([1; 16])), Traffic::default());
            tokio::time::sleep(Duration::from_secs(pause)).await;
            let first = take_parts(&share, &traffic);
            tokio::time::sleep(Duration::from_secs(round)).await;
            first.into_iter().for_each(|part| share.deliver(part));
            assert_eq!(take_parts(&share, &traffic).len(), parts, "a pause of {pause} s, a round of {round} s");
        }
    }

    /// Has room for 100 bytes.
    impl BufferMemory for Mutex<u64> {
        fn take(&self, bytes: u64) -> bool {
            *self.lock() += bytes;
            *self.lock() <= 100
        }

        fn give_back(&self, bytes: u64) {
            *self.lock() -= bytes;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_upload_whose_buffers_do_not_fit_goes_on_with_one_block() {
        let (memory, traffic) = (Arc::new(Mutex::new(0)), Traffic::default());
        let share = Budget::new(4096 * MIB, Some(memory.clone())).upload(FileId([1; 16]));
        let take = || take_parts(&share, &traffic);
        let deliver = |parts: Vec<_>| parts.into_iter().map(|part| share.deliver(part)).count();
        let buffer = share.room_for_buffer(100).fill(Bytes::new());
        assert_eq!([(); 3].map(|()| deliver(take())), [8, 128, 192], "at most three quarters of the store's requests");
        let earlier = take();
        assert!(!share.room_for_buffer(1).fits());
        deliver(earlier);
        assert_eq!(take().len(), 8);
        drop(buffer);
        assert_eq!(*memory.lock(), 0);
    }
}
