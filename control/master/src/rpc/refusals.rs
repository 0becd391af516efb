//! Slows down token guessing, by delaying the replies to an IP address that keeps presenting invalid tokens.

use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::view::BoundedLru;

/// How many invalid tokens from one IP address are refused without delay. Each further refusal is delayed by [`DELAY`],
/// until the address has sent no invalid token for [`QUIET_INTERVAL`].
const PROMPT_REFUSALS_MAX: u32 = 16;
const DELAY: Duration = Duration::from_secs(1);
const QUIET_INTERVAL: Duration = Duration::from_secs(60);
const ADDRESSES_MAX: usize = 4096;

/// For each IP address, how many invalid tokens it has presented, and when it presented the last.
#[derive(Default)]
pub(crate) struct Refusals(Mutex<BoundedLru<IpAddr, (u32, Instant), ADDRESSES_MAX>>);

impl Refusals {
    /// Counts an invalid token from `address`, and returns how long to delay the error reply. Valid tokens are never
    /// delayed, because honest clients may share the address.
    pub(super) fn count(&self, address: IpAddr, now: Instant) -> Duration {
        let mut all = self.0.lock();
        let before = all.get(&address).filter(|(_, at)| now < *at + QUIET_INTERVAL).map_or(0, |(count, _)| *count);
        all.put(address, (before.saturating_add(1), now));
        if before < PROMPT_REFUSALS_MAX { Duration::ZERO } else { DELAY }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_address_that_keeps_failing_is_delayed() {
        let refusals = Refusals::default();
        let now = Instant::now();
        let [one, other] = [[10, 0, 0, 1], [10, 0, 0, 2]].map(IpAddr::from);
        assert!((0..PROMPT_REFUSALS_MAX).all(|_| refusals.count(one, now).is_zero()));
        assert_eq!([refusals.count(one, now), refusals.count(other, now)], [DELAY, Duration::ZERO]);
        assert!(refusals.count(one, now + QUIET_INTERVAL).is_zero());
    }
}
