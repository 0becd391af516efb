//! Injects random faults. They run on several parallel *tracks*, each of which injects one fault at a time.
//!
//! - `kinds` defines the kinds of fault and the tracks.
//! - `inject` starts and heals the faults of the cluster.
//! - `mounts` starts and heals the faults of FUSE servers.
//! - `operator` monitors the cluster's leader and members.

mod inject;
mod kinds;
mod mounts;
mod operator;

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use parking_lot::Mutex;

use self::inject::Injector;
pub(crate) use self::kinds::Kind;
use self::kinds::{TRACKS, Track};
use self::operator::Operator;
use crate::checker::Violation;
use crate::cluster::{Cluster, wait_until};
use crate::cue::Cues;
use crate::interface::Interface;
use crate::random::Random;

/// How long the cluster may take to recover from a fault. This is far above every timeout of Citius, even on a busy
/// machine.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(240);

/// A fault that has ended. Times count from the start of the run.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    /// The hosts and parameters that were chosen.
    pub(crate) detail: String,
    pub(crate) began: Duration,
    pub(crate) ended: Duration,
    /// When the disturbed processes were members of the cluster again.
    pub(crate) rejoined: Duration,
}

#[derive(Default)]
pub(crate) struct Faults {
    interfaces: Vec<Interface>,
    /// While this is set, faults hit only FUSE servers. Such faults may delay a program's calls but must not fail them,
    /// so every error counts as a violation.
    is_calm: AtomicBool,
    pub(crate) cues: Cues,
    pub(crate) ended: Mutex<Vec<Fault>>,
    /// Crashes, and faults from which the cluster did not recover.
    pub(crate) violations: Mutex<Vec<Violation>>,
}

impl Faults {
    pub(crate) fn new(interfaces: &[Interface]) -> Self {
        let is_calm = interfaces.contains(&Interface::Mounts).into();
        Self { interfaces: interfaces.to_vec(), is_calm, ..Self::default() }
    }

    /// Ends the initial phase in which only FUSE servers are disturbed, so that faults hit the cluster too.
    pub(crate) fn end_calm(&self) {
        self.is_calm.store(false, Ordering::Relaxed);
    }

    /// Injects faults until `is_over` is set, and returns when all are healed. Sets `is_over` itself if an injection
    /// fails or the cluster does not recover.
    pub(crate) fn run(&self, cluster: &Cluster, random: &mut Random, is_over: &AtomicBool) -> Result<()> {
        let operator = &Operator::connect(cluster, &self.violations)?;
        thread::scope(|scope| {
            let tracks = TRACKS.each_ref().map(|track| {
                let injector = Injector::new(cluster, operator, &self.cues, random.fork());
                scope.spawn(move || {
                    let result = self.run_track(track, injector, is_over);
                    is_over.store(true, Ordering::Relaxed);
                    result
                })
            });
            tracks.into_iter().try_for_each(|track| track.join().expect("a track does not panic"))
        })
    }

    fn run_track(&self, track: &Track, mut injector: Injector<'_>, is_over: &AtomicBool) -> Result<()> {
        // The first pause is the shortest possible, so that even a short run has faults of every track.
        let mut rest = Duration::from_millis(track.rest_ms.start as u64);
        while wait_until(rest, || is_over.load(Ordering::Relaxed)).is_err() {
            let kind = injector.random.weighted(track.kinds);
            let is_due = kind.is_of_mount() || !self.is_calm.load(Ordering::Relaxed);
            if !is_due || kind.interface().is_some_and(|needed| !self.interfaces.contains(&needed)) {
                continue;
            }
            let Some(fault) = injector.inject(kind)? else { continue };
            self.ended.lock().push(fault);
            if injector.operator.has_given_up() {
                break;
            }
            rest = injector.random.millis(track.rest_ms.clone());
        }
        Ok(())
    }
}
