//! Tests that a writer who goes back in a large file, as zip and HDF5 do, has only the changed parts uploaded again.

use crate::bucket::Prefix;
use crate::distant::relay;
use crate::support::{Process, noise};
use citius_client::{BlockingDraft, CreateOptions, OpenMode, SpoolSpace, WriteType};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

const MIB: usize = 1 << 20;

/// A bucket at `/data`, behind a proxy that records the requests for the file `f`.
struct Recorded {
    local: Process,
    prefix: Prefix,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Recorded {
    /// With `breaks_first_part`, the connection of the first request for part 1 breaks.
    fn new(name: &str, flags: &[&str], breaks_first_part: bool) -> Self {
        let (prefix, listener) = (Prefix::new(name), TcpListener::bind("127.0.0.1:0").unwrap());
        let (endpoint, store) = (listener.local_addr().unwrap(), prefix.endpoint().replace("http://", ""));
        let lines = Arc::<Mutex<Vec<String>>>::default();
        let recorded = Arc::clone(&lines);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (store, lines) = (TcpStream::connect(&store).unwrap(), Arc::clone(&recorded));
                let connection = client.try_clone().unwrap();
                relay(&store, &client, |_| {});
                relay(&client, &store, move |line| {
                    let is_first_part = |line: &str| line.contains("/f?partNumber=1&");
                    let mut lines = lines.lock().unwrap();
                    if breaks_first_part && is_first_part(line) && !lines.iter().any(|line| is_first_part(line)) {
                        connection.shutdown(Shutdown::Both).unwrap();
                    }
                    lines.extend(line.ends_with(" HTTP/1.1").then(|| line.to_owned()));
                });
            }
        });
        let local = Process::start(&[&["local", "--listen=127.0.0.1:0", "--shards=2"], flags].concat());
        prefix.mount_through(&format!("http://{endpoint}"), &local, "/data", &["--option=hedge=off"]);
        Self { local, prefix, lines }
    }

    /// Writes `f` in order, changes some bytes at each offset, and appends more. Checks the bucket and a reader.
    fn write(&self, write_type: WriteType, length: usize, offsets: &[usize]) {
        let (client, mut content) = (self.local.client(), noise(length, 1));
        let options = CreateOptions { write_type, overwrite: true, ..CreateOptions::default() };
        let mut draft =
            BlockingDraft::open(&client, "/data/f", OpenMode::Create, options, SpoolSpace::temporary()).unwrap();
        content.chunks(MIB).for_each(|piece| draft.write(piece, None).unwrap());
        for &offset in offsets {
            content[offset..offset + 6].copy_from_slice(b"header");
            draft.write(b"header", Some(offset as u64)).unwrap();
        }
        content.extend(b"directory");
        draft.write(b"directory", None).unwrap();
        draft.publish().unwrap();
        assert!(client.read_file("/data/f").unwrap() == content);
        assert!(self.prefix.get("f").unwrap() == content);
    }

    fn count(&self, method: &str, text: &str) -> usize {
        self.lines.lock().unwrap().iter().filter(|line| line.starts_with(method) && line.contains(text)).count()
    }
}

#[test]
fn only_changed_parts_are_sent_again_and_the_file_stays_cached() {
    let bucket = Recorded::new("rewrite-parts", &["--memory=512MiB"], false);
    // The first part, the two at the end of the first block, and the short last one, which has not been sent yet.
    bucket.write(WriteType::CacheThrough, 83 * MIB, &[0, 64 * MIB - 3, 82 * MIB]);
    assert_eq!((bucket.count("PUT", "/f?partNumber"), bucket.count("GET", "/f ")), (11 + 3, 0));
    bucket.write(WriteType::Through, 65 * MIB, &[100]);
    assert_eq!(bucket.count("PUT", "/f?partNumber"), 14 + 9 + 1);
}

#[test]
fn a_change_within_the_first_block_does_not_restart_its_upload() {
    let bucket = Recorded::new("rewrite-early", &["--memory=512MiB"], false);
    bucket.write(WriteType::CacheThrough, 40 * MIB, &[0]);
    assert_eq!((bucket.count("POST", "/f?uploads"), bucket.count("PUT", "/f?partNumber")), (1, 6 + 1));
}

#[test]
fn the_old_bytes_of_a_changed_block_leave_the_disk_tier() {
    let disk = tempfile::tempdir().unwrap();
    let tier = format!("--tier=ssd={}:1GiB", disk.path().display());
    let bucket = Recorded::new("rewrite-tier", &["--memory=128MiB", &tier], false);
    bucket.write(WriteType::CacheThrough, 200 * MIB, &[0, 70 * MIB]);
    assert_eq!((bucket.count("PUT", "/f?partNumber"), bucket.count("GET", "/f ")), (26 + 2, 0));
}

/// The first request for the part may still land, and would put the old bytes back.
#[test]
fn the_upload_starts_again_if_a_changed_part_was_repeated() {
    let bucket = Recorded::new("rewrite-repeated", &["--memory=512MiB"], true);
    bucket.write(WriteType::CacheThrough, 65 * MIB, &[0]);
    assert_eq!(bucket.count("POST", "/f?uploads"), 2);
    assert_eq!(bucket.prefix.uploads(), [""; 0]);
}
