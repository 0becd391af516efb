//! The handshake that opens every connection: both sides prove that they have the same secret token, and neither sends
//! it. A server accepts both the *cluster's token*, which administrators and workers use, and the less privileged
//! *client token*.
//!
//! ```text
//! client                                          server
//!   Hello{nonce, client, user, target}   ->
//!                                        <-   Challenge{nonce, reached_at}
//!   Proof{client's MAC}                  ->       tries both tokens; the one that fits gives the role
//!                                        <-   Admission{server's MAC, Welcome} + payload, or a failure
//! ```
//!
//! Each MAC is a BLAKE3 hash of the token that the client uses and the bytes of hello and challenge. Therefore:
//!
//! - a recorded MAC is of no use, because each side has put a new nonce into it;
//! - a MAC cannot be reflected, because client and server hash with different contexts;
//! - the client token cannot answer a client that uses the cluster's token;
//! - a hello that is meant for a worker opens no connection to a master, because the MAC covers the [`Target`].
//!
//! Inside TLS the MACs also cover the [`ChannelBinding`], so they cannot be relayed to another connection. On a plain
//! connection nothing ties later frames to the handshake, so a program that relayed it to a real server could read and
//! change the rest. The challenge therefore has the address at which the server was reached. A client that has connected
//! to another address sends no proof, and connects again with TLS.
//!
//! The hello is sent before the server has proven anything, so it must hold no secret, even inside TLS.

use crate::added::Added;
use crate::codec::{Encoder, FrameBuffer, Head, Request};
use crate::frame::{FRAME_BYTES_MAX, Flags, Kind};
use crate::ids::{ClientId, Epoch, WorkerId};
use crate::protection::{ChannelBinding, Protection};
use crate::status::{Cause, Failure, Status};
use crate::token::{Role, Token};
use core::net::{IpAddr, SocketAddr};
use rkyv::{Archive, Deserialize, Serialize};
use std::io;

/// The size limit for handshake frames, so that an unauthenticated peer cannot use up memory. It must fit the largest
/// such frame: the server's final reply with the addresses of all masters.
pub const HELLO_FRAME_BYTES_MAX: usize = 4 << 10;
/// The longest name of a user, as on Linux.
pub const USER_BYTES_MAX: usize = 256;

const _: () = assert!((crate::MASTERS_MAX + 2) * crate::ADDRESS_BYTES_MAX + 1024 <= HELLO_FRAME_BYTES_MAX);

const CLIENT_CONTEXT: &str = "citius 2026-12-26 proof of a client";
const SERVER_CONTEXT: &str = "citius 2026-12-26 proof of a server";
/// The request id of both requests of a handshake.
const REQUEST_ID: u64 = 0;

/// Random bytes from the operating system, new for each handshake.
pub type Nonce = [u8; 32];

/// The service that a connection is for. A server refuses a target that it does not provide.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The metadata RPC of a master.
    Master,
    /// This shard of a worker.
    Shard(u16),
    /// A master's Raft replication service, which other masters connect to.
    Log,
    /// Tells a master to stop serving, because its cluster was recovered without it. The master's handshake reply is
    /// the acknowledgement, after which the connection ends.
    Retirement {
        /// The id of the master that must retire.
        master: u64,
    },
    /// A master's sign-in service. The connection carries a single [`SignIn`](crate::SignIn) request.
    SignIn,
    /// A worker's standby, which answers the reads of the metadata RPC while the client reaches no master.
    Standby,
}

/// All that a process needs to open a connection.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// The cluster's token or the client token. It is not sent.
    pub token: Token,
    /// The client that connects.
    pub client: ClientId,
    /// The name of the user who runs the client, at most [`USER_BYTES_MAX`] bytes long. It is empty for workers and
    /// masters, and is not verified.
    pub user: String,
    /// The service to connect to.
    pub target: Target,
}

/// The first request of a connection. It says who connects to which service, and never contains the token's secret.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The client's nonce.
    pub nonce: Nonce,
    /// The client that connects.
    pub client: ClientId,
    /// The user who runs the client.
    pub user: String,
    /// The service to connect to.
    pub target: Target,
    /// The identity on whose behalf the client connects.
    pub login: Login,
}

/// The [`Login::interface`] of POSIX mounts.
pub const MOUNT_INTERFACE: &str = "mount";

