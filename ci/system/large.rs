//! Large files and directories, on a folder and on an S3 server: a file of twice the size of the memory tier, a
//! directory of 100,000 files (5,000 without `ci/test --all`), and a bucket of 1,000,000 objects.

use crate::bucket::Prefix;
use crate::support::{Process, TIMEOUT, noise, poll, put};
use citius_testbed::servers::GeneratedBucket;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{ChildStdout, Stdio};
use std::sync::mpsc::channel;
use std::time::Instant;

const PIECE_BYTES: usize = 1 << 20;
const PIECES: usize = 1024;
const ENTRIES: usize = if option_env!("CITIUS_FULL_SIZE").is_some() { 100_000 } else { 5_000 };

/// Returns the pieces of the large file: pseudo-random bytes, with the number of the piece so that no two are equal.
fn pieces() -> impl Iterator<Item = Vec<u8>> {
    let template = noise(PIECE_BYTES, 9);
    (0..PIECES).map(move |number| {
        let mut piece = template.clone();
        piece[..8].copy_from_slice(&number.to_le_bytes());
        piece[PIECE_BYTES - 8..].copy_from_slice(&number.to_le_bytes());
        piece
    })
}

/// Compares a stream with the large file, with one piece in memory at a time.
fn compare(mut stream: impl Read) {
    let mut found = vec![0; PIECE_BYTES];
    for (number, expected) in pieces().enumerate() {
        stream.read_exact(&mut found).unwrap();
        assert!(found == expected, "piece {number} differs");
    }
    assert_eq!(stream.read(&mut found).unwrap(), 0, "the stream is longer than the file");
}

/// Runs `citius cat` and passes its output to `check`.
fn cat(local: &Process, path: &str, check: impl FnOnce(ChildStdout)) {
    let mut child = local.command(&["cat", path]).stdout(Stdio::piped()).spawn().unwrap();
    check(child.stdout.take().unwrap());
    assert!(child.wait().unwrap().success());
}

/// Reads and copies 1 GiB with a memory tier of 512 MiB, so that blocks are evicted while others are loaded.
fn read_and_copy(local: &Process) {
    cat(local, "/data/large", compare);
    local.run(&["cp", "/data/large", "/data/copy"]);
    cat(local, "/data/copy", compare);
    let cached = local.json(&["stat", "/data/copy"])["cached_bytes"].as_u64().unwrap();
    assert!(cached > 0 && cached <= 512 << 20, "{cached}");
}

#[test]
fn file_larger_than_memory_is_read_and_written() {
    let data = tempfile::tempdir().unwrap();
    let mut file = std::fs::File::create(data.path().join("large")).unwrap();
    pieces().for_each(|piece| file.write_all(&piece).unwrap());
    drop(file);
    let local = Process::local(&["--mount", &format!("/data={}", data.path().display())]);
    read_and_copy(&local);
    compare(std::fs::File::open(data.path().join("copy")).unwrap());
    let load = local.try_run(&["load", "/data/large"]);
    let words = String::from_utf8(load.stderr).unwrap();
    assert!(load.status.success() && words.contains("larger than the cache of 512 MiB"), "{words}");
    assert!(words.lines().next().unwrap().contains("do not fit into the cache of 512 MiB"), "{words}");
}

#[test]
fn object_larger_than_memory_is_read_and_written() {
    let prefix = Prefix::new("large");
    prefix.put_pieces("large", (PIECES * PIECE_BYTES) as u64, pieces());
    let local = Process::local(&[]);
    // The server copies the object itself, and on a busy machine it may be silent for longer than the default allows.
    prefix.mount_through(prefix.endpoint(), &local, "/data", &["--option", "request_timeout=120s"]);
    read_and_copy(&local);
}

/// Returns the names of the files, in the order in which they are created.
fn names() -> impl Iterator<Item = String> {
    (0..ENTRIES).map(|i| format!("f{i}"))
}

/// Lists the directory of [`names`] completely, and a page from its middle, as a file browser would.
fn check_listing(local: &Process) {
    let mut expected: Vec<String> = names().collect();
    expected.sort_unstable();
    let mut child = local.command(&["ls", "/data/many"]).stdout(Stdio::piped()).spawn().unwrap();
    let listed: Vec<String> = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap).collect();
    assert!(child.wait().unwrap().success());
    assert_eq!(listed.len(), ENTRIES);
    assert!(listed == expected);
    let last = ENTRIES * 7 / 10;
    let page = local.text(&["ls", "--after", &expected[last], "--limit", "3", "/data/many"]);
    assert_eq!(page.lines().collect::<Vec<_>>(), expected[last + 1..last + 4]);
    assert_eq!(local.text(&["cat", "/data/many/f500"]), "x");
}

#[test]
fn large_directory_is_listed_completely_and_in_order() {
    let data = tempfile::tempdir().unwrap();
    let dir = data.path().join("many");
    std::fs::create_dir(&dir).unwrap();
    names().for_each(|name| drop(std::fs::File::create(dir.join(name)).unwrap()));
    put(dir.join("f500"), b"x");
    check_listing(&Process::local(&["--mount", &format!("/data={}", data.path().display())]));
}

