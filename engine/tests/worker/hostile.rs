//! Hostile peers and slow peers. The worker must serve all others meanwhile.

use crate::cluster::{Cluster, TOKEN, noise};
use crate::peer::Peer;
use citius_wire::{
    ClientId, CountersRequest, Detach, Encoder, Handle, Hello, Kind, MAGIC, PRELUDE_BYTES, Read, ReadMode, Resident,
    Status, TRANSFER_BYTES_MAX, Target, Token,
};
use std::net::TcpStream;

fn hello() -> Hello {
    Hello {
        nonce: [7; 32],
        client: ClientId([2; 16]),
        user: String::new(),
        target: Target::Master,
        login: Default::default(),
    }
}

#[test]
fn refuses_peers_without_the_token() {
    let cluster = Cluster::start();
    let address = cluster.data_address();
    for (token, target, status) in [
        (Token([0; 32]), Target::Shard(0), Status::Unauthenticated),
        (TOKEN, Target::Shard(9), Status::Unavailable),
        (TOKEN, Target::Master, Status::Protocol),
    ] {
        let mut peer = Peer::without_hello(TcpStream::connect(address).unwrap());
        assert_eq!(peer.greet(token, target).unwrap_err().status, status);
        assert!(peer.receive().is_none());
    }
    let mut peer = Peer::without_hello(TcpStream::connect(address).unwrap());
    peer.send(&CountersRequest {});
    assert_eq!(
        peer.receive().unwrap().failure().status,
        Status::Unauthenticated,
        "no request is served before a hello"
    );
    assert!(peer.receive().is_none());
    assert_eq!(cluster.counters().connections, 1, "only the connection of this request");
}

/// Regression: silent peers filled all slots for unauthenticated connections for five seconds, the time limit for a
/// hello, and new peers had to wait. Each listener has slots of its own.
#[test]
fn silent_peers_do_not_block_new_connections() {
    /// The largest number of slots, with any limit of open files.
    const MANY: usize = 256;
    let cluster = Cluster::start();
    for socket in [Cluster::tcp_socket, Cluster::unix_socket] {
        let silent: Vec<_> = (0..MANY + 1).map(|_| Peer::without_hello(socket(&cluster))).collect();
        let mut new_peer = Peer::connect(socket(&cluster));
        assert!(new_peer.ask(&CountersRequest {}).is_ok());
        let mut oldest = silent.into_iter().next().unwrap();
        assert!(oldest.receive().is_none(), "closed without a failure, so it was evicted and did not time out");
    }
}

#[test]
fn garbage_closes_only_its_own_connection() {
    let cluster = Cluster::start();
    let claims = cluster.put("f", &noise(4096, 1));
    let mut good = cluster.tcp();
    let handle = good.attach(&claims);
    let frame = |kind: Kind, payload_len: usize| {
        let mut bytes = Vec::new();
        Encoder::default().encode(&mut bytes, kind, citius_wire::Flags::default(), 3, &hello(), payload_len);
        bytes
    };
    let mut damaged = frame(Kind::Read, 0);
    damaged[PRELUDE_BYTES] ^= 1;
    let mut long_header = frame(Kind::Attach, 0);
    long_header[8..12].copy_from_slice(&(64_u32 << 20).to_le_bytes());
    let mut long_payload = frame(Kind::Write, 0);
    long_payload[16..24].copy_from_slice(&(1_u64 << 60).to_le_bytes());
    let long_request = {
        let mut bytes = Vec::new();
        let attach = citius_wire::Attach { capability: vec![0; 200_000].into() };
        Encoder::default().request(&mut bytes, 3, &attach, 0);
        bytes
    };
    for garbage in [
        b"GET / HTTP/1.1\r\nHost: here\r\n\r\n and some more to fill a prelude".to_vec(),
        noise(10_000, 2),
        damaged,
        long_header,
        long_payload,
        long_request,
        frame(Kind::Read, 100),
    ] {
        let mut peer = cluster.tcp();
        peer.send_bytes(&garbage);
        // The final failure, unless the kernel discards it together with unread bytes.
        if let Some(answer) = peer.receive() {
            assert_eq!(answer.failure().status, Status::Protocol);
            assert!(peer.receive().is_none(), "and then the connection ends");
        }
        assert!(good.read(handle, 0, 4096).unwrap() == noise(4096, 1));
    }
    // A shard refuses requests of other kinds or of a later release, and the connection continues.
    let mut peer = cluster.tcp();
    let mut unknown = [Kind::Hello, Kind::Batch, Kind::Register].map(|kind| frame(kind, 0)).to_vec();
    unknown.push([frame(Kind::Unknown(200), 100_000), vec![0xff; 100_000]].concat());
    unknown.push(Vec::new());
    let detach = Detach { handle: Handle(0) };
    Encoder::default().encode(&mut unknown[4], Kind::Read, citius_wire::Flags::default(), 3, &detach, 0);
    for request in unknown {
        peer.send_bytes(&request);
        assert_eq!(peer.receive().unwrap().failure().status, Status::Unsupported);
    }
    peer.ask(&CountersRequest {}).unwrap();
    crate::cluster::wait_until("the bad connections are closed", || cluster.worker_counters().connections <= 2);
    assert_eq!(u32::from_le_bytes(*b"CTIU"), MAGIC);
}

