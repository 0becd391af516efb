//! Tests programs that keep more files open for writing than fit into a worker's memory.

use crate::bucket::Prefix;
use crate::support::{Process, files_below, noise, poll, put};
use citius_client::{Client, Config, CreateOptions, Error, Local, Status, WriteType, Writer};
use std::path::PathBuf;
use tempfile::TempDir;

const MIB: usize = 1 << 20;

fn start(memory: &str) -> (Process, TempDir) {
    let data = tempfile::tempdir().unwrap();
    let mount = format!("--mount=/data={}", data.path().display());
    (Process::start(&["local", "--listen", "127.0.0.1:0", "--memory", memory, "--shards", "2", &mount]), data)
}

/// Creates a file, and leaves it open after its first bytes.
fn open(client: &Client, path: &str, write_type: WriteType, bytes: &[u8]) -> Result<Writer, Error> {
    let mut writer = client.create(path, CreateOptions { write_type, ..CreateOptions::default() })?;
    writer.append(bytes).map(|()| writer)
}

fn spill_dir(local: &Process) -> PathBuf {
    let journals = std::fs::read_dir(local.home.join("journal")).unwrap();
    journals.map(|entry| entry.unwrap().path()).next().unwrap().with_extension("spill")
}

fn wait_for_no_spilled_blocks(local: &Process) {
    poll("spilled blocks are removed", || match files_below(&spill_dir(local)).len() {
        0 => Ok(()),
        count => Err(count.to_string()),
    });
}

/// Regression: opening the hundredth file stalled all writers for 300 s, and each open file used a file descriptor in
/// the client.
#[test]
fn many_open_files_finish_in_256_mib_and_delay_no_other_writer() {
    const FILES: usize = if option_env!("CITIUS_FULL_SIZE").is_some() { 2000 } else { 400 };
    let (local, data) = start("256MiB");
    let bytes = noise(MIB + FILES, 1);
    let client = local.client();
    let content = |number: usize| &bytes[number..][..MIB];
    let create = |number| open(&client, &format!("/data/{number}"), WriteType::default(), content(number)).unwrap();
    let mut writers: Vec<_> = (0..FILES).map(create).collect();
    assert!(client.stats().connects < 200 && client.stats().mapped_write_bytes == 0, "{:?}", client.stats());
    open(&local.client(), "/data/other", WriteType::default(), &vec![1; 70 * MIB]).unwrap().close().unwrap();
    std::thread::scope(|scope| {
        while !writers.is_empty() {
            let part = writers.split_off(writers.len() - FILES / 8);
            scope.spawn(|| part.into_iter().for_each(|writer| drop(writer.close().unwrap())));
        }
    });
    for number in 0..FILES {
        assert!(std::fs::read(data.path().join(number.to_string())).unwrap() == content(number), "{number}");
    }
    wait_for_no_spilled_blocks(&local);
}

/// One thread writes to all files in turn, so their blocks keep growing after the worker has spilled them to disk.
#[test]
fn spilled_blocks_grow_and_finish_with_every_write_type_in_a_bucket() {
    let (local, _data) = start("32MiB");
    let bucket = Prefix::new("spill");
    bucket.mount_through(bucket.endpoint(), &local, "/bucket", &[]);
    let client = local.client_with(Config { local: Local::Never, ..Config::default() });
    let bytes = noise(10 * MIB, 2);
    let content = |number: usize| &bytes[number..][..9 * MIB + 1];
    let types = [WriteType::Through, WriteType::CacheThrough, WriteType::AsyncThrough].repeat(2);
    let create = |(number, write_type)| open(&client, &format!("/bucket/{number}"), write_type, &[]).unwrap();
    let mut writers: Vec<_> = types.into_iter().chain([WriteType::MustCache]).enumerate().map(create).collect();
    for piece in 0..10 {
        for (number, writer) in writers.iter_mut().enumerate() {
            writer.append(content(number).chunks(MIB).nth(piece).unwrap()).unwrap();
        }
    }
    assert!(!files_below(&spill_dir(&local)).is_empty());
    writers.into_iter().for_each(|writer| drop(writer.close().unwrap()));
    local.run(&["persist", "/bucket"]);
    assert!((0..7).all(|number| bucket.get(&number.to_string()).unwrap() == content(number)));
    wait_for_no_spilled_blocks(&local);
}

#[test]
fn a_file_that_is_dropped_damaged_or_too_large_fails_alone() {
    let (local, _data) = start("16MiB");
    let bytes = noise(MIB, 3);
    let client = local.client();
    let create = |number| open(&client, &format!("/data/{number}"), WriteType::MustCache, &bytes).unwrap();
    let mut writers: Vec<_> = (0..80).map(create).collect();
    // The last writers share a connection, so dropping one must not disturb the next.
    drop(writers.pop());
    writers.pop().unwrap().close().unwrap();
    assert!(local.run(&["cat", "/data/78"]) == bytes);

    let spilled = files_below(&spill_dir(&local)).into_iter();
    let oldest = spilled.min_by_key(|path| path.file_name().unwrap().to_str().unwrap().parse::<u64>().unwrap());
    put(oldest.unwrap(), &noise(MIB, 4));
    let errors: Vec<_> = writers.into_iter().filter_map(|writer| writer.close().err()).collect();
    let (damaged, full): (Vec<_>, Vec<_>) = errors.iter().partition(|error| error.status() == Status::Corrupt);
    assert!(damaged.len() == 1 && full.len() > 50, "{errors:?}");
    assert!(full.iter().all(|error| error.to_string().contains("hold unpersisted files")), "{full:?}");
    wait_for_no_spilled_blocks(&local);
}

#[test]
fn without_a_disk_the_file_that_does_not_fit_fails_with_the_reason() {
    let (local, _data) = start("16MiB");
    put(spill_dir(&local), b"no folder");
    let client = local.client();
    let _idle = open(&client, "/data/idle", WriteType::default(), &vec![1; 16 * MIB]).unwrap();
    poll("the worker has it", || match client.cluster().unwrap().workers[0].counters.written_bytes as usize / MIB {
        16 => Ok(()),
        mib => Err(mib.to_string()),
    });
    let error = open(&client, "/data/late", WriteType::default(), b"x").and_then(Writer::close).unwrap_err();
    assert!(error.status() == Status::NoSpace && error.to_string().contains("16 MiB are being written"), "{error}");
}
