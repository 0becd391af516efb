//! When each claim of a client expires, as a pure state machine.
//!
//! A claim gets its row when the leader first looks at it. That is never before its client has asked for it, so the
//! leader honours a claim at least as long as the client relies on it.
//!
//! Invariant: once the leader has decided that a claim has expired, no renewal of it succeeds. The row says so until the
//! end of the claim is in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use citius_wire::{
    CLOSE_NOTICE, Claim, ClientId, Failure, HOLD_TIMEOUT, LOCK_LEASE, NEW_HOLD_TIMEOUT, Standing, Status,
    WRITE_LEASE_TIMEOUT,
};
use tokio::time::Instant;

use crate::state::OwnedClaim;

/// The claims that one leader knows.
pub(super) struct ClaimTable {
    rows: BTreeMap<OwnedClaim, Row>,
    writer_lease: Duration,
}

#[derive(Clone, Copy)]
struct Row {
    until: Instant,
    phase: Phase,
}

#[derive(Clone, Copy)]
enum Phase {
    Held,
    /// Another client has been waiting for the claim since this time.
    Recalled(Instant),
    /// The claim has expired, and its end is being logged.
    Ending,
}

impl ClaimTable {
    pub(super) fn new(writer_lease: Duration) -> Self {
        Self { rows: BTreeMap::new(), writer_lease }
    }

    /// Renews a claim. One that was recalled more than `grace` ago is left to expire.
    pub(super) fn renew(&mut self, owned: &OwnedClaim, grace: Duration, now: Instant) -> Standing {
        let until = now + self.timeout(&owned.0);
        let row = self.row(owned, now);
        match row.phase {
            Phase::Held => row.until = until,
            Phase::Recalled(at) if now - at < grace => row.until = until,
            Phase::Recalled(_) | Phase::Ending => {}
        }
        self.standing(owned)
    }

    pub(super) fn standing(&self, owned: &OwnedClaim) -> Standing {
        match self.rows.get(owned).map_or(Phase::Held, |row| row.phase) {
            Phase::Held => Standing::Held,
            Phase::Recalled(_) => Standing::Recalled,
            Phase::Ending => Standing::Ended(Failure::new(Status::Aborted, "the client did not renew its lease")),
        }
    }

    /// Asks a client to give a claim up. Returns the time at which it expires without a further renewal.
    pub(super) fn recall(&mut self, owned: &OwnedClaim, now: Instant) -> Instant {
        let row = self.row(owned, now);
        if let Phase::Held = row.phase {
            row.phase = Phase::Recalled(now);
        }
        row.until
    }

    /// Whether a claim has expired. If so, the caller must log its end, and then [remove](Self::remove) it. If it fails
    /// to, the claim expires again after another timeout.
    pub(super) fn begin_ending(&mut self, owned: &OwnedClaim, now: Instant) -> bool {
        let until = now + self.timeout(&owned.0);
        let row = self.row(owned, now);
        let has_expired = row.until <= now;
        if has_expired {
            *row = Row { until, phase: Phase::Ending };
        }
        has_expired
    }

    pub(super) fn remove(&mut self, owned: &OwnedClaim) {
        self.rows.remove(owned);
    }

    pub(super) fn contains(&self, owned: &OwnedClaim) -> bool {
        self.rows.contains_key(owned)
    }

    pub(super) fn has_expired(&self, owned: &OwnedClaim, now: Instant) -> bool {
        self.rows.get(owned).is_some_and(|row| row.until <= now)
    }

    /// Gives each of `claims` a row, and drops the expired rows of all others. Returns the expired ones of `claims`.
    pub(super) fn keep_only(&mut self, claims: Vec<OwnedClaim>, now: Instant) -> BTreeSet<OwnedClaim> {
        let expired = BTreeSet::from_iter(claims.into_iter().filter(|owned| self.row(owned, now).until <= now));
        self.rows.retain(|owned, row| now < row.until || expired.contains(owned));
        expired
    }

    /// The unexpired announcements of closes, from the path `first` on.
    pub(super) fn closes(&self, first: &str, now: Instant) -> impl Iterator<Item = (&str, ClientId)> {
        let rows = self.rows.range((Claim::Close(first.to_owned()), ClientId([0; 16]))..);
        rows.filter(move |(_, row)| now < row.until).map_while(|((claim, client), _)| match claim {
            Claim::Close(path) => Some((path.as_str(), *client)),
            _ => None,
        })
    }

