//! A small blocking client: one connection, and one request at a time unless a test does otherwise.

use crate::rig::eventually;
use citius_wire::{
    Batch, BatchReply, ClientHandshake, ClientId, Credentials, Encoder, EntryKind, Failure, FileInfo, Flags,
    FrameBuffer, List, ListPage, Login, Opened, Operation, Outcome, Request, Serial, Status, Target, Token, WriteType,
};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The next unused serial. Clients never share serials, so that no operation is taken for a retry of another client's.
static SERIALS: AtomicU64 = AtomicU64::new(1_000_000);
/// The range of serials that each client gets.
const SERIALS_PER_CLIENT: u64 = 1_000_000;

/// How long a reply may take: far longer than any should, so that a test fails instead of hanging.
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Client {
    pub(crate) stream: TcpStream,
    buffer: FrameBuffer,
    encoder: Encoder,
    request_id: u64,
    pub(crate) serial: u64,
    /// Whether to retry a batch that fails with `NotLeader`. With several masters, the leader can briefly lose its read
    /// lease when one of them stalls.
    pub(crate) waits_for_lease: bool,
}

impl Client {
    /// Connects as client `id`.
    pub(crate) fn connect(address: SocketAddr, token: &Token, id: u8) -> Result<Self, Failure> {
        Self::connect_to(Target::Master, address, token, id)
    }

    pub(crate) fn connect_to(target: Target, address: SocketAddr, token: &Token, id: u8) -> Result<Self, Failure> {
        let mut client = Self::connect_raw(address);
        let credentials = Credentials { token: token.clone(), client: ClientId([id; 16]), user: String::new(), target };
        ClientHandshake::new(&credentials, [id; 32]).run(&mut client.stream).map(|_| client)
    }

    /// Connects as client `id` of a user.
    pub(crate) fn connect_for(user: &str, address: SocketAddr, token: &Token, id: u8) -> Self {
        let mut client = Self::connect_raw(address);
        let credentials = Credentials {
            token: token.clone(),
            client: ClientId([id; 16]),
            user: String::new(),
            target: Target::Master,
        };
        let mut handshake = ClientHandshake::new(&credentials, [id; 32]);
        handshake.introduce(Login { acts_for: Some(user.to_owned()), ..Login::default() });
        handshake.run(&mut client.stream).unwrap();
        client
    }