#[test]
fn large_prefix_is_listed_completely_and_in_order() {
    let prefix = Prefix::new("many");
    prefix.put_all(names().map(|name| (format!("many/{name}"), Vec::new())));
    prefix.put("many/f500", b"x".to_vec());
    check_listing(&prefix.local());
}

/// A listing of a million objects keeps only a few pages in memory, and prints the first names before the last page is
/// requested. The master does not read ahead without limit if the reader is slow.
#[test]
fn bucket_of_a_million_objects_is_listed_page_by_page() {
    const OBJECTS: u64 = 1_000_000;
    /// Pages of a thousand names that the server returns before the first name must be printed.
    const FIRST_PAGES: u64 = 4;
    /// The most pages that the master may request ahead of a stalled reader. This covers the buffers of a pipe and two
    /// sockets, plus one page in each process, with a margin for larger socket buffers.
    const PAGES_AHEAD_MAX: u64 = 300;
    /// Number of names after which the master's listing cache, which has its own limit, is full.
    const CACHE_FULL: u64 = OBJECTS * 4 / 10;
    const COMMAND_BYTES_MAX: u64 = 48 << 20;
    const GROWTH_BYTES_MAX: u64 = 16 << 20;
    let bucket = GeneratedBucket::start(OBJECTS).unwrap();
    // By default the cache grows with the machine, and may hold all names.
    let local = Process::mounting(&bucket.mount(), &["--metadata-cache=128MiB"]);
    let pages_before = bucket.pages();

    bucket.allow_pages(FIRST_PAGES);
    let started = Instant::now();
    let mut child = local.command(&["ls", "/data"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let (sender, receiver) = channel();
    std::thread::spawn(move || sender.send((lines.next(), lines)));
    let (first, mut lines) = receiver.recv_timeout(TIMEOUT).expect("the first name must not wait for later pages");
    let first_after = started.elapsed();
    assert_eq!(first.unwrap(), GeneratedBucket::key(0));
    bucket.allow_pages(u64::MAX);
    let ahead = poll("the listing waits for its reader", || {
        let pages = bucket.pages();
        std::thread::sleep(std::time::Duration::from_millis(300));
        if bucket.pages() == pages { Ok(pages - pages_before) } else { Err(format!("{pages} pages")) }
    });
    assert!(ahead <= PAGES_AHEAD_MAX, "{ahead} pages were requested before the second name was read");
    let paused = started.elapsed() - first_after;

    let mut command_bytes = 0;
    let mut master_bytes = 0;
    for number in 1..OBJECTS {
        assert_eq!(lines.next().unwrap(), GeneratedBucket::key(number));
        match number {
            // Take the master's peak memory as the baseline, because its memory varies by about 30 MB. The cache drops
            // the names of such a large directory, and the allocator releases and reacquires that memory unpredictably.
            ..=CACHE_FULL if number % 1000 == 0 => master_bytes = master_bytes.max(private_bytes(local.id())),
            // Measure the command well before the end, because it may exit while the last names are still in the pipe.
            _ if number == OBJECTS * 9 / 10 => command_bytes = private_bytes(child.id()),
            _ => {}
        }
    }
    assert_eq!(lines.next(), None);
    let all_after = started.elapsed();
    assert!(child.wait().unwrap().success());
    assert_eq!(bucket.pages() - pages_before, OBJECTS / 1000, "a page was requested twice");
    let grown = private_bytes(local.id()).saturating_sub(master_bytes);
    println!(
        "{OBJECTS} names: the first after {} ms, all after {} ms, of which their reader paused for {} ms; \
         {ahead} pages ahead of it; the command held {command_bytes} bytes; the master grew by {grown}",
        first_after.as_millis(),
        all_after.as_millis(),
        paused.as_millis()
    );
    assert!(command_bytes < COMMAND_BYTES_MAX, "the command uses {command_bytes} bytes");
    assert!(grown < GROWTH_BYTES_MAX, "the master's memory grew by {grown} bytes for the last names");
}

/// Returns the anonymous memory of a process, without shared and file-backed pages.
fn private_bytes(process: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() << 10
}

/// Regression: eight files were copied at once. Each held a part of the memory, and all failed for lack of more,
/// although each file alone would have fit. A writer must instead wait until others release memory. With 160 MiB, the
/// blocks are sent over a socket. With 288 MiB, which is room for four blocks, they are written through mapped memory.
#[test]
fn parallel_writes_larger_than_memory_succeed() {
    const FILES: usize = 5;
    let data = tempfile::tempdir().unwrap();
    let own = tempfile::tempdir().unwrap();
    let bytes = |i: usize| noise((90 << 20) + i, i as u64);
    for i in 0..FILES {
        put(own.path().join(format!("f{i}")), &bytes(i));
    }
    for memory in ["160MiB", "288MiB"] {
        let mount = format!("/data={}", data.path().display());
        let local = Process::start(&[
            "local",
            "--listen",
            "127.0.0.1:0",
            "--memory",
            memory,
            "--shards",
            "1",
            "--mount",
            &mount,
        ]);
        local.run(&["cp", "-r", "--force", &format!("file:{}", own.path().display()), "/data/all"]);
        for i in 0..FILES {
            let stored = std::fs::read(data.path().join(format!("all/f{i}"))).unwrap();
            assert!(stored == bytes(i), "f{i} with {memory}");
        }
        local.run(&["rm", "-r", "/data/all"]);
    }
}
