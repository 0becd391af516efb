//! Pauses, upgrades and kills FUSE servers. Most of these faults are timed to hit a program at a critical point.

use std::thread::sleep;

use anyhow::Result;
use rustix::process::Signal;

use super::inject::{Injector, MOMENT_TIMEOUT};
use super::{Fault, Kind, RECOVERY_TIMEOUT};
use crate::checker;
use crate::cluster::CLIENTS;
use crate::cue::{Cue, Moment};
use crate::trap::Caught;

const MOMENTS_OF_PAUSE: [(usize, Option<Moment>); 3] =
    [(2, Some(Moment::LockHandedOver)), (1, Some(Moment::Written)), (1, None)];
const MOMENTS_OF_RESTART: [(usize, Option<Moment>); 3] =
    [(3, Some(Moment::Written)), (1, Some(Moment::CreatedExclusively)), (1, None)];

impl Injector<'_> {
    pub(super) fn disturb_mount(&mut self, kind: Kind) -> Result<Fault> {
        let moment =
            self.random.weighted(if kind == Kind::MountPaused { &MOMENTS_OF_PAUSE } else { &MOMENTS_OF_RESTART });
        let mut caught = moment.and_then(|moment| self.await_moment(moment));
        let host = caught.as_ref().map_or_else(|| self.random.pick(&CLIENTS), |program| program.host);
        let detail = match moment.filter(|_| caught.is_some()) {
            Some(moment) => format!("{host} at {moment:?}"),
            None => host.to_string(),
        };
        if moment == Some(Moment::Written) {
            // Let the program continue for a random time, so that the fault can hit any step of committing its writes.
            caught = None;
            sleep(self.random.millis(0..60));
        }
        let fuse = self.cluster.fuse(host);
        if let Some(evidence) = fuse.take_crash() {
            self.operator.report(checker::Kind::Crash, &evidence);
        }
        let began = self.cluster.now();
        match kind {
            Kind::MountPaused => fuse.signal_server(Signal::STOP)?,
            Kind::MountUpgraded => fuse.upgrade()?,
            _ => fuse.signal_server(Signal::KILL)?,
        }
        drop(caught);
        if kind == Kind::MountPaused {
            // The pause is far too short for a file lock to expire. It is sometimes long enough for the mount's leases
            // on cached metadata to expire.
            let (least, most) = self.random.weighted(&[(4, (500, 900)), (1, (900, 3000))]);
            self.last(least..most);
            fuse.signal_server(Signal::CONT)?;
        }
        let ended = self.cluster.now();
        if kind != Kind::MountPaused
            && let Err(error) = fuse.await_next_server(RECOVERY_TIMEOUT)
        {
            self.operator.give_up(&format!("no new server answers after \"{}: {detail}\": {error}", kind.label()));
        }
        Ok(Fault { kind, detail, began, ended, rejoined: self.cluster.now() })
    }

    fn await_moment(&self, moment: Moment) -> Option<Caught> {
        match moment {
            Moment::LockHandedOver => self.cues.give(Cue::Handover, 1),
            Moment::CreatedExclusively => self.cues.give(Cue::LockFile, 1),
            Moment::Written => {}
        }
        self.cues.moments.catch(moment, MOMENT_TIMEOUT)
    }
}
