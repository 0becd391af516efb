//! The attributes in a bucket: their eviction from the log, and what a refusal or an outage of the bucket does.

use crate::client::{Client, status};
use crate::rig::{Rig, eventually};
use citius_control::MasterConfig;
use citius_testbed::{Bucket, Request, RequestFault};
use citius_understore::{ATTRIBUTES_TREE, Backend, FOLDERS, Registry};
use citius_wire::{Attributes, Operation, Status};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

/// By URI, because the tests may share a process.
static BUCKETS: Mutex<BTreeMap<String, Bucket>> = Mutex::new(BTreeMap::new());
const BACKENDS: &[Backend] = &[Backend::new(&["bucket"], |spec| Ok(BUCKETS.lock().unwrap()[&spec.uri].mount("")))];

fn with_buckets(config: &mut MasterConfig) {
    config.under_stores = Registry::new(&[FOLDERS, BACKENDS]);
}

fn mount(client: &mut Client, name: &str, bucket: &Bucket) {
    let uri = format!("bucket://{name}");
    BUCKETS.lock().unwrap().insert(uri.clone(), bucket.clone());
    client.mount("/b", &uri, None).unwrap();
}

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
        config.cache_entries_max = 20;
    };
    let mut rig = Rig::with(small);
    let mut client = rig.client();
    mount(&mut client, "evicted", &bucket);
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

/// The bucket refuses all requests when a new leader begins, whose log lacks the mode that another cluster has set.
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
    mount(&mut client, "refusing", &bucket);
    client.mount("/b/inner", folder.path().to_str().unwrap(), None).unwrap();
    rig.stop();

    let other = Rig::with(with_buckets);
    mount(&mut other.client(), "refusing", &bucket);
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
