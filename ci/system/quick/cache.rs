//! Where the bytes of a file are kept: in mapped memory, in a disk tier, or only in the under-store.

use crate::support::{Process, noise, poll};
use crate::{LENGTHS, local_with_folder, write};
use citius_client::WriteType::{AsyncThrough, CacheThrough, MustCache, Through};
use citius_client::{Config, Local};

#[test]
fn each_write_type_leaves_the_file_where_it_promises() {
    let (local, data) = local_with_folder(&[]);
    let client = local.client();
    for length in LENGTHS {
        for write_type in [CacheThrough, Through, AsyncThrough, MustCache] {
            let name = format!("{write_type:?}-{length}");
            let (path, bytes) = (format!("/data/{name}"), noise(length, 1));
            let is_stored = || std::fs::read(data.path().join(&name)).is_ok_and(|stored| stored == bytes);
            write(&client, &path, &bytes, write_type).unwrap();
            match write_type {
                CacheThrough | Through => assert!(is_stored(), "{name}"),
                AsyncThrough => poll("the upload", || is_stored().then_some(()).ok_or(name.clone())),
                MustCache => assert!(!data.path().join(&name).exists(), "{name}"),
            }
            poll("the cached bytes", || {
                let stat = local.json(&["stat", &path]);
                let expected = if write_type == Through { 0 } else { length };
                (stat["cached_bytes"] == expected).then_some(()).ok_or(stat.to_string())
            });
            assert!(client.read_file(&path).unwrap() == bytes, "{name}");
        }
    }
}

#[test]
fn a_mapped_file_is_read_without_its_worker() {
    let (mut local, _data) = local_with_folder(&[]);
    let bytes = noise(5 << 20, 1);
    write(&local.client(), "/data/f", &bytes, CacheThrough).unwrap();
    let reader = local.client();
    let view = reader.open("/data/f").unwrap().view(0, bytes.len()).unwrap();
    assert_eq!(reader.stats().maps, 1);
    local.kill();
    assert!(*view == bytes[..]);
}

#[test]
fn files_beyond_the_memory_are_read_from_a_disk_tier() {
    const FILES: u64 = 6;
    let disk = tempfile::tempdir().unwrap();
    let tier = format!("--tier=ssd={}/tier:256MiB", disk.path().display());
    let local =
        Process::start(&["local", "--listen=127.0.0.1:0", "--memory=64MiB", "--eviction=lru", "--shards=1", &tier]);
    let client = local.client_with(Config { local: Local::Never, ..Config::default() });
    let content = |number| noise(16 << 20, number);
    for number in 0..FILES {
        write(&client, &format!("/{number}"), &content(number), CacheThrough).unwrap();
    }
    assert!(client.read_file("/0").unwrap() == content(0));
    let counters = poll("the worker has reported the read", || {
        let counters = client.cluster().unwrap().workers[0].counters;
        if counters.disk_hits > 0 { Ok(counters) } else { Err(format!("{counters:?}")) }
    });
    assert_eq!(counters.fetched_bytes, 0);
}
