//! Programs increment a counter file under a lock. Each must see all acknowledged increments of earlier lock holders,
//! and never a value that nobody wrote.

use citius_mount::OpenFlags;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustix::io::Errno;

use super::system_calls::Descriptor;
use super::{Files, Result, Workload, any_host, pause};
use crate::Violation;
use crate::executor::{chance, event, sleep_ms};

pub(super) const PATH: &str = "counter";
const LOCK_ATTEMPTS_MAX: usize = 8;

pub(super) struct Counter {
    /// Whether this simulation uses `flock` instead of `fcntl` locks. It cannot mix them, because the two kinds ignore
    /// each other.
    uses_flock: bool,
    /// One entry for each time that the lock was granted, in order.
    turns: Mutex<Vec<Turn>>,
}

#[derive(Default)]
struct Turn {
    read: Option<String>,
    is_acknowledged: bool,
}

impl Counter {
    pub(super) fn new() -> Counter {
        Counter { uses_flock: chance(50), turns: Mutex::default() }
    }

    async fn open_and_count(&self) -> Result<()> {
        let file = any_host().open(PATH, OpenFlags { can_write: true, ..OpenFlags::default() }).await?;
        let counted = self.count(&file).await;
        let closed = file.close().await;
        if let Some(turn) = closed.and(counted)? {
            self.acknowledge(turn);
        }
        Ok(())
    }

    /// Locks the counter file and increments the counter. About half of the time, this keeps the lock, so that closing
    /// the file releases it. In that case it returns the increment's index in `turns`, and the caller marks the
    /// increment as acknowledged after the close.
    async fn count(&self, file: &Descriptor) -> Result<Option<usize>> {
        let Some(turn) = self.take_turn(file).await? else { return Ok(None) };
        let read = file.read().await?;
        let next = read.parse().map_or(0, |value: u64| value + 1);
        self.turns.lock()[turn].read = Some(read);
        if chance(30) {
            file.truncate(0).await?;
        }
        file.write(Some(0), next.to_string()).await?;
        pause().await;
        if chance(50) {
            return Ok(Some(turn));
        }
        file.unlock().await?;
        self.acknowledge(turn);
        pause().await;
        Ok(None)
    }

    async fn take_turn(&self, file: &Descriptor) -> Result<Option<usize>> {
        for _ in 0..LOCK_ATTEMPTS_MAX {
            match file.try_lock(self.uses_flock).await {
                Ok(()) => {
                    let mut turns = self.turns.lock();
                    turns.push(Turn::default());
                    return Ok(Some(turns.len() - 1));
                }
                Err(Errno::AGAIN) => sleep_ms(0..40).await,
                Err(errno) => return Err(errno),
            }
        }
        Ok(None)
    }

    fn acknowledge(&self, turn: usize) {
        event("counted under a lock", format_args!("turn {turn}"));
        self.turns.lock()[turn].is_acknowledged = true;
    }
}

impl Workload for Counter {
    fn programs(&self) -> usize {
        2
    }

    fn run(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.open_and_count())
    }

    /// Checks the value that each holder of the lock has read. The final value in the under-store counts as one more
    /// read.
    fn check(&self, stored: &Files) -> std::result::Result<(), Violation> {
        let last = Turn { read: Some(stored.get(PATH).cloned().unwrap_or_default()), is_acknowledged: false };
        let mut possible = 0..=0_u64;
        for (number, turn) in self.turns.lock().iter().chain([&last]).enumerate() {
            let Some(read) = &turn.read else { continue };
            let Some(value) = read.parse().ok().filter(|value| possible.contains(value)) else {
                return Err(Violation::LostUpdate(format!("turn {number} has read {read:?} instead of {possible:?}")));
            };
            let least = if turn.is_acknowledged { value + 1 } else { *possible.start() };
            possible = least..=(value + 1).max(*possible.end());
        }
        Ok(())
    }
}