/// The part of a hello that tells who a client is, and what kind of program.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Login {
    /// The id of the client's token, if the client authenticates with a per-user token.
    pub token: Option<crate::TokenId>,
    /// The user that the client wants to impersonate.
    pub acts_for: Option<String>,
    /// The kind of program, such as `python`, for the audit log. It is not verified.
    pub interface: String,
    /// The original client's address if this connection comes from a proxy, such as an S3 endpoint. It is used for the
    /// audit log, and is not verified.
    pub forwarded_for: Option<IpAddr>,
    /// Whether all of the client's changes are `async-through`, so that no call should wait for an under-store.
    pub is_async_through: bool,
    /// Whether a worker may answer the client's reads with [`Status::Redirected`].
    pub follows_redirections: bool,
    /// The name of the S3 access key that signed the requests, if this connection comes from an S3 endpoint. It is used
    /// for the audit log, and is not verified.
    pub key_name: Option<String>,
    /// Limits the answers that the master may give from its metadata cache.
    pub consistency: crate::Consistency,
    /// The zone of the client, by which workers count the bytes that cross zones; empty if it is unknown.
    pub zone: String,
}

/// Answers [`Hello`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct Challenge {
    /// The server's nonce.
    pub nonce: Nonce,
    /// The server's end of a plain connection.
    #[rkyv(with = Added<930>)]
    pub reached_at: Option<SocketAddr>,
}

/// The second request of a connection.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct Proof {
    /// The client's MAC.
    pub mac: [u8; 32],
}

/// The server's reply to a valid [`Proof`]. A master adds a [`LeaderHint`](crate::LeaderHint) as the frame's payload.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct Admission {
    /// The server's MAC.
    pub mac: [u8; 32],
    /// The identity of the server.
    pub welcome: Welcome,
}

/// The identity of a server.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Welcome {
    /// The server's worker id, or 0 if the server is a master.
    pub worker: WorkerId,
    /// The version of the hash ring that the server knows. A master that is not the leader sends 0.
    pub epoch: Epoch,
    /// The number of the server's shards.
    pub shards: u16,
    /// The server's Citius release, for error messages.
    pub release: String,
}

/// The client's side of a handshake.
///
/// Call [`ClientHandshake::advance`], send its output, receive into the input, and repeat until it returns the welcome.
/// Nothing else may be sent until then.
#[derive(Debug)]
pub struct ClientHandshake {
    token: Token,
    state: ClientState,
    binding: Option<ChannelBinding>,
    direct_to: Option<SocketAddr>,
}

#[derive(Debug)]
enum ClientState {
    Start(Box<Hello>),
    /// The hello has been sent. Its header is kept for computing the MACs.
    AwaitsChallenge(Vec<u8>),
    AwaitsAdmission(Transcript),
}

impl ClientHandshake {
    /// Begins a handshake.
    pub fn new(credentials: &Credentials, nonce: Nonce) -> Self {
        let Credentials { token, client, user, target } = credentials.clone();
        let login = Login { token: token.id(), ..Login::default() };
        let state = ClientState::Start(Box::new(Hello { nonce, client, user, target, login }));
        Self { token, state, binding: None, direct_to: None }
    }

    /// Sets all fields of the [`Login`] except the token id. Call it before the first step of the handshake.
    pub fn introduce(&mut self, claimed: Login) {
        if let ClientState::Start(hello) = &mut self.state {
            hello.login = Login { token: hello.login.token, ..claimed };
        }
    }

    /// Ties the handshake to the TLS session in which it runs, if any.
    #[must_use]
    pub fn bound_to(self, binding: Option<ChannelBinding>) -> Self {
        Self { binding, ..self }
    }

    /// Makes the handshake fail with [`Cause::TlsRequired`] if the server was reached at another address than this one.
    #[must_use]
    pub fn direct_to(self, direct_to: Option<SocketAddr>) -> Self {
        Self { direct_to, ..self }
    }

