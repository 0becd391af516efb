//! The conformance suite: checks the contract of [`UnderStore`] point by point against a real store.
//!
//! Every point works in its own directory, compares content and not only outcomes, and does not depend on other points.
//! Points that a store cannot support, by its [`Capabilities`](citius_understore::Capabilities), are reported as
//! skipped with a reason; nothing is skipped silently.

use std::{collections::BTreeSet, fmt, future::Future, ops::Range, pin::Pin, sync::Arc};

use bytes::Bytes;
use futures::{TryStreamExt, future::join_all};

use citius_understore::{
    Ability, AttributeChange, Attributes, Condition, ConditionalWrite, Depth, Error, FileId, KeptAttributes,
    OrphanedWrite, PAGE_ENTRIES_MAX, Page, ReadSink, Result, Settled, StagedBody, StagedRecord, StorePath, UnderStore,
    VersionToken, declared,
};

/// Fails the point unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($text:tt)+) => {
        if !$condition {
            return Err(NotPassed::Fail(format!($($text)+)));
        }
    };
}

/// Fails the point unless the call returned an error that matches the pattern.
macro_rules! ensure_err {
    ($call:expr, $($pattern:tt)+) => {
        match $call {
            Err($($pattern)+) => {}
            other => return Err(NotPassed::Fail(format!("{} gave {:?}", stringify!($call), other.map(|_| "a success")))),
        }
    };
}

mod content;
mod names;
mod own_directory;
mod trees;
mod writes;

pub use self::own_directory::OwnDirectory;
use self::{content::*, names::*, trees::*, writes::*};

/// Bytes of a write that is too large for a single small put on any store.
const LARGE_BYTES: usize = (9 << 20) + 4321;

/// The outcome of a point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The store keeps it.
    Passed,
    /// The store breaks it, as described.
    Failed(String),
    /// The store does not support it, for this reason.
    Skipped(&'static str),
}

/// One point of the contract, with its outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Point {
    /// The name of the point.
    pub name: &'static str,
    /// Its outcome.
    pub outcome: Outcome,
}

/// The results of one run of the suite.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The URI of the store.
    pub store: String,
    /// All points, in the order in which they ran.
    pub points: Vec<Point>,
    /// The abilities that the store declares.
    pub abilities: Vec<Ability>,
}

impl Report {
    /// Number of points that passed.
    pub fn passed(&self) -> usize {
        self.points.iter().filter(|point| point.outcome == Outcome::Passed).count()
    }

    /// Points that failed.
    pub fn failures(&self) -> impl Iterator<Item = &Point> {
        self.points.iter().filter(|point| matches!(point.outcome, Outcome::Failed(_)))
    }

    /// Points that were skipped.
    pub fn skipped(&self) -> impl Iterator<Item = &Point> {
        self.points.iter().filter(|point| matches!(point.outcome, Outcome::Skipped(_)))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}: {} of {} points hold", self.store, self.passed(), self.points.len())?;
        for point in &self.points {
            match &point.outcome {
                Outcome::Passed => {}
                Outcome::Failed(how) => writeln!(f, "  FAILED  {}: {how}", point.name)?,
                Outcome::Skipped(why) => writeln!(f, "  skipped {}: {why}", point.name)?,
            }
        }
        Ok(())
    }
}

/// Why a point ends early.
enum NotPassed {
    Skip(&'static str),
    Fail(String),
}

impl From<Error> for NotPassed {
    fn from(error: Error) -> Self {
        Self::Fail(format!("{error} ({error:?})"))
    }
}

type PointResult<T = ()> = std::result::Result<T, NotPassed>;
type PointFn = for<'a> fn(&'a Fixture) -> Pin<Box<dyn Future<Output = PointResult> + Send + 'a>>;

macro_rules! points {
    ($($name:ident),+ $(,)?) => {
        const NAMES: &[&str] = &[$(stringify!($name)),+];
        const POINTS: &[(&str, PointFn)] = &[$((stringify!($name), |fixture| Box::pin($name(fixture)))),+];
    };
}

points![
    empty_file,
    bodies_of_many_sizes,
    ranges,
    empty_range_checks_the_version,
    range_past_the_end_is_an_error,
    replaced_file_is_never_mixed,
    equal_length_is_another_version,
    missing_paths,
    root_is_a_directory,
    odd_names,
    odd_names_of_directories,
    backslashes_in_names,
    names_of_the_greatest_length,
    paths_of_the_greatest_length,
    control_characters,
    listing_is_in_name_order,
    listing_is_paged,
    listing_begins_where_it_is_asked,
    listing_of_nothing_and_of_a_file,
    mkdir_and_empty_directories,
    delete_file,
    delete_dir_only_if_empty,
    delete_dir_recursively,
    rename_file,
    rename_conditions,
    rename_directory,
    rename_into_itself,
    copy_within_the_store,
    publish_only_if_absent,
    publish_only_replacing,
    publish_twice_is_once,
    staged_is_invisible,
    settle_before_publishing,
    settle_after_publishing,
    settle_after_being_overwritten,
    settle_what_was_only_begun,
    abandon_leaves_nothing,
    publish_by_another_process,
    many_small_writes,
    sweep_takes_the_dead_only,
    one_creator_wins,
    one_replacer_wins,
    many_readers_at_once,
    writes_of_one_path_leave_one_whole_body,
    traffic_is_counted,
    descriptors_show_one_version,
];

/// Number of points in the suite.
pub fn points() -> usize {
    POINTS.len()
}

/// Runs every point. The store must not contain anything of value.
pub async fn conformance(store: Arc<dyn UnderStore>) -> Report {
    conformance_except(store, &[]).await
}

