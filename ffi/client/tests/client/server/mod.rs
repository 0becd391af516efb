//! A small Citius server in this process, with real sockets: a master, and workers that serve the same files. It keeps
//! everything in memory and injects faults on request. Invalid requests are rejected as the wire messages document it.

mod master;

use self::master::{assemble, info, now_ms};
use crate::memory;
use citius_wire::units::{PAGE_BYTES, SECTOR_BYTES, block_count, block_length};
use citius_wire::*;
use rustix::fd::OwnedFd;
use rustix::fs::SealFlags;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::io::{self, IoSlice, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(crate) const SHARDS: u16 = 2;
/// Memory of each worker.
pub(crate) const MEMORY_BYTES: u64 = 32 << 20;
const KEY: MacKey = MacKey([5; 32]);
pub(crate) const TOKEN: Token = Token([9; 32]);

/// A fault that replaces the regular reply to one request.
#[derive(Clone, Debug)]
pub(crate) enum InjectedFault {
    /// The reply is delayed.
    Delay(Duration),
    /// The request is neither executed nor answered, and later ones are.
    NoReply,
    /// The connection closes before the request is executed.
    CloseBefore,
    /// The connection closes after the request was executed, without a reply.
    CloseAfter,
    /// The request fails.
    Fail(Failure),
    /// The request fails after a delay.
    FailAfter(Duration, Failure),
    /// One bit of the payload, or of the mapped block, is flipped.
    Corrupt,
    /// The connection closes after part of the payload.
    CutPayload,
    /// The reply has an unknown request id.
    WrongId,
}

#[derive(Clone)]
pub(crate) struct Stored {
    pub(crate) key: FileKey,
    pub(crate) bytes: Arc<Vec<u8>>,
    pub(crate) block_bytes: u32,
    pub(crate) place: Place,
    pub(crate) persistence: Persistence,
    pub(crate) epoch: Epoch,
}

#[derive(Default)]
struct PendingFile {
    path: String,
    block_bytes: u32,
    write_type: WriteType,
    blocks: BTreeMap<u32, Vec<u8>>,
    sealed: BTreeMap<u32, u32>,
    maps: HashMap<u32, OwnedFd>,
    staged: u32,
    published: Option<FileKey>,
    is_aborted: bool,
}

#[derive(Default)]
pub(crate) struct State {
    pub(crate) files: Mutex<BTreeMap<String, Stored>>,
    pub(crate) rings: Mutex<Vec<Ring>>,
    faults: Mutex<HashMap<u8, VecDeque<InjectedFault>>>,
    requests: Mutex<HashMap<u8, u64>>,
    writing: Mutex<HashMap<FileKey, PendingFile>>,
    executed: Mutex<HashMap<(ClientId, u64), Result<Outcome, Failure>>>,
    /// Executed changes, each counted once even if it was requested again.
    pub(crate) mutations: Mutex<Vec<Operation>>,
    /// Blocks loaded by `Load` requests.
    pub(crate) warmed: Mutex<Vec<(String, u32)>>,
    /// Blocks that are incomplete in memory until they are mapped with another mode than `Resident`.
    pub(crate) partial: Mutex<BTreeSet<(FileKey, u32)>>,
    pub(crate) list_page: AtomicU64,
    keys: AtomicU64,
    pub(crate) lease_ms: AtomicU64,
    pub(crate) capability_ms: AtomicU64,
    stop: AtomicBool,
    /// How many times creating a directory named `busy` fails.
    pub(crate) busy: AtomicU64,
    /// If not 0, the connection of the next listing closes after its first page.
    pub(crate) cut_pages: AtomicU64,
    pub(crate) detached: AtomicU64,
    /// The bytes that clients have reported as read.
    pub(crate) reported_bytes: AtomicU64,
    /// The requests that the meters of interfaces have reported.
    pub(crate) reported_requests: AtomicU64,
    pub(crate) connections: AtomicU64,
    pub(crate) closed_connections: AtomicU64,
}

pub(crate) struct Server {
    pub(crate) state: Arc<State>,
    pub(crate) master: String,
    pub(crate) members: Vec<Member>,
    _dir: tempfile::TempDir,
}

impl Server {
    /// Starts a master and `workers` workers, which report `host` as their host name.
    pub(crate) fn start(workers: usize, host: &str) -> Self {
        let state = Arc::new(State::default());
        state.list_page.store(3, Ordering::Relaxed);
        state.lease_ms.store(60_000, Ordering::Relaxed);
        state.capability_ms.store(3_600_000, Ordering::Relaxed);
        let dir = tempfile::tempdir().unwrap();
        let master = listen_tcp(&state, None);
        let mut members = Vec::new();
        for number in 1..=workers as u64 {
            let worker = WorkerId(number);
            let data_address = listen_tcp(&state, Some(worker));
            let socket_path = dir.path().join(format!("w{number}")).to_str().unwrap().to_owned();
            let listener = UnixListener::bind(&socket_path).unwrap();
            let of_worker = state.clone();
            std::thread::spawn(move || {
                for socket in listener.incoming() {
                    let of_connection = of_worker.clone();
                    if of_worker.stop.load(Ordering::Relaxed) {
                        break;
                    }
                    let Ok(socket) = socket else { break };
                    std::thread::spawn(move || serve(&of_connection, Some(worker), Socket::Unix(socket)));
                }
            });
            members.push(Member {
                worker,
                incarnation: Incarnation(1),
                data_address,
                socket_path,
                host: host.to_owned(),
                shards: SHARDS,
                weight: MEMORY_BYTES / PAGE_BYTES as u64,
                disk_weight: 0,
                zone: String::new(),
            });
        }
        let server = Self { state, master, members, _dir: dir };
        let all: Vec<usize> = (0..workers).collect();
        server.set_ring(1, &all);
        server
    }

    /// Adds a ring with this epoch and these workers.
    pub(crate) fn set_ring(&self, epoch: u64, workers: &[usize]) {
        let members = workers.iter().map(|i| self.members[*i].clone()).collect();
        self.state.rings.lock().unwrap().push(Ring { epoch: Epoch(epoch), members });
    }

    /// Lets a worker report another host name in later rings.
    pub(crate) fn move_to_host(&mut self, worker: usize, host: &str) {
        host.clone_into(&mut self.members[worker].host);
    }

    /// Removes the Unix sockets, so that they cannot be connected to.
    pub(crate) fn remove_sockets(&self) {
        for member in &self.members {
            std::fs::remove_file(&member.socket_path).unwrap();
        }
    }

    pub(crate) fn put(&self, path: &str, bytes: Vec<u8>, block_bytes: u32) -> FileKey {
        self.put_as(path, bytes, block_bytes, Persistence::Persisted, Epoch(0))
    }

    pub(crate) fn put_as(
        &self,
        path: &str,
        bytes: Vec<u8>,
        block_bytes: u32,
        persistence: Persistence,
        epoch: Epoch,
    ) -> FileKey {
        let key = self.state.new_key();
        let place = Place::of_path(MountId(1), path);
        let stored = Stored { key, bytes: Arc::new(bytes), block_bytes, place, persistence, epoch };
        self.state.files.lock().unwrap().insert(path.to_owned(), stored);
        key
    }

    /// Marks all blocks of a file as incomplete in memory, as if the file had not been read yet.
    pub(crate) fn mark_all_blocks_partial(&self, path: &str) {
        let stored = self.state.files.lock().unwrap()[path].clone();
        let count = block_count(stored.bytes.len() as u64, stored.block_bytes) as u32;
        self.state.partial.lock().unwrap().extend((0..count).map(|index| (stored.key, index)));
    }

    pub(crate) fn bytes_of(&self, path: &str) -> Option<Arc<Vec<u8>>> {
        self.state.files.lock().unwrap().get(path).map(|stored| stored.bytes.clone())
    }

    /// Applies these faults to the next requests of this kind, one to each.
    pub(crate) fn inject(&self, kind: Kind, faults: impl IntoIterator<Item = InjectedFault>) {
        self.state.faults.lock().unwrap().entry(kind.to_byte()).or_default().extend(faults);
    }

    /// The number of requests of this kind so far.
    pub(crate) fn requests(&self, kind: Kind) -> u64 {
        self.state.requests.lock().unwrap().get(&kind.to_byte()).copied().unwrap_or(0)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.state.stop.store(true, Ordering::Relaxed);
        let _ = TcpStream::connect(&self.master);
        for member in &self.members {
            let _ = TcpStream::connect(&member.data_address);
            let _ = UnixStream::connect(&member.socket_path);
        }
    }
}

fn listen_tcp(state: &Arc<State>, worker: Option<WorkerId>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let state = state.clone();
    std::thread::spawn(move || {
        for socket in listener.incoming() {
            let of_connection = state.clone();
            if state.stop.load(Ordering::Relaxed) {
                break;
            }
            let Ok(socket) = socket else { break };
            socket.set_nodelay(true).unwrap();
            std::thread::spawn(move || serve(&of_connection, worker, Socket::Tcp(socket)));
        }
    });
    address
}

enum Socket {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Socket {
    fn read_exact(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        match self {
            Self::Tcp(socket) => socket.read_exact(bytes),
            Self::Unix(socket) => socket.read_exact(bytes),
        }
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Tcp(socket) => socket.write_all(bytes),
            Self::Unix(socket) => socket.write_all(bytes),
        }
    }

    fn send_descriptor(&mut self, bytes: &[u8], descriptor: &OwnedFd) -> io::Result<()> {
        use rustix::fd::AsFd as _;
        let Self::Unix(socket) = self else { panic!("a descriptor on TCP") };
        let mut space = [core::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = rustix::net::SendAncillaryBuffer::new(&mut space);
        let descriptors = [descriptor.as_fd()];
        assert!(control.push(rustix::net::SendAncillaryMessage::ScmRights(&descriptors)));
        let flags = rustix::net::SendFlags::empty();
        let sent = rustix::net::sendmsg(&*socket, &[IoSlice::new(bytes)], &mut control, flags)?;
        self.write_all(&bytes[sent..])
    }
}

/// The parts of a reply besides its header.
#[derive(Default)]
struct ReplyBody {
    payload: Vec<u8>,
    descriptor: Option<OwnedFd>,
}

/// One connection to a worker or to the master.
struct Session<'a> {
    state: &'a State,
    worker: Option<WorkerId>,
    shard: u16,
    client: ClientId,
    handles: HashMap<u32, Claims>,
    is_unix: bool,
}

fn serve(state: &State, worker: Option<WorkerId>, mut socket: Socket) {
    state.connections.fetch_add(1, Ordering::Relaxed);
    let is_unix = matches!(socket, Socket::Unix(_));
    let admit = |client: &Authenticated| {
        assert_eq!(client.hello.target == Target::Master, worker.is_none());
        assert!(!client.hello.user.is_empty());
        let worker = worker.unwrap_or_default();
        let epoch = state.ring().epoch;
        Ok((Welcome { worker, epoch, shards: SHARDS, release: "test".into() }, Vec::new()))
    };
    let handshake = ServerHandshake::new(&TOKEN, [1; 32]);
    let admitted = match &mut socket {
        Socket::Tcp(socket) => handshake.run(socket, admit),
        Socket::Unix(socket) => handshake.run(socket, admit),
    };
    let Ok(Authenticated { hello: Hello { client, target, .. }, .. }) = admitted else { return };
    let shard = if let Target::Shard(shard) = target { shard } else { 0 };
    let mut session = Session { state, worker, shard, client, handles: HashMap::new(), is_unix };
    // Clients end a session by closing the connection.
    let _ = session.run(&mut socket);
    state.closed_connections.fetch_add(1, Ordering::Relaxed);
}

impl Session<'_> {
    fn run(&mut self, socket: &mut Socket) -> io::Result<()> {
        let mut encoder = Encoder::default();
        loop {
            let mut prelude = [0; PRELUDE_BYTES];
            socket.read_exact(&mut prelude)?;
            let prelude = Prelude::parse(&prelude).unwrap();
            let mut header = vec![0; prelude.header_len as usize];
            socket.read_exact(&mut header)?;
            prelude.verify(&header).unwrap();
            let mut payload = vec![0; prelude.payload_len as usize];
            socket.read_exact(&mut payload)?;
            let kind = if prelude.kind == Kind::Get { Kind::Read } else { prelude.kind };
            *self.state.requests.lock().unwrap().entry(kind.to_byte()).or_default() += 1;
            let fault = self.state.faults.lock().unwrap().get_mut(&kind.to_byte()).and_then(VecDeque::pop_front);
            let mut id = prelude.request_id;
            let mut out = Vec::new();
            match &fault {
                Some(InjectedFault::NoReply) => continue,
                Some(InjectedFault::CloseBefore) => return Ok(()),
                Some(InjectedFault::Delay(delay)) => std::thread::sleep(*delay),
                Some(InjectedFault::WrongId) => id += 1_000_000,
                Some(InjectedFault::Fail(failure) | InjectedFault::FailAfter(_, failure)) => {
                    if let Some(InjectedFault::FailAfter(delay, _)) = &fault {
                        std::thread::sleep(*delay);
                    }
                    encoder.failure(&mut out, kind, id, failure);
                    socket.write_all(&out)?;
                    continue;
                }
                _ => {}
            }
            let head = Head { prelude, header: &header };
            let corrupt = matches!(fault, Some(InjectedFault::Corrupt));
            if prelude.kind == Kind::List {
                self.list(&head.read::<List>().unwrap(), id, &mut encoder, socket)?;
                continue;
            }
            let body = self.answer(&head, &payload, id, corrupt, &mut encoder, &mut out);
            match fault {
                Some(InjectedFault::CloseAfter) => return Ok(()),
                Some(InjectedFault::CutPayload) => {
                    out.extend_from_slice(&body.payload[..body.payload.len() / 2]);
                    return socket.write_all(&out);
                }
                _ => {}
            }
            match body.descriptor {
                Some(descriptor) => socket.send_descriptor(&out, &descriptor)?,
                None => {
                    out.extend_from_slice(&body.payload);
                    socket.write_all(&out)?;
                }
            }
        }
    }

    fn answer(
        &mut self,
        head: &Head<'_>,
        payload: &[u8],
        id: u64,
        corrupt: bool,
        encoder: &mut Encoder,
        out: &mut Vec<u8>,
    ) -> ReplyBody {
        macro_rules! reply {
            ($request:ty, $result:expr) => {{
                let result: Result<<$request as Request>::Reply, Failure> = $result;
                encoder.reply::<$request>(out, id, &result);
                ReplyBody::default()
            }};
        }
        match head.prelude.kind {
            Kind::Batch => {
                let batch = head.read::<Batch>().unwrap();
                let results = batch.operations.into_iter().enumerate();
                let results = results.map(|(i, operation)| self.execute(batch.first.0 + i as u64, operation)).collect();
                reply!(Batch, Ok(BatchReply { results }))
            }
            Kind::Attach => reply!(Attach, self.attach(&head.read::<Attach>().unwrap())),
            Kind::Detach => {
                let detach = head.read::<Detach>().unwrap();
                self.state.detached.fetch_add(1, Ordering::Relaxed);
                assert!(self.handles.remove(&detach.handle.0).is_some());
                reply!(Detach, Ok(Done {}))
            }
            Kind::Read | Kind::Get => match self.read_of(head).and_then(|read| self.read(&read, corrupt)) {
                Ok((reply, payload)) => {
                    encoder.encode(out, Kind::Read, Flags::REPLY, id, &reply, payload.len());
                    ReplyBody { payload, descriptor: None }
                }
                Err(failure) => reply!(Read, Err(failure)),
            },
            Kind::Map => match self.map(&head.read::<Map>().unwrap(), corrupt) {
                Ok((reply, descriptor)) => {
                    encoder.encode(out, Kind::Map, Flags::REPLY.with(Flags::DESCRIPTOR), id, &reply, 0);
                    ReplyBody { payload: Vec::new(), descriptor: Some(descriptor) }
                }
                Err(failure) => reply!(Map, Err(failure)),
            },
            Kind::MapWrite => match self.map_write(&head.read::<MapWrite>().unwrap()) {
                Ok(descriptor) => {
                    encoder.encode(out, Kind::MapWrite, Flags::REPLY.with(Flags::DESCRIPTOR), id, &Done {}, 0);
                    ReplyBody { payload: Vec::new(), descriptor: Some(descriptor) }
                }
                Err(failure) => reply!(MapWrite, Err(failure)),
            },
            Kind::Write => reply!(Write, self.write(&head.read::<Write>().unwrap(), payload)),
            Kind::Seal => reply!(Seal, self.seal(&head.read::<Seal>().unwrap())),
            Kind::Stage => reply!(Stage, self.stage(&head.read::<Stage>().unwrap())),
            Kind::StageCopy => reply!(StageCopy, self.stage_copy(&head.read::<StageCopy>().unwrap())),
            Kind::Publish => reply!(Publish, self.publish(&head.read::<Publish>().unwrap())),
            Kind::Put => reply!(Put, self.put(&head.read::<Put>().unwrap(), payload)),
            Kind::Load => reply!(Load, self.load(&head.read::<Load>().unwrap())),
            // This worker never needs its memory back.
            Kind::Recall => reply!(citius_wire::Recall, Err(Failure::new(Status::Unsupported, "no recalls"))),
            Kind::Counters => reply!(citius_wire::CountersRequest, Ok(citius_wire::Counters::default())),
            Kind::ReadAhead => reply!(citius_wire::ReadAhead, Ok(Done {})),
            Kind::Free => reply!(Free, Ok(Freed { bytes: 10 })),
            Kind::Resident => reply!(Resident, self.resident(&head.read::<Resident>().unwrap())),
            kind => panic!("unexpected {kind:?}"),
        }
    }

    fn attach(&mut self, attach: &Attach) -> Result<Attached, Failure> {
        let claims = Claims::check(&attach.capability, &[KEY], now_ms())?;
        let handle = self.handles.len() as u32 + 7 + (self.handles.keys().max().copied().unwrap_or(0));
        self.handles.insert(handle, claims);
        Ok(Attached { handle: Handle(handle), erased_until: 0 })
    }

    fn read_of(&mut self, head: &Head<'_>) -> Result<Read, Failure> {
        if head.prelude.kind == Kind::Read {
            return Ok(head.read().unwrap());
        }
        let get: citius_wire::Get = head.read().unwrap();
        Ok(Read { handle: self.attach(&get.file)?.handle, ..get.read() })
    }

    fn load(&self, load: &Load) -> Result<Done, Failure> {
        let claims = Claims::check(&load.capability, &[KEY], now_ms())?;
        self.stored(&claims, load.index)?;
        self.state.warmed.lock().unwrap().push((claims.path, load.index));
        Ok(Done {})
    }

    fn claims(&self, handle: Handle) -> Claims {
        self.handles.get(&handle.0).expect("a handle of this connection").clone()
    }

    /// The file that a capability names, if this shard owns the block and the file has not been replaced.
    fn stored(&self, claims: &Claims, index: u32) -> Result<Stored, Failure> {
        let ring = match &claims.origin {
            Origin::Memory { epoch } => self.state.ring_of(*epoch)?,
            _ => self.state.ring(),
        };
        self.check_owner(&ring, claims.place, index)?;
        self.content(claims)
    }

    fn content(&self, claims: &Claims) -> Result<Stored, Failure> {
        let files = self.state.files.lock().unwrap();
        match files.get(&claims.path) {
            Some(stored) if stored.key == claims.file => Ok(stored.clone()),
            _ => Err(Failure::new(Status::VersionChanged, "the file changed")),
        }
    }

    fn check_owner(&self, ring: &Ring, place: Place, index: u32) -> Result<(), Failure> {
        let owner = ring.owner(place, index).unwrap();
        if Some(ring.members[owner.member].worker) == self.worker && owner.shard == self.shard {
            return Ok(());
        }
        Err(Failure::wrong_epoch(self.state.ring()))
    }

    fn read(&self, read: &Read, corrupt: bool) -> Result<(ReadReply, Vec<u8>), Failure> {
        assert!(read.length > 0 && read.length <= TRANSFER_BYTES_MAX);
        let block_bytes = u64::from(self.claims(read.handle).block_bytes);
        let index = (read.offset / block_bytes) as u32;
        let stored = self.stored(&self.claims(read.handle), index)?;
        let sector = SECTOR_BYTES as u64;
        let block_end = ((u64::from(index) + 1) * block_bytes).min(stored.bytes.len() as u64);
        let start = read.offset / sector * sector;
        let end = (read.offset + u64::from(read.length)).next_multiple_of(sector).min(block_end);
        assert!(read.offset + u64::from(read.length) <= block_end, "a read stays within its block and file");
        let mut payload = stored.bytes[start as usize..end as usize].to_vec();
        let crcs = payload.chunks(SECTOR_BYTES).map(crc32fast::hash).collect();
        if corrupt {
            let last = payload.len() - 1;
            payload[last] ^= 1;
        }
        Ok((ReadReply { offset: start, crcs }, payload))
    }

    fn map(&self, map: &Map, corrupt: bool) -> Result<(Mapped, OwnedFd), Failure> {
        assert!(self.is_unix);
        let claims = self.claims(map.handle);
        let stored = match map.mode {
            MapMode::Copy | MapMode::CopyIfRoom => self.content(&claims)?,
            MapMode::Resident | MapMode::Complete => self.stored(&claims, map.index)?,
        };
        let mut partial = self.state.partial.lock().unwrap();
        if map.mode != MapMode::Resident {
            partial.remove(&(stored.key, map.index));
        } else if partial.contains(&(stored.key, map.index)) {
            return Err(Failure::new(Status::NotFound, "not all of it is here"));
        }
        drop(partial);
        let start = u64::from(map.index) * u64::from(stored.block_bytes);
        let length = block_length(stored.bytes.len() as u64, stored.block_bytes, map.index);
        let mut bytes = stored.bytes[start as usize..start as usize + length as usize].to_vec();
        let crcs = bytes.chunks(SECTOR_BYTES).map(crc32fast::hash).collect();
        if corrupt {
            bytes[0] ^= 1;
        }
        let seals = SealFlags::SHRINK | SealFlags::GROW | SealFlags::WRITE | SealFlags::SEAL;
        Ok((
            Mapped { length, crcs, offset: 0 },
            memory::memfd(&bytes, u64::from(length).next_multiple_of(2 << 20), seals),
        ))
    }

    fn resident(&self, resident: &Resident) -> Result<ResidentReply, Failure> {
        let claims = self.claims(resident.handle);
        let ring = self.state.ring();
        let is_owned = |index: &u32| self.check_owner(&ring, claims.place, *index).is_ok();
        let count = block_count(claims.length, claims.block_bytes) as u32;
        let block = |index| ResidentBlock { index, memory_bytes: 1, ..ResidentBlock::default() };
        Ok(ResidentReply { blocks: (0..count).filter(is_owned).map(block).collect() })
    }

    /// Runs `action` on a file being written, if this shard owns the block.
    fn with_writing<T>(
        &self,
        handle: Handle,
        index: u32,
        action: impl FnOnce(&mut PendingFile) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let claims = self.claims(handle);
        assert_eq!(claims.access, Access::Write);
        let Origin::Writer { epoch, .. } = &claims.origin else { panic!("a writer's origin") };
        self.check_owner(&self.state.ring_of(*epoch)?, claims.place, index)?;
        let mut writing = self.state.writing.lock().unwrap();
        let file = writing.get_mut(&claims.file).expect("a file being written");
        if file.is_aborted {
            return Err(Failure::new(Status::Aborted, "the file was discarded"));
        }
        action(file)
    }

    fn write(&self, write: &Write, payload: &[u8]) -> Result<Done, Failure> {
        let block_bytes = u64::from(self.claims(write.handle).block_bytes);
        let index = (write.offset / block_bytes) as u32;
        self.with_writing(write.handle, index, |file| {
            let block = file.blocks.entry(index).or_default();
            // Writes that were in flight behind a failed one do not continue at the end of the block.
            if write.offset % block_bytes != block.len() as u64 {
                return Err(Failure::new(Status::InvalidArgument, "writes must append to the block"));
            }
            block.extend_from_slice(payload);
            assert!(block.len() as u64 <= block_bytes);
            Ok(Done {})
        })
    }

    fn map_write(&self, map: &MapWrite) -> Result<OwnedFd, Failure> {
        assert!(self.is_unix);
        self.with_writing(map.handle, map.index, |file| {
            let seals = SealFlags::SHRINK | SealFlags::GROW;
            let descriptor = memory::memfd(&[], u64::from(file.block_bytes), seals);
            file.maps.insert(map.index, descriptor.try_clone().unwrap());
            Ok(descriptor)
        })
    }

    fn seal(&self, seal: &Seal) -> Result<Done, Failure> {
        self.with_writing(seal.handle, seal.index, |file| {
            if let Some(descriptor) = file.maps.remove(&seal.index) {
                memory::seal(&descriptor, SealFlags::WRITE);
                let mut bytes = vec![0; seal.length as usize];
                let mut at = 0;
                while at < bytes.len() {
                    at += rustix::io::pread(&descriptor, &mut bytes[at..], at as u64).unwrap();
                }
                file.blocks.insert(seal.index, bytes);
            }
            assert_eq!(file.blocks[&seal.index].len(), seal.length as usize);
            file.sealed.insert(seal.index, seal.length);
            Ok(Done {})
        })
    }

    fn stage(&self, stage: &Stage) -> Result<Done, Failure> {
        self.with_writing(stage.handle, 0, |file| {
            assert_eq!(file.sealed[&stage.index], stage.length, "only sealed blocks are staged");
            if stage.index > file.staged {
                return Err(Failure::new(Status::InvalidArgument, "staged out of order"));
            }
            file.staged = file.staged.max(stage.index + 1);
            Ok(Done {})
        })
    }

    fn stage_copy(&self, copy: &StageCopy) -> Result<Done, Failure> {
        let claims = Claims::check(&copy.capability, &[KEY], now_ms())?;
        let source = self.state.files.lock().unwrap().get(&claims.path).cloned();
        let source = source.filter(|stored| stored.key == claims.file);
        let source = source.ok_or_else(|| Failure::new(Status::VersionChanged, "the file changed"))?;
        self.with_writing(copy.handle, 0, |file| {
            let blocks = source.bytes.chunks(file.block_bytes as usize).zip(0..);
            file.blocks = blocks.map(|(bytes, index)| (index, bytes.to_vec())).collect();
            file.sealed = file.blocks.iter().map(|(index, bytes)| (*index, bytes.len() as u32)).collect();
            file.staged = file.sealed.len() as u32;
            Ok(Done {})
        })
    }

    fn publish(&self, publish: &Publish) -> Result<Published, Failure> {
        let key = self.state.new_key();
        let file = self.with_writing(publish.handle, 0, |file| {
            assert_eq!(file.staged as usize, file.sealed.len(), "all blocks are staged");
            if let Some(key) = file.published {
                return Ok((key, None));
            }
            file.published = Some(key);
            Ok((key, Some(assemble(file, publish.length))))
        })?;
        if let (key, Some((path, bytes, block_bytes))) = &file {
            let place = Place::of_path(MountId(1), path);
            let stored = Stored {
                key: *key,
                bytes: Arc::new(bytes.clone()),
                block_bytes: *block_bytes,
                place,
                persistence: Persistence::Persisted,
                epoch: Epoch(0),
            };
            self.state.files.lock().unwrap().insert(path.clone(), stored);
        }
        Ok(Published::of(file.0))
    }

    fn put(&mut self, put: &Put, content: &[u8]) -> Result<Published, Failure> {
        assert_eq!(put.crc, crc32fast::hash(content));
        let Attached { handle, .. } = self.attach(&Attach { capability: put.capability.clone() })?;
        let claims = self.claims(handle);
        let length = content.len() as u32;
        self.with_writing(handle, 0, |file| {
            if length > 0 {
                file.blocks.insert(0, content.to_vec());
                file.sealed.insert(0, length);
                file.staged = 1;
            }
            Ok(())
        })?;
        match claims.origin {
            Origin::Writer { write_type, .. } if write_type.is_persisted_at_close() => {
                self.publish(&Publish { handle, length: length.into(), closing: Default::default() })
            }
            _ => Ok(Published::of(claims.file)),
        }
    }

    fn execute(&self, serial: u64, operation: Operation) -> Result<Outcome, Failure> {
        if matches!(operation, Operation::Poll(_) | Operation::PersistedKey { .. }) {
            return self.state.mutate(&operation);
        }
        if !operation.is_mutation() {
            return self.state.read_metadata(&operation);
        }
        let id = (self.client, serial);
        if let Some(result) = self.state.executed.lock().unwrap().get(&id) {
            return result.clone();
        }
        let result = self.state.mutate(&operation);
        if !result.as_ref().is_err_and(|failure| failure.status.is_retryable()) {
            self.state.mutations.lock().unwrap().push(operation);
            self.state.executed.lock().unwrap().insert(id, result.clone());
        }
        result
    }

    fn list(&self, list: &List, id: u64, encoder: &mut Encoder, socket: &mut Socket) -> io::Result<()> {
        let entries: Vec<FileInfo> = {
            let files = self.state.files.lock().unwrap();
            let prefix = if list.path == "/" { "/".to_owned() } else { format!("{}/", list.path) };
            let names = files.iter().filter_map(|(path, stored)| {
                let name = path.strip_prefix(&prefix)?;
                (name > list.after.as_str()).then(|| info(name, stored))
            });
            let limit = if list.limit == 0 { usize::MAX } else { list.limit as usize };
            names.take(limit).collect()
        };
        let page = self.state.list_page.load(Ordering::Relaxed) as usize;
        let pages = entries.chunks(page).count().max(1);
        for number in 0..pages {
            let entries = entries.iter().skip(number * page).take(page).cloned().collect();
            let more = if number + 1 < pages { Flags::MORE } else { Flags::default() };
            if number > 0 && self.state.cut_pages.swap(0, Ordering::Relaxed) > 0 {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            let mut out = Vec::new();
            encoder.encode(&mut out, Kind::List, Flags::REPLY.with(more), id, &ListPage { entries, unnameable: 1 }, 0);
            socket.write_all(&out)?;
        }
        Ok(())
    }
}
