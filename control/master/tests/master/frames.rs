//! Invalid clients: each gets an error message and is disconnected, while the master goes on serving others.

use crate::client::{Client, status};
use crate::rig::{Rig, TOKEN};
use citius_wire::{
    Added, Batch, ClientId, CountersRequest, Encoder, Flags, HEADER_BYTES_MAX, Hello, Kind, List, MAGIC,
    OPERATIONS_MAX, Operation, PROTOCOL_VERSION, Serial, Status, Target, Token,
};
use std::io::Write;
use std::time::{Duration, Instant};

/// Sends bytes on an authenticated connection, and returns the status that the master replies before it closes the
/// connection.
fn failure_status(rig: &Rig, bytes: &[u8]) -> Status {
    let mut client = rig.client();
    client.stream.write_all(bytes).unwrap();
    let (_, _, reply) = client.receive::<Batch>().expect("a failure is sent before the connection is closed");
    assert!(client.receive::<Batch>().is_none(), "then the connection is closed");
    assert!(rig.client().exists("/"), "others are served");
    status(reply)
}

#[test]
fn connections_without_the_token_are_refused() {
    let rig = Rig::new();
    let address = rig.master().rpc_address();
    for token in [Token([0; 32]), Token([8; 32])] {
        assert_eq!(Client::connect(address, &token, 1).err().unwrap().status, Status::Unauthenticated);
    }
    let mut idle = Client::connect_raw(address);
    let batch = Batch { first: Serial(1), operations: vec![Operation::MountList] };
    assert_eq!(status(idle.ask(&batch)), Status::Unauthenticated);
    assert!(idle.receive::<Batch>().is_none());
    let mut garbage = Client::connect_raw(address);
    garbage.stream.write_all(b"GET / HTTP/1.1\r\nHost: here\r\n\r\n padding to fill a prelude").unwrap();
    assert_eq!(status(garbage.receive::<Batch>().unwrap().2), Status::Protocol);
    assert!(garbage.receive::<Batch>().is_none());
    assert!(rig.client().exists("/"));
}

/// A master must refuse a handshake that was meant for a worker, because a program at that worker's address may have
/// relayed it.
#[test]
fn a_master_refuses_hellos_that_are_not_meant_for_it() {
    let rig = Rig::new();
    for (target, token, status) in [
        (Target::Shard(0), TOKEN, Status::Protocol),
        (Target::Retirement { master: u64::MAX }, TOKEN, Status::Protocol),
        (Target::Retirement { master: u64::MAX }, TOKEN.for_clients(), Status::Unauthenticated),
        (Target::Log, TOKEN.for_clients(), Status::Unauthenticated),
    ] {
        let refused = Client::connect_to(target, rig.master().rpc_address(), &token, 1).err().unwrap();
        assert_eq!(refused.status, status, "{target:?}");
    }
    assert!(rig.client().exists("/"));
}

#[test]
fn invalid_oversized_and_corrupt_frames_close_the_connection() {
    let rig = Rig::new();
    let mut good = Vec::new();
    Encoder::default().request(&mut good, 1, &Batch { first: Serial(1), operations: vec![Operation::MountList] }, 0);

    assert_eq!(failure_status(&rig, &[0xff; 64]), Status::Protocol);
    let mut oversized = good.clone();
    oversized[8..12].copy_from_slice(&(HEADER_BYTES_MAX as u32 + 16).to_le_bytes());
    assert_eq!(failure_status(&rig, &oversized), Status::Protocol);
    let mut with_payload = Vec::new();
    let batch = Batch { first: Serial(1), operations: vec![Operation::MountList] };
    Encoder::default().request(&mut with_payload, 1, &batch, 4);
    with_payload.extend_from_slice(&[0; 4]);
    assert_eq!(failure_status(&rig, &with_payload), Status::Protocol);
    for i in (0..good.len()).step_by(7) {
        let mut damaged = good.clone();
        damaged[i] ^= 0x40;
        // Skip the part of the frame that holds its lengths. If a length is damaged, the master may wait for bytes
        // that never come instead of reporting an error.
        if !(8..24).contains(&i) {
            assert_eq!(failure_status(&rig, &damaged), Status::Protocol, "byte {i}");
        }
    }
    let mut other_version = good.clone();
    other_version[4] = PROTOCOL_VERSION + 1;
    assert_eq!(failure_status(&rig, &other_version), Status::Protocol);
    let mut again = Vec::new();
    let hello = Hello {
        nonce: [9; 32],
        client: ClientId([9; 16]),
        user: String::new(),
        target: Target::Master,
        login: Default::default(),
    };
    Encoder::default().request(&mut again, 1, &hello, 0);
    assert_eq!(failure_status(&rig, &again), Status::Protocol);
    let mut a_reply = Vec::new();
    Encoder::default().encode(&mut a_reply, Kind::Batch, Flags::REPLY, 1, &batch, 0);
    assert_eq!(failure_status(&rig, &a_reply), Status::Protocol);
    assert_eq!(&good[..4], MAGIC.to_le_bytes());
}