    /// Takes the server's next frame from `input` if one has arrived, and appends the client's answer to `output`.
    /// Returns the welcome and its payload once the server has proven that it knows the token. Until then `input`
    /// accepts only short frames.
    ///
    /// # Errors
    /// `Unauthenticated` if the two sides have different tokens; `Protocol` if the server speaks another protocol or
    /// version, or is not the target; `Busy` or `Unavailable` if it refuses for now. The connection must be closed.
    pub fn advance(
        &mut self,
        input: &mut FrameBuffer,
        output: &mut Vec<u8>,
    ) -> Result<Option<(Welcome, Vec<u8>)>, Failure> {
        input.limit_frames(HELLO_FRAME_BYTES_MAX);
        match &self.state {
            ClientState::Start(hello) => {
                let start = output.len();
                Encoder::default().try_request(output, REQUEST_ID, &**hello, 0)?;
                self.state = ClientState::AwaitsChallenge(header_from(output, start).to_vec());
            }
            ClientState::AwaitsChallenge(hello) => {
                let Some((head, _)) = input.next_frame()? else { return Ok(None) };
                let Challenge { reached_at, .. } = head.read_reply::<Hello>().map_err(unproven)?;
                let canonical = |address: SocketAddr| (address.ip().to_canonical(), address.port());
                if self.direct_to.zip(reached_at).is_some_and(|(own, theirs)| canonical(own) != canonical(theirs)) {
                    let message = "another program passes this connection on, so it needs TLS";
                    return Err(Failure::new(Status::Unauthenticated, message).caused_by(Cause::TlsRequired));
                }
                let transcript = Transcript::of(hello, head.header, self.binding);
                let mac = transcript.mac(CLIENT_CONTEXT, &self.token).into();
                Encoder::default().request(output, REQUEST_ID, &Proof { mac }, 0);
                self.state = ClientState::AwaitsAdmission(transcript);
                // Check for another frame at once. If this process was paused for too long, the server has timed out
                // the handshake, and its refusal is already in `input`.
                return self.advance(input, output);
            }
            ClientState::AwaitsAdmission(transcript) => {
                let Some((head, payload)) = input.next_frame()? else { return Ok(None) };
                let expected = transcript.mac(SERVER_CONTEXT, &self.token);
                let Admission { mac, welcome } = match head.read_reply::<Proof>().map_err(unproven) {
                    Err(refusal) if refusal.is_invalid_token() && expected == *payload => {
                        return Err(refusal.caused_by(Cause::EndedToken));
                    }
                    reply => reply?,
                };
                if expected != mac {
                    let message = "the server cannot prove that it has the cluster's token: check the address";
                    return Err(Failure::new(Status::Unauthenticated, message));
                }
                let payload = payload.to_vec();
                input.limit_frames(FRAME_BYTES_MAX);
                return Ok(Some((welcome, payload)));
            }
        }
        check_turn(input).map(|()| None)
    }

    /// Runs the whole handshake on a blocking stream.
    ///
    /// # Errors
    /// As [`ClientHandshake::advance`]; `Unavailable` if the stream fails.
    pub fn run(mut self, stream: &mut (impl io::Read + io::Write)) -> Result<(Welcome, Vec<u8>), Failure> {
        run(stream, |input, output| self.advance(input, output))
    }
}

/// The server's side of a handshake.
///
/// Call [`ServerHandshake::advance`], send its output, receive into the input, and repeat until it returns the client.
/// Then send [`Authenticated::welcome`]. After a failure, or in place of the welcome, send [`ServerHandshake::refuse`].
#[derive(Debug)]
pub struct ServerHandshake {
    token: Token,
    nonce: Nonce,
    challenged: Option<(Hello, Transcript)>,
    /// The request kind and id that a refusal must carry, so that the client accepts it as the reply that it awaits.
    request: (Kind, u64),
    protection: Protection,
    has_sign_in: bool,
    /// The server's MAC, once the client has proven its token.
    proof: Option<[u8; 32]>,
}

/// A client that has proven that it knows a valid token.
#[derive(Debug)]
pub struct Authenticated {
    /// The client's hello.
    pub hello: Hello,
    /// The rights that the client's token grants.
    pub role: Role,
    server_mac: [u8; 32],
    request_id: u64,
}

impl ServerHandshake {
    /// Begins a handshake. `token` is the cluster's token, from which the other accepted tokens are derived.
    pub fn new(token: &Token, nonce: Nonce) -> Self {
        Self {
            token: token.clone(),
            nonce,
            challenged: None,
            request: (Kind::Hello, REQUEST_ID),
            protection: Protection::Plain,
            has_sign_in: false,
            proof: None,
        }
    }

