//! Remembers all names of unchanged directories, to know quickly that a new name does not exist.
//!
//! The kernel needs ten times as long to look up a missing name as to return the times of an open directory (2.7 us
//! against 0.27 on ext4, Linux 6.18), and a batch of creates looks up as many missing names. So the directory's times
//! are read when it is opened. If they are the same as when the names were read, and a name is not among them, it was
//! missing at that moment. Otherwise the name itself is looked up.
//!
//! The assumptions, and how cases in which they would be wrong are avoided:
//! - *Creating, removing or renaming an entry changes the directory's ctime before the change is visible, and under the
//!   same lock that protects reading the names.* This is true if this machine's kernel makes every change itself: see
//!   `file_system.rs`. Only the file system of the mount's root is trusted. Its kind is determined once.
//! - *A later change has a later ctime.* File systems use the kernel's coarse clock, which stands still for a tick of
//!   up to 10 ms. So names are read only once that clock is [`SETTLED_NS`] past the ctime: every later change then gets
//!   a later time. A ctime in the future is never trusted, nor one in whole seconds, as on ext2 and on ext4 with small
//!   inodes.
//! - *A name that was not read does not exist.* This is wrong in case-insensitive directories. So all names must be
//!   ASCII, no name may be found by its other case, and only ASCII names are reported as missing. It is also wrong in
//!   encrypted directories, which show other names without their key.
//!
//! The lookup that is the [`LOOKUPS_MIN`]th under one ctime reads the names, because reading them costs as much as
//! several lookups. Each mount keeps the names of up to [`DIRECTORIES_MAX`] directories with up to [`NAMES_MAX`] names
//! each.

use std::{
    collections::HashSet,
    mem::MaybeUninit,
    os::fd::{AsFd, OwnedFd},
    sync::OnceLock,
};

use parking_lot::Mutex;
use rustix::{
    fs::{self, AtFlags, Mode, OFlags, RawDir, StatxAttributes, StatxFlags},
    io::Errno,
    time::{ClockId, Timespec, clock_gettime},
};

use super::{file_system::is_changed_only_by_kernel, root::BENEATH};

/// Maximum number of cached directories per mount. The least recently used one is evicted.
const DIRECTORIES_MAX: usize = 64;
/// Maximum number of names in a cached directory. Larger ones are not cached.
const NAMES_MAX: usize = 1024;
/// Number of lookups under one ctime before the names are read.
const LOOKUPS_MIN: u32 = 64;
/// Minimum distance of the clock from a ctime: two ticks of the coarsest kernel. One tick would suffice.
const SETTLED_NS: i128 = 20_000_000;
const READ_BUFFER_BYTES: usize = 8 << 10;

/// The cached names of one mount's directories.
#[derive(Debug)]
pub(super) struct NameCache {
    /// The device of the mount's root if its file system is trusted. Determined when a directory is first opened.
    device: OnceLock<Option<u64>>,
    /// Most recently used first.
    directories: Mutex<Vec<Directory>>,
    lookups_min: u32,
    settled_ns: i128,
}

/// Identifies a directory between two changes of its names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Version {
    device: u64,
    inode: u64,
    mtime: (i64, u64),
    ctime: (i64, u64),
}

#[derive(Debug)]
struct Directory {
    version: Version,
    names: Names,
}

/// The cached names of one version.
#[derive(Debug)]
enum Names {
    /// Not read yet, after this number of lookups.
    Unread(u32),
    /// Being read, unreliable, or too many.
    Unknown,
    /// All names.
    All(HashSet<Box<[u8]>>),
}

impl Default for NameCache {
    fn default() -> Self {
        Self::with_limits(LOOKUPS_MIN, SETTLED_NS)
    }
}

impl NameCache {
    /// Creates a cache that reads names at the `lookups_min`th lookup, if the clock is `settled_ns` past the
    /// directory's ctime.
    fn with_limits(lookups_min: u32, settled_ns: i128) -> Self {
        assert!(settled_ns > 0, "a change in the same tick as the ctime would be missed");
        Self { device: OnceLock::new(), directories: Mutex::default(), lookups_min, settled_ns }
    }

