//! Serves sign-in connections, on which a client proves its identity to get a token. Anybody can open such a
//! connection, so the master treats it as unauthenticated for as long as it is open.

use std::io;
use std::time::Duration;

use citius_oidc::{Refusal, Subject};
use citius_wire::{
    Encoder, Failure, FrameBuffer, HELLO_FRAME_BYTES_MAX, ID_TOKEN_BYTES_MAX, Kind, Role, Rule, SignIn, SignedIn,
    Status, User,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use super::{HELLO_TIMEOUT, Shared, Stream, WRITE_TIMEOUT};
use crate::callers::Peer;
use crate::service::Service;

/// The lifetime of a token that is issued when a client signs in with its local operating-system account.
const ACCOUNT_LIFETIME: Duration = Duration::from_secs(3600);
/// Limit for the lifetime of a token from a sign-in, because some providers issue ID tokens that last a year.
const LIFETIME_MAX: Duration = Duration::from_secs(24 * 3600);

/// The details of a sign-in that the audit log gets, and the caller does not.
#[derive(Default)]
struct Details {
    subject: Option<String>,
    reason: Option<&'static str>,
    /// The user's record, if this sign-in has created or updated it with data from the identity provider.
    changed: Option<User>,
}

pub(super) async fn serve(
    stream: &mut impl Stream,
    buffer: &mut FrameBuffer,
    peer: &Peer,
    shared: &Shared,
    service: &Service,
) -> io::Result<()> {
    let (request_id, request) = timeout(HELLO_TIMEOUT, receive(stream, buffer)).await??;
    let mut details = Details::default();
    let unreported = match request {
        SignIn::Unreported(count) if peer.role == Role::Administrator => Some(count),
        _ => None,
    };
    let reply = answer(request, peer.role, shared, service, &mut details).await;
    if let (Some(log), Some(count)) = (&shared.serving.audit, unreported) {
        log.count_lost(count);
    } else if let Some(log) = &shared.serving.audit {
        let draft = log.draft(peer, None).with("subject", details.subject.as_deref()).with("reason", details.reason);
        draft
            .of_sign_in(details.subject.as_deref().filter(|_| reply.is_ok()), details.changed.as_ref())
            .finish_one(&Rule::of_sign_in(), reply.as_ref().err());
    }
    // Only replies to invalid tokens are delayed, to slow down guessing. A verified identity that matches no Citius
    // user is not a guess, and a delay would hold up the other sign-ins that the same worker forwards.
    if reply.as_ref().is_err_and(Failure::is_invalid_token) {
        let address = peer.login.forwarded_for.filter(|_| peer.role == Role::Administrator).unwrap_or(peer.address);
        tokio::time::sleep(shared.refusals.count(address, Instant::now())).await;
    }
    let mut out = Vec::new();
    Encoder::default().reply::<SignIn>(&mut out, request_id, &reply);
    timeout(WRITE_TIMEOUT, stream.write_all(&out)).await?
}

async fn receive(stream: &mut impl Stream, buffer: &mut FrameBuffer) -> io::Result<(u64, SignIn)> {
    buffer.limit_frames(ID_TOKEN_BYTES_MAX + HELLO_FRAME_BYTES_MAX);
    loop {
        match buffer.next_frame().map_err(io::Error::other)? {
            Some((head, _)) if head.prelude.kind == Kind::SignIn => {
                return Ok((head.prelude.request_id, head.read().map_err(io::Error::other)?));
            }
            Some(_) => return Err(io::Error::other("this connection is only for signing in")),
            None => {}
        }
        match stream.read(buffer.spare()).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => buffer.filled(count),
        }
    }
}

async fn answer(
    request: SignIn,
    role: Role,
    shared: &Shared,
    service: &Service,
    details: &mut Details,
) -> Result<SignedIn, Failure> {
    let (subject, note) = match request {
        SignIn::IdToken(text) => match citius_oidc::verify(&shared.providers, text.expose()).await {
            Ok(subject) => (subject, format!("ID token {}", &blake3::hash(text.expose().as_bytes()).to_hex()[..24])),
            Err(Refusal::Invalid(reason)) => {
                details.reason = Some(reason);
                return Err(Failure::invalid_token());
            }
            Err(Refusal::NoKeys) => {
                let message = "the master cannot fetch the keys of the provider: its log says why";
                return Err(Failure::new(Status::Unavailable, message));
            }
        },
        SignIn::Account { name, host } if role == Role::Administrator => {
            (Subject::new(name, ACCOUNT_LIFETIME), format!("account on {host}"))
        }
        SignIn::Account { .. } | SignIn::Rejected | SignIn::Unreported(_) => return Err(Failure::invalid_token()),
    };
    details.subject = Some(subject.user.clone());
    details.changed = service.access.follow_provider(&subject).await?;
    service.access.sign_in(&subject.user, &note, subject.lifetime.min(LIFETIME_MAX).as_millis() as u64).await
}