#[test]
fn truncated_frame_leaks_nothing() {
    let cluster = Cluster::start();
    let claims = cluster.put("f", &noise(4096, 3));
    for cut in [1, PRELUDE_BYTES, PRELUDE_BYTES + 1] {
        let mut peer = cluster.tcp();
        let handle = peer.attach(&claims);
        let mut bytes = Vec::new();
        let read = Read { handle, offset: 0, length: 1, mode: ReadMode::Cache };
        Encoder::default().request(&mut bytes, 1, &read, 0);
        peer.send_bytes(&bytes[..cut]);
    }
    crate::cluster::wait_until("the connections are closed", || cluster.worker_counters().connections == 0);
}

/// Regression: a wait for a full socket was queued in io_uring and never submitted. So a client that was slow once got
/// the rest of its replies only with the next heartbeat.
#[test]
fn slow_reader_gets_all_replies_at_bounded_cost() {
    let cluster = Cluster::start();
    let bytes = noise(8 << 20, 4);
    let claims = cluster.put("f", &bytes);
    for warm in [false, true] {
        let mut peer = cluster.tcp();
        let handle = peer.attach(&claims);
        const READS: u64 = 200;
        let before = cluster.counters().read_bytes;
        for i in 0..READS {
            let mode = if warm { ReadMode::Cache } else { ReadMode::NoCache };
            peer.send(&Read { handle, offset: i % 2 * (4 << 20), length: TRANSFER_BYTES_MAX, mode });
        }
        // The client asks for 800 MiB and receives nothing. Others must be served meanwhile.
        let mut other = cluster.tcp();
        let other_handle = other.attach(&claims);
        for _ in 0..20 {
            assert!(other.read(other_handle, 4096, 4096).unwrap() == bytes[4096..8192]);
        }
        let ahead = cluster.counters().read_bytes - before;
        assert!(ahead < 200 << 20, "{ahead} bytes were read for a client that receives none");
        for _ in 0..READS {
            let answer = peer.receive().expect("an answer");
            let offset = answer.read::<Read>().unwrap().offset as usize;
            assert!(answer.payload == bytes[offset..offset + (4 << 20)]);
        }
        if !warm {
            assert!(peer.ask(&Resident { handle }).unwrap().blocks.len() <= 1);
        }
    }
}

#[test]
fn disconnect_with_unread_replies_leaks_nothing() {
    let cluster = Cluster::start();
    let claims = cluster.put("f", &noise(8 << 20, 5));
    for _ in 0..8 {
        let mut peer = cluster.tcp();
        let handle = peer.attach(&claims);
        for i in 0..20 {
            peer.send(&Read { handle, offset: i % 2 * (4 << 20), length: TRANSFER_BYTES_MAX, mode: ReadMode::Cache });
        }
    }
    crate::cluster::wait_until("the connections are closed", || cluster.worker_counters().connections == 0);
}
