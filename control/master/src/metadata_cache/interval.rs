//! How long cached metadata of an under-store is used without asking again.

use citius_wire::Failure;

/// The default for object stores, in milliseconds.
const OBJECT_STORE_DEFAULT_MS: i64 = 30_000;

/// The sync interval of a mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SyncInterval {
    /// Cached metadata never expires.
    Infinite,
    /// Cached metadata is never used: every lookup asks the store.
    Zero,
    /// Cached metadata expires after this many milliseconds.
    Millis(u64),
}

impl SyncInterval {
    /// Converts the number used in messages and options: -1 means infinite, 0 always asks the store, others are
    /// milliseconds.
    ///
    /// # Errors
    /// `InvalidArgument` for any other negative number.
    pub(crate) fn from_ms(ms: i64) -> Result<Self, Failure> {
        match ms {
            -1 => Ok(Self::Infinite),
            0 => Ok(Self::Zero),
            1.. => Ok(Self::Millis(ms.unsigned_abs())),
            _ => Err(Failure::invalid(format!(
                "a sync interval of {ms} ms is invalid: use -1 (for ever), 0 (always ask) or milliseconds"
            ))),
        }
    }

    /// Returns the default sync interval for a mount. It is 0 (always ask the store) for a local directory, which
    /// answers fast and may change at any time. It is also 0 for the Hugging Face Hub: that store keeps its answers in
    /// the Raft log, and its listings leave out names that exist.
    pub(crate) fn default_ms(uri: &str) -> i64 {
        if ["/", "file:", "hf:", citius_wire::SCRATCH_URI].iter().any(|start| uri.starts_with(start)) {
            0
        } else {
            OBJECT_STORE_DEFAULT_MS
        }
    }

    /// The length in milliseconds.
    pub(crate) fn as_ms(self) -> u64 {
        match self {
            Self::Infinite => u64::MAX,
            Self::Zero => 0,
            Self::Millis(interval) => interval,
        }
    }

    /// Whether metadata requested at `at_ms` may still be used at `now_ms`.
    pub(crate) fn is_fresh(self, at_ms: u64, now_ms: u64) -> bool {
        match self {
            Self::Infinite => true,
            Self::Zero => false,
            Self::Millis(interval) => now_ms.saturating_sub(at_ms) < interval,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::Status;

    #[test]
    fn metadata_expires_at_the_end_of_the_interval() {
        let interval = SyncInterval::from_ms(10).unwrap();
        assert!(interval.is_fresh(100, 109) && !interval.is_fresh(100, 110));
        assert!(!SyncInterval::from_ms(0).unwrap().is_fresh(100, 100));
        assert!(SyncInterval::from_ms(-1).unwrap().is_fresh(0, u64::MAX));
        assert_eq!(SyncInterval::from_ms(-2).unwrap_err().status, Status::InvalidArgument);
    }

    #[test]
    fn local_directories_are_always_asked() {
        assert_eq!(SyncInterval::default_ms("/a"), 0);
        assert_eq!(SyncInterval::default_ms("file:///a"), 0);
        assert_eq!(SyncInterval::default_ms("s3://b"), 30_000);
    }
}
