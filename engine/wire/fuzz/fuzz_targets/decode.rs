//! Decodes hostile bytes as a stream of frames, as either side of a handshake, as a capability, and as a path.
//!
//! Nearly all inputs of a fuzzer fail the checksum, so their archives would never be validated. Therefore each input is
//! decoded twice: unchanged, and with its checksums (or its MAC) corrected, as an attacker would do.

#![no_main]

#[allow(dead_code, reason = "the tests use the rest")]
#[path = "../../tests/messages/every_message/mod.rs"]
mod every_message;

use citius_wire::{
    Claims, ClientHandshake, ClientId, Credentials, FRAME_BYTES_MAX, FrameBuffer, LeaderHint, NamespacePath,
    PATH_BYTES_MAX, PRELUDE_BYTES, Prelude, ServerHandshake, Target, Token,
};
use every_message::decode;
use libfuzzer_sys::fuzz_target;
use std::path::PathBuf;

fuzz_target!(init: seed_corpus(), |bytes: &[u8]| {
    frames(bytes);
    let corrected = with_right_checksums(bytes);
    frames(&corrected);
    handshakes(&corrected);
    drop(LeaderHint::decode(bytes));

    let key = every_message::key();
    assert!(Claims::check(bytes, std::slice::from_ref(&key), 0).is_err(), "a forged capability was accepted");
    let mac = blake3::keyed_hash(&key.0, bytes);
    let signed = [bytes, mac.as_bytes()].concat();
    if let Ok(claims) = Claims::check(&signed, std::slice::from_ref(&key), 0) {
        assert!(Claims::check(&signed, std::slice::from_ref(&key), claims.expires_ms).is_err(), "an expired capability was accepted");
    }

    if let Ok(text) = std::str::from_utf8(bytes) {
        path(text);
        path(&format!("/{text}"));
    }
});

/// Writes a sample of every message into the corpus, the first folder on the command line, so that a run starts from
/// the current messages. Without a folder, the command line names single inputs to run again, which need no corpus.
fn seed_corpus() {
    let Some(folder) = std::env::args_os().skip(1).map(PathBuf::from).find(|argument| argument.is_dir()) else {
        return;
    };
    let sample =
        |wanted: &str| every_message::samples().into_iter().find(|(name, _)| name == wanted).expect("it exists").1;
    for (name, frame) in every_message::samples()
        .into_iter()
        .chain([("handshake".into(), [sample("hello.user.ask"), sample("proof.ask")].concat())])
    {
        std::fs::write(folder.join(name), frame).expect("the corpus can be written");
    }
}

/// Decodes all frames by `next_head` and again by `next_frame`, from a small buffer and in small receives. Both must
/// agree.
fn frames(bytes: &[u8]) {
    let mut heads = Vec::new();
    let mut wholes = Vec::new();
    let mut payload_left = 0;
    receive(bytes, |buffer| {
        loop {
            payload_left -= buffer.take_payload(payload_left).len();
            if payload_left > 0 {
                return true;
            }
            match buffer.next_head() {
                Ok(Some(head)) => {
                    payload_left = head.prelude.payload_len as usize;
                    heads.push((head.prelude, decode(&head)));
                }
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    });
    receive(bytes, |buffer| {
        loop {
            match buffer.next_frame() {
                Ok(Some((head, payload))) => {
                    assert_eq!(payload.len() as u64, head.prelude.payload_len);
                    wholes.push((head.prelude, decode(&head)));
                }
                Ok(None) => return true,
                Err(_) => return false,
            }
        }
    });
    // The last payload may be cut short; only `next_frame` notices, because it waits for the payload.
    assert!(heads.starts_with(&wholes) && heads.len() <= wholes.len() + 1);
}

/// Gives the frames to both sides one by one, as the sides take turns. Neither may be convinced without the token.
fn handshakes(mut bytes: &[u8]) {
    let credentials =
        Credentials { token: Token([7; 32]), client: ClientId([1; 16]), user: String::new(), target: Target::Master };
    let mut server = ServerHandshake::new(&credentials.token, [1; 32]).with_sign_in();
    let mut client = ClientHandshake::new(&credentials, [2; 32]);
    client.advance(&mut FrameBuffer::new(48), &mut Vec::new()).expect("the hello is valid");
    while let Some(Ok(prelude)) = bytes.first_chunk().map(Prelude::parse)
        && let Some((frame, rest)) = bytes.split_at_checked(prelude.frame_bytes())
    {
        if let Ok(Some(admitted)) = server.advance(&mut every_message::received(frame), &mut Vec::new()) {
            assert_eq!(admitted.hello.target, Target::SignIn);
        }
        assert!(!matches!(client.advance(&mut every_message::received(frame), &mut Vec::new()), Ok(Some(_))));
        bytes = rest;
    }
}

/// Receives `bytes` in small steps until `take` returns false.
fn receive(mut bytes: &[u8], mut take: impl FnMut(&mut FrameBuffer) -> bool) {
    const STEP_BYTES: usize = 61;
    let mut buffer = FrameBuffer::new(48);
    while !bytes.is_empty() {
        let spare = buffer.spare();
        let count = spare.len().min(bytes.len()).min(STEP_BYTES);
        assert!(count > 0);
        spare[..count].copy_from_slice(&bytes[..count]);
        buffer.filled(count);
        bytes = &bytes[count..];
        if !take(&mut buffer) {
            return;
        }
        assert!(buffer.buffered() <= FRAME_BYTES_MAX);
    }
}

/// Returns the stream with the right checksum in each frame whose header is complete.
fn with_right_checksums(bytes: &[u8]) -> Vec<u8> {
    let mut stream = bytes.to_vec();
    let mut at = 0;
    while let Some(Ok(mut prelude)) = stream[at..].first_chunk::<PRELUDE_BYTES>().map(Prelude::parse) {
        let header_end = at + PRELUDE_BYTES + prelude.header_len as usize;
        let Some(header) = stream.get(at + PRELUDE_BYTES..header_end) else { break };
        prelude.header_crc = prelude.checksum(header);
        stream[at..at + PRELUDE_BYTES].copy_from_slice(&prelude.to_bytes());
        at = (at + prelude.frame_bytes()).min(stream.len());
    }
    stream
}

/// An accepted path is normalized, within the limits, and equal to the join of its names.
fn path(text: &str) {
    let Ok(path) = NamespacePath::parse(text) else { return };
    assert!(path.as_str().len() <= PATH_BYTES_MAX);
    assert_eq!(NamespacePath::parse(path.as_str()).as_ref(), Ok(&path));
    let mut joined = NamespacePath::root();
    for name in path.names() {
        assert!(name != "." && name != "..");
        joined = joined.join(name).expect("a name of a path is a name");
        assert!(path.is_under(&joined));
    }
    assert_eq!(joined, path);
    assert_eq!(path.relative_to(&NamespacePath::root()), Some(&path.as_str()[1..]));
}