    /// Sets how the connection is protected. The default is a plain connection that needs no TLS.
    #[must_use]
    pub fn over(self, protection: Protection) -> Self {
        Self { protection, ..self }
    }

    /// Lets clients without a token connect to [`Target::SignIn`]. The caller must serve them only sign-in requests.
    #[must_use]
    pub fn with_sign_in(self) -> Self {
        Self { has_sign_in: true, ..self }
    }

    /// Takes a frame from `input` if one has arrived, and appends the challenge to `output` when it is due. Returns the
    /// client once it has proven a token; `input` is empty then. Until then `input` accepts only short frames.
    ///
    /// # Errors
    /// `Unauthenticated` for a wrong token, missing TLS or a request before the handshake; `Protocol` for invalid
    /// bytes.
    pub fn advance(&mut self, input: &mut FrameBuffer, output: &mut Vec<u8>) -> Result<Option<Authenticated>, Failure> {
        input.limit_frames(HELLO_FRAME_BYTES_MAX);
        let Some((head, _)) = input.next_frame()? else { return Ok(None) };
        let request_id = head.prelude.request_id;
        self.request = (head.prelude.kind, request_id);
        let Some((hello, transcript)) = &self.challenged else {
            let hello: Hello = expect(&head)?;
            let Login { acts_for, interface, .. } = &hello.login;
            if acts_for.iter().chain([&hello.user, interface]).any(|name| name.len() > USER_BYTES_MAX) {
                let message = format!("the name of the user is longer than {USER_BYTES_MAX} bytes");
                return Err(Failure::new(Status::Protocol, message));
            }
            let binding = self.protection.binding()?;
            let start = output.len();
            let challenge = Challenge { nonce: self.nonce, reached_at: self.protection.plain_address() };
            Encoder::default().reply::<Hello>(output, request_id, &Ok(challenge));
            self.challenged = Some((hello, Transcript::of(head.header, header_from(output, start), binding)));
            check_turn(input)?;
            // The client expects a reply to its proof next. So if the handshake times out from now on, the server's
            // refusal must be sent as a reply to the proof.
            self.request.0 = Kind::Proof;
            return Ok(None);
        };
        let Proof { mac } = expect(&head)?;
        check_turn(input)?;
        let tokens = match hello.target {
            Target::SignIn if self.has_sign_in => {
                [(Role::Administrator, self.token.clone()), (Role::Client, crate::SIGN_IN_TOKEN)]
            }
            _ => self.token.accepted(hello.login.token),
        };
        let Some((role, token)) = tokens.iter().find(|(_, token)| transcript.mac(CLIENT_CONTEXT, token) == mac) else {
            return Err(Failure::invalid_token());
        };
        input.limit_frames(FRAME_BYTES_MAX);
        let server_mac = *self.proof.insert(transcript.mac(SERVER_CONTEXT, token).into());
        Ok(Some(Authenticated { hello: hello.clone(), role: *role, server_mac, request_id }))
    }

    /// The target that the client's hello names, once the hello has arrived. It is not authenticated yet.
    pub fn claimed_target(&self) -> Option<Target> {
        self.challenged.as_ref().map(|(hello, _)| hello.target)
    }

    /// Appends the reply that ends the handshake with a failure. Clients accept only the statuses that
    /// [`ClientHandshake::advance`] lists.
    ///
    /// The refusal of a revoked or expired token has the server's MAC as its payload. Otherwise the client could not tell
    /// it from that of another cluster's server at the same address.
    pub fn refuse(&self, failure: &Failure, output: &mut Vec<u8>) {
        let (kind, id) = self.request;
        let Some(proof) = self.proof.filter(|_| failure.is_invalid_token()) else {
            return Encoder::default().failure(output, kind, id, failure);
        };
        Encoder::default().encode(output, kind, Flags::REPLY.with(Flags::FAILED), id, failure, proof.len());
        output.extend_from_slice(&proof);
    }

