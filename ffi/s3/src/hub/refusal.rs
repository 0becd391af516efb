//! The errors of the Hugging Face Hub API. Its Python client, huggingface_hub, chooses which exception to raise by the
//! header `X-Error-Code`.

use super::{json_response, set_header};
use crate::error::Error;
use citius_client::Status;
use citius_hub::Repository;
use http::StatusCode;
use s3s::HttpResponse;

pub(super) type Result<T> = core::result::Result<T, Refusal>;

pub(super) enum Refusal {
    WrongToken,
    UnknownCall,
    /// No mount has this path below `hf://`.
    NotMounted(String),
    NoRepository(Repository),
    NoRevision(Repository),
    /// The repository has no such path. Holds the commit hash, under which huggingface_hub caches the negative answer.
    NoEntry(String),
    WrongRange,
    /// The bytes that the client has from an earlier attempt may be wrong.
    NotResumable,
    WrongBody(String),
    TooManyEntries,
    Denied(String),
    /// The rate limit of the Hub itself is reached, for this many seconds.
    RateLimited(String, u64),
    Failed(String),
}

impl Refusal {
    pub(super) fn into_response(self) -> HttpResponse {
        let (status, code, message) = match &self {
            Self::WrongToken => {
                (401, "", "this endpoint needs a valid token of Citius: `citius hub env` prints one".into())
            }
            Self::UnknownCall => (
                403,
                "",
                "Citius only lists and downloads repositories: unset HF_ENDPOINT and HF_TOKEN for this call".into(),
            ),
            Self::NotMounted(path) => {
                (404, "RepoNotFound", format!("no mount of Citius has {path}: run `citius mount add /hub hf://`"))
            }
            Self::NoRepository(repository) => (
                404,
                "RepoNotFound",
                format!(
                    "the Hub shows no {}: check the name, or give the mount a token if it is private",
                    repository.id()
                ),
            ),
            Self::NoRevision(repository) => {
                (404, "RevisionNotFound", format!("{repository} is no revision that the Hub and the mount have"))
            }
            Self::NoEntry(_) => (404, "EntryNotFound", "the repository has no such path".into()),
            Self::WrongRange => (416, "", "the file has no such range".into()),
            Self::NotResumable => {
                (409, "", "this file has had a wrong hash: download it from its start, with force_download=True".into())
            }
            Self::WrongBody(message) => (400, "", message.clone()),
            Self::TooManyEntries => {
                (400, "", "the repository has too many files for one answer: read it through `citius fuse`".into())
            }
            // Report a permission error as `GatedRepo`, because huggingface_hub shows any other refusal as a network
            // error.
            Self::Denied(message) => (403, "GatedRepo", message.clone()),
            Self::RateLimited(message, _) => (429, "", message.clone()),
            // Never 503, at which `snapshot_download` can return an incomplete folder as a success.
            Self::Failed(message) => (502, "", message.clone()),
        };
        let mut response = json_response(&serde_json::json!({"error": message}));
        *response.status_mut() = StatusCode::from_u16(status).expect("all of them are valid");
        set_header(&mut response, "x-error-code", code);
        set_header(&mut response, "x-error-message", &message);
        if let Self::NoEntry(commit) = &self {
            set_header(&mut response, "x-repo-commit", commit);
        }
        if let Self::RateLimited(_, seconds) = &self {
            set_header(&mut response, "retry-after", &seconds.to_string());
            set_header(&mut response, "ratelimit", &format!("\"api\";r=0;t={seconds}"));
        }
        response
    }
}

impl From<citius_client::Error> for Refusal {
    fn from(error: citius_client::Error) -> Self {
        match error.status() {
            Status::Unauthenticated => Self::WrongToken,
            Status::PermissionDenied => Self::Denied(error.to_string()),
            _ if let Some(pause) = error.retry_after() => Self::RateLimited(error.to_string(), pause.as_secs()),
            _ => Self::Failed(error.to_string()),
        }
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        match error {
            Error::Cluster(error) => error.into(),
            Error::Refused(error) => Self::Failed(error.message().unwrap_or_default().to_owned()),
        }
    }
}
