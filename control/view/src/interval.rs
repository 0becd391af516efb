//! How long cached metadata of an under-store is used without asking again.

use citius_wire::{AUTOMATIC_SYNC_INTERVAL_MS, Failure, Freshness};

/// The log's number for an automatic interval. Every release has stored it for a bucket whose user chose no interval.
const LOGGED_AUTOMATIC_MS: i64 = 30_000;
/// The log's number for a chosen interval of that length.
const LOGGED_CHOSEN_MS: i64 = LOGGED_AUTOMATIC_MS - 1;

/// The sync interval of a mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncInterval {
    /// Cached metadata never expires.
    Infinite,
    /// Cached metadata is never used: every lookup asks the store.
    Zero,
    /// Cached metadata expires after this many milliseconds.
    Millis(u64),
    /// Each request has a limit of its own; see [`Tolerance`](super::Tolerance). The master's own lookups have the
    /// longest that a request can have.
    Automatic,
}

impl SyncInterval {
    /// Converts the number in the log: -1 means infinite, 0 always asks the store, others are milliseconds.
    ///
    /// # Errors
    /// `InvalidArgument` for any other negative number.
    pub fn from_ms(ms: i64) -> Result<Self, Failure> {
        match ms {
            -1 => Ok(Self::Infinite),
            0 => Ok(Self::Zero),
            LOGGED_AUTOMATIC_MS => Ok(Self::Automatic),
            1.. => Ok(Self::Millis(ms.unsigned_abs())),
            _ => Err(Failure::invalid(format!(
                "a sync interval of {ms} ms is invalid: use -2 (automatic), -1 (for ever), 0 (always ask) or milliseconds"
            ))),
        }
    }

    /// Returns the log's number for the interval that a user has chosen, or else for the default of `uri`.
    ///
    /// The default is 0 (always ask the store) for a local directory, which answers fast and may change at any time. It is
    /// also 0 for the Hugging Face Hub: that store keeps its answers in the Raft log, and its listings leave out names
    /// that exist.
    pub fn logged_ms(chosen_ms: Option<i64>, uri: &str) -> i64 {
        let is_always_asked =
            || ["/", "file:", "hf:", citius_wire::SCRATCH_URI].iter().any(|start| uri.starts_with(start));
        match chosen_ms {
            None if is_always_asked() => 0,
            None | Some(AUTOMATIC_SYNC_INTERVAL_MS) => LOGGED_AUTOMATIC_MS,
            Some(LOGGED_AUTOMATIC_MS) => LOGGED_CHOSEN_MS,
            Some(ms) => ms,
        }
    }

    /// The inverse of [`Self::logged_ms`]: the number that users see.
    pub fn chosen_ms(logged_ms: i64) -> i64 {
        match logged_ms {
            LOGGED_AUTOMATIC_MS => AUTOMATIC_SYNC_INTERVAL_MS,
            LOGGED_CHOSEN_MS => LOGGED_AUTOMATIC_MS,
            ms => ms,
        }
    }

    /// The limit for a request that is in no scan.
    pub(crate) fn outside_scans(self) -> Self {
        if self == Self::Automatic { Self::Millis(Freshness::AGE_MS.into()) } else { self }
    }

    /// The greatest age of an answer, in milliseconds.
    pub fn as_ms(self) -> u64 {
        match self {
            Self::Infinite => u64::MAX,
            Self::Zero => 0,
            Self::Millis(interval) => interval,
            Self::Automatic => Freshness::AGE_MS_MAX.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::Status;

    #[test]
    fn an_unknown_negative_interval_is_refused() {
        assert_eq!(SyncInterval::from_ms(-3).unwrap_err().status, Status::InvalidArgument);
    }

    #[test]
    fn local_directories_are_always_asked() {
        assert_eq!(["/a", "file:///a"].map(|uri| SyncInterval::logged_ms(None, uri)), [0, 0]);
    }

    /// A home of an earlier release has 30,000 for the default of a bucket.
    #[test]
    fn a_chosen_interval_is_shown_as_it_was_set_and_is_never_automatic() {
        assert_eq!(SyncInterval::logged_ms(None, "s3://b"), 30_000);
        for chosen_ms in [AUTOMATIC_SYNC_INTERVAL_MS, -1, 0, 1_000, 30_000] {
            let logged_ms = SyncInterval::logged_ms(Some(chosen_ms), "s3://b");
            assert_eq!(SyncInterval::chosen_ms(logged_ms), chosen_ms);
            let is_automatic = SyncInterval::from_ms(logged_ms).unwrap() == SyncInterval::Automatic;
            assert_eq!(is_automatic, chosen_ms == AUTOMATIC_SYNC_INTERVAL_MS);
        }
    }
}
