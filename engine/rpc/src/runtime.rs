//! The clock, sockets, tasks and randomness on which calls run.

use crate::fault::Fault;
use crate::tls::Route;
use core::fmt;
use core::future::poll_fn;
use core::pin::pin;
use core::task::{Context, Poll};
use core::time::Duration;
use futures::future::{BoxFuture, select};
use std::io::{self, IoSlice};
use std::os::fd::OwnedFd;
use std::time::Instant;

/// The address of a master, or of a shard (one event-loop thread of a worker).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Address {
    /// `HOST:PORT`.
    Tcp(String),
    /// The path of a Unix socket.
    Unix(String),
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) | Self::Unix(address) => f.write_str(address),
        }
    }
}

/// The clock, sockets, background tasks and randomness that calls use. A simulator can replace them.
pub trait Runtime: fmt::Debug + Sync {
    /// The time on a monotonic clock.
    fn now(&self) -> Instant;

    /// The time on a clock that keeps running while the machine is suspended, for the expiry of leases. Compare the
    /// result only with other results of this method.
    fn lease_time(&self) -> Instant {
        self.now()
    }

    /// Completes when [`Runtime::now`] has reached `at`.
    fn sleep_until(&self, at: Instant) -> BoxFuture<'static, ()>;

    /// Connects, without a time limit.
    fn connect<'a>(&self, address: &'a Address) -> BoxFuture<'a, io::Result<Box<dyn Socket>>>;

    /// Runs a task in the background.
    ///
    /// # Errors
    /// If no thread can be started for it.
    fn spawn(&self, task: BoxFuture<'static, ()>) -> io::Result<()>;

    /// Fills `bytes` with randomness that is good enough for secrets.
    ///
    /// # Errors
    /// If the kernel gives none.
    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()> {
        getrandom::fill(bytes).map_err(|error| io::Error::other(format!("the kernel gives no random bytes: {error}")))
    }
}

impl dyn Runtime {
    /// The time since `earlier`.
    pub fn elapsed(&self, earlier: Instant) -> Duration {
        self.now().saturating_duration_since(earlier)
    }

    /// Completes after `time`.
    pub fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        self.sleep_until(self.now() + time)
    }
}

/// A connected stream of bytes. Dropping it closes it. An implementation needs to remember only the latest waker for
/// sending, and the latest for receiving.
pub trait Socket: Send {
    /// Receives at least one byte, or none if the peer has closed the stream. `buffer` is not empty.
    fn poll_receive(&mut self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<Result<usize, Fault>>;

    /// Sends at least one byte.
    fn poll_send(&mut self, context: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<Result<usize, Fault>>;

    /// Takes the oldest file descriptor that was received.
    fn take_descriptor(&mut self) -> Option<OwnedFd> {
        None
    }

    /// Whether the connection stays on this machine. Together with the TLS mode, this decides whether it is encrypted.
    fn route(&self) -> Route {
        Route::Remote
    }

    /// The address that a server names in its challenge if no other program stands in between.
    fn peer_address(&self) -> Option<core::net::SocketAddr> {
        None
    }
}

impl Socket for Box<dyn Socket> {
    fn poll_receive(&mut self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<Result<usize, Fault>> {
        (**self).poll_receive(context, buffer)
    }

    fn poll_send(&mut self, context: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<Result<usize, Fault>> {
        (**self).poll_send(context, parts)
    }

    fn take_descriptor(&mut self) -> Option<OwnedFd> {
        (**self).take_descriptor()
    }

    fn route(&self) -> Route {
        (**self).route()
    }

    fn peer_address(&self) -> Option<core::net::SocketAddr> {
        (**self).peer_address()
    }
}

/// Yields once, so that other futures can run, and a caller that blocks on this future can check for interruption.
pub async fn yield_now() {
    let mut has_yielded = false;
    let yield_once = |context: &mut Context<'_>| {
        if core::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    };
    poll_fn(yield_once).await;
}

/// The result of the future that completes first, or of `first` if both do. The other one is cancelled.
pub async fn race<T>(first: impl Future<Output = T>, second: impl Future<Output = T>) -> T {
    select(pin!(first), pin!(second)).await.factor_first().0
}