#[test]
fn truncated_frame_gets_no_reply() {
    let rig = Rig::new();
    let mut good = Vec::new();
    Encoder::default().request(&mut good, 1, &Batch { first: Serial(1), operations: vec![Operation::MountList] }, 0);
    for cut in [1, 31, 32, good.len() - 1] {
        let mut client = rig.client();
        client.stream.write_all(&good[..cut]).unwrap();
        client.stream.shutdown(std::net::Shutdown::Write).unwrap();
        assert!(client.receive::<Batch>().is_none());
    }
    assert!(rig.client().exists("/"));
}

#[test]
fn unsupported_and_too_large_requests_keep_the_connection_open() {
    let rig = Rig::new();
    let mut client = rig.client();
    assert_eq!(status(client.ask(&CountersRequest {})), Status::Unsupported);
    let many = vec![Operation::MountList; OPERATIONS_MAX + 1];
    assert_eq!(status(client.ask(&Batch { first: Serial(1), operations: many })), Status::InvalidArgument);
    let last = Batch { first: Serial(u64::MAX), operations: vec![Operation::MountList; 2] };
    assert_eq!(status(client.ask(&last)), Status::InvalidArgument);
    assert_eq!(client.batch(vec![Operation::MountList; OPERATIONS_MAX]).len(), OPERATIONS_MAX);
}

/// Sends three requests as a later release might: an unknown operation, an unknown kind of frame, and a `List` with an
/// additional field. The first two get `Unsupported`, and the third succeeds on the same connection.
#[test]
fn requests_of_a_later_release_keep_the_connection_open() {
    #[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
    struct LaterList {
        list: List,
        #[rkyv(with = Added<60_000>)]
        pattern: String,
    }
    #[derive(rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
    struct LaterBatch([u8; size_of::<rkyv::Archived<Operation>>() + 16]);
    citius_wire::impl_message!(LaterList, LaterBatch);
    let rig = Rig::new();
    let mut client = rig.client();
    let mut encoder = Encoder::default();
    let mut frames = Vec::new();
    // One operation with a tag that no release has yet, a serial, and the vector that points back to the operation.
    let mut batch = [0; size_of::<rkyv::Archived<Operation>>() + 16];
    let vector_at = batch.len() - 8;
    batch[0] = 0xff;
    batch[vector_at..].copy_from_slice([-(vector_at as i32), 1].map(i32::to_le_bytes).as_flattened());
    encoder.encode(&mut frames, Kind::Batch, Flags::default(), 1, &LaterBatch(batch), 0);
    encoder.encode(&mut frames, Kind::Unknown(200), Flags::default(), 2, &citius_wire::Done {}, 3);
    frames.extend_from_slice(b"abc");
    let list = List { path: "/".into(), ..Default::default() };
    encoder.encode(&mut frames, Kind::List, Flags::default(), 3, &LaterList { list, pattern: "*".into() }, 0);
    client.stream.write_all(&frames).unwrap();
    for id in 1..=2 {
        let (answered, _, reply) = client.receive::<Batch>().unwrap();
        assert_eq!((answered, status(reply)), (id, Status::Unsupported));
    }
    assert!(client.receive::<List>().unwrap().2.is_ok());
}

