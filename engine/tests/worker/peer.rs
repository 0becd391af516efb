//! A client that sends single frames, over TCP or a Unix socket.

use crate::cluster::{KEY, TOKEN};
use citius_engine::index::verify_sectors;
use citius_wire::{
    Attach, Claims, ClientHandshake, ClientId, Credentials, Done, Encoder, Failure, Flags, FrameBuffer, Handle, Head,
    Prelude, Read, ReadMode, Request, Target, Token, Write,
};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use std::io::IoSliceMut;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// Time limit for a reply, long enough for any machine.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
const CLIENT: ClientId = ClientId([1; 16]);

pub(crate) struct Peer {
    pub(crate) socket: OwnedFd,
    client: ClientId,
    input: FrameBuffer,
    next_id: u64,
    descriptors: Vec<OwnedFd>,
}

/// A reply.
pub(crate) struct Answer {
    prelude: Prelude,
    header: Vec<u8>,
    pub(crate) payload: Vec<u8>,
}

impl Answer {
    pub(crate) fn id(&self) -> u64 {
        self.prelude.request_id
    }

    /// The failure in the reply, for any kind of request.
    pub(crate) fn failure(&self) -> Failure {
        assert!(self.prelude.flags.has(Flags::FAILED));
        Head { prelude: self.prelude, header: &self.header }.read().unwrap()
    }

    pub(crate) fn read<R: Request>(&self) -> Result<R::Reply, Failure> {
        Head { prelude: self.prelude, header: &self.header }.read_reply::<R>()
    }
}

/// The request that stores `content` as a whole file.
pub(crate) fn put_of(claims: &Claims, content: &[u8]) -> citius_wire::Put {
    let (capability, incarnation) = (claims.sign(&KEY).into(), citius_wire::Incarnation(1));
    let (crc, closing) = (crc32fast::hash(content), Default::default());
    citius_wire::Put { capability, incarnation, must_sync: false, crc, closing }
}

impl Peer {
    /// A connection that has not sent a hello.
    pub(crate) fn without_hello(socket: impl Into<OwnedFd>) -> Self {
        let socket = socket.into();
        set_socket_timeout(&socket, Timeout::Recv, Some(REPLY_TIMEOUT)).unwrap();
        set_socket_timeout(&socket, Timeout::Send, Some(REPLY_TIMEOUT)).unwrap();
        Self { socket, client: CLIENT, input: FrameBuffer::new(64 << 10), next_id: 1, descriptors: Vec::new() }
    }

    pub(crate) fn connect(socket: impl Into<OwnedFd>) -> Self {
        Self::connect_as(socket, CLIENT)
    }

    pub(crate) fn connect_as(socket: impl Into<OwnedFd>, client: ClientId) -> Self {
        let peer = Self { client, ..Self::without_hello(socket) };
        peer.greet(TOKEN, Target::Shard(0)).unwrap();
        peer
    }

    /// Runs the handshake.
    pub(crate) fn greet(&self, token: Token, target: Target) -> Result<(), Failure> {
        let credentials = Credentials { token, client: self.client, user: String::new(), target };
        let mut stream = std::fs::File::from(self.socket.try_clone().unwrap());
        ClientHandshake::new(&credentials, [2; 32]).run(&mut stream).map(drop)
    }

    pub(crate) fn send_bytes(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let count = rustix::net::send(&self.socket, bytes, rustix::net::SendFlags::NOSIGNAL).unwrap();
            bytes = &bytes[count..];
        }
    }

    pub(crate) fn send<R: Request>(&mut self, request: &R) -> u64 {
        self.send_with(request, &[])
    }

    pub(crate) fn send_with<R: Request>(&mut self, request: &R, payload: &[u8]) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        let mut bytes = Vec::new();
        Encoder::default().request(&mut bytes, id, request, payload.len());
        bytes.extend_from_slice(payload);
        self.send_bytes(&bytes);
        id
    }

    /// Sends many requests at once.
    pub(crate) fn send_all<R: Request>(&mut self, requests: impl IntoIterator<Item = R>) {
        let mut bytes = Vec::new();
        let mut encoder = Encoder::default();
        for request in requests {
            encoder.request(&mut bytes, self.next_id, &request, 0);
            self.next_id += 1;
        }
        self.send_bytes(&bytes);
    }

    /// Receives the next reply. Returns `None` if the connection has ended.
    pub(crate) fn receive(&mut self) -> Option<Answer> {
        loop {
            if let Some((head, payload)) = self.input.next_frame().unwrap() {
                let answer = Answer { prelude: head.prelude, header: head.header.to_vec(), payload: payload.to_vec() };
                assert!(answer.prelude.flags.has(Flags::REPLY));
                return Some(answer);
            }
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(4))];
            let mut ancillary = RecvAncillaryBuffer::new(&mut space);
            let mut slices = [IoSliceMut::new(self.input.spare())];
            let received = match recvmsg(&self.socket, &mut slices, &mut ancillary, RecvFlags::empty()) {
                Ok(received) => received.bytes,
                Err(rustix::io::Errno::CONNRESET) => 0,
                Err(error) => panic!("no reply arrived: {error}"),
            };
            for message in ancillary.drain() {
                if let RecvAncillaryMessage::ScmRights(rights) = message {
                    self.descriptors.extend(rights);
                }
            }
            if received == 0 {
                return None;
            }
            self.input.filled(received);
        }
    }

    pub(crate) fn ask<R: Request>(&mut self, request: &R) -> Result<R::Reply, Failure> {
        self.ask_with(request, &[])
    }

    pub(crate) fn ask_with<R: Request>(&mut self, request: &R, payload: &[u8]) -> Result<R::Reply, Failure> {
        let id = self.send_with(request, payload);
        let answer = self.receive().expect("the connection ended without a reply");
        assert_eq!(answer.id(), id);
        answer.read::<R>()
    }

    /// The descriptor that came with the last reply.
    pub(crate) fn descriptor(&mut self) -> OwnedFd {
        assert_eq!(self.descriptors.len(), 1);
        self.descriptors.remove(0)
    }

    pub(crate) fn attach(&mut self, claims: &Claims) -> Handle {
        self.try_attach(&claims.sign(&KEY)).unwrap()
    }

    pub(crate) fn try_attach(&mut self, capability: &[u8]) -> Result<Handle, Failure> {
        Ok(self.ask(&Attach { capability: capability.into() })?.handle)
    }

    /// Reads bytes, and verifies their checksums.
    pub(crate) fn read(&mut self, handle: Handle, offset: u64, length: u32) -> Result<Vec<u8>, Failure> {
        self.read_as(ReadMode::Cache, handle, offset, length)
    }

    pub(crate) fn read_as(
        &mut self,
        mode: ReadMode,
        handle: Handle,
        offset: u64,
        length: u32,
    ) -> Result<Vec<u8>, Failure> {
        self.send(&Read { handle, offset, length, mode });
        let answer = self.receive().expect("the connection ended without a reply");
        let reply = answer.read::<Read>()?;
        assert_eq!(verify_sectors(&answer.payload, &reply.crcs), Ok(()), "sectors match their checksums");
        let start = (offset - reply.offset) as usize;
        let end = (start + length as usize).min(answer.payload.len());
        Ok(answer.payload[start..end].to_vec())
    }

    pub(crate) fn write(&mut self, handle: Handle, offset: u64, bytes: &[u8]) -> Result<Done, Failure> {
        self.ask_with(&Write { handle, offset }, bytes)
    }
}
