//! Waits for sockets, timers and wakers on behalf of the futures of one thread, with one `poll(2)`.

use super::io_thread::IoThread;
use crate::spin::Spin;
use core::cell::{Cell, RefCell};
use core::pin::Pin;
use core::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use parking_lot::Mutex;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};
use std::task::Wake;
use std::time::Instant;

/// The maximum number of times in a row that a future may wake itself before sockets and timers are polled.
const BUSY_TURNS_MAX: u32 = 64;
/// How often a waiting thread checks whether it was woken, if it has no eventfd because descriptors have run out.
const WAKE_CHECK_INTERVAL: Duration = Duration::from_millis(5);

const RUNNING: u8 = 0;
const WOKEN: u8 = 1;
const SLEEPING: u8 = 2;

thread_local! {
    /// The driver of the innermost `block_on` of this thread.
    static CURRENT: RefCell<Option<Arc<Driver>>> = const { RefCell::new(None) };
    /// The event loop of this thread's previous `block_on`, kept so that its eventfd can be reused.
    static SPARE: Cell<Option<Arc<Driver>>> = const { Cell::new(None) };
}

/// A non-blocking socket that drivers can watch.
pub(super) struct Source {
    pub(super) socket: OwnedFd,
    /// Set when `poll` reports the socket readable, or when a receive has filled its whole buffer. While it is false,
    /// the `recv` call is skipped.
    pub(super) is_readable: AtomicBool,
}

#[derive(Default)]
pub(super) struct Driver {
    signal: AtomicU8,
    /// The eventfd that interrupts the thread's `poll`, with the id of the process that created it. A forked process
    /// needs its own.
    eventfd: Mutex<Option<(u32, Arc<OwnedFd>)>>,
    waits: Mutex<Waits>,
    spin: Mutex<Spin>,
}

#[derive(Default)]
struct Waits {
    sockets: Vec<Interest>,
    timers: BTreeMap<TimerKey, Waker>,
    last_timer: u64,
}

type TimerKey = (Instant, u64);

struct Interest {
    source: Weak<Source>,
    events: PollFlags,
    waker: Waker,
}

impl Interest {
    fn is_for(&self, source: &Arc<Source>) -> bool {
        core::ptr::eq(self.source.as_ptr(), Arc::as_ptr(source))
    }
}

impl Driver {
    /// Calls `register` with this thread's driver, or else with the driver of the I/O thread, which is started if
    /// needed. `register` returns whether a sleeping driver must be woken to pick up a new socket or timer.
    fn with_current(register: impl FnOnce(&Arc<Self>) -> bool) -> io::Result<()> {
        if let Some(own) = CURRENT.try_with(|current| current.borrow().clone()).ok().flatten() {
            register(&own);
            return Ok(());
        }
        let thread = IoThread::get();
        if register(&thread.driver) {
            thread.driver.wake_by_ref();
        }
        thread.start()
    }

    /// Wakes `waker` once when one of `events` occurs on the socket. Adds the driver that watches the socket to
    /// `watchers`.
    pub(super) fn watch(
        source: &Arc<Source>,
        events: PollFlags,
        waker: &Waker,
        watchers: &mut Vec<Weak<Self>>,
    ) -> io::Result<()> {
        Self::with_current(|driver| {
            if !watchers.iter().any(|known| core::ptr::eq(known.as_ptr(), Arc::as_ptr(driver))) {
                watchers.retain(|known| known.strong_count() > 0);
                watchers.push(Arc::downgrade(driver));
            }
            let sockets = &mut driver.waits.lock().sockets;
            let known = sockets.iter_mut().find(|known| known.is_for(source) && known.events == events);
            let is_new = known.is_none();
            match known {
                Some(known) => known.waker.clone_from(waker),
                None => sockets.push(Interest { source: Arc::downgrade(source), events, waker: waker.clone() }),
            }
            is_new
        })
    }