    fn row(&mut self, owned: &OwnedClaim, now: Instant) -> &mut Row {
        let timeout = if let Claim::Hold(_) = owned.0 { NEW_HOLD_TIMEOUT } else { self.timeout(&owned.0) };
        self.rows.entry(owned.clone()).or_insert(Row { until: now + timeout, phase: Phase::Held })
    }

    fn timeout(&self, claim: &Claim) -> Duration {
        match claim {
            Claim::Write(_) => self.writer_lease,
            Claim::Locks(..) => LOCK_LEASE,
            Claim::Trees(_) => WRITE_LEASE_TIMEOUT,
            Claim::Close(_) => CLOSE_NOTICE,
            Claim::Hold(_) => HOLD_TIMEOUT,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::{FileKey, HoldId};

    const CLIENT: ClientId = ClientId([1; 16]);
    const WRITE: OwnedClaim = (Claim::Write(FileKey([2; 16])), CLIENT);
    const LEASE: Duration = Duration::from_secs(60);
    const MOMENT: Duration = Duration::from_millis(1);

    fn table_with(owned: OwnedClaim) -> (ClaimTable, Instant) {
        let (mut table, now) = (ClaimTable::new(LEASE), Instant::now());
        table.keep_only(vec![owned], now);
        (table, now)
    }

    #[test]
    fn a_claim_lasts_as_long_as_it_is_renewed_and_no_renewal_undoes_its_expiry() {
        let (mut table, start) = table_with(WRITE);
        let renewed = start + LEASE - MOMENT;
        assert!(!table.begin_ending(&WRITE, renewed));
        assert_eq!(table.renew(&WRITE, Duration::MAX, renewed), Standing::Held);
        assert!(!table.begin_ending(&WRITE, renewed + LEASE - MOMENT));
        assert!(table.begin_ending(&WRITE, renewed + LEASE));
        assert!(matches!(table.renew(&WRITE, Duration::MAX, renewed + LEASE), Standing::Ended(_)));
        assert!(!table.begin_ending(&WRITE, renewed + LEASE), "one caller logs the end");
        assert!(table.begin_ending(&WRITE, renewed + 2 * LEASE), "unless it fails to");
    }

    #[test]
    fn a_recalled_claim_is_renewed_only_within_its_grace() {
        let (mut table, start) = table_with(WRITE);
        let grace = LEASE / 2;
        assert_eq!(table.recall(&WRITE, start), start + LEASE);
        assert_eq!(table.renew(&WRITE, grace, start + grace - MOMENT), Standing::Recalled);
        assert_eq!(table.renew(&WRITE, grace, start + LEASE), Standing::Recalled);
        assert_eq!(table.recall(&WRITE, start + LEASE), start + grace - MOMENT + LEASE);
    }

    #[test]
    fn a_hold_gets_its_whole_timeout_only_when_it_is_renewed() {
        let hold = (Claim::Hold(HoldId(1)), CLIENT);
        let (mut table, start) = table_with(hold.clone());
        assert!(table.has_expired(&hold, start + NEW_HOLD_TIMEOUT));
        table.renew(&hold, Duration::MAX, start);
        assert!(!table.has_expired(&hold, start + HOLD_TIMEOUT - MOMENT));
    }

    #[test]
    fn only_the_rows_of_logged_claims_outlast_their_expiry() {
        let (mut table, start) = table_with(WRITE);
        let close = (Claim::Close("/f".to_owned()), CLIENT);
        table.renew(&close, Duration::MAX, start);
        assert!(table.keep_only(vec![WRITE], start + CLOSE_NOTICE - MOMENT).is_empty());
        assert_eq!(Vec::from_iter(table.closes("/f", start)), [("/f", CLIENT)]);
        assert_eq!(table.closes("", start + CLOSE_NOTICE).count(), 0);
        assert_eq!(table.keep_only(vec![WRITE], start + LEASE), BTreeSet::from([WRITE]));
        assert!(!table.contains(&close) && table.has_expired(&WRITE, start + LEASE));
    }
}
