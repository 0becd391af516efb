//! The HTTP API and the web UI, as routes for the master's server. That server limits connections and headers.
//!
//! A handler reaches the cluster only through an [`extract::Caller`], which only a valid credential can create.
//! Credentials are never cookies, so another site cannot make a browser send them.

mod cache;
mod calls;
mod cluster;
mod content;
mod error;
mod extract;
mod files;
mod jobs;
mod lineage;
mod mounts;
mod permissions;
mod sessions;
mod site;
mod users;

use crate::Setting;
use crate::listings::Listings;
use crate::monitor::{Monitor, SAMPLE_INTERVAL};
use crate::ticket::UsedCodes;
use axum::extract::DefaultBodyLimit;
use axum::http::{StatusCode, header, request::Parts};
use axum::{Router, routing::get};
use calls::{CALLS_MAX, Calls};
use citius_client::{Client, Config, Consistency, Endpoint, Error, Local, SharedLimit, Token, TokenId};
use citius_shares::SharedPool;
use error::ApiError;
use lru::LruCache;
use parking_lot::Mutex;
use serde_json::json;
use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;
use utoipa::OpenApi;

const PREFIX: &str = "/api/v1";
/// How long an upload waits for memory or for room in the backlog. The server cannot always see that its sender has
/// left.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Callers whose clients stay connected.
const CLIENTS_MAX: NonZeroUsize = NonZeroUsize::new(64).expect("it is not zero");

/// Whether the token is the cluster's, its id, the address of the caller, and whether the client asks the store.
type ClientKey = (bool, Option<TokenId>, Option<IpAddr>, bool);
type Routes = utoipa_axum::router::OpenApiRouter<Arc<Api>>;
type Reply<T> = Result<T, ApiError>;

/// The configuration of an [`Api`].
pub struct ApiConfig {
    /// `HOST:PORT` of the metadata RPC.
    pub master: String,
    /// The listen address of HTTP, as the status of the cluster shows it.
    pub http_address: String,
    /// The token of the cluster.
    pub token: Token,
    /// The settings of this process.
    pub settings: Vec<Setting>,
    /// A folder to serve instead of the embedded web UI, for work on the UI.
    pub site_dir: Option<PathBuf>,
}

/// The state that all routes share.
pub struct Api {
    config: ApiConfig,
    /// Each is connected at its first use.
    clients: Mutex<LruCache<ClientKey, Client>>,
    /// The calls of all others and of the cluster's token, so that they cannot delay it.
    calls: [Calls; 2],
    /// A user waits for one of these before a call, and so cannot fill the queue or the slow calls.
    turns: SharedPool,
    used_codes: Mutex<UsedCodes>,
    listings: Listings,
    monitor: Monitor,
}

impl Api {
    /// Starts to sample the cluster on the current tokio runtime, until the result and its routers are dropped.
    pub fn start(config: ApiConfig) -> Arc<Self> {
        let api = Arc::new(Self {
            config,
            clients: Mutex::new(LruCache::new(CLIENTS_MAX)),
            calls: Default::default(),
            turns: SharedPool::new(SharedLimit::HttpCalls, calls::SLOW_MAX as u64),
            used_codes: Mutex::new(UsedCodes::new(crate::now_ms())),
            listings: Listings::default(),
            monitor: Monitor::default(),
        });
        tokio::spawn(Self::tick(Arc::downgrade(&api)));
        api
    }

    /// The slots that the calls of users take.
    pub fn turns(&self) -> &SharedPool {
        &self.turns
    }

    /// The routes of the API and of the web UI.
    pub fn router(self: &Arc<Self>) -> Router {
        let wrong_method = ApiError::invalid("this path does not take this method: see the header Allow");
        let (router, _) = routes().split_for_parts();
        router
            .route(
                &format!("{PREFIX}/openapi.json"),
                get(async || ([(header::CONTENT_TYPE, "application/json")], openapi())),
            )
            .route("/", get(site::serve))
            .route("/ui/{*file}", get(site::serve))
            .method_not_allowed_fallback(async || wrong_method.with_code(StatusCode::METHOD_NOT_ALLOWED))
            .layer(DefaultBodyLimit::max(extract::JSON_BYTES_MAX))
            .with_state(Arc::clone(self))
    }

    /// The token that a request has, or for which it has a valid session or download ticket.
    pub fn token_of(self: &Arc<Self>, request: &Parts) -> Option<Token> {
        extract::Caller::authenticate(self, request).map(|caller| caller.token)
    }

    async fn tick(api: Weak<Self>) {
        let mut interval = tokio::time::interval(SAMPLE_INTERVAL);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            interval.tick().await;
            let Some(api) = api.upgrade() else { return };
            let work = tokio::task::spawn_blocking(move || {
                api.listings.expire();
                api.monitor.record(
                    api.client(&api.config.token, None, false)
                        .and_then(|client| crate::status(&client))
                        .map_err(|error| error.to_string()),
                );
            });
            // An error means a panic, which the panic hook has already reported.
            drop(work.await);
        }
    }

    /// The token must be one of this cluster.
    fn client(&self, token: &Token, forwarded_for: Option<IpAddr>, asks_store: bool) -> Result<Client, Error> {
        let key = (token.matches(&self.config.token), token.id(), forwarded_for, asks_store);
        if let Some(client) = self.clients.lock().get(&key) {
            return Ok(client.clone());
        }
        // Without mappings, a preview fetches only its own bytes and keeps no block in memory.
        let config = Config {
            interface: "http",
            forwarded_for,
            consistency: Consistency { asks_store, ..Consistency::default() },
            local: Local::Never,
            wait_timeout: Some(WAIT_TIMEOUT),
            on_wait: Some(Calls::observer()),
            connections_max: CALLS_MAX,
            // The master of this process can always name the others.
            stays_connected: false,
            ..Config::without_leases()
        };
        let client = Client::connect(Endpoint::new(self.config.master.clone(), token.clone()), config)?;
        Ok(self.clients.lock().get_or_insert(key, || client).clone())
    }
}

#[derive(OpenApi)]
#[openapi(
    info(title = "Citius", description = "Files, cache, mounts and state of a Citius cluster."),
    components(schemas(ApiError)),
    security(("token" = []))
)]
struct Document;

fn routes() -> Routes {
    let groups = [
        cluster::routes(),
        files::routes(),
        content::routes(),
        cache::routes(),
        jobs::routes(),
        mounts::routes(),
        lineage::routes(),
        permissions::routes(),
        users::routes(),
    ];
    Routes::with_openapi(Document::openapi()).nest(PREFIX, groups.into_iter().fold(sessions::routes(), Routes::merge))
}

/// The OpenAPI document of the API, as JSON.
pub fn openapi() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let mut document = json!(routes().into_openapi());
        document["components"]["securitySchemes"] = json!({ "token": { "type": "http", "scheme": "bearer" } });
        let content = json!({ "application/json": { "schema": { "$ref": "#/components/schemas/ApiError" } } });
        document["components"]["responses"] = json!({ "Error": { "description": "An error.", "content": content } });
        for operation in members(&mut document["paths"]).flat_map(members) {
            members(&mut operation["responses"]).for_each(|response| response["description"] = json!("Success."));
            operation["responses"]["default"] = json!({ "$ref": "#/components/responses/Error" });
        }
        format!("{document:#}\n")
    });
    &TEXT
}

fn members(object: &mut serde_json::Value) -> impl Iterator<Item = &mut serde_json::Value> {
    object.as_object_mut().into_iter().flat_map(|object| object.values_mut())
}