    /// Stops watching a socket, and wakes the driver, whose `poll` would otherwise keep the socket open.
    pub(super) fn unwatch(self: &Arc<Self>, source: &Arc<Source>) {
        let removed: Vec<_> = self.waits.lock().sockets.extract_if(.., |known| known.is_for(source)).collect();
        if !removed.is_empty() {
            self.wake_by_ref();
        }
    }

    pub(super) fn has_waits(&self) -> bool {
        let waits = self.waits.lock();
        !waits.sockets.is_empty() || !waits.timers.is_empty()
    }

    /// Waits up to `wait_max` for a socket, a timer or a wake-up, and wakes the futures whose events have occurred.
    fn poll_events(&self, eventfd: Option<&OwnedFd>, wait_max: Option<Duration>) {
        let (sources, first_timer) = {
            let waits = self.waits.lock();
            let sources = waits.sockets.iter().filter_map(|known| Some((known.source.upgrade()?, known.events)));
            (sources.collect::<Vec<_>>(), waits.timers.first_key_value().map(|((at, _), _)| *at))
        };
        let until_timer = first_timer.map(|at| at.saturating_duration_since(Instant::now()));
        let limits = [wait_max, until_timer, eventfd.is_none().then_some(WAKE_CHECK_INTERVAL)];
        let timeout = limits.into_iter().flatten().min();
        let sockets = sources.iter().map(|(source, events)| PollFd::new(&source.socket, *events));
        let mut polled: Vec<_> = sockets.chain(eventfd.map(|fd| PollFd::new(fd, PollFlags::IN))).collect();
        let is_ready = || poll(&mut polled, Some(&Timespec::default())) != Ok(0);
        if timeout == Some(Duration::ZERO) || !self.spin.lock().until(is_ready) {
            // The error can be ignored: if a signal interrupts the poll, the caller's loop polls again.
            let _ = poll(&mut polled, timeout.and_then(|time| Timespec::try_from(time).ok()).as_ref());
        }
        // Use `swap` instead of `store` for its acquire ordering: this thread then sees the writes of all threads that
        // have woken it.
        self.signal.swap(WOKEN, Ordering::SeqCst);
        if let Some(eventfd) = eventfd.filter(|_| !polled[sources.len()].revents().is_empty()) {
            let _ = rustix::io::read(eventfd, &mut [0; 8]);
        }
        for ((source, events), _) in sources.iter().zip(&polled).filter(|(_, fd)| !fd.revents().is_empty()) {
            source.is_readable.fetch_or(*events == PollFlags::IN, Ordering::Release);
            let is_due = |known: &mut Interest| known.is_for(source) && known.events == *events;
            let due = self.waits.lock().sockets.extract_if(.., is_due).next();
            due.into_iter().for_each(|due| due.waker.wake());
        }
        let now = Instant::now();
        while let Some(waker) = self.take_timer(now) {
            waker.wake();
        }
    }

    fn take_timer(&self, now: Instant) -> Option<Waker> {
        self.waits.lock().timers.first_entry().filter(|first| first.key().0 <= now).map(|first| first.remove())
    }

    /// Returns the eventfd that wakes this driver, and creates it on first use or after a fork. `None` if the process
    /// is out of file descriptors.
    fn eventfd(&self) -> Option<Arc<OwnedFd>> {
        let mut known = self.eventfd.lock();
        let process = super::process_id();
        if known.as_ref().is_none_or(|(owner, _)| *owner != process) {
            *known = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK).ok().map(|fd| (process, Arc::new(fd)));
        }
        known.as_ref().map(|(_, fd)| Arc::clone(fd))
    }
}

impl Wake for Driver {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.signal.swap(WOKEN, Ordering::SeqCst) != SLEEPING {
            return;
        }
        // Release the lock before the write, because the woken thread often preempts this one and needs the lock at
        // once.
        let known = self.eventfd.lock().clone();
        if let Some((_, eventfd)) = known {
            // Fails only if the counter is full, which wakes the thread too.
            let _ = rustix::io::write(eventfd, &1_u64.to_ne_bytes());
        }
    }
}

