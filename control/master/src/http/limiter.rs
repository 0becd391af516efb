//! The connection limiter: separate limits for unauthenticated and authenticated connections.
//!
//! A connection is unauthenticated until one of its requests has the token, or a credential of the application.

use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderValue, Request, Response, StatusCode, header};
use citius_shares::{Permit, SharedPool};
use citius_wire::{Failure, HandshakeLimiter, HandshakeSlot, Rule, SharedLimit, Status, Token};
use hyper::body::Incoming;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::headers::token_of;
use super::throttle::{Streak, Tarpit, Throttle};
use super::{AppState, guard};
use crate::callers::Peer;

/// Limits the connections of the HTTP server, and passes their requests to the router.
pub(super) struct ConnectionLimiter {
    state: Arc<AppState>,
    router: TowerToHyperService<Router>,
    unauthenticated_slots: HandshakeLimiter<oneshot::Sender<()>>,
    authenticated_slots: SharedPool,
    anonymous_requests: Throttle,
    pub(super) tarpit: Tarpit,
}

/// An HTTP connection.
pub(super) struct Connection {
    pub(super) limiter: Arc<ConnectionLimiter>,
    address: IpAddr,
    admission: Mutex<Admission>,
    anonymous_streak: Streak,
}

enum Admission {
    /// The connection is closed when a newer one needs its slot.
    Unauthenticated(#[allow(dead_code, reason = "it is held")] HandshakeSlot<oneshot::Sender<()>>),
    Authenticated(#[allow(dead_code, reason = "it is held")] Permit),
}

impl ConnectionLimiter {
    pub(super) fn new(state: Arc<AppState>, router: Router) -> Arc<Self> {
        Arc::new(Self {
            unauthenticated_slots: HandshakeLimiter::new(state.unauthenticated_max),
            authenticated_slots: SharedPool::new(SharedLimit::Connections, state.connections_max as u64),
            anonymous_requests: Throttle::new(),
            tarpit: Tarpit::new(),
            router: TowerToHyperService::new(router),
            state,
        })
    }

    /// Admits a new connection as unauthenticated. The returned future resolves when the connection must be closed
    /// because a newer one needs its slot.
    pub(super) fn admit(self: &Arc<Self>, address: IpAddr) -> (Arc<Connection>, impl Future<Output = ()> + use<>) {
        let (evict, released) = oneshot::channel();
        let admission = Mutex::new(Admission::Unauthenticated(self.unauthenticated_slots.enter(evict)));
        let connection =
            Arc::new(Connection { limiter: Arc::clone(self), address, admission, anonymous_streak: Streak::new() });
        let watched = Arc::clone(&connection);
        let evicted = async move {
            // Resolves with an error, because nothing is ever sent: the slot was released, either because the
            // connection has authenticated or because a newer one took the slot.
            drop(released.await);
            if watched.is_authenticated() {
                std::future::pending::<()>().await;
            }
        };
        (connection, evicted)
    }
}

impl Connection {
    /// Answers a request.
    pub(super) async fn answer(self: Arc<Self>, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
        let (mut head, body) = request.into_parts();
        head.extensions.insert(self.address);
        let state = &self.limiter.state;
        let token = token_of(&head.headers, &state.member.config.token).or_else(|| (state.application.token_of)(&head));
        let admitted = token.map(|token| self.try_authenticate(&token));
        if let Some(Err(Failure { message, .. })) = admitted {
            let mut error_response = guard::error_response(StatusCode::SERVICE_UNAVAILABLE, Status::Busy, &message);
            error_response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            return Ok(error_response);
        }
        if admitted.is_some() {
            self.anonymous_streak.end().await;
        } else {
            self.anonymous_streak.extend(self.limiter.tarpit).await;
            self.limiter.anonymous_requests.pass().await;
        }
        let response = self.limiter.router.call(Request::from_parts(head, body)).await?;
        if let Some(log) = state.audit.as_ref().filter(|_| response.status() == StatusCode::UNAUTHORIZED) {
            log.draft(&Peer::unknown(self.address, "http"), None)
                .finish_one(&Rule::of_login(), Some(&Failure::invalid_token()));
        }
        Ok(response)
    }

    fn is_authenticated(&self) -> bool {
        matches!(*self.admission.lock(), Admission::Authenticated(_))
    }

    /// Moves the connection to a slot for authenticated ones, unless it has one.
    fn try_authenticate(&self, token: &Token) -> Result<(), Failure> {
        if !self.is_authenticated() {
            *self.admission.lock() =
                Admission::Authenticated(self.limiter.authenticated_slots.try_connect(token.id())?);
        }
        Ok(())
    }
}
