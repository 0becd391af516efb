//! The handshake between honest peers, and against peers that lack the token.
//!
//! In an earlier version, the client's first message contained the token, so any program that listened on the port of a
//! dead master received it.

use crate::every_message;

use crate::every_message::received;
use citius_wire::*;

const TOKEN: Token = Token([0xa5; 32]);

fn client(token: Token, target: Target, nonce: u8) -> ClientHandshake {
    ClientHandshake::new(&Credentials { token, client: ClientId([1; 16]), user: "ada".into(), target }, [nonce; 32])
}

fn to_client(client: &mut ClientHandshake, bytes: &[u8]) -> Vec<u8> {
    let mut output = Vec::new();
    assert_eq!(client.advance(&mut received(bytes), &mut output), Ok(None));
    output
}

fn to_server(server: &mut ServerHandshake, bytes: &[u8]) -> Vec<u8> {
    let mut output = Vec::new();
    assert!(server.advance(&mut received(bytes), &mut output).unwrap().is_none());
    output
}

fn finish_client(client: &mut ClientHandshake, bytes: &[u8]) -> Result<(Welcome, Vec<u8>), Failure> {
    client.advance(&mut received(bytes), &mut Vec::new()).map(Option::unwrap)
}

fn finish_server(server: &mut ServerHandshake, bytes: &[u8]) -> Result<Authenticated, Failure> {
    server.advance(&mut received(bytes), &mut Vec::new()).map(Option::unwrap)
}

/// A handshake up to the last frame, which the client has not received yet.
struct Recording {
    client: ClientHandshake,
    verdict: Result<Authenticated, Failure>,
    /// Hello, challenge, proof, and admission or refusal.
    frames: [Vec<u8>; 4],
}

fn record(client_token: Token, server_token: &Token) -> Recording {
    let mut client = client(client_token, Target::Master, 1);
    let mut server = ServerHandshake::new(server_token, [2; 32]);
    let hello = to_client(&mut client, &[]);
    let challenge = to_server(&mut server, &hello);
    let proof = to_client(&mut client, &challenge);
    let verdict = finish_server(&mut server, &proof);
    let mut last = Vec::new();
    match &verdict {
        Ok(peer) => peer.welcome(Welcome { shards: 3, ..Welcome::default() }, b"hint", &mut last),
        Err(failure) => server.refuse(failure, &mut last),
    }
    Recording { client, verdict, frames: [hello, challenge, proof, last] }
}

#[test]
fn both_tokens_are_admitted_with_their_role_and_never_sent() {
    for (token, role) in [(TOKEN, Role::Administrator), (TOKEN.for_clients(), Role::Client)] {
        let Recording { mut client, verdict, frames } = record(token, &TOKEN);
        let peer = verdict.unwrap();
        assert_eq!((peer.role, peer.hello.user.as_str(), peer.hello.target), (role, "ada", Target::Master));
        let (welcome, payload) = finish_client(&mut client, &frames[3]).unwrap();
        assert_eq!((welcome.shards, &payload[..]), (3, &b"hint"[..]));
        for secret in [TOKEN, TOKEN.for_clients()] {
            assert!(!frames.concat().windows(8).any(|bytes| bytes == &secret.0[..8]));
        }
    }
}

#[test]
fn a_wrong_token_or_version_is_named() {
    let Recording { mut client, mut frames, .. } = record(Token([0; 32]), &TOKEN);
    let failure = finish_client(&mut client, &frames[3]).unwrap_err();
    assert!(failure.status == Status::Unauthenticated && failure.message.contains("token file"), "{failure}");

    frames.iter_mut().for_each(|frame| frame[4] = 6);
    let by_server = finish_server(&mut ServerHandshake::new(&TOKEN, [2; 32]), &frames[0]).unwrap_err();
    for failure in [by_server, finish_client(&mut client, &frames[3]).unwrap_err()] {
        assert!(failure.status == Status::Protocol && failure.message.contains("protocol version 6"), "{failure}");
    }
}

