//! Consistency between readers and writers of one path, and with programs that change the under-store directly.

use crate::support::{Process, files_below, noise, poll, put};
use citius_client::{Client, Config, CreateOptions, File, Local, MountOptions, Status, WriteType};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Large enough for many fetches.
const LENGTH: usize = 12 << 20;
/// Two changes of a file with this interval have different modification times: see control/master/WRITES.md.
const CLOCK_TICK: Duration = Duration::from_millis(20);
/// Access through shared memory and the Unix socket where possible, and through TCP only.
const ACCESS_MODES: [Local; 2] = [Local::Auto, Local::Never];

/// A cluster with a folder mounted at /data.
struct Fixture {
    process: Process,
    data: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        let (process, data) = super::local_with_folder(&[]);
        Self { process, data }
    }

    fn client(&self, local: Local) -> Client {
        self.process.client_with(Config { local, ..Config::default() })
    }

    /// Returns the path of a file in the mounted folder.
    fn stored_path(&self, name: &str) -> PathBuf {
        self.data.path().join(name)
    }

    /// Replaces a file atomically with a new inode, as editors do.
    fn replace(&self, name: &str, bytes: &[u8]) {
        put(self.stored_path(".new"), bytes);
        std::fs::rename(self.stored_path(".new"), self.stored_path(name)).unwrap();
    }

    fn wait_no_temporary_files(&self) {
        poll("the staged files of ended writes are removed", || {
            let left =
                files_below(self.data.path()).into_iter().find(|path| path.to_string_lossy().contains(".citius-"));
            left.map_or(Ok(()), |path| Err(path.display().to_string()))
        });
    }
}

fn overwrite() -> CreateOptions {
    CreateOptions { overwrite: true, ..CreateOptions::default() }
}

fn small_blocks(write_type: WriteType) -> CreateOptions {
    CreateOptions { write_type, block_bytes: 2 << 20, ..CreateOptions::default() }
}