    /// Runs the whole handshake on a blocking stream. `admit` returns the welcome and its payload.
    ///
    /// # Errors
    /// As [`ServerHandshake::advance`] and `admit`, after the refusal is sent; `Unavailable` if the stream fails.
    pub fn run(
        mut self,
        stream: &mut (impl io::Read + io::Write),
        admit: impl FnOnce(&Authenticated) -> Result<(Welcome, Vec<u8>), Failure>,
    ) -> Result<Authenticated, Failure> {
        let mut output = Vec::new();
        let result = run(stream, |input, output| self.advance(input, output)).and_then(|client| {
            let (welcome, payload) = admit(&client)?;
            client.welcome(welcome, &payload, &mut output);
            Ok(client)
        });
        if let Err(failure) = &result {
            self.refuse(failure, &mut output);
        }
        let sent = stream.write_all(&output).map_err(|error| broken(&error));
        result.and_then(|client| sent.map(|()| client))
    }
}

impl Authenticated {
    /// Appends the reply that admits the client, with its payload.
    pub fn welcome(&self, welcome: Welcome, payload: &[u8], output: &mut Vec<u8>) {
        let admission = Admission { mac: self.server_mac, welcome };
        Encoder::default().encode(output, Kind::Proof, Flags::REPLY, self.request_id, &admission, payload.len());
        output.extend_from_slice(payload);
    }
}

/// A hash of the `Hello` and `Challenge` messages. It is computed over their raw bytes, so it also covers newer fields
/// that one side cannot decode.
#[derive(Debug)]
struct Transcript(blake3::Hash);

impl Transcript {
    fn of(hello: &[u8], challenge: &[u8], binding: Option<ChannelBinding>) -> Self {
        // Use the TLS channel binding as the hash key. If it were appended to the input instead, a man in the middle
        // could get the same hash from a non-TLS client by appending the binding to the challenge.
        let mut hasher = binding.map_or_else(blake3::Hasher::new, |binding| blake3::Hasher::new_keyed(&binding.0));
        Self(hasher.update(blake3::hash(hello).as_bytes()).update(challenge).finalize())
    }

    /// Computes the MAC of the transcript. It is a `blake3::Hash`, because that type compares in constant time.
    fn mac(&self, context: &str, token: &Token) -> blake3::Hash {
        blake3::Hasher::new_derive_key(context).update(&token.0).update(self.0.as_bytes()).finalize()
    }
}

/// The header of the last frame in `output`, which begins at `start` and has no payload.
fn header_from(output: &[u8], start: usize) -> &[u8] {
    &output[start + crate::PRELUDE_BYTES..]
}

/// Reads the request that the handshake needs next.
fn expect<R: Request>(head: &Head<'_>) -> Result<R, Failure> {
    if head.prelude.kind != R::KIND || head.prelude.flags.has(Flags::REPLY) {
        let message = "a connection must begin with a hello and a proof of the token";
        return Err(Failure::new(Status::Unauthenticated, message));
    }
    Ok(head.read()?)
}

/// Checks that no bytes follow the last frame. In a handshake each side must wait for the other's reply.
fn check_turn(input: &FrameBuffer) -> Result<(), Failure> {
    if input.buffered() > 0 {
        return Err(Failure::new(Status::Protocol, "the peer did not wait for the reply during the handshake"));
    }
    Ok(())
}

/// Restricts a server's error to the statuses that a handshake can produce. The server is not authenticated yet, so it
/// must not be able to claim that a file is missing, or to supply a new list of workers.
fn unproven(Failure { status, message, cause, .. }: Failure) -> Failure {
    let is_refusal = matches!(status, Status::Unauthenticated | Status::Busy | Status::Unavailable);
    let cause = if cause == Cause::EndedToken { Cause::InvalidToken } else { cause };
    Failure::new(if is_refusal { status } else { Status::Protocol }, message).caused_by(cause)
}

fn run<T>(
    stream: &mut (impl io::Read + io::Write),
    mut advance: impl FnMut(&mut FrameBuffer, &mut Vec<u8>) -> Result<Option<T>, Failure>,
) -> Result<T, Failure> {
    let mut input = FrameBuffer::new(HELLO_FRAME_BYTES_MAX);
    loop {
        let mut output = Vec::new();
        if let Some(done) = advance(&mut input, &mut output)? {
            return Ok(done);
        }
        match stream.write_all(&output).and_then(|()| stream.read(input.spare())) {
            Ok(0) => return Err(broken(&io::ErrorKind::UnexpectedEof.into())),
            Ok(count) => input.filled(count),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(broken(&error)),
        }
    }
}

fn broken(error: &io::Error) -> Failure {
    Failure::new(Status::Unavailable, format!("the connection broke during the handshake: {error}"))
}