    /// The current version of an open directory below this root; `None` if its names cannot be cached.
    pub(super) fn version(&self, root: &OwnedFd, dir: &OwnedFd) -> Option<Version> {
        let device = self.device.get_or_init(|| {
            let is_kept = fs::fstatfs(root).is_ok_and(|statfs| is_changed_only_by_kernel(statfs.f_type));
            is_kept.then(|| fs::fstat(root).ok()).flatten().map(|stat| stat.st_dev)
        });
        device.and_then(|device| Version::of(dir).filter(|version| version.device == device))
    }

    /// Whether this name is known not to exist in a version of an open directory. False if nothing is known.
    pub(super) fn was_missing(&self, dir: &OwnedFd, version: Version, name: &str) -> bool {
        if !name.is_ascii() {
            return false;
        }
        {
            let mut directories = self.directories.lock();
            let Directory { names, .. } = entry(&mut directories, version);
            match names {
                Names::All(all) => return !all.contains(name.as_bytes()),
                Names::Unknown => return false,
                Names::Unread(lookups) => {
                    *lookups = lookups.saturating_add(1);
                    if *lookups < self.lookups_min || !version.is_settled(self.settled_ns) {
                        return false;
                    }
                    // Prevents others from reading the names, too, or waiting for this.
                    *names = Names::Unknown;
                }
            }
        }
        let Some(all) = read(dir, version) else { return false };
        let is_missing = !all.contains(name.as_bytes());
        let mut directories = self.directories.lock();
        if let Some(directory) = directories.iter_mut().find(|directory| directory.version == version) {
            directory.names = Names::All(all);
        }
        is_missing
    }
}

/// Returns the entry of a version and makes it the most recently used. It replaces an older version of the same
/// directory.
fn entry(directories: &mut Vec<Directory>, version: Version) -> &mut Directory {
    let unread = Directory { version, names: Names::Unread(0) };
    match directories.iter().position(|directory| directory.version.is_same_directory(&version)) {
        Some(at) => {
            directories[..=at].rotate_right(1);
            if directories[0].version != version {
                directories[0] = unread;
            }
        }
        None => {
            directories.truncate(DIRECTORIES_MAX - 1);
            directories.insert(0, unread);
        }
    }
    &mut directories[0]
}

impl Version {
    fn of(dir: impl AsFd) -> Option<Self> {
        let stat = fs::fstat(dir).ok()?;
        Some(Self {
            device: stat.st_dev,
            inode: stat.st_ino,
            mtime: (stat.st_mtime, stat.st_mtime_nsec),
            ctime: (stat.st_ctime, stat.st_ctime_nsec),
        })
    }

    fn is_same_directory(&self, other: &Self) -> bool {
        (self.device, self.inode) == (other.device, other.inode)
    }

    /// Whether every later change creates another version.
    fn is_settled(&self, settled_ns: i128) -> bool {
        let ns = |s: i64, ns: i128| i128::from(s) * 1_000_000_000 + ns;
        let (seconds, nanoseconds) = self.ctime;
        // The clock from which file systems take their times, not a finer one.
        let Timespec { tv_sec, tv_nsec } = clock_gettime(ClockId::RealtimeCoarse);
        nanoseconds != 0 && ns(tv_sec, tv_nsec.into()) - ns(seconds, nanoseconds.into()) >= settled_ns
    }
}

/// Reads all names of a settled version. Returns `None` if they are too many or unreliable, or the directory has
/// changed.
fn read(dir: &OwnedFd, version: Version) -> Option<HashSet<Box<[u8]>>> {
    // `dir` is an O_PATH descriptor, which cannot be read. `.` is the same directory, whatever is mounted or renamed
    // meanwhile.
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let list = fs::openat2(dir, ".", flags, Mode::empty(), BENEATH).ok()?;
    let statx = fs::statx(&list, "", AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS).ok()?;
    if statx.stx_attributes.contains(StatxAttributes::ENCRYPTED) {
        return None;
    }
    let mut names = HashSet::new();
    let mut buffer = [MaybeUninit::uninit(); READ_BUFFER_BYTES];
    let mut entries = RawDir::new(&list, &mut buffer);
    while let Some(entry) = entries.next() {
        let entry = entry.ok()?;
        let name = entry.file_name().to_bytes();
        if matches!(name, b"." | b"..") {
            continue;
        }
        if !name.is_ascii() || names.len() >= NAMES_MAX {
            return None;
        }
        names.insert(name.into());
    }
    (!is_case_insensitive(&list, &names) && Version::of(&list)? == version).then_some(names)
}

