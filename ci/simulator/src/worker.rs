//! The process of a worker: the real agent, and a stand-in for a shard that serves the requests for small files.

use std::future::poll_fn;
use std::sync::Arc;

use bytes::Bytes;
use citius_engine::host::{AgentConfig, HostedAgent};
use citius_engine::index::sector_crcs;
use citius_understore::{StorePath, VersionToken};
use citius_wire::{
    Attach, Attached, Detach, Done, Encoder, Failure, Flags, FrameBuffer, Get, Handle, Head, Incarnation, Kind, Member,
    Nonce, Origin, Published, Put, Read, ReadMode, ReadReply, Request, Right, ServerHandshake, Status, Welcome,
    WorkerId, WriteType,
};

use crate::blocks::{Journal, Memory};
use crate::cluster::{TOKEN, cluster};
use crate::executor::{now_us, spawn};
use crate::network::Machine;
use crate::socket::{Connection, SimulatedRuntime};
use crate::store;

const READ_BYTES: usize = 4096;
const MEMORY_PAGES: u64 = 512;

/// One run of a worker.
pub(crate) struct Worker {
    pub(crate) agent: HostedAgent,
    member: Member,
    memory: Memory,
    journal: Journal,
}

impl Worker {
    /// Returns when the worker has registered.
    pub(crate) async fn start(number: usize, journal: Journal) -> citius_engine::Result<Arc<Worker>> {
        let (machine, memory) = (Machine::Worker(number), Memory::default());
        let member = Member {
            worker: WorkerId(number as u64 + 1),
            incarnation: Incarnation(now_us()),
            data_address: machine.address(),
            socket_path: String::new(),
            host: machine.to_string(),
            shards: 1,
            weight: MEMORY_PAGES,
        };
        let config = AgentConfig {
            member: member.clone(),
            master: cluster().master_addresses(),
            token: TOKEN,
            under_stores: store::REGISTRY,
            network: &SimulatedRuntime,
            shards: Box::new(memory.clone()),
            journal: Box::new(journal.clone()),
        };
        Ok(Arc::new(Worker { agent: Box::pin(HostedAgent::start(config)).await?, member, memory, journal }))
    }

    /// Serves a connection until it ends. No simulated fault damages bytes, so an invalid frame is a bug of its sender.
    pub(crate) async fn serve(self: Arc<Self>, connection: Connection) {
        let (connection, mut input, mut rights) = (Arc::new(connection), FrameBuffer::new(READ_BYTES), Vec::new());
        let mut handshake = Some(ServerHandshake::new(&TOKEN, Nonce::default()));
        while let Ok(count @ 1..) = poll_fn(|context| connection.poll_input(context, input.spare())).await {
            input.filled(count);
            handshake.take_if(|handshake| self.greet(handshake, &mut input, &connection));
            while handshake.is_none()
                && let Some((head, _)) = input.next_frame().expect("frames are valid")
            {
                self.clone().dispatch(&head, &mut rights, connection.clone()).expect("requests are valid");
            }
        }
        connection.close();
    }

    /// Returns whether the handshake has ended.
    fn greet(&self, handshake: &mut ServerHandshake, input: &mut FrameBuffer, connection: &Connection) -> bool {
        let mut out = Vec::new();
        let client = handshake.advance(input, &mut out).expect("every peer has the token");
        if let Some(client) = &client {
            let welcome =
                Welcome { worker: self.member.worker, epoch: self.agent.epoch(), shards: 1, release: String::new() };
            client.welcome(welcome, &[], &mut out);
        }
        connection.send(&out);
        client.is_some()
    }