/// Like [`conformance`], for a server with known faults that no client can make up for. Each is a point and the reason
/// why it is reported as skipped.
pub async fn conformance_except(store: Arc<dyn UnderStore>, faults: &[(&str, &'static str)]) -> Report {
    let mut points = Vec::new();
    let uri = store.uri().to_owned();
    for (name, run) in POINTS {
        if let Some((_, reason)) = faults.iter().find(|(point, _)| point == name) {
            points.push(Point { name, outcome: Outcome::Skipped(reason) });
            continue;
        }
        let outcome = match Fixture::new(&store, name).await {
            Ok(fixture) => match run(&fixture).await {
                Ok(()) => Outcome::Passed,
                Err(NotPassed::Skip(why)) => Outcome::Skipped(why),
                Err(NotPassed::Fail(how)) => Outcome::Failed(how),
            },
            Err(error) => Outcome::Failed(format!("no directory for it: {error}")),
        };
        points.push(Point { name, outcome });
    }
    // Read at the end: some stores learn what their server supports from their first requests.
    Report { store: uri, points, abilities: declared(store.capabilities()) }
}

/// A store and the directory of one point.
struct Fixture {
    store: Arc<dyn UnderStore>,
    dir: StorePath,
}

/// Content that differs at every offset and for every seed.
fn body(len: usize, seed: u64) -> Bytes {
    crate::noise(len, seed).into()
}

/// A file id that no other write of this run has.
fn fresh_id() -> FileId {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
    use std::time::{SystemTime, UNIX_EPOCH};

    static NEXT: AtomicU64 = AtomicU64::new(0);
    let nanos = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64);
    let mut id = [0; 16];
    id[..8].copy_from_slice(&nanos.to_be_bytes());
    id[8..12].copy_from_slice(&std::process::id().to_be_bytes());
    id[12..].copy_from_slice(&(NEXT.fetch_add(1, Relaxed) as u32).to_be_bytes());
    FileId(id)
}

impl Fixture {
    async fn new(store: &Arc<dyn UnderStore>, name: &str) -> Result<Self> {
        let dir = StorePath::parse(name)?;
        store.mkdir(&dir).await?;
        Ok(Self { store: Arc::clone(store), dir })
    }

    fn path(&self, name: &str) -> StorePath {
        StorePath::parse(&format!("{}/{name}", self.dir)).expect("the points use valid names")
    }

    async fn put_if(&self, path: &StorePath, content: &Bytes, condition: &Condition) -> Result<VersionToken> {
        let mut staged = self.store.stage(path, fresh_id(), Some(content.len() as u64)).await?;
        staged.write(content.clone()).await?;
        staged.seal().await?;
        let published = staged.publish(condition).await;
        if published.is_err() {
            staged.abandon().await?;
        }
        published
    }

    async fn put(&self, path: &StorePath, content: &Bytes) -> Result<VersionToken> {
        self.put_if(path, content, &Condition::Any).await
    }

    async fn read(&self, path: &StorePath, token: &VersionToken, range: Range<u64>) -> Result<Vec<u8>> {
        let mut received = ReadBuffer::at(range.start);
        self.store.read(path, token, range, &mut received).await?;
        Ok(received.bytes)
    }

    /// Reads `len` bytes as the whole content of a version.
    async fn read_whole(&self, path: &StorePath, token: &VersionToken, len: u64) -> Result<Vec<u8>> {
        let mut received = ReadBuffer::at(0);
        self.store.read_whole(path, token, len, &mut received).await?;
        Ok(received.bytes)
    }

    async fn get(&self, path: &StorePath) -> Result<Vec<u8>> {
        let stat = self.store.stat(path).await?;
        self.read_whole(path, &stat.token, stat.len).await
    }

    async fn pages(&self, dir: &StorePath) -> Result<Vec<Page>> {
        self.store.list(dir, "").try_collect().await
    }

    /// Compares each entry of a listing with the stat of its path.
    async fn check_listing(&self, dir: &StorePath) -> PointResult {
        for page in self.pages(dir).await? {
            for entry in page.entries {
                let stat = self.store.stat(&dir.join(&entry.name)?).await?;
                let agrees = stat.token == entry.stat.token && stat.len == entry.stat.len;
                ensure!(agrees, "{}: the listing has {:?}, stat returned {stat:?}", entry.name, entry.stat);
            }
        }
        Ok(())
    }

    /// The names in a directory; subdirectories end in a slash.
    async fn names(&self, dir: &StorePath) -> Result<Vec<String>> {
        self.names_after(dir, "").await
    }

    /// The names after `after`; subdirectories end in a slash.
    async fn names_after(&self, dir: &StorePath, after: &str) -> Result<Vec<String>> {
        let pages: Vec<Page> = self.store.list(dir, after).try_collect().await?;
        let entries = pages.into_iter().flat_map(|page| page.entries);
        Ok(entries.map(|entry| if entry.stat.is_file() { entry.name } else { format!("{}/", entry.name) }).collect())
    }
}

/// Collects the bytes of a read, which must arrive in order from `start` on.
struct ReadBuffer {
    start: u64,
    bytes: Vec<u8>,
}

impl ReadBuffer {
    fn at(start: u64) -> Self {
        Self { start, bytes: Vec::new() }
    }
}

impl ReadSink for ReadBuffer {
    fn receive(&mut self, offset: u64, bytes: &[u8]) {
        if offset == self.start {
            self.bytes.clear();
        }
        assert_eq!(offset, self.start + self.bytes.len() as u64, "bytes must arrive in order and without gaps");
        self.bytes.extend_from_slice(bytes);
    }
}
