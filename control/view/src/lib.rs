//! The view of the under-stores: what a master knows of their names, how old that is, and when it asks again.
//!
//! All of it can be fetched again, so none of it is replicated, and the view knows neither the log nor its state. The master
//! lays its pending changes over the view's answers, and tells the view what it has changed. A standby has the same view
//! without a log.
//!
//! | module | content |
//! |---|---|
//! | `interval`, `tolerance` | the sync interval of a mount, and the one type that decides how old an answer may be |
//! | `source`, `health` | the store of a mount, and the one judge of whether it works |
//! | `found` | the metadata of a path |
//! | `cache/` | the bounded cache of paths and listings |
//! | `lookup` | answers a stat or an open |
//! | `listing` | lists a directory |
//! | `neighbours` | answers for one name from a listing of its directory |
//! | `parents` | tells a change which of the directories above its path exist |
//! | `stale` | answers while a store is away |
//! | `changes` | follows the changes that the master makes |
//! | `planner/` | lists trees and directories ahead of their readers |
//! | `labels`, `indexes/` | reads the attributes that buckets keep with objects, and for directories |
//! | `directory_times` | times for the directories that have none |
//! | `bounded` | an LRU table with its size limit in its type |
//! | `store_wait` | how long a request has waited for under-stores |

mod bounded;
mod cache;
mod changes;
mod directory_times;
mod found;
mod health;
mod indexes;
mod interval;
mod labels;
mod listing;
mod lookup;
mod neighbours;
mod parents;
mod planner;
mod source;
mod stale;
mod store_wait;
mod tolerance;

use std::sync::{Arc, Weak};

use citius_wire::NamespacePath;
use tokio::runtime::Handle;

pub use bounded::BoundedLru;
pub use cache::{BYTES_PER_NAME, CACHE_BYTES_DEFAULT, CacheFigures, ListedPage, ListingStamp, MetadataCache};
pub use directory_times::DirectoryTimes;
pub use found::{Found, FoundFile};
pub use health::{Fault, HEALTH_WINDOW, Health, WorkerTraffic};
pub use indexes::{IndexEntries, Indexes, Known, Loaded, OPTIONAL_TIMEOUT, SeenFile};
pub use interval::SyncInterval;
pub use labels::Labels;
pub use listing::StoreListing;
pub use lookup::{Habits, Likely};
pub use parents::KnownDirectories;
pub use source::{Source, failure_of_store};
pub use store_wait::StoreWait;
pub use tolerance::{AgeLimit, ScanStarts, Since, Tolerance};

/// The master or standby that owns a view.
#[async_trait::async_trait]
pub trait Host: Send + Sync {
    /// The time in milliseconds. It never goes back.
    fn now_ms(&self) -> u64;

    /// The store that a path lies in now, or `None` if the host has ended.
    fn source_of(&self, path: &NamespacePath) -> Option<Arc<Source>>;

    /// The stores of all mounts.
    fn sources(&self) -> Vec<Arc<Source>>;

    /// Makes clients drop what they have cached at, above and below a path, because it has turned out to be outdated.
    async fn recall(&self, path: &NamespacePath);

    /// Takes note of a page that a store has listed. `unexpected` are the names for which the cache had something else.
    fn note_page(&self, source: &Source, directory: &str, entries: &[(String, Found)], unexpected: &[String]);
}

/// The view of all mounts.
pub struct View {
    /// The answers that need no request.
    pub cache: MetadataCache,
    /// Where objects are likely to have labels.
    pub labels: Labels,
    indexes: indexes::AllIndexes,
    host: Box<dyn Host>,
    planner: planner::Planner,
    running_listings: neighbours::RunningListings,
    /// Runs the tasks that outlast their request, and that reach the view through `weak`.
    runtime: Handle,
    weak: Weak<Self>,
}

impl View {
    /// An empty view, whose cache takes at most about `bytes_max` of memory.
    pub fn new(host: impl Host + 'static, runtime: Handle, bytes_max: usize) -> Arc<Self> {
        Arc::new_cyclic(|weak| Self {
            cache: MetadataCache::new(bytes_max),
            labels: Labels::default(),
            indexes: indexes::AllIndexes::default(),
            host: Box::new(host),
            planner: planner::Planner::new(bytes_max),
            running_listings: neighbours::RunningListings::default(),
            runtime,
            weak: Weak::clone(weak),
        })
    }

    fn shared(&self) -> Arc<Self> {
        self.weak.upgrade().expect("its owner calls it")
    }
}
