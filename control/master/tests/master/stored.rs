//! Tests attributes that are stored in a bucket: their eviction from the replicated state, and the behavior when the
//! bucket denies requests or is down.

use crate::client::{Client, status};
use crate::rig::{Rig, eventually, mount_bucket, with_buckets};
use citius_control::MasterConfig;
use citius_testbed::{Bucket, Request, RequestFault};
use citius_understore::ATTRIBUTES_TREE;
use citius_wire::{Attributes, ExtendedChange, Operation, Status, Time};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

fn chmod(path: &str, mode: u32) -> Operation {
    Operation::SetAttributes {
        path: path.to_owned(),
        attributes: Attributes { mode: Some(mode), ..Attributes::default() }.into(),
    }
}

fn mode_of(client: &mut Client, path: &str) -> Option<u32> {
    client.stat(path).unwrap().attributes?.mode
}

fn attribute_objects(bucket: &Bucket) -> usize {
    bucket.all_keys().iter().filter(|key| key.starts_with(ATTRIBUTES_TREE)).count()
}

#[test]
fn evicted_modes_come_back_for_a_stat_a_listing_and_a_rename() {
    const DIRECTORIES: usize = 40;
    let reads = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&reads);
    let bucket = Bucket::with_faults(move |request, key| {
        counter.fetch_add(usize::from(request == Request::Get && key.starts_with(ATTRIBUTES_TREE)), Relaxed);
        RequestFault::None
    });
    let files: Vec<_> =
        (0..DIRECTORIES).flat_map(|directory| (0..25).map(move |file| format!("d{directory}/f{file}"))).collect();
    files.iter().for_each(|key| bucket.put_object(key, "secret"));
    let small = |config: &mut MasterConfig| {
        with_buckets(config);
        config.cache_bytes_max = 20 * 512;
    };
    let mut rig = Rig::with(small);
    let mut client = rig.client();
    mount_bucket(&mut client, "evicted", &bucket);
    assert!(
        client.batch(files.iter().map(|key| chmod(&format!("/b/{key}"), 0o600)).collect()).iter().all(Result::is_ok)
    );
    eventually("all are stored", || attribute_objects(&bucket) == DIRECTORIES);
    eventually("all are evicted", || rig.master().described_paths() == 0);

    assert_eq!(mode_of(&mut client, "/b/d0/f0"), Some(0o600));
    assert!(client.list("/b/d1").unwrap().iter().all(|info| info.attributes.as_ref().unwrap().mode == Some(0o600)));
    assert_eq!(reads.load(Relaxed), 2);
    client.rename("/b/d2", "/b/moved", false).unwrap();
    client.done(chmod("/b/d3/f0", 0o640)).unwrap();
    rig.crash();
    rig.start(small);
    let mut client = rig.client_as(2);
    let modes = ["moved/f0", "d3/f0", "d3/f1", "d4/f0"].map(|key| mode_of(&mut client, &format!("/b/{key}")));
    assert_eq!(modes, [0o600, 0o640, 0o600, 0o600].map(Some));
}

/// The environment variable `CITIUS_ATTRIBUTED_FILES` sets the number of files. Below 100,000, the metadata cache is
/// shrunk to force evictions.
#[test]
fn the_log_keeps_a_bounded_number_of_paths_however_many_have_attributes() {
    const DIRECTORY_FILES: usize = 500;
    let files = std::env::var("CITIUS_ATTRIBUTED_FILES").map_or(6000, |count| count.parse().unwrap());
    let paths_max = if files < 100_000 { 1000 } else { 1 << 16 };
    let key = |number: usize| format!("d{}/file-{number}", number / DIRECTORY_FILES);
    let bucket = Bucket::default();
    (0..files).for_each(|number| bucket.put_object(&key(number), ""));
    let before_bytes = resident_bytes();
    let rig = Rig::with(|config| {
        with_buckets(config);
        if files < 100_000 {
            config.cache_bytes_max = paths_max * 512;
            config.snapshot_log_bytes = Some(1 << 20);
        }
    });
    let mut client = rig.client();
    mount_bucket(&mut client, "many", &bucket);
    let attributes =
        |number| Attributes { modified: Some(Time::from_ns(number as u64)), ..Attributes::of_mode(Some(0o750)) };
    let set = |number| Operation::SetAttributes {
        path: format!("/b/{}", key(number)),
        attributes: attributes(number).into(),
    };
    let mut most_paths = 0;
    for first in (0..files).step_by(DIRECTORY_FILES) {
        assert!(client.batch((first..files.min(first + DIRECTORY_FILES)).map(set).collect()).iter().all(Result::is_ok));
        most_paths = most_paths.max(rig.master().described_paths());
    }
    eventually("all are stored", || bucket.object(&attribute_key(files.div_ceil(DIRECTORY_FILES) - 1)).is_some());
    eventually("most are evicted", || rig.master().described_paths() <= paths_max);
    let snapshot_bytes = next_snapshot_bytes(&rig, &mut client);
    assert!(snapshot_bytes < 400_000 + 200 * paths_max, "{snapshot_bytes}");
    let stored =
        (0..files.div_ceil(DIRECTORY_FILES)).map(|directory| bucket.object(&attribute_key(directory)).unwrap().len());
    let stored_bytes: usize = stored.sum();
    let grown_bytes = resident_bytes() - before_bytes;
    println!(
        "at most {most_paths} paths; snapshot of {snapshot_bytes} bytes; grown by {grown_bytes} bytes, {stored_bytes} in the bucket"
    );
    for number in (0..files).step_by(files / 10 + 1) {
        assert_eq!(client.stat(&format!("/b/{}", key(number))).unwrap().attributes, Some(attributes(number).into()));
    }
}

