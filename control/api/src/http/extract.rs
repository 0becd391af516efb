//! The arguments of handlers: the authenticated caller, the query and the JSON body.

use super::content::DownloadParams;
use super::error::ApiError;
use super::mounts::WebhookParams;
use super::{Api, PREFIX, Reply};
use crate::ticket::{self, Purpose};
use axum::Json;
use axum::body::Bytes;
use axum::extract::{FromRequest, FromRequestParts, Query, Request};
use axum::http::{StatusCode, header, request::Parts};
use citius_client::{Client, Error, Status, Token, User, UserRole};
use serde::{Deserialize, de::DeserializeOwned};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use utoipa::{IntoParams, ToSchema};

/// Largest JSON body. Options of a mount may contain keys and certificates.
pub(super) const JSON_BYTES_MAX: usize = 256 << 10;
/// How long a JSON body may take, and an upload may be silent.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// A file, directory or mount point.
#[derive(Deserialize, IntoParams, ToSchema)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct Target {
    /// An absolute path in the namespace.
    pub(super) path: String,
}

/// The authenticated sender of a request.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) api: Arc<Api>,
    pub(super) token: Token,
    pub(super) expires_ms: u64,
    pub(super) address: Option<IpAddr>,
    /// A change is checked against the store, because people often name a path that another program has just changed.
    pub(super) is_change: bool,
    /// The user of the token, once the master has named one who is no superuser.
    pub(super) limited_user: Option<User>,
}

impl Caller {
    pub(super) fn authenticate(api: &Arc<Api>, request: &Parts) -> Option<Self> {
        let verify = |purpose: Purpose<'_>, text: &str| {
            ticket::verify(&api.config.token, purpose, text, crate::now_ms())
                .map(|ticket| (ticket.token, ticket.expires_ms))
        };
        let (token, expires_ms) = match bearer(request) {
            // Google may send a token of its own as well.
            _ if route(request) == "/mounts/events"
                && let Ok(Query(WebhookParams { path, ticket: Some(ticket) })) = Query::try_from_uri(&request.uri) =>
            {
                verify(Purpose::Webhook(&path), &ticket)?
            }
            Some(text) => match Token::from_hex(text) {
                Some(token) => api.config.token.role_of(&token).map(|_| (token, u64::MAX))?,
                None => verify(Purpose::Session, text)?,
            },
            None if request.method.is_safe() && route(request) == "/content" => {
                let Query(DownloadParams { path, ticket }) = Query::try_from_uri(&request.uri).ok()?;
                verify(Purpose::Download(&path), &ticket?)?
            }
            None => return None,
        };
        Some(Self {
            api: Arc::clone(api),
            token,
            expires_ms,
            address: request.extensions.get().copied(),
            is_change: !request.method.is_safe(),
            limited_user: None,
        })
    }

    /// Asks the master if the token is that of a user, which also tells whether it is still valid.
    pub(super) async fn role(&self) -> Reply<Option<UserRole>> {
        if self.token.id().is_some() {
            return self.run(|client| Ok(Some(client.whoami()?.role))).await;
        }
        Ok(self.token.matches(&self.api.config.token).then_some(UserRole::Administrator))
    }

    pub(super) async fn require_administrator(&self) -> Reply<()> {
        let message = "this needs the token of the cluster or of an administrator, not the client token";
        let is_administrator = self.role().await? == Some(UserRole::Administrator);
        is_administrator.then_some(()).ok_or_else(|| ApiError::new(Status::PermissionDenied, message))
    }

    /// Calls the cluster with the rights of this caller.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Client) -> Result<T, Error> + Send + 'static,
    ) -> Reply<T> {
        let (sender, mut result) = oneshot::channel();
        self.run_boxed(Box::new(move |client| drop(sender.send(client.and_then(|client| call(&client)))))).await;
        let stopped = |_| ApiError::new(Status::Internal, "the request was interrupted: see the log of the master");
        Ok(result.try_recv().map_err(stopped)??)
    }

    /// The part of `run` that is not generic, so that it is compiled only once.
    async fn run_boxed(&self, call: Box<dyn FnOnce(Result<Client, Error>) + Send>) {
        let _turn = match &self.limited_user {
            Some(user) => Some(self.api.turns.take(user).await),
            None => None,
        };
        let calls = &self.api.calls[usize::from(self.token.matches(&self.api.config.token))];
        let api = Arc::clone(&self.api);
        let token = self.token.clone();
        let (address, is_change) = (self.address, self.is_change);
        calls.run(Box::new(move || call(api.client(&token, address, is_change)))).await;
    }

    /// Like [`Caller::run`], and answers with the result.
    pub(super) async fn query<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Client) -> Result<T, Error> + Send + 'static,
    ) -> Reply<Json<T>> {
        self.run(call).await.map(Json)
    }

    /// Like [`Caller::run`], and answers without a body.
    pub(super) async fn change(
        &self,
        call: impl FnOnce(&Client) -> Result<(), Error> + Send + 'static,
    ) -> Reply<StatusCode> {
        self.run(call).await.map(|()| StatusCode::NO_CONTENT)
    }
}