/// Beyond the limit a connection gets an error in reply to its hello, and the others are served. A closed connection
/// frees its slot. Connections without a hello do not count against the limit.
#[test]
fn authenticated_connections_are_limited() {
    const MAX: u8 = 3;
    let rig = Rig::with(|config| config.rpc_connections_max = usize::from(MAX));
    let address = rig.master().rpc_address();
    let idle: Vec<_> = (0..10).map(|_| Client::connect_raw(address)).collect();
    let mut connected: Vec<_> = (0..MAX).map(|id| rig.client_as(id)).collect();
    for _ in 0..3 {
        let refused = Client::connect(address, &TOKEN, 9).err().unwrap();
        assert_eq!(refused.status, Status::Busy);
        assert!(refused.message.contains("3 connections") && refused.message.contains("ulimit -n"), "{refused}");
        assert!(connected.iter_mut().all(|client| client.exists("/")), "others are served");
    }
    connected.pop();
    // The master may notice the closed connection late.
    let deadline = Instant::now() + Duration::from_secs(20);
    let mut next = loop {
        match Client::connect(address, &TOKEN, 9) {
            Ok(client) => break client,
            Err(refused) => assert!(refused.status == Status::Busy && Instant::now() < deadline, "{refused}"),
        }
    };
    assert!(next.exists("/"));
    assert_eq!(Client::connect(address, &TOKEN, 10).err().unwrap().status, Status::Busy, "the limit is reached again");
    drop(idle);
}

/// Silent connections once held all unauthenticated slots for the five seconds that a hello may take, and new clients
/// had to wait.
#[test]
fn oldest_connection_without_hello_is_evicted_for_a_new_one() {
    /// The largest possible number of unauthenticated slots, whatever the limit of open files.
    const MANY: usize = 256;
    let rig = Rig::new();
    let address = rig.master().rpc_address();
    let idle: Vec<_> = (0..MANY + 1).map(|_| Client::connect_raw(address)).collect();
    assert!(rig.client().exists("/"));
    let mut oldest = idle.into_iter().next().unwrap();
    assert!(
        oldest.receive::<Hello>().is_none(),
        "it was evicted: after a hello timeout it would have received a failure"
    );
}

/// Regression test: idle clients used to take all connections. A restarted worker then could not join, and an
/// administrator could not connect to find out why.
#[test]
fn clients_leave_connections_to_workers_and_administrators() {
    let rig = Rig::with(|config| config.rpc_connections_max = 16);
    let connect = |token, id| Client::connect(rig.master().rpc_address(), &token, id).ok();
    let clients: Vec<_> = (0..20).map_while(|id| connect(TOKEN.for_clients(), id)).collect();
    let others: Vec<_> = (20..40).map_while(|id| connect(TOKEN.clone(), id)).collect();
    assert_eq!([clients.len(), others.len()], [14, 2]);
}

/// An idle connection, or one without a hello, is closed and frees its slot. An active one is kept.
#[test]
fn idle_connections_are_closed() {
    let rig = Rig::with(|config| {
        config.rpc_connections_max = 2;
        config.rpc_idle_ms = 2_000;
    });
    let mut without_hello = Client::connect_raw(rig.master().rpc_address());
    let mut active = rig.client_as(1);
    let mut idle = rig.client_as(2);
    let closed = std::thread::spawn(move || idle.receive::<Batch>().is_none());
    while !closed.is_finished() {
        assert!(active.exists("/"));
        std::thread::sleep(Duration::from_millis(10));
    }
    assert!(closed.join().unwrap(), "it is closed without a message");
    assert!(rig.client_as(3).exists("/"), "its slot is free");
    assert_eq!(status(without_hello.receive::<Hello>().unwrap().2), Status::Unavailable);
    assert!(without_hello.receive::<Hello>().is_none());
}

/// All of many requests in one write are answered, in any order.
#[test]
fn requests_are_pipelined() {
    let rig = Rig::new();
    let mut client = rig.client();
    const COUNT: u64 = 5_000;
    let mut out = Vec::new();
    let mut encoder = Encoder::default();
    for i in 0..COUNT {
        let operation = match i % 10 {
            // This operation waits for the log.
            9 => Operation::Mkdir { path: format!("/d{i}"), parents: false, attributes: None },
            _ => Operation::Stat { path: "/".into() },
        };
        encoder.request(&mut out, i, &Batch { first: Serial(i), operations: vec![operation] }, 0);
    }
    let mut writer = client.stream.try_clone().unwrap();
    let writer = std::thread::spawn(move || writer.write_all(&out).unwrap());
    let mut answered = vec![false; COUNT as usize];
    for _ in 0..COUNT {
        let (id, _, reply) = client.receive::<Batch>().unwrap();
        assert!(reply.unwrap().results[0].is_ok());
        assert!(!std::mem::replace(&mut answered[id as usize], true), "answered once");
    }
    writer.join().unwrap();
    assert_eq!(client.list("/").unwrap().len(), 500);
}