fn attribute_key(directory: usize) -> String {
    format!("{ATTRIBUTES_TREE}/d{directory}/{ATTRIBUTES_TREE}")
}

/// Returns the peak resident memory of this process.
fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let kib = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse().ok());
    kib.map(|kib: usize| kib << 10).unwrap()
}

/// Fills the log until a new snapshot has been taken from start to end, and returns its size. A snapshot that is
/// already running does not count.
fn next_snapshot_bytes(rig: &Rig, client: &mut Client) -> usize {
    let snapshots = || -> BTreeMap<_, _> {
        let files = std::fs::read_dir(rig.home.path().join("raft/snapshots")).unwrap().flatten();
        let complete = files.filter(|file| file.path().extension().is_none_or(|end| end != "tmp"));
        complete.filter_map(|file| Some((file.file_name(), file.metadata().ok()?.len() as usize))).collect()
    };
    let filler = ExtendedChange { path: "/".to_owned(), name: "user.filler".to_owned(), value: Some(vec![0; 60_000]) };
    let mut seen = Vec::new();
    while seen.len() < 3 {
        client.done(Operation::SetExtendedAttribute(filler.clone().into())).unwrap();
        let now = snapshots();
        if now.len() == 1 && seen.last().is_none_or(|last: &BTreeMap<_, _>| !last.keys().eq(now.keys())) {
            seen.push(now);
        }
    }
    seen[2].values().sum()
}

/// Another cluster has stored a file's mode in the bucket. A new leader cannot load that mode, because the bucket
/// refuses all requests. The file must be unavailable meanwhile, but a mount nested in the bucket's path must still
/// work.
#[test]
fn a_bucket_that_refuses_closes_its_files_but_not_the_mounts_below_it() {
    let is_refusing = Arc::new(AtomicBool::new(false));
    let refuses = Arc::clone(&is_refusing);
    let bucket =
        Bucket::with_faults(move |_, _| if refuses.load(Relaxed) { RequestFault::Expired } else { RequestFault::None });
    bucket.put_object("d/f", "secret");
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("f"), "x").unwrap();
    let mut rig = Rig::with(with_buckets);
    let mut client = rig.client();
    mount_bucket(&mut client, "refusing", &bucket);
    client.mount("/b/inner", folder.path().to_str().unwrap(), None).unwrap();
    rig.stop();

    let other = Rig::with(with_buckets);
    mount_bucket(&mut other.client(), "refusing", &bucket);
    other.client().done(chmod("/b/d/f", 0o600)).unwrap();
    eventually("the mode is stored", || attribute_objects(&bucket) == 1);

    is_refusing.store(true, Relaxed);
    rig.start(with_buckets);
    let mut client = rig.client_as(2);
    assert_eq!(status(client.stat("/b/d/f")), Status::Unavailable);
    assert_eq!(client.names("/b/inner"), ["f"]);
    is_refusing.store(false, Relaxed);
    eventually("the bucket is back", || client.stat("/b/d/f").is_ok());
    assert_eq!(mode_of(&mut client, "/b/d/f"), Some(0o600));
}