fn read(client: &Client, path: &str) -> Vec<u8> {
    let file = client.open(path).unwrap();
    let mut bytes = vec![0; file.len() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

/// Returns the status of an operation that must fail.
fn error_status<T: std::fmt::Debug>(result: Result<T, citius_client::Error>) -> Status {
    result.unwrap_err().status()
}

/// Reads a file from an offset to its end. All bytes must belong to the old version, unless a read fails with
/// `VersionChanged`.
fn assert_old_or_changed(file: &File, old: &[u8], from: usize) {
    let mut piece = vec![0; 300_000];
    let mut at = from;
    while at < old.len() {
        match file.read_at(&mut piece, at as u64) {
            Ok(count) => {
                assert!(count > 0 && piece[..count] == old[at..at + count], "other bytes at {at}");
                at += count;
            }
            Err(error) => return assert_eq!(error.status(), Status::VersionChanged, "{error:?}"),
        }
    }
}

#[test]
fn path_has_one_writer_at_a_time() {
    let fixture = Fixture::new();
    let first = fixture.client(Local::Auto);
    let second = fixture.client(Local::Never);
    let mut writer = first.create("/data/f", CreateOptions::default()).unwrap();
    writer.append(b"first").unwrap();
    for other in [&first, &second] {
        assert_eq!(error_status(other.create("/data/f", overwrite())), Status::FileBusy);
    }
    writer.close().unwrap();
    assert_eq!(error_status(second.create("/data/f", CreateOptions::default())), Status::AlreadyExists);
    assert_eq!(read(&second, "/data/f"), b"first");
    let mut writer = second.create("/data/f", overwrite()).unwrap();
    writer.append(b"second").unwrap();
    writer.close().unwrap();
    assert_eq!(read(&first, "/data/f"), b"second");
    assert_eq!(error_status(first.create("/data", overwrite())), Status::IsADirectory);
    assert_eq!(error_status(first.create("/data/no/f", overwrite())), Status::NotFound);
}

/// With each write type, a file is invisible in the namespace and in the folder until its writer is closed.
#[test]
fn file_becomes_visible_at_close() {
    let fixture = Fixture::new();
    let client = fixture.client(Local::Auto);
    let bytes = noise(5 << 20, 1);
    for write_type in [WriteType::MustCache, WriteType::CacheThrough, WriteType::Through] {
        let path = format!("/data/{}", write_type.name());
        let mut writer = client.create(&path, small_blocks(write_type)).unwrap();
        writer.append(&bytes).unwrap();
        assert_eq!(error_status(client.stat(&path)), Status::NotFound);
        assert_eq!(error_status(client.open(&path)), Status::NotFound);
        assert!(client.list("/data").unwrap().all(|entry| !path.ends_with(&entry.unwrap().path)));
        let name = &path["/data/".len()..];
        assert!(!fixture.stored_path(name).exists());
        writer.close().unwrap();
        assert_eq!(client.stat(&path).unwrap().length, bytes.len() as u64);
        assert!(read(&client, &path) == bytes);
        assert_eq!(fixture.stored_path(name).exists(), write_type != WriteType::MustCache);
    }
}

/// Regression: after a must-cache file was replaced, readers of the old version got an error that the file is lost and
/// should be deleted.
#[test]
fn replaced_must_cache_file_is_not_reported_as_lost() {
    let fixture = Fixture::new();
    let in_memory = CreateOptions { write_type: WriteType::MustCache, ..overwrite() };
    for local in ACCESS_MODES {
        let client = fixture.client(local);
        let write = |path: &str, bytes: &[u8]| {
            let mut writer = client.create(path, in_memory).unwrap();
            writer.append(bytes).unwrap();
            writer.close().unwrap();
        };
        write("/data/m", b"old");
        let unread = client.open("/data/m").unwrap();
        let known_length = client.open("/data/m").unwrap();
        assert_eq!(known_length.len(), 3);
        // The worker drops the old version when the master reports the change.
        let wait_dropped = |file: &File| {
            poll("the worker has dropped the old version", || {
                let blocks = file.resident().unwrap();
                if blocks.is_empty() { Ok(()) } else { Err(format!("{blocks:?}")) }
            });
        };
        write("/data/m", b"newer");
        wait_dropped(&known_length);
        let mut bytes = [0; 8];
        assert_eq!(unread.read_at(&mut bytes, 0).unwrap(), 5, "{local:?}");
        assert_eq!(&bytes[..5], b"newer");
        assert_eq!(error_status(known_length.read_at(&mut bytes, 0)), Status::VersionChanged, "{local:?}");
        let unread = client.open("/data/m").unwrap();
        let known_length = client.open("/data/m").unwrap();
        assert_eq!(known_length.len(), 5);
        client.delete("/data/m", false).unwrap();
        wait_dropped(&known_length);
        assert_eq!(error_status(unread.read_at(&mut bytes, 0)), Status::NotFound, "{local:?}");
        assert_eq!(error_status(known_length.read_at(&mut bytes, 0)), Status::VersionChanged, "{local:?}");
    }
}

#[test]
fn readers_see_the_old_version_until_close() {
    let fixture = Fixture::new();
    let old = noise(LENGTH, 1);
    let new = noise(LENGTH + 1, 2);
    for (i, local) in ACCESS_MODES.into_iter().enumerate() {
        for (j, is_warm) in [true, false].into_iter().enumerate() {
            let name = format!("f{i}{j}");
            let path = format!("/data/f{i}{j}");
            let reader = fixture.client(local);
            let writer = fixture.client(local);
            put(fixture.stored_path(&name), &old);
            if is_warm {
                assert!(read(&reader, &path) == old);
            }
            let open = reader.open(&path).unwrap();
            let mut first = [0; 100];
            open.read_exact_at(&mut first, 0).unwrap();
            assert!(first == old[..100]);
            let mut file = writer.create(&path, overwrite()).unwrap();
            file.append(&new).unwrap();
            assert!(read(&reader, &path) == old, "before the close");
            file.close().unwrap();
            assert!(read(&reader, &path) == new, "after the close");
            assert_old_or_changed(&open, &old, 0);
        }
    }
}

#[test]
fn delete_aborts_a_write_in_progress() {
    let fixture = Fixture::new();
    let client = fixture.client(Local::Auto);
    for (i, write_type) in [WriteType::CacheThrough, WriteType::Through, WriteType::MustCache].into_iter().enumerate() {
        for (j, length) in [10, 5 << 20].into_iter().enumerate() {
            let name = format!("f{i}{j}");
            let path = format!("/data/f{i}{j}");
            put(fixture.stored_path(&name), b"old");
            let options = CreateOptions { overwrite: true, ..small_blocks(write_type) };
            let mut writer = client.create(&path, options).unwrap();
            writer.append(&noise(length, 3)).unwrap();
            client.delete(&path, false).unwrap();
            assert_eq!(error_status(writer.close()), Status::Aborted, "{} of {length}", write_type.name());
            assert_eq!(error_status(client.stat(&path)), Status::NotFound);
            assert!(!fixture.stored_path(&name).exists());
        }
    }
    fixture.wait_no_temporary_files();
}

/// Regression: the close failed with `NotFound` instead of `Aborted`. The worker found the directory missing before it
/// had asked the master about the write.
#[test]
fn deleting_its_directory_aborts_a_small_write() {
    let fixture = Fixture::new();
    let client = fixture.client(Local::Auto);
    let mut writer = client.create("/data/d/f", CreateOptions { parents: true, ..CreateOptions::default() }).unwrap();
    writer.append(b"x").unwrap();
    client.delete("/data/d", true).unwrap();
    assert_eq!(error_status(writer.close()), Status::Aborted);
}

#[test]
fn rename_aborts_a_write_in_progress() {
    let fixture = Fixture::new();
    let client = fixture.client(Local::Auto);
    for write_type in [WriteType::CacheThrough, WriteType::MustCache] {
        put(fixture.stored_path("other"), b"other");
        put(fixture.stored_path("old"), b"old");
        let options = CreateOptions { overwrite: true, ..small_blocks(write_type) };

        // Renames another file to the path that is being written.
        let mut writer = client.create("/data/target", options).unwrap();
        writer.append(&noise(5 << 20, 4)).unwrap();
        client.rename("/data/other", "/data/target", true).unwrap();
        assert_eq!(error_status(writer.close()), Status::Aborted);
        assert_eq!(read(&client, "/data/target"), b"other");

        // Renames the path that is being written: the previous version moves.
        let mut writer = client.create("/data/old", options).unwrap();
        writer.append(&noise(5 << 20, 5)).unwrap();
        client.rename("/data/old", "/data/moved", true).unwrap();
        assert_eq!(error_status(writer.close()), Status::Aborted);
        assert_eq!(read(&client, "/data/moved"), b"old");
        assert_eq!(error_status(client.stat("/data/old")), Status::NotFound);
        assert_eq!(std::fs::read(fixture.stored_path("moved")).unwrap(), b"old");
        assert_eq!(std::fs::read(fixture.stored_path("target")).unwrap(), b"other");
    }
    fixture.wait_no_temporary_files();
}

#[test]
fn rename_does_not_interrupt_readers() {
    let fixture = Fixture::new();
    let bytes = noise(LENGTH, 6);
    for (i, local) in ACCESS_MODES.into_iter().enumerate() {
        let client = fixture.client(local);
        let from = format!("/data/from{i}");
        let to = format!("/data/to{i}");
        put(fixture.stored_path(&format!("from{i}")), &bytes);
        let open = client.open(&from).unwrap();
        open.read_exact_at(&mut [0; 4096], 1 << 20).unwrap();
        client.rename(&from, &to, false).unwrap();
        assert_old_or_changed(&open, &bytes, 0);
        assert!(read(&client, &to) == bytes);
        assert_eq!(error_status(client.open(&from)), Status::NotFound);

        // A must-cache file is renamed only in the log.
        let mut writer = client.create(&from, small_blocks(WriteType::MustCache)).unwrap();
        writer.append(&bytes).unwrap();
        writer.close().unwrap();
        let open = client.open(&from).unwrap();
        open.read_exact_at(&mut [0; 4096], 0).unwrap();
        client.rename(&from, &to, true).unwrap();
        let mut again = vec![0; LENGTH];
        open.read_exact_at(&mut again, 0).unwrap();
        assert!(again == bytes && read(&client, &to) == bytes);
        assert_eq!(error_status(client.open(&from)), Status::NotFound);
        // The older version in the folder must not reappear.
        client.delete(&to, false).unwrap();
        assert_eq!(error_status(client.open(&to)), Status::NotFound);
    }
}

#[test]
fn external_change_is_never_mixed_with_the_old_version() {
    let fixture = Fixture::new();
    let old = noise(LENGTH, 7);
    let new = noise(LENGTH, 8);
    for (i, local) in ACCESS_MODES.into_iter().enumerate() {
        for (j, in_place) in [false, true].into_iter().enumerate() {
            let name = format!("f{i}{j}");
            let path = format!("/data/f{i}{j}");
            put(fixture.stored_path(&name), &old);
            let client = fixture.client(local);
            let started = client.open(&path).unwrap();
            let unread = client.open(&path).unwrap();
            started.read_exact_at(&mut [0; 5000], 0).unwrap();
            std::thread::sleep(CLOCK_TICK);
            if in_place {
                let file = std::fs::File::options().write(true).open(fixture.stored_path(&name)).unwrap();
                file.write_all_at(&new, 0).unwrap();
            } else {
                fixture.replace(&name, &new);
            }
            // This handle has returned bytes of the old version, so it must not return others.
            assert_old_or_changed(&started, &old, 0);
            // This handle has not returned any bytes, and switches to the new version.
            let mut bytes = vec![0; LENGTH];
            unread.read_exact_at(&mut bytes, 0).unwrap();
            assert!(bytes == new || (bytes == old && !in_place), "an unread handle returned other bytes");
            assert!(read(&client, &path) == new);
        }
    }
}

/// Readers open a file and read it in pieces in a loop, while it is replaced continuously.
#[test]
fn continuously_replaced_file_is_read_completely_or_fails() {
    const VERSIONS: usize = 3;
    const ROUNDS: usize = 60;
    const LENGTH: usize = 3 << 20;
    let fixture = Fixture::new();
    let versions: Vec<Vec<u8>> = (0..VERSIONS as u64).map(|seed| noise(LENGTH, 20 + seed)).collect();
    fixture.replace("f", &versions[0]);
    let is_over = AtomicBool::new(false);
    let completed: u64 = std::thread::scope(|scope| {
        let readers = ACCESS_MODES.map(|local| {
            let fixture = &fixture;
            let versions = &versions;
            let is_over = &is_over;
            scope.spawn(move || {
                let client = fixture.client(local);
                let mut bytes = vec![0; LENGTH];
                let mut completed = 0;
                // On a slow machine, only the last version stays long enough to be read.
                let mut reads_left = 100;
                while reads_left > 0 && (completed == 0 || !is_over.load(Ordering::Acquire)) {
                    reads_left -= u32::from(is_over.load(Ordering::Acquire));
                    let file = client.open("/data/f").unwrap();
                    let pieces = bytes.chunks_mut(200_000).enumerate();
                    let read = pieces.map(|(i, piece)| file.read_exact_at(piece, i as u64 * 200_000));
                    match read.collect::<Result<Vec<()>, _>>() {
                        Ok(_) => {
                            assert!(versions.contains(&bytes), "a mixture of versions");
                            completed += 1;
                        }
                        Err(error) => assert_eq!(error.status(), Status::VersionChanged, "{error:?}"),
                    }
                }
                completed
            })
        });
        for round in 0..ROUNDS {
            fixture.replace("f", &versions[round % VERSIONS]);
            std::thread::sleep(Duration::from_millis(15));
        }
        is_over.store(true, Ordering::Release);
        readers.into_iter().map(|reader| reader.join().unwrap()).sum()
    });
    assert!(completed > 0, "no reader ever read a complete version");
}

#[test]
fn external_change_during_a_write_is_a_conflict() {
    let fixture = Fixture::new();
    let client = fixture.client(Local::Auto);
    for (name, length) in [("short", 10), ("long", 5 << 20)] {
        let path = format!("/data/{name}");
        put(fixture.stored_path(name), b"old");
        let options = CreateOptions { overwrite: true, ..small_blocks(WriteType::CacheThrough) };
        let mut writer = client.create(&path, options).unwrap();
        writer.append(&noise(length, 9)).unwrap();
        fixture.replace(name, b"somebody else's");
        assert_eq!(error_status(writer.close()), Status::Conflict, "replaced");
        assert_eq!(read(&client, &path), b"somebody else's");

        let name = format!("new-{name}");
        let path = format!("/data/{name}");
        let mut writer = client.create(&path, small_blocks(WriteType::Through)).unwrap();
        writer.append(&noise(length, 10)).unwrap();
        put(fixture.stored_path(&name), b"was faster");
        assert_eq!(error_status(writer.close()), Status::Conflict, "created");
        assert_eq!(read(&client, &path), b"was faster");

        let name = format!("gone-{name}");
        let path = format!("/data/{name}");
        put(fixture.stored_path(&name), b"old");
        let mut writer = client.create(&path, options).unwrap();
        writer.append(&noise(length, 11)).unwrap();
        std::fs::remove_file(fixture.stored_path(&name)).unwrap();
        assert_eq!(error_status(writer.close()), Status::Conflict, "removed");
        assert_eq!(error_status(client.stat(&path)), Status::NotFound);
    }
    fixture.wait_no_temporary_files();
}

#[test]
fn aborted_write_leaves_no_files_or_memory() {
    let fixture = Fixture::new();
    let client = fixture.client(Local::Auto);
    for (i, write_type) in [WriteType::CacheThrough, WriteType::Through, WriteType::MustCache].into_iter().enumerate() {
        let path = format!("/data/f{i}");
        let mut writer = client.create(&path, small_blocks(write_type)).unwrap();
        writer.append(&noise(5 << 20, 12)).unwrap();
        writer.abort();
        assert_eq!(error_status(client.stat(&path)), Status::NotFound);
        let mut writer = client.create(&path, small_blocks(write_type)).unwrap();
        writer.append(b"again").unwrap();
        writer.close().unwrap();
        assert_eq!(read(&client, &path), b"again");
    }
    fixture.wait_no_temporary_files();
    poll("the memory of the aborted writes is free", || {
        let worker = &fixture.process.json(&["cluster"])["workers"][0];
        let pinned = worker["tiers"]["mem"]["pinned_bytes"].as_u64().unwrap();
        // The small must-cache file stays pinned.
        if pinned <= 2 << 20 { Ok(()) } else { Err(worker.to_string()) }
    });
}

/// The path of a killed writer is busy until its lease expires, unless the path is deleted.
#[test]
fn path_of_a_killed_writer_is_busy_and_can_be_deleted() {
    let fixture = Fixture::new();
    let client = fixture.client(Local::Auto);
    let fifo = fixture.process.home.join("fifo");
    rustix::fs::mkfifoat(rustix::fs::CWD, &fifo, 0o600.into()).unwrap();
    let source = format!("file:{}", fifo.display());
    let inodes = |fixture: &Fixture| fixture.process.json(&["cluster"])["inodes"].as_u64().unwrap();
    let inodes_before = inodes(&fixture);
    let mut child = fixture.process.command(&["cp", &source, "/data/f"]).spawn().unwrap();
    // Blocks until the command has opened the other end.
    let mut input = std::fs::File::options().write(true).open(&fifo).unwrap();
    std::io::Write::write_all(&mut input, &noise(1 << 20, 13)).unwrap();
    poll("the command has started to write", || match inodes(&fixture) {
        now if now > inodes_before => Ok(()),
        now => Err(format!("{now} inodes in the log")),
    });
    child.kill().unwrap();
    child.wait().unwrap();
    drop(input);
    assert_eq!(error_status(client.create("/data/f", overwrite())), Status::FileBusy);
    assert_eq!(error_status(client.stat("/data/f")), Status::NotFound);
    put(fixture.stored_path("f"), b"external");
    client.delete("/data/f", false).unwrap();
    let mut writer = client.create("/data/f", CreateOptions::default()).unwrap();
    writer.append(b"alive").unwrap();
    writer.close().unwrap();
    assert_eq!(read(&client, "/data/f"), b"alive");
}

#[test]
fn mount_in_use_cannot_be_removed_and_read_only_mount_refuses_writes() {
    let fixture = Fixture::new();
    let client = fixture.client(Local::Auto);
    let mut writer = client.create("/data/f", CreateOptions::default()).unwrap();
    writer.append(b"bytes").unwrap();
    assert_eq!(error_status(client.mount_remove("/data")), Status::FileBusy);
    writer.close().unwrap();
    client.mount_remove("/data").unwrap();
    assert_eq!(error_status(client.stat("/data/f")), Status::NotFound);

    // The home holds the keys of the cluster.
    let home = fixture.process.home.display().to_string();
    let own = client.mount_add("/own", &home, MountOptions::default()).unwrap_err();
    assert!(own.to_string().contains("belongs to the home of this Citius"), "{own}");

    let options = MountOptions { read_only: true, ..MountOptions::default() };
    client.mount_add("/fixed", &fixture.data.path().display().to_string(), options).unwrap();
    assert_eq!(read(&client, "/fixed/f"), b"bytes");
    for write_type in [WriteType::CacheThrough, WriteType::Through, WriteType::MustCache] {
        assert_eq!(error_status(client.create("/fixed/g", small_blocks(write_type))), Status::ReadOnly);
    }
    assert_eq!(error_status(client.create("/fixed/f", overwrite())), Status::ReadOnly);
    assert_eq!(error_status(client.mkdir("/fixed/d", false)), Status::ReadOnly);
    assert_eq!(error_status(client.delete("/fixed/f", false)), Status::ReadOnly);
    assert_eq!(error_status(client.rename("/fixed/f", "/fixed/h", false)), Status::ReadOnly);
    assert_eq!(read(&client, "/fixed/f"), b"bytes");
}

/// Starts a cluster that flips a bit in memory after the checksums were computed. With `flip:N`, the bit is in the N-th
/// piece of data that enters the memory tier.
#[cfg(debug_assertions)]
fn start_with_bit_flip(flip: &'static str) -> Fixture {
    let data = tempfile::tempdir().unwrap();
    let mount = format!("/data={}", data.path().display());
    let serve = ["local", "--listen", "127.0.0.1:0", "--memory", "256MiB", "--shards", "1", "--mount", &mount];
    Fixture { process: Process::start_in(&[("CITIUS_FAULT", flip)], &serve), data }
}

#[cfg(debug_assertions)]
#[test]
fn corrupted_memory_is_fetched_again_and_never_served() {
    // This file is short enough to be fetched in one piece, so `flip:1` corrupts the bytes that are read.
    let bytes = noise(400_000, 30);
    for (local, map) in [(Local::Never, false), (Local::Auto, false), (Local::Auto, true)] {
        let fixture = start_with_bit_flip("flip:1");
        put(fixture.stored_path("f"), &bytes);
        // A file that was just written is not cached yet.
        std::thread::sleep(Duration::from_millis(50));
        let client = fixture.process.client_with(Config { local, map, ..Config::default() });
        let file = client.open("/data/f").unwrap();
        if map {
            assert!(*file.view(0, bytes.len()).unwrap() == bytes[..], "mapped");
        } else {
            let mut read = vec![0; bytes.len()];
            file.read_exact_at(&mut read, 0).unwrap();
            assert!(read == bytes, "{local:?}");
        }
        assert!(client.stats().refetches > 0, "{local:?} {map}: the corruption was not detected: {:?}", client.stats());
        assert!(fixture.process.log().contains("flips a bit"));
        assert!(fixture.process.run(&["cat", "/data/f"]) == bytes, "the next reader");
    }
}

#[cfg(debug_assertions)]
#[test]
fn corrupted_memory_without_another_copy_is_reported() {
    let bytes = noise(400_000, 31);
    let fixture = start_with_bit_flip("flip:1");
    let client = fixture.client(Local::Never);
    let mut writer = client.create("/data/f", small_blocks(WriteType::MustCache)).unwrap();
    writer.append(&bytes).unwrap();
    writer.close().unwrap();
    for (local, map) in [(Local::Never, false), (Local::Auto, false), (Local::Auto, true)] {
        let client = fixture.process.client_with(Config { local, map, ..Config::default() });
        let file = client.open("/data/f").unwrap();
        let read =
            if map { file.view(0, bytes.len()).map(drop) } else { file.read_exact_at(&mut vec![0; bytes.len()], 0) };
        assert_eq!(error_status(read), Status::Corrupt, "{local:?} {map}");
    }
    let said = fixture.process.fails(6, &["cat", "/data/f"]);
    assert!(said.contains("damaged") || said.contains("checksum"), "{said}");
    client.delete("/data/f", false).unwrap();
}

/// The under-store does not keep the checksums of Citius, so corrupted blocks must not be written to it.
#[cfg(debug_assertions)]
#[test]
fn corrupted_memory_is_not_published() {
    for write_type in [WriteType::CacheThrough, WriteType::Through] {
        let fixture = start_with_bit_flip("flip:1");
        let client = fixture.client(Local::Never);
        put(fixture.stored_path("f"), b"old");
        let options = CreateOptions { overwrite: true, ..small_blocks(write_type) };
        let mut writer = client.create("/data/f", options).unwrap();
        writer.append(&noise(400_000, 32)).unwrap();
        assert_eq!(error_status(writer.close()), Status::Corrupt);
        assert_eq!(read(&client, "/data/f"), b"old");
        fixture.wait_no_temporary_files();
    }
}

/// Regression: with a hugepage pool, a view of a block that had been read before was missing in forked processes.
#[test]
fn forked_processes_inherit_views() {
    let local = Process::start(&["local", "--listen=127.0.0.1:0", "--memory=64MiB", "--hugepage-pool=true"]);
    let client = local.client();
    let bytes = noise(8 << 20, 33);
    let mut writer = client.create("/f", CreateOptions::default()).unwrap();
    writer.append(&bytes).unwrap();
    writer.close().unwrap();
    let file = client.open("/f").unwrap();
    file.read_exact_at(&mut vec![0; bytes.len()], 0).unwrap();
    assert_eq!(client.stats().maps, 1);

    let view = file.view(0, bytes.len()).unwrap();
    let mappings = std::fs::read_to_string("/proc/self/smaps").unwrap();
    let (_, mapping) =
        mappings.split_once(&format!("{:x}-{:x} ", view.as_ptr().addr(), view.as_ptr_range().end.addr())).unwrap();
    let flags = mapping.lines().find(|line| line.starts_with("VmFlags:")).unwrap();
    assert!(!flags.contains(" dc"), "the kernel does not copy it: {flags}");
    assert!(*view == bytes[..]);
}