/// Whether a name is also found by its other case. Testing one name is enough, if its other case is not a name of its
/// own.
fn is_case_insensitive(dir: &OwnedFd, names: &HashSet<Box<[u8]>>) -> bool {
    let mut others = names.iter().map(|name| name.iter().copied().map(other_case).collect::<Vec<u8>>());
    others.find(|other| !names.contains(other.as_slice())).is_some_and(|other| {
        fs::statat(dir, other.as_slice(), AtFlags::SYMLINK_NOFOLLOW).map(drop) != Err(Errno::NOENT)
    })
}

fn other_case(byte: u8) -> u8 {
    if byte.is_ascii_alphabetic() { byte ^ 0x20 } else { byte }
}

#[cfg(test)]
mod tests {
    use std::{
        fs::File,
        os::unix::fs::symlink,
        path::Path,
        sync::atomic::{AtomicUsize, Ordering},
        time::Duration,
    };

    use proptest::prelude::*;
    use tempfile::TempDir;

    use super::*;

    /// The next tick of the clock after a change.
    const NEXT_TICK_NS: i128 = 1;
    const TICK: Duration = Duration::from_millis(10);

    impl NameCache {
        fn is_missing(&self, dir: &OwnedFd, name: &str) -> bool {
            self.was_missing(dir, Version::of(dir).unwrap(), name)
        }
    }

    fn folder() -> (TempDir, OwnedFd) {
        let folder = tempfile::tempdir().unwrap();
        let fd = open(folder.path());
        (folder, fd)
    }

    fn open(folder: &Path) -> OwnedFd {
        fs::open(folder, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty()).unwrap()
    }

