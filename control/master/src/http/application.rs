//! Lets the program that starts a master add its own HTTP routes, such as the HTTP API. The API cannot be part of this
//! crate, because it works as a client of the cluster and this crate does not depend on the client.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::http::request::Parts;

type Authenticator = dyn Fn(&Parts) -> Option<citius_wire::Token> + Send + Sync;

/// Further routes of the HTTP server. They check credentials themselves. Each request has the `IpAddr` of its sender as
/// an extension.
pub struct HttpApplication {
    /// The routes, without a fallback.
    pub router: Router,
    /// Returns the token of a request's sender, if the request carries a credential that the application accepts, such
    /// as a session.
    pub token_of: Box<Authenticator>,
    /// The pool that limits the application's concurrent calls. The master reports how much of it is in use.
    pub calls: Option<citius_shares::SharedPool>,
}

/// The addresses on which a master listens.
#[derive(Clone, Copy, Debug)]
pub struct ListenAddresses {
    /// The metadata RPC.
    pub rpc: SocketAddr,
    /// HTTP.
    pub http: SocketAddr,
}

/// Creates the [`HttpApplication`] once the master serves. The default has no routes.
#[derive(Clone)]
pub struct HttpApplicationFactory(pub Arc<dyn Fn(ListenAddresses) -> HttpApplication + Send + Sync>);

impl Default for HttpApplicationFactory {
    fn default() -> Self {
        Self(Arc::new(|_| HttpApplication { router: Router::new(), token_of: Box::new(|_| None), calls: None }))
    }
}
