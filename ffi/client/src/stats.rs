//! Counters of a client.

use core::sync::atomic::{AtomicU64, Ordering};

macro_rules! stats {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A snapshot of a client's counters. All count from [`Client::connect`](crate::Client::connect) on.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct ClientStats {
            /// Connections made.
            pub connects: u64,
            /// Those of `opens_ahead` that a program has opened.
            pub opens_ahead_used: u64,
            $($(#[$doc])* pub $name: u64,)*
        }

        /// The counters. Warm mapped reads touch none of them.
        #[derive(Debug, Default)]
        pub(crate) struct Stats {
            $(pub(crate) $name: AtomicU64,)*
        }

        impl Stats {
            pub(crate) fn snapshot(&self) -> ClientStats {
                ClientStats { connects: 0, opens_ahead_used: 0, $($name: self.$name.load(Ordering::Relaxed),)* }
            }
        }

        impl ClientStats {
            /// Names and values of all counters, in declaration order, for metrics and tables.
            pub fn each(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
                [("connects", self.connects), $((stringify!($name), self.$name),)* ("opens_ahead_used", self.opens_ahead_used)].into_iter()
            }
        }
    };
}

stats! {
    /// Retries of failed attempts, in calls of any kind.
    retries,
    /// Requests rejected by a worker that knew a newer ring.
    wrong_epochs,
    /// Files that the client reopened by itself, because a capability expired or the file was replaced before any of it
    /// was read.
    reopens,
    /// Sectors or grains fetched again because they did not match their checksum.
    refetches,
    /// Stats, opens and listings that were answered under a lease, without the master.
    metadata_hits,
    /// Directories that were listed ahead of a program, from the master's cache.
    listings_ahead,
    /// Files that the client has asked to open ahead of a program.
    opens_ahead,
    /// Small files that the client has had workers fetch ahead of a program.
    files_ahead,
    /// Blocks mapped.
    maps,
    /// Blocks mapped ahead of a sequential reader; included in `maps`.
    readaheads,
    /// Blocks unmapped to make room for others.
    unmaps,
    /// Read requests answered over a Unix socket.
    inline_reads,
    /// Bytes received by these reads.
    inline_bytes,
    /// Read requests answered over TCP.
    tcp_reads,
    /// Bytes received by these reads.
    tcp_bytes,
    /// Bytes written through mapped memory.
    mapped_write_bytes,
    /// Bytes written over a socket.
    frame_write_bytes,
}

/// Adds to a counter.
pub(crate) fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}