    fn is_there(dir: &OwnedFd, name: &str) -> bool {
        fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).is_ok()
    }

    /// Whether a missing name is recognized within a few ticks of the clock.
    fn learns_missing(cache: &NameCache, dir: &OwnedFd, missing: &str) -> bool {
        assert!(!is_there(dir, missing));
        (0..4).any(|_| {
            std::thread::sleep(TICK);
            cache.is_missing(dir, missing)
        })
    }

    #[derive(Debug, Clone)]
    enum Step {
        Make(usize),
        MakeDirectory(usize),
        Link(usize, usize),
        LinkHard(usize, usize),
        Rename(usize, usize),
        MoveOut(usize),
        MoveIn(usize),
        Remove(usize),
        Rest,
    }

    const NAMES: [&str; 8] = ["a", "A", "b", "1", "part-000001", "PART-000001", "new", "ü"];

    fn any_step() -> impl Strategy<Value = Step> {
        let name = || 0..NAMES.len();
        prop_oneof![
            3 => name().prop_map(Step::Make),
            1 => name().prop_map(Step::MakeDirectory),
            1 => (name(), name()).prop_map(|(name, to)| Step::Link(name, to)),
            1 => (name(), name()).prop_map(|(name, to)| Step::LinkHard(name, to)),
            2 => (name(), name()).prop_map(|(from, to)| Step::Rename(from, to)),
            1 => name().prop_map(Step::MoveOut),
            1 => name().prop_map(Step::MoveIn),
            3 => name().prop_map(Step::Remove),
            2 => Just(Step::Rest),
        ]
    }

    /// Executes a step like any program. Steps that are impossible change nothing.
    fn take(step: &Step, folder: &Path, outside: &Path) {
        let at = |name: &usize| folder.join(NAMES[*name]);
        let out = |name: &usize| outside.join(NAMES[*name]);
        let _ = match step {
            Step::Make(name) => File::create_new(at(name)).map(drop),
            Step::MakeDirectory(name) => std::fs::create_dir(at(name)),
            Step::Link(name, to) => symlink(NAMES[*to], at(name)),
            Step::LinkHard(name, to) => std::fs::hard_link(at(to), at(name)),
            Step::Rename(from, to) => std::fs::rename(at(from), at(to)),
            Step::MoveOut(name) => std::fs::rename(at(name), out(name)),
            Step::MoveIn(name) => std::fs::rename(out(name), at(name)),
            Step::Remove(name) => std::fs::remove_file(at(name)).or_else(|_| std::fs::remove_dir(at(name))),
            Step::Rest => {
                std::thread::sleep(TICK);
                Ok(())
            }
        };
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// The naive reference is a lookup of each name. Names are read at the first lookup after each tick. There are
        /// lookups directly before and after each change, in two directories that exchange names.
        #[test]
        fn never_reports_an_existing_name_as_missing(steps in prop::collection::vec((any_step(), any::<bool>()), 1..24)) {
            let folders = [folder(), folder()];
            let cache = NameCache::with_limits(1, NEXT_TICK_NS);
            for (step, is_second) in steps {
                let (here, there) = (usize::from(is_second), usize::from(!is_second));
                take(&step, folders[here].0.path(), folders[there].0.path());
                for (folder, dir) in &folders {
                    for name in NAMES {
                        let is_missing = cache.is_missing(dir, name);
                        prop_assert!(!(is_missing && is_there(dir, name)), "{name} in {folder:?} after {step:?}");
                    }
                }
                if matches!(step, Step::Rest) {
                    for (_, dir) in folders.iter().filter(|(_, dir)| !is_there(dir, "ü")) {
                        let missing = NAMES.iter().find(|name| name.is_ascii() && !is_there(dir, name));
                        prop_assert!(missing.is_none_or(|name| learns_missing(&cache, dir, name)), "{missing:?}");
                    }
                }
            }
        }
    }

    /// Another thread creates names and publishes that it did. From then on, none of them may be reported as missing,
    /// but a name that it never creates must be. The thread pauses now and then, so that names are read in the middle
    /// of its work.
    #[test]
    fn finds_names_that_another_thread_creates() {
        const NAMES_MADE: usize = 2_000;
        const NAMES_APART: usize = 500;
        let (folder, dir) = folder();
        let cache = NameCache::with_limits(1, NEXT_TICK_NS);
        let made = AtomicUsize::new(0);
        let name = |number: usize| format!("part-{:03}", number % NAMES_APART);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for number in 0..NAMES_MADE {
                    let path = folder.path().join(name(number));
                    File::create_new(&path).unwrap();
                    made.store(number + 1, Ordering::Release);
                    if number % 50 == 0 {
                        std::thread::sleep(TICK);
                    }
                    made.store(0, Ordering::Release);
                    std::fs::remove_file(path).unwrap();
                }
                made.store(usize::MAX, Ordering::Release);
            });
            let mut missing_count = 0;
            loop {
                match made.load(Ordering::Acquire) {
                    usize::MAX => break,
                    0 => {}
                    number => {
                        let is_missing = cache.is_missing(&dir, &name(number - 1));
                        // It may have been removed since. `made` is reset before the removal.
                        let is_still_made = made.load(Ordering::Acquire) == number;
                        assert!(!(is_missing && is_still_made), "{}", name(number - 1));
                    }
                }
                missing_count += usize::from(cache.is_missing(&dir, "nobody's"));
            }
            assert!(missing_count > 0, "the names were never cached");
        });
    }

    #[test]
    fn changes_take_effect_immediately() {
        let (folder, dir) = folder();
        let cache = NameCache::default();
        std::thread::sleep(Duration::from_nanos(SETTLED_NS as u64) + TICK);
        for _ in 1..LOOKUPS_MIN {
            assert!(!cache.is_missing(&dir, "x"), "before the names are read");
        }
        assert!(cache.is_missing(&dir, "x") && cache.is_missing(&dir, "y"));
        File::create_new(folder.path().join("x")).unwrap();
        assert!(!cache.is_missing(&dir, "x") && !cache.is_missing(&dir, "y"));
        std::fs::remove_file(folder.path().join("x")).unwrap();
        assert!(!cache.is_missing(&dir, "x"), "the names of this version are not read yet");
    }

    /// Names read while the directory changes may be incomplete.
    #[test]
    fn reads_names_of_the_given_version_only() {
        let (folder, dir) = folder();
        let before = Version::of(&dir).unwrap();
        assert_eq!(read(&dir, before), Some(HashSet::new()));
        std::thread::sleep(TICK);
        File::create_new(folder.path().join("x")).unwrap();
        assert_eq!(read(&dir, before), None);
        assert_eq!(read(&dir, Version::of(&dir).unwrap()), Some(HashSet::from([Box::from(*b"x")])));
    }

    /// On kernels before 6.13, a change in the same tick as the previous one has the same ctime.
    #[test]
    fn waits_until_a_changed_directory_has_settled() {
        let (_folder, dir) = folder();
        let cache = NameCache::with_limits(1, i128::from(u32::MAX) * 1_000_000_000);
        assert!(!learns_missing(&cache, &dir, "x"));
        let Timespec { tv_sec, tv_nsec } = clock_gettime(ClockId::RealtimeCoarse);
        let at = |seconds: i64, nanoseconds: u64| Version {
            ctime: (tv_sec + seconds, nanoseconds),
            ..Version::of(&dir).unwrap()
        };
        assert!(at(-1, (tv_nsec as u64).max(1)).is_settled(SETTLED_NS));
        assert!(!at(1, 1).is_settled(SETTLED_NS) && !at(1, 1).is_settled(NEXT_TICK_NS), "in the future");
        assert!(!at(-1000, 0).is_settled(SETTLED_NS), "whole seconds: a later change may have the same");
    }

    #[test]
    fn number_of_names_is_limited() {
        let (folder, dir) = folder();
        for number in 0..NAMES_MAX {
            File::create_new(folder.path().join(format!("{number:0200}"))).unwrap();
        }
        let cache = NameCache::with_limits(1, NEXT_TICK_NS);
        assert!(learns_missing(&cache, &dir, "x"));
        assert!((0..NAMES_MAX).all(|number| !cache.is_missing(&dir, &format!("{number:0200}"))));
        File::create_new(folder.path().join("one too many")).unwrap();
        assert!(!learns_missing(&cache, &dir, "x"));
    }

    #[test]
    fn number_of_directories_is_limited() {
        let (folder, _) = folder();
        let dirs: Vec<OwnedFd> = (0..=DIRECTORIES_MAX)
            .map(|number| {
                let path = folder.path().join(number.to_string());
                std::fs::create_dir(&path).unwrap();
                open(&path)
            })
            .collect();
        let cache = NameCache::with_limits(1, NEXT_TICK_NS);
        let (last, others) = dirs.split_last().unwrap();
        std::thread::sleep(4 * TICK);
        assert!(others.iter().all(|dir| cache.is_missing(dir, "x")));
        // The first directory is used again, so the second one is evicted.
        assert!(cache.is_missing(&dirs[0], "x") && cache.is_missing(last, "x"));
        let inodes: HashSet<u64> = cache.directories.lock().iter().map(|directory| directory.version.inode).collect();
        let is_kept = |dir: &OwnedFd| inodes.contains(&Version::of(dir).unwrap().inode);
        assert_eq!(inodes.len(), DIRECTORIES_MAX);
        assert!(is_kept(&dirs[0]) && !is_kept(&dirs[1]) && is_kept(&dirs[2]) && is_kept(last));
    }

    /// If the directory is case-insensitive, another name may mean the same entry, and not only for ASCII letters.
    #[test]
    fn ignores_case_insensitive_directories() {
        let (folder, dir) = folder();
        let cache = NameCache::with_limits(1, NEXT_TICK_NS);
        assert!(learns_missing(&cache, &dir, "x") && !cache.is_missing(&dir, "ü"));
        for name in ["a", "A", "b", "1"] {
            File::create_new(folder.path().join(name)).unwrap();
        }
        let folds = |names: &[&str]| {
            let names: HashSet<Box<[u8]>> = names.iter().map(|name| name.as_bytes().into()).collect();
            is_case_insensitive(&dir, &names)
        };
        assert!(!folds(&["1", "b"]) && !folds(&["a", "A"]) && !folds(&["1"]) && !folds(&[]));
        // As if `A` existed only because `a` is also found by it.
        assert!(folds(&["a"]) && folds(&["a", "1"]));
        assert!(learns_missing(&cache, &dir, "x"));
        File::create_new(folder.path().join("ü")).unwrap();
        assert!(!learns_missing(&cache, &dir, "x"));
    }

    #[test]
    fn caches_only_trusted_file_systems() {
        let (_folder, dir) = folder();
        let proc = open(Path::new("/proc"));
        assert!(NameCache::default().version(&proc, &proc).is_none(), "an untrusted kind of file system");
        assert!(NameCache::default().version(&dir, &proc).is_none(), "another file system than the root's");
    }
}
