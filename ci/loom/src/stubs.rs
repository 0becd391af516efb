//! Fake crates and modules for the Citius source files that are compiled into these loom tests. Each has the same name
//! as the real one that it replaces.

pub mod std {
    pub use ::std::*;

    pub mod sync {
        pub use ::std::sync::{Arc, PoisonError, Weak};
        pub use loom::sync::{Mutex, MutexGuard, atomic};
    }
}

pub use self::std as core;

pub mod parking_lot {
    #[derive(Default)]
    pub struct Mutex<T>(loom::sync::Mutex<T>);

    impl<T> Mutex<T> {
        pub fn lock(&self) -> loom::sync::MutexGuard<'_, T> {
            self.0.lock().expect("a panic ends the model")
        }
    }
}

/// The state of the only eventfd of a model. Loom cannot see a thread wait in the kernel, so threads wait here.
pub mod eventfd {
    use loom::sync::{Condvar, Mutex};
    use std::cell::RefCell;
    use std::rc::Rc;

    thread_local! {
        /// This thread-local is shared by all threads of a model, because loom runs them on one OS thread.
        static STATE: RefCell<Rc<(Mutex<bool>, Condvar)>> = RefCell::default();
    }

    /// Creates the eventfd for the next run of a model.
    pub fn create() {
        STATE.set(Rc::default());
    }

    pub fn set(value: bool) {
        let (is_signalled, changed) = &*STATE.with_borrow(Rc::clone);
        *is_signalled.lock().expect("a panic ends the model") = value;
        changed.notify_all();
    }

    /// Returns whether the eventfd is signalled. With `may_sleep`, waits until it is.
    pub fn poll(may_sleep: bool) -> bool {
        let (is_signalled, changed) = &*STATE.with_borrow(Rc::clone);
        let mut is_signalled = is_signalled.lock().expect("a panic ends the model");
        while may_sleep && !*is_signalled {
            is_signalled = changed.wait(is_signalled).expect("a panic ends the model");
        }
        *is_signalled
    }

    /// Waits for a signal and clears it, as the event loop of a shard does before it looks for work.
    pub fn wait_and_clear() {
        poll(true);
        set(false);
    }
}

/// Fake system calls. They ignore their file descriptor, and always act on the model's single eventfd.
pub mod rustix {
    pub use ::rustix::thread;

    pub mod io {
        pub fn read<Fd>(_: Fd, bytes: &mut [u8]) -> ::rustix::io::Result<usize> {
            crate::stubs::eventfd::set(false);
            Ok(bytes.len())
        }

        pub fn write<Fd>(_: Fd, bytes: &[u8]) -> ::rustix::io::Result<usize> {
            crate::stubs::eventfd::set(true);
            Ok(bytes.len())
        }
    }

    pub mod event {
        pub use ::rustix::event::{EventfdFlags, PollFlags, Timespec, eventfd};

        pub struct PollFd(PollFlags);

        impl PollFd {
            pub fn new<Fd>(_: &Fd, _: PollFlags) -> Self {
                Self(PollFlags::empty())
            }

            pub fn revents(&self) -> PollFlags {
                self.0
            }
        }

        /// Polls the model's eventfd. A call with a timeout returns immediately; a call without one blocks.
        pub fn poll(polled: &mut [PollFd], timeout: Option<&Timespec>) -> ::rustix::io::Result<usize> {
            let is_signalled = crate::stubs::eventfd::poll(timeout.is_none());
            polled[0].0.set(PollFlags::IN, is_signalled);
            Ok(is_signalled.into())
        }
    }
}

/// A fake tokio, in which blocking tasks run on loom's threads and every timeout expires.
pub mod tokio {
    pub use ::tokio::sync;

    pub mod task {
        use ::tokio::task::JoinError;
        use std::cell::Cell;
        use std::future::{Pending, pending};

        thread_local! {
            pub static LAST_SPAWNED: Cell<Option<loom::thread::JoinHandle<()>>> = const { Cell::new(None) };
        }

        pub fn spawn_blocking<T>(work: impl FnOnce() -> T + Send + 'static) -> Pending<Result<T, JoinError>> {
            LAST_SPAWNED.set(Some(loom::thread::spawn(|| drop(work()))));
            pending()
        }
    }

    pub mod time {
        pub use std::time::Instant;

        pub struct Elapsed;

        pub async fn timeout_at<F: Future>(_: Instant, future: F) -> Result<F::Output, Elapsed> {
            futures::FutureExt::now_or_never(future).ok_or(Elapsed)
        }
    }
}

/// Replaces busy-waiting with a stub that never spins, because a model must not depend on the clock.
pub mod spin {
    #[derive(Default)]
    pub struct Spin;

    impl Spin {
        pub fn until(&mut self, _: impl FnMut() -> bool) -> bool {
            false
        }
    }
}

// No model calls the modules below. They exist so that the included files compile.

pub mod index {
    pub fn verify_sectors(_: &[u8], _: &[u32]) -> Result<(), usize> {
        unreachable!()
    }
}

pub mod io_thread {
    pub struct IoThread {
        pub(crate) driver: std::sync::Arc<crate::driver::Driver>,
    }

    impl IoThread {
        pub fn get() -> Self {
            unreachable!()
        }

        pub fn start(&self) -> std::io::Result<()> {
            unreachable!()
        }
    }
}

pub mod pace {
    pub const STEP_BYTES_MAX: usize = 0;

    #[derive(Default)]
    pub struct Pace;
}

pub mod task_queues {
    pub struct Glommio;

    impl Glommio {
        pub fn run(self, _: impl Future) {}
    }

    pub struct TaskQueues;

    impl TaskQueues {
        pub fn new() -> Self {
            unreachable!()
        }

        pub fn spawn<Queue, Run>(&self, _: Queue, _: usize, _: Run) {}

        pub fn wake(&self, _: usize) {}

        pub fn close(self) {}

        pub fn turn(&self, _: impl Fn() -> bool) -> std::future::Ready<()> {
            unreachable!()
        }
    }
}