    /// Connects without sending a hello.
    pub(crate) fn connect_raw(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(REPLY_TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        let serial = SERIALS.fetch_add(SERIALS_PER_CLIENT, Ordering::Relaxed);
        let buffer = FrameBuffer::new(64 << 10);
        let encoder = Encoder::default();
        Self { stream, buffer, encoder, request_id: 0, serial, waits_for_lease: false }
    }

    pub(crate) fn send<R: Request>(&mut self, request: &R) -> u64 {
        self.request_id += 1;
        let mut out = Vec::new();
        self.encoder.request(&mut out, self.request_id, request, 0);
        self.stream.write_all(&out).unwrap();
        self.request_id
    }

    /// Receives the next reply; `None` if the connection is closed.
    pub(crate) fn receive<R: Request>(&mut self) -> Option<(u64, bool, Result<R::Reply, Failure>)> {
        loop {
            if let Some((head, _)) = self.buffer.next_frame().unwrap() {
                let more = head.prelude.flags.has(Flags::MORE);
                let reply = if head.prelude.flags.has(Flags::FAILED) {
                    Err(head.read::<Failure>().unwrap())
                } else {
                    head.read_reply::<R>()
                };
                return Some((head.prelude.request_id, more, reply));
            }
            let count = self.stream.read(self.buffer.spare()).unwrap();
            if count == 0 {
                return None;
            }
            self.buffer.filled(count);
        }
    }

    pub(crate) fn ask<R: Request>(&mut self, request: &R) -> Result<R::Reply, Failure> {
        let id = self.send(request);
        let (answered, more, reply) = self.receive::<R>().expect("the connection is open");
        assert_eq!((answered, more), (id, false));
        reply
    }

    /// Executes a batch with new serials.
    pub(crate) fn batch(&mut self, operations: Vec<Operation>) -> Vec<Result<Outcome, Failure>> {
        let first = self.serial;
        self.serial += operations.len() as u64;
        self.batch_at(first, operations)
    }

    /// Executes a batch with given serials: a retry repeats those of the first attempt.
    pub(crate) fn batch_at(&mut self, first: u64, operations: Vec<Operation>) -> Vec<Result<Outcome, Failure>> {
        let batch = Batch { first: Serial(first), operations };
        let mut results = Vec::new();
        eventually("the master has its lease", || match self.ask(&batch) {
            Err(failure) if self.waits_for_lease && failure.status == Status::NotLeader => false,
            reply => {
                BatchReply { results } = reply.unwrap();
                true
            }
        });
        assert_eq!(results.len(), batch.operations.len());
        results
    }

    pub(crate) fn one(&mut self, operation: Operation) -> Result<Outcome, Failure> {
        self.batch(vec![operation]).remove(0)
    }

    pub(crate) fn done(&mut self, operation: Operation) -> Result<(), Failure> {
        self.one(operation).map(|outcome| assert_eq!(outcome, Outcome::Done))
    }

    pub(crate) fn renew(&mut self, claim: citius_wire::Claim) -> citius_wire::Standing {
        let poll = citius_wire::Poll { claims: vec![claim], ..Default::default() };
        match self.one(Operation::Poll(Box::new(poll))).unwrap() {
            Outcome::Polled(mut polled) => polled.standings.remove(0),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn stat(&mut self, path: &str) -> Result<FileInfo, Failure> {
        match self.one(Operation::Stat { path: path.into() })? {
            Outcome::Info(info) => Ok(info),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn open(&mut self, path: &str) -> Result<Opened, Failure> {
        match self.one(Operation::Open { path: path.into(), stale: None })? {
            Outcome::Opened(opened) => Ok(*opened),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn exists(&mut self, path: &str) -> bool {
        match self.stat(path) {
            Ok(_) => true,
            Err(failure) if failure.status == Status::NotFound => false,
            Err(other) => panic!("{other}"),
        }
    }

    pub(crate) fn kind(&mut self, path: &str) -> EntryKind {
        self.stat(path).unwrap().kind
    }

    pub(crate) fn mkdir(&mut self, path: &str, parents: bool) -> Result<(), Failure> {
        self.done(Operation::Mkdir { path: path.into(), parents, attributes: None })
    }

    pub(crate) fn delete(&mut self, path: &str, recursive: bool) -> Result<(), Failure> {
        self.done(Operation::Delete { path: path.into(), recursive })
    }

    pub(crate) fn rename(&mut self, from: &str, to: &str, overwrite: bool) -> Result<(), Failure> {
        self.done(Operation::Rename { from: from.into(), to: to.into(), overwrite })
    }

    pub(crate) fn create(&mut self, path: &str, write_type: WriteType) -> Result<citius_wire::Created, Failure> {
        self.create_as(path, write_type, false, false)
    }

    pub(crate) fn create_as(
        &mut self,
        path: &str,
        write_type: WriteType,
        overwrite: bool,
        parents: bool,
    ) -> Result<citius_wire::Created, Failure> {
        let operation = Operation::Create {
            path: path.into(),
            overwrite,
            parents,
            write_type,
            block_bytes: 0,
            terms: None,
            claiming: Default::default(),
        };
        match self.one(operation)? {
            Outcome::Created(created) => Ok(*created),
            other => panic!("{other:?}"),
        }
    }

    /// Creates a complete file that is in worker memory only.
    pub(crate) fn memory_file(&mut self, path: &str, length: u64) -> citius_wire::FileKey {
        let file = self.create(path, WriteType::MustCache).unwrap().file;
        self.done(Operation::Complete { file, length, attributes: None, after: None }).unwrap();
        file
    }

    pub(crate) fn mount(&mut self, path: &str, uri: &str, sync_interval_ms: Option<i64>) -> Result<(), Failure> {
        let path = path.to_owned();
        let uri = uri.to_owned();
        let operation =
            Operation::MountAdd { path, uri, options: vec![], read_only: false, sync_interval_ms, permissions: None };
        self.one(operation).map(|outcome| assert!(matches!(outcome, Outcome::Mount(_)), "{outcome:?}"))
    }

    /// All pages of a listing.
    pub(crate) fn pages(&mut self, path: &str, after: &str, limit: u64) -> Result<Vec<ListPage>, Failure> {
        let id = self.send(&List {
            path: path.into(),
            after: after.into(),
            limit,
            may_be_cached: false,
            begins_walk: false,
            is_ahead: false,
            freshness: None,
        });
        let mut pages = Vec::new();
        loop {
            let (answered, more, page) = self.receive::<List>().expect("the connection is open");
            assert_eq!(answered, id);
            pages.push(page?);
            if !more {
                return Ok(pages);
            }
        }
    }

    pub(crate) fn list(&mut self, path: &str) -> Result<Vec<FileInfo>, Failure> {
        Ok(self.pages(path, "", 0)?.into_iter().flat_map(|page| page.entries).collect())
    }

    pub(crate) fn names(&mut self, path: &str) -> Vec<String> {
        self.list(path).unwrap().into_iter().map(|entry| entry.path).collect()
    }
}

pub(crate) fn status<T: std::fmt::Debug>(result: Result<T, Failure>) -> Status {
    let failure = result.unwrap_err();
    assert!(failure.message.len() > 15, "a failure has a message: {failure:?}");
    failure.status
}
