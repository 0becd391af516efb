//! The sync interval of a mount, observed by counting requests to its under-store.

use crate::rig::{Rig, store_path};
use citius_understore::{Condition, FileId, MountSpec, UnderStore};
use std::sync::Arc;

struct MountedStore {
    rig: Rig,
    store: Arc<dyn UnderStore>,
}

impl MountedStore {
    /// An in-memory under-store with one file, mounted at `/m`.
    fn new(name: &str, interval: i64) -> Self {
        let rig = Rig::new();
        let uri = format!("memory://sync-{name}");
        let store = citius_testbed::open(&MountSpec::new(&uri)).unwrap();
        let mounted = Self { rig, store };
        mounted.put("a", 1, b"first");
        mounted.rig.client().mount("/m", &uri, Some(interval)).unwrap();
        mounted
    }

    fn put(&self, path: &str, id: u8, content: &'static [u8]) {
        self.rig.runtime.as_ref().unwrap().block_on(async {
            let mut staged = self.store.stage(&store_path(path), FileId([id; 16]), None).await.unwrap();
            staged.write(content.into()).await.unwrap();
            staged.seal().await.unwrap();
            staged.publish(&Condition::Any).await.unwrap();
        });
    }

    fn requests(&self) -> u64 {
        self.store.traffic().totals().requests()
    }
}

#[test]
fn interval_minus_one_caches_for_ever() {
    let store = MountedStore::new("for-ever", -1);
    let mut client = store.rig.client();
    let first = client.stat("/m/a").unwrap();
    let requests = store.requests();
    store.put("a", 2, b"second one");
    let of_put = store.requests() - requests;
    assert_eq!(client.stat("/m/a").unwrap(), first, "cached for ever");
    assert_eq!(client.open("/m/a").unwrap().info, first);
    assert_eq!(store.requests(), requests + of_put, "the store gets no request");
    // A missing path is cached too, until it is created through Citius.
    assert!(!client.exists("/m/d") && !client.exists("/m/d"));
    assert_eq!(store.requests(), requests + of_put + 1);
    client.mkdir("/m/d", false).unwrap();
    assert!(client.exists("/m/d"));
    client.delete("/m/d", false).unwrap();
    assert!(!client.exists("/m/d"));
    client.rename("/m/a", "/m/b", false).unwrap();
    assert_eq!((client.exists("/m/a"), client.stat("/m/b").unwrap().length), (false, 10));
}

#[test]
fn interval_zero_caches_nothing() {
    let store = MountedStore::new("never", 0);
    let mut client = store.rig.client();
    let requests = store.requests();
    let first = client.stat("/m/a").unwrap();
    client.stat("/m/a").unwrap();
    assert_eq!(store.requests(), requests + 2);
    store.put("a", 2, b"other");
    let second = client.stat("/m/a").unwrap();
    assert_eq!(second.length, first.length);
    assert_ne!(second.version, first.version);
}

#[test]
fn listing_fills_the_cache_for_later_stats() {
    let store = MountedStore::new("listing", 60_000);
    store.put("b", 2, b"b");
    let mut client = store.rig.client();
    let entries = client.list("/m").unwrap();
    let requests = store.requests();
    for entry in &entries {
        assert_eq!(client.stat(&format!("/m/{}", entry.path)).unwrap().version, entry.version);
    }
    assert_eq!((entries.len(), store.requests()), (2, requests));
}

#[test]
fn cached_metadata_expires_after_the_interval() {
    let store = MountedStore::new("time", 150);
    let mut client = store.rig.client();
    let first = client.stat("/m/a").unwrap();
    store.put("a", 2, b"second");
    crate::rig::eventually("the new version is seen", || client.stat("/m/a").unwrap().version != first.version);
}