#[test]
fn a_recording_convinces_neither_side() {
    let [hello, challenge, proof, admission] = record(TOKEN, &TOKEN).frames;
    let mut server = ServerHandshake::new(&TOKEN, [3; 32]);
    to_server(&mut server, &hello);
    assert_eq!(finish_server(&mut server, &proof).unwrap_err().status, Status::Unauthenticated);

    let mut client = client(TOKEN, Target::Master, 3);
    to_client(&mut client, &[]);
    to_client(&mut client, &challenge);
    assert_eq!(finish_client(&mut client, &admission).unwrap_err().status, Status::Unauthenticated);
}

#[test]
fn a_reflected_proof_is_refused() {
    let Recording { mut client, frames, .. } = record(TOKEN, &TOKEN);
    let Proof { mac } = received(&frames[2]).next_head().unwrap().unwrap().read().unwrap();
    let mut reflected = Vec::new();
    Encoder::default().reply::<Proof>(&mut reflected, 0, &Ok(Admission { mac, welcome: Welcome::default() }));
    assert_eq!(finish_client(&mut client, &reflected).unwrap_err().status, Status::Unauthenticated);
}

/// An attacker who has only the client token must not be able to pose as the server to an administrator. The test
/// records a handshake with each token, using the same nonces. It then gives the administrator the final reply that was
/// made with the client token, which is the attacker's best forgery.
#[test]
fn the_client_token_cannot_answer_an_administrator() {
    let Recording { mut client, frames, .. } = record(TOKEN, &TOKEN);
    let forged = record(TOKEN.for_clients(), &TOKEN.for_clients()).frames;
    assert_eq!(frames[..2], forged[..2]);
    assert_eq!(finish_client(&mut client, &forged[3]).unwrap_err().status, Status::Unauthenticated);
}

/// An attacker who listens at a dead worker's address must not be able to relay a client's handshake to a master.
#[test]
fn a_relay_cannot_change_the_target() {
    let mut victim = client(TOKEN, Target::Shard(0), 1);
    let mut master = ServerHandshake::new(&TOKEN, [2; 32]);
    to_client(&mut victim, &[]);
    let changed = to_client(&mut client(Token([0; 32]), Target::Master, 1), &[]);
    let proof = to_client(&mut victim, &to_server(&mut master, &changed));
    assert_eq!(finish_server(&mut master, &proof).unwrap_err().status, Status::Unauthenticated);
}

#[test]
fn a_server_without_a_proof_can_only_refuse() {
    let ring = Ring { epoch: Epoch(9), members: Vec::new() };
    for (failure, status) in [
        (Failure::new(Status::Busy, ""), Status::Busy),
        (Failure::new(Status::NotFound, ""), Status::Protocol),
        (Failure::wrong_epoch(ring), Status::Protocol),
    ] {
        let mut refusal = Vec::new();
        Encoder::default().failure(&mut refusal, Kind::Proof, 0, &failure);
        let seen = finish_client(&mut record(TOKEN, &TOKEN).client, &refusal).unwrap_err();
        assert_eq!((seen.status, seen.ring), (status, None));
    }
}

#[test]
fn frames_out_of_turn_or_past_a_limit_are_refused() {
    let [hello, challenge, proof, _] = record(TOKEN, &TOKEN).frames;
    let advance = |bytes: &[u8]| {
        let result = ServerHandshake::new(&TOKEN, [2; 32]).advance(&mut received(bytes), &mut Vec::new());
        result.map(|client| client.is_some()).map_err(|failure| failure.status)
    };
    assert_eq!([advance(&proof), advance(&challenge)], [Err(Status::Unauthenticated); 2]);
    assert_eq!(advance(&[&hello[..], &proof].concat()), Err(Status::Protocol));
    let hello_of = |user_bytes| {
        let mut frame = Vec::new();
        Encoder::default().request(&mut frame, 0, &Hello { user: "u".repeat(user_bytes), ..every_message::hello() }, 0);
        frame
    };
    assert_eq!(advance(&hello_of(USER_BYTES_MAX)), Ok(false));
    assert_eq!(advance(&hello_of(USER_BYTES_MAX + 1)), Err(Status::Protocol));
    assert_eq!(advance(&hello_of(HELLO_FRAME_BYTES_MAX)[..PRELUDE_BYTES]), Err(Status::Protocol));
    (0..hello.len()).for_each(|cut| assert_eq!(advance(&hello[..cut]), Ok(false)));
}

