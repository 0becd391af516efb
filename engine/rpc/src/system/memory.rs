//! The memory that this process may use, from which all default sizes follow.
//!
//! The files of control groups are described in cgroups(7), and those of mounts in `proc_pid_mountinfo(5)`.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// No single cache or pool of buffers takes more than this fraction of the memory by default.
const BUDGET_DIVISOR: u64 = 8;

/// One version of control groups.
struct Hierarchy {
    /// Its controller in `/proc/self/cgroup`, and among the options of its mounts. Version 2 names none.
    controller: &'static str,
    file_system: &'static str,
    usual_mount: &'static str,
    limit_file: &'static str,
}

const HIERARCHIES: [Hierarchy; 2] = [
    Hierarchy {
        controller: "memory",
        file_system: "cgroup",
        usual_mount: "/sys/fs/cgroup/memory",
        limit_file: "memory.limit_in_bytes",
    },
    Hierarchy { controller: "", file_system: "cgroup2", usual_mount: "/sys/fs/cgroup", limit_file: "memory.max" },
];

/// Bytes of memory in this machine.
pub fn installed_memory() -> u64 {
    let system = rustix::system::sysinfo();
    system.totalram.saturating_mul(u64::from(system.mem_unit))
}

/// Bytes of memory that this process may use: those of the machine, or the lowest limit of its control group and of the
/// groups above that. It is read once.
pub fn usable_memory() -> u64 {
    // A lock could be held at a fork.
    static KNOWN: AtomicU64 = AtomicU64::new(0);
    if KNOWN.load(Relaxed) == 0 {
        let read = |file: &Path| Some(String::from_utf8_lossy(&std::fs::read(file).ok()?).into_owned());
        KNOWN.store(installed_memory().min(lowest_limit(read)), Relaxed);
    }
    KNOWN.load(Relaxed)
}

/// The size of a cache or a pool of buffers: `bytes_max`, but at most an eighth of [`usable_memory`].
pub fn memory_budget(bytes_max: usize) -> usize {
    (usable_memory() / BUDGET_DIVISOR).min(bytes_max as u64) as usize
}

fn lowest_limit(read: impl Fn(&Path) -> Option<String>) -> u64 {
    let [groups, mounts] =
        ["/proc/self/cgroup", "/proc/self/mountinfo"].map(|file| read(Path::new(file)).unwrap_or_default());
    let mut lowest = u64::MAX;
    for hierarchy in &HIERARCHIES {
        for folder in hierarchy.folders(&groups, &mounts) {
            let own = read(&folder.join(hierarchy.limit_file));
            // Version 1 also tells the limit of groups above the container, which are not mounted.
            let statistics = read(&folder.join("memory.stat")).unwrap_or_default();
            let inherited = statistics.lines().find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
            let limits = [own.as_deref(), inherited].into_iter().filter_map(|text| text?.trim().parse().ok());
            lowest = limits.fold(lowest, u64::min);
        }
    }
    lowest
}

impl Hierarchy {
    /// The folders that may show this process's group, and those above it.
    fn folders(&self, groups: &str, mounts: &str) -> Vec<PathBuf> {
        let own = groups.lines().find_map(|line| {
            let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
            self.is_among(controllers).then_some(group)
        });
        let own = Path::new(own.unwrap_or("/"));
        let mut folders = Vec::new();
        for (top, mount) in mounts.lines().filter_map(|line| self.mounted(line)).chain([("/", self.usual_mount)]) {
            let groups = own.strip_prefix(top).into_iter().flat_map(Path::ancestors);
            folders.extend(groups.map(|group| Path::new(mount).join(group)));
        }
        folders.sort();
        folders.dedup();
        folders
    }

    /// The topmost group that a line of `mountinfo` shows, and its mount point.
    fn mounted<'a>(&self, line: &'a str) -> Option<(&'a str, &'a str)> {
        let (mount, source) = line.split_once(" - ")?;
        let (file_system, options) = (source.split(' ').next()?, source.rsplit(' ').next()?);
        if file_system != self.file_system || !(self.controller.is_empty() || self.is_among(options)) {
            return None;
        }
        let mut paths = mount.split(' ').skip(3);
        paths.next().zip(paths.next())
    }

    fn is_among(&self, list: &str) -> bool {
        list.split(',').any(|name| name == self.controller)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> u64 {
        let all = [&[("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)], files].concat();
        lowest_limit(|path| all.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned()))
    }

    #[test]
    fn the_lowest_limit_of_nested_groups_counts() {
        let files = [
            ("/sys/fs/cgroup/pod/app/memory.max", "max\n"),
            ("/sys/fs/cgroup/pod/memory.max", "200\n"),
            ("/sys/fs/cgroup/memory.max", "300\n"),
            ("/sys/fs/cgroup/other/memory.max", "100\n"),
        ];
        assert_eq!(limit("1:cpu:/other\n0::/pod/app\n", "", &files), 200);
        assert_eq!(limit("0::/pod/app\n", "", &files[..1]), u64::MAX);
    }

    #[test]
    fn version_1_is_found_where_a_container_mounts_a_part_of_it() {
        let groups = "5:cpu:/\n4:blkio,memory:/docker/1/app\n0::/\n";
        let mounts = "40 36 0:36 /docker/1 /groups rw shared:1 - cgroup cgroup rw,blkio,memory\n";
        let files = [
            ("/groups/memory.limit_in_bytes", "9223372036854771712\n"),
            ("/groups/app/memory.limit_in_bytes", "200\n"),
            ("/groups/memory.stat", "rss 1\nhierarchical_memory_limit 100\n"),
        ];
        assert_eq!([2, 3].map(|count| limit(groups, mounts, &files[..count])), [200, 100]);
    }
}