/// A guard that installs a `Driver` (event loop) on this thread, so that futures polled here register their sockets and
/// timers with it. Dropping the guard restores the previous driver.
pub(super) struct Entered {
    driver: Arc<Driver>,
    outer: Option<Arc<Driver>>,
    /// Whether the driver serves only one `block_on` call, and is then put into `SPARE` for the next.
    is_spare: bool,
    busy_turns: u32,
}

impl Entered {
    /// Makes an unused driver the current driver of this thread: the thread's spare driver, or a new one.
    pub(super) fn any() -> Self {
        let mut entered = Self::new(SPARE.try_with(Cell::take).ok().flatten().unwrap_or_default());
        entered.is_spare = true;
        entered
    }

    pub(super) fn new(driver: Arc<Driver>) -> Self {
        driver.signal.store(RUNNING, Ordering::SeqCst);
        let outer = CURRENT.try_with(|current| current.replace(Some(Arc::clone(&driver)))).ok().flatten();
        Self { driver, outer, is_spare: false, busy_turns: 0 }
    }

    /// The waker that ends [`Entered::wait`].
    pub(super) fn waker(&self) -> Waker {
        Arc::clone(&self.driver).into()
    }

    /// Blocks until a future may be able to make progress, or for at most `wait_max`.
    pub(super) fn wait(&mut self, wait_max: Option<Duration>) {
        let driver = &self.driver;
        self.busy_turns += 1;
        if driver.signal.load(Ordering::SeqCst) == RUNNING || self.busy_turns >= BUSY_TURNS_MAX {
            self.busy_turns = 0;
            let eventfd = driver.eventfd();
            let may_sleep =
                driver.signal.compare_exchange(RUNNING, SLEEPING, Ordering::SeqCst, Ordering::SeqCst).is_ok();
            driver.poll_events(eventfd.as_deref(), if may_sleep { wait_max } else { Some(Duration::ZERO) });
        }
        driver.signal.swap(RUNNING, Ordering::SeqCst);
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        let _ = CURRENT.try_with(|current| current.replace(self.outer.take()));
        if !self.is_spare {
            return;
        }
        // The sockets and timers that are still registered belong to futures that outlive this `block_on` call or share
        // a socket with it. Wake those futures, so that they register with another driver.
        let wakers: Vec<_> = {
            let waits = &mut *self.driver.waits.lock();
            let timers = waits.timers.extract_if(.., |_, _| true).map(|(_, waker)| waker);
            // Both lists keep their memory for the next call.
            waits.sockets.drain(..).map(|interest| interest.waker).chain(timers).collect()
        };
        wakers.into_iter().for_each(Waker::wake);
        let _ = SPARE.try_with(|spare| spare.set(Some(Arc::clone(&self.driver))));
    }
}

/// Completes at a point in time.
pub(super) struct Sleep {
    at: Instant,
    timer: Option<(Arc<Driver>, TimerKey)>,
}

impl Sleep {
    pub(super) fn until(at: Instant) -> Self {
        Self { at, timer: None }
    }

    fn cancel(&mut self) {
        if let Some((driver, key)) = self.timer.take() {
            let _waker = driver.waits.lock().timers.remove(&key);
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.cancel();
        if Instant::now() >= self.at {
            return Poll::Ready(());
        }
        let registered = Driver::with_current(|driver| {
            let waits = &mut *driver.waits.lock();
            waits.last_timer += 1;
            let key = (self.at, waits.last_timer);
            waits.timers.insert(key, context.waker().clone());
            self.timer = Some((Arc::clone(driver), key));
            waits.timers.first_key_value().is_some_and(|(first, _)| *first == key)
        });
        if registered.is_err() {
            // The I/O thread could not be started. Wake this future, so that its next poll tries again.
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.cancel();
    }
}