/// The bytes of a handshake, including its MACs, are part of the protocol and must not change.
#[test]
fn a_handshake_has_golden_bytes() {
    let frames = record(TOKEN, &TOKEN).frames.concat();
    assert_eq!(
        blake3::hash(&frames).to_hex().as_str(),
        "42b85e955d8aebd374331b00ba73e1830de3ca4b34390c610591f79f25ef7ee4"
    );
}

/// Regression test: a server's timeout refusal, sent while the client's proof was in flight, was reported as a protocol
/// mismatch. A starting worker then gave up instead of retrying.
#[test]
fn a_refusal_that_crosses_the_proof_keeps_its_status() {
    let mut client = client(TOKEN, Target::Master, 1);
    let mut server = ServerHandshake::new(&TOKEN, [2; 32]);
    let challenge = to_server(&mut server, &to_client(&mut client, &[]));
    to_client(&mut client, &challenge);
    let mut refusal = Vec::new();
    server.refuse(&Failure::new(Status::Unavailable, "too late"), &mut refusal);
    assert_eq!(finish_client(&mut client, &refusal).unwrap_err().status, Status::Unavailable);

    let mut paused = self::client(TOKEN, Target::Master, 1);
    to_client(&mut paused, &[]);
    assert_eq!(finish_client(&mut paused, &[challenge, refusal].concat()).unwrap_err().status, Status::Unavailable);
}

/// A man in the middle has a separate TLS session with each side, or uses TLS with only one. Both cases must fail.
#[test]
fn a_proof_is_valid_only_in_its_own_tls_session() {
    let sessions = [None, Some(1), Some(2)];
    for (of_client, of_server) in sessions.into_iter().flat_map(|one| sessions.map(|other| (one, other))) {
        let binding = |session: Option<u8>| session.map(|byte| ChannelBinding([byte; 32]));
        let mut client = client(TOKEN, Target::Master, 1).bound_to(binding(of_client));
        let protection = binding(of_server).map_or(Protection::Plain, Protection::Tls);
        let mut server = ServerHandshake::new(&TOKEN, [2; 32]).over(protection);
        let challenge = to_server(&mut server, &to_client(&mut client, &[]));
        let verdict = finish_server(&mut server, &to_client(&mut client, &challenge));
        assert_eq!(verdict.is_ok(), of_client == of_server, "{of_client:?} {of_server:?}");
    }
}

#[test]
fn a_connection_that_lacks_tls_gets_no_challenge() {
    let mut client = client(TOKEN, Target::Master, 1);
    let mut server = ServerHandshake::new(&TOKEN, [2; 32]).over(Protection::Missing);
    let mut output = Vec::new();
    let failure = server.advance(&mut received(&to_client(&mut client, &[])), &mut output).unwrap_err();
    server.refuse(&failure, &mut output);
    let failure = finish_client(&mut client, &output).unwrap_err();
    assert!(failure.cause == Cause::TlsRequired && failure.message.contains("--tls off"), "{failure}");
}

/// A server refuses in a frame of its own version. So the client reads both numbers from that frame's prelude.
#[test]
fn both_sides_name_the_two_versions_of_the_protocol() {
    let of_previous_version = |mut frame: Vec<u8>| {
        frame[4] -= 1;
        frame
    };
    let mut client = client(TOKEN, Target::Master, 1);
    let mut server = ServerHandshake::new(&TOKEN, [2; 32]);
    let hello = of_previous_version(to_client(&mut client, &[]));
    let mut output = Vec::new();
    let of_server = server.advance(&mut received(&hello), &mut output).unwrap_err();
    server.refuse(&of_server, &mut output);
    let of_client = finish_client(&mut client, &of_previous_version(output)).unwrap_err();
    let words = format!("protocol version {}, this side uses {PROTOCOL_VERSION}", PROTOCOL_VERSION - 1);
    for failure in [of_server, of_client] {
        assert!(failure.cause == Cause::OtherVersion && failure.message.contains(&words), "{failure}");
    }
}