fn bearer(request: &Parts) -> Option<&str> {
    let (scheme, text) = request.headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(text)
}

/// The server sees the path with its prefix, and handlers without.
fn route(request: &Parts) -> &str {
    let path = request.uri.path();
    path.strip_prefix(PREFIX).unwrap_or(path)
}

impl FromRequestParts<Arc<Api>> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(request: &mut Parts, api: &Arc<Api>) -> Reply<Self> {
        let message = "the token is missing, wrong or expired: send `Authorization: Bearer TOKEN`, with the content of the \
                       file `token` in the home of the master";
        let refusal = || ApiError::new(Status::Unauthenticated, message);
        let caller = Self::authenticate(api, request).ok_or_else(refusal)?;
        if caller.token.id().is_none() {
            return Ok(caller);
        }
        // Some routes answer without the master, which alone knows of revocations.
        match caller.run(Client::whoami).await {
            Err(error) if error.is_unauthenticated() => Err(refusal()),
            user => Ok(Self { limited_user: Some(user?).filter(|user| !user.is_superuser()), ..caller }),
        }
    }
}

/// The query of a request.
pub(super) struct Params<T>(pub(super) T);

impl<T: DeserializeOwned> FromRequestParts<Arc<Api>> for Params<T> {
    type Rejection = ApiError;

    async fn from_request_parts(request: &mut Parts, _: &Arc<Api>) -> Reply<Self> {
        // The parser would replace such bytes, and the request would act on another path.
        if percent_encoding::percent_decode_str(request.uri.query().unwrap_or_default()).decode_utf8().is_err() {
            return Err(ApiError::invalid("the query is not UTF-8"));
        }
        Query::try_from_uri(&request.uri)
            .map(|Query(params)| Self(params))
            .map_err(|error| ApiError::invalid(error.body_text()))
    }
}

/// The JSON body of a request, whatever its `Content-Type`.
pub(super) struct Body<T>(pub(super) T);

impl<T: DeserializeOwned> FromRequest<Arc<Api>> for Body<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &Arc<Api>) -> Reply<Self> {
        serde_json::from_slice(&read_body(request).await?).map(Self).map_err(|error| describe(&error))
    }
}

async fn read_body(request: Request) -> Reply<Bytes> {
    let read = tokio::time::timeout(BODY_TIMEOUT, Bytes::from_request(request, &())).await;
    read.map_err(|_| ApiError::body_timed_out())?.map_err(|error| {
        ApiError::invalid(format!("the body broke off, or has more than {JSON_BYTES_MAX} bytes"))
            .with_code(error.status())
    })
}

/// Leaves out the value that the parser quotes, which may be a secret.
fn describe(error: &serde_json::Error) -> ApiError {
    let text = error.to_string();
    let reason = text.rfind(", expected").filter(|_| text.starts_with("invalid")).map_or(&*text, |at| &text[at + 2..]);
    ApiError::invalid(format!("invalid JSON body: {reason}"))
}
