//! Errors as HTTP responses.

use axum::Json;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use citius_client::{Error, Status};
use serde::Serialize;
use utoipa::ToSchema;

/// A failed request.
#[derive(Clone, Serialize, ToSchema)]
pub(super) struct ApiError {
    #[serde(skip)]
    code: StatusCode,
    /// The class of the failure, for programs: `NotFound`, `AlreadyExists`, `Unauthenticated` and others.
    error: String,
    /// The failure and the next step, for people.
    pub(super) message: String,
}

impl ApiError {
    pub(super) fn new(status: Status, message: impl Into<String>) -> Self {
        Self { code: code_of(status), error: format!("{status:?}"), message: message.into() }
    }

    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(Status::InvalidArgument, message)
    }

    pub(super) fn body_timed_out() -> Self {
        Self::new(Status::TimedOut, "the body of the request did not arrive in time")
            .with_code(StatusCode::REQUEST_TIMEOUT)
    }

    pub(super) fn is_unauthenticated(&self) -> bool {
        self.error == format!("{:?}", Status::Unauthenticated)
    }

    pub(super) fn with_code(self, code: StatusCode) -> Self {
        Self { code, ..self }
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        let converted = Self::new(error.status(), error.to_string().replace(" --force", " `overwrite`"));
        // The caller is authenticated, so another credential was refused. A 401 would sign the caller out.
        if error.status() == Status::Unauthenticated { converted.with_code(StatusCode::FORBIDDEN) } else { converted }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let challenge = (self.code == StatusCode::UNAUTHORIZED).then_some([(header::WWW_AUTHENTICATE, "Bearer")]);
        (self.code, challenge, Json(self)).into_response()
    }
}

fn code_of(status: Status) -> StatusCode {
    use Status::*;
    match status {
        InvalidArgument | InvalidName | Unsupported => StatusCode::BAD_REQUEST,
        Unauthenticated => StatusCode::UNAUTHORIZED,
        PermissionDenied | ReadOnly | EscapesMount => StatusCode::FORBIDDEN,
        NotFound => StatusCode::NOT_FOUND,
        AlreadyExists | NotADirectory | IsADirectory | NotEmpty | CrossMount | FileBusy | Conflict | Aborted
        | VersionChanged => StatusCode::CONFLICT,
        DataLost => StatusCode::GONE,
        UnderStore => StatusCode::BAD_GATEWAY,
        Unavailable | Busy | NotLeader | WrongEpoch | LogStopped => StatusCode::SERVICE_UNAVAILABLE,
        TimedOut => StatusCode::GATEWAY_TIMEOUT,
        NoSpace => StatusCode::INSUFFICIENT_STORAGE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