    /// A handle is an index into `rights`.
    fn dispatch(
        self: Arc<Self>,
        head: &Head<'_>,
        rights: &mut Vec<Arc<Right>>,
        connection: Arc<Connection>,
    ) -> Result<(), Failure> {
        let reply = Reply { connection, kind: head.prelude.kind, request_id: head.prelude.request_id };
        match reply.kind {
            Kind::Attach => {
                rights.push(self.right_of(&head.read::<Attach>()?.capability)?);
                reply.send::<Attach>(&Attached { handle: Handle((rights.len() - 1) as _) }, &[]);
            }
            Kind::Detach => reply.send::<Detach>(&Done {}, &[]),
            Kind::Put => {
                let put = head.read::<Put>()?;
                spawn(async move {
                    match self.put(put).await {
                        Ok(published) => reply.send::<Put>(&published, &[]),
                        Err(failure) => reply.fail(&failure),
                    }
                });
            }
            Kind::Read => {
                let read = head.read::<Read>()?;
                spawn(self.answer_read(rights[read.handle.0 as usize].clone(), read.mode, reply));
            }
            Kind::Get => {
                let get = head.read::<Get>()?;
                let right = self.right_of(&get.file.capability)?;
                spawn(self.answer_read(right, get.mode, Reply { kind: Kind::Read, ..reply }));
            }
            kind => reply.fail(&Failure::unknown_request(kind)),
        }
        Ok(())
    }

    /// Capabilities do not expire here.
    fn right_of(&self, capability: &[u8]) -> Result<Arc<Right>, Failure> {
        Right::check(capability, &self.agent.keys(), 0).map(Arc::new)
    }

    /// Takes the steps of `engine/src/shard/put.rs`.
    async fn put(&self, put: Put) -> Result<Published, Failure> {
        let (right, content) = (self.right_of(&put.capability)?, Bytes::from(put.content));
        if put.incarnation != self.member.incarnation {
            return Err(Failure::new(Status::Aborted, "the worker was restarted"));
        }
        if let Some(file) = self.agent.published_key(right.file) {
            return Ok(Published { file });
        }
        self.memory.write(&right, content.clone());
        match right.origin {
            Origin::Writer { write_type: WriteType::MustCache, .. } => {}
            Origin::Writer { write_type: WriteType::AsyncThrough, .. } => {
                self.journal.append(right.file, content).await
            }
            _ => return Ok(Published { file: self.agent.publish(&right, content.len() as u64).await? }),
        }
        Ok(Published { file: right.file })
    }

    async fn answer_read(self: Arc<Self>, right: Arc<Right>, mode: ReadMode, reply: Reply) {
        match Box::pin(self.read(&right, mode)).await {
            Ok(bytes) => reply.send::<Read>(&ReadReply { offset: 0, crcs: sector_crcs(&bytes).into() }, &bytes),
            Err(failure) => reply.fail(&failure),
        }
    }

    /// Reads a whole file, because no file is longer than a sector.
    async fn read(&self, right: &Right, mode: ReadMode) -> Result<Bytes, Failure> {
        if let Some(bytes) = self.memory.get(right.file) {
            return Ok(bytes);
        }
        let token = match &right.origin {
            _ if mode == ReadMode::Resident => return self.agent.read_own_copy(right, 0..right.length).await,
            Origin::UnderStore { token } => token,
            _ => return self.agent.read_unpersisted(right, 0..right.length).await,
        };
        let store = self.agent.store(right.mount).await?;
        let fetch = async {
            let (path, token, mut content) = (StorePath::parse(&right.path)?, VersionToken::new(token)?, Vec::new());
            store
                .read_whole(&path, &token, right.length, &mut |_, bytes: &[u8]| content.extend_from_slice(bytes))
                .await?;
            Ok(content.into())
        };
        fetch.await.map_err(|error: citius_understore::Error| {
            let failure = error.to_failure("reading", &right.path);
            if error.is_not_found() { Failure { status: Status::VersionChanged, ..failure } } else { failure }
        })
    }
}

/// The destination of a reply.
struct Reply {
    connection: Arc<Connection>,
    kind: Kind,
    request_id: u64,
}

impl Reply {
    fn send<R: Request>(self, reply: &R::Reply, payload: &[u8]) {
        let mut out = Vec::new();
        Encoder::default().encode(&mut out, self.kind, Flags::REPLY, self.request_id, reply, payload.len());
        self.connection.send(&[&out, payload].concat());
    }

    fn fail(self, failure: &Failure) {
        let mut out = Vec::new();
        Encoder::default().failure(&mut out, self.kind, self.request_id, failure);
        self.connection.send(&out);
    }
}
