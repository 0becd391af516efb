//! Tests which reads are mapped and which are copied, and reads of files that change.

use crate::server::{MIB, Server, content, pattern};
use bytes::Bytes;
use citius_client::{Config, Local, ReadType};
use citius_object_store::CitiusStore;
use futures::TryStreamExt as _;
use object_store::path::Path;
use object_store::{Error, GetOptions, ObjectStore as _, ObjectStoreExt as _};

async fn chunks(store: &CitiusStore, location: &Path) -> Vec<Bytes> {
    store.get(location).await.unwrap().into_stream().try_collect().await.unwrap()
}

#[tokio::test]
async fn large_ranges_of_a_cached_block_are_its_memory() {
    let server = Server::start();
    let store = server.store().await;
    let data = pattern(8 * MIB);
    let location = server.put_cold("file", &data, 8 * MIB);
    store.client().open("/data/file").await.unwrap().load().await.unwrap();

    let first = store.get_range(&location, 0..MIB).await.unwrap();
    let ranges = [3 * MIB..4 * MIB, 10..20, 5..5, 7 * MIB..9 * MIB];
    let parts = store.get_ranges(&location, &ranges).await.unwrap();
    let whole = content(&store, "file").await;
    let stats = store.client().stats();
    assert_eq!((stats.maps, stats.inline_reads, stats.tcp_reads), (1, 0, 0));
    let offset_of = |part: &Bytes| part.as_ptr().addr().wrapping_sub(whole.as_ptr().addr()) as u64;
    assert_eq!([&first, &parts[0], &parts[3]].map(offset_of), [0, 3 * MIB, 7 * MIB]);
    assert!(offset_of(&parts[1]) >= 8 * MIB, "a few bytes must not hold a block");

    store.delete(&location).await.unwrap();
    drop((store, server));
    assert!(whole == data, "the bytes outlive the file, the client and the worker");
    for (range, part) in ranges.iter().zip(parts) {
        assert!(part == data[range.start as usize..range.end.min(8 * MIB) as usize], "{range:?}");
    }
}

#[tokio::test]
async fn the_footer_of_a_cold_file_does_not_fetch_its_block() {
    let server = Server::start();
    let store = server.store().await;
    let location = server.put_cold("file", b"", 64 * MIB);
    assert_eq!(store.get_range(&location, 63 * MIB..64 * MIB).await.unwrap().len() as u64, MIB);
    store.get_ranges(&location, &[0..MIB, 9 * MIB..9 * MIB + 8]).await.unwrap();
    assert_eq!(store.client().stats().maps, 0);
    let resident = store.client().open("/data/file").await.unwrap().resident().await.unwrap();
    assert!(resident[0].block.cached_bytes <= 16 * MIB, "{resident:?}");
}

#[tokio::test]
async fn a_large_get_streams_blocks_or_bounded_copies() {
    let server = Server::start();
    let data = pattern(66 * MIB);
    let location = server.put_cold("file", &data, 66 * MIB);
    let copies = vec![8, 8, 8, 8, 8, 8, 8, 8, 2];
    for (config, maps, lengths_mib) in [
        (Config { read_type: Some(ReadType::NoCache), ..Config::default() }, 0, copies.clone()),
        (Config::default(), 2, vec![64, 2]),
        (Config { local: Local::Never, ..Config::default() }, 0, copies),
    ] {
        let store = server.store_with(config).await;
        let chunks = chunks(&store, &location).await;
        assert_eq!(chunks.iter().map(|chunk| chunk.len() as u64 / MIB).collect::<Vec<_>>(), lengths_mib);
        assert!(chunks.concat() == data);
        assert_eq!(store.client().stats().maps, maps);
        let across = store.get_ranges(&location, &[63 * MIB..65 * MIB, 0..1]).await.unwrap();
        assert!(across[0] == data[63 << 20..65 << 20]);
    }
}

#[tokio::test]
async fn a_reader_that_keeps_more_than_the_worker_has_gets_copies() {
    let server = Server::start();
    let store = server.store().await;
    let location = server.put_cold("file", b"", 320 * MIB);
    let chunks = chunks(&store, &location).await;
    assert_eq!(chunks.iter().map(|chunk| chunk.len() as u64).sum::<u64>(), 320 * MIB);
    assert!((1..5).contains(&store.client().stats().maps));
}

#[tokio::test]
async fn a_stream_never_mixes_versions() {
    let server = Server::start();
    let store = server.store_with(Config { read_type: Some(ReadType::NoCache), ..Config::default() }).await;
    let small = server.put_cold("small", b"old", 3);
    let large = server.put_cold("large", b"", 9 * MIB);
    let gets = (store.get(&small).await.unwrap(), store.get(&large).await.unwrap());
    store.put(&small, "new".into()).await.unwrap();
    store.put(&large, pattern(9 * MIB).into()).await.unwrap();
    assert_eq!(gets.0.bytes().await.unwrap(), "old");
    let error = gets.1.bytes().await.map(drop).unwrap_err();
    assert!(matches!(error, Error::Precondition { .. }), "{error}");
}

#[test]
fn refuses_bad_ranges_and_versions_without_tokio() {
    let server = Server::start();
    futures::executor::block_on(async {
        let store = server.store().await;
        let location = Path::from("file");
        store.put(&location, "abc".into()).await.unwrap();
        assert_eq!(store.get_ranges(&location, &[0..1, 1..u64::MAX]).await.unwrap(), ["a", "bc"]);
        for (start, end) in [(3, 4), (2, 1)] {
            let error = store.get_ranges(&location, &[0..1, start..end]).await.unwrap_err();
            assert!(matches!(error, Error::Generic { .. }), "{error}");
        }
        let error = store.get_opts(&location, GetOptions::new().with_version(Some("1"))).await.unwrap_err();
        assert!(matches!(error, Error::NotSupported { .. }), "{error}");
    });
}
