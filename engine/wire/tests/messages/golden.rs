//! Golden bytes: all builds with one `PROTOCOL_VERSION` must encode every message to the same bytes. If they change,
//! the protocol has changed and needs another version. A new kind of message, a variant at the end of an enum, or an
//! `Added` field changes no bytes of the others: it gets a sample of its own.
//!
//! The four most important messages are written out below; a sample of every message is a file in `tests/golden`. To
//! write these files again, run `CITIUS_WRITE_GOLDEN=1 cargo test -p citius-wire golden`.

use crate::every_message;

use crate::every_message::received;
use citius_wire::{Batch, Encoder, Flags, FrameError, Hello, Kind, PROTOCOL_VERSION, Read, ReadReply};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

fn hex(bytes: &[u8]) -> String {
    bytes.chunks(16).map(|line| line.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n").collect()
}

fn unhex(text: &str) -> Vec<u8> {
    let digits: Vec<u32> = text.chars().filter_map(|c| c.to_digit(16)).collect();
    digits.chunks(2).map(|pair| (pair[0] << 4 | pair[1]) as u8).collect()
}

fn request<R: citius_wire::Request>(request: &R) -> Vec<u8> {
    let mut frame = Vec::new();
    Encoder::default().request(&mut frame, 0x1122_3344_5566_7788, request, 0);
    frame
}

const READ: &str = "
435449550c120000200000003a5ad3b7
00000000000000008877665544332211
00000000000000000000000000000003
00000000100000080706050403020101
";

#[test]
fn read_request_has_golden_bytes() {
    assert_eq!(hex(&request(&every_message::read())), READ.trim_start());
    let mut buffer = received(&unhex(READ));
    let head = buffer.next_head().unwrap().unwrap();
    assert_eq!((head.prelude.kind, head.prelude.request_id), (Kind::Read, 0x1122_3344_5566_7788));
    assert_eq!(head.read::<Read>().unwrap(), every_message::read());
}

const READ_REPLY: &str = "
435449550c1201002000000091b37804
00300000000000008877665544332211
00000000222211114444333366665555
0020000000000000ecffffff03000000
";

#[test]
fn read_reply_has_golden_bytes() {
    let mut frame = Vec::new();
    let reply = every_message::read_reply();
    Encoder::default().encode(&mut frame, Kind::Read, Flags::REPLY, 0x1122_3344_5566_7788, &reply, 12_288);
    assert_eq!(hex(&frame), READ_REPLY.trim_start());
    let mut buffer = received(&unhex(READ_REPLY));
    let head = buffer.next_head().unwrap().unwrap();
    assert_eq!(head.prelude.payload_len, 12_288);
    assert_eq!(head.read_reply::<Read>().unwrap(), ReadReply { ..reply });
}

const HELLO: &str = "
435449550c01000090000000863294a9
00000000000000008877665544332211
00000000000000000102030405060708
090a0b0c0d0e0f101112131415161718
191a1b1c1d1e1fc1c1c1c1c1c1c1c1c1
c1c1c1c1c1c1c1616461ffffffffff01
02000000000000000000000000000000
00000000000000000000ffffffffffff
ffff0000000000000000000000000000
00000000000000000000000000000000
ffffffffffffffffffffffffffffffff
";

#[test]
fn hello_has_golden_bytes() {
    let sent = every_message::hello();
    assert_eq!(hex(&request(&sent)), HELLO.trim_start());
    let hello = received(&unhex(HELLO)).next_head().unwrap().unwrap().read::<Hello>().unwrap();
    assert_eq!(hello, sent);
}

const BATCH: &str = "
435449550c020000e0000000bbc5e280
00000000000000008877665544332211
000000000000000000002f646174612f
6120622fc3bc2f646174612f6e657700
8c000000eaffffff0000000000000000
00000000000000000000000000000000
00000000000000000000000000000000
000000000000000000000289000000bb
ffffff01000300002000000000000001
00000000000000000000000000000000
00000000000000000000000000000000
00000000000a00000000000000000000
00000000000000000000000000000000
00000000000000000000000000000000
00000000000000000000000000000000
290000000000000047ffffff03000000
";

#[test]
fn batch_has_golden_bytes() {
    let sent = every_message::batch();
    assert_eq!(hex(&request(&sent)), BATCH.trim_start());
    let batch = received(&unhex(BATCH)).next_head().unwrap().unwrap().read::<Batch>().unwrap();
    assert_eq!((batch.first, batch.operations), (sent.first, sent.operations));
}

/// Each sample has a file with the same bytes, and there are no other files.
#[test]
fn every_message_matches_its_golden_file() {
    let folder: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
    let write = std::env::var_os("CITIUS_WRITE_GOLDEN").is_some();
    let mut names = BTreeSet::new();
    for (name, bytes) in every_message::samples() {
        let name = format!("{name}.frame");
        if write {
            std::fs::create_dir_all(&folder).unwrap();
            std::fs::write(folder.join(&name), &bytes).unwrap();
        }
        let golden = std::fs::read(folder.join(&name)).unwrap_or_else(|e| panic!("{name}: {e}"));
        assert_eq!(hex(&golden), hex(&bytes), "{name}");
        names.insert(name);
    }
    let found: BTreeSet<String> = std::fs::read_dir(&folder)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| name.ends_with(".frame"))
        .collect();
    assert_eq!(found, names);
}

#[test]
fn refuses_frames_of_other_versions() {
    for version in [PROTOCOL_VERSION - 1, PROTOCOL_VERSION + 1] {
        let mut frame = unhex(HELLO);
        frame[4] = version;
        let error = received(&frame).next_head().unwrap_err();
        assert_eq!(error, FrameError::Version(version));
        assert!(error.to_string().contains("run the same release on both"), "{error}");
    }
}
