//! Sends requests to the Hugging Face Hub and interprets its errors, in the same way as huggingface_hub 2.8.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use citius_hub::{BRANCHES_PREFIX, EntryType, Kind, Place, Repository, TAGS_PREFIX, TreeEntry, is_object_id};
use citius_store_http::{BufferedResponse, Request, ServiceClient, StreamedResponse, encode_path, retry_after};
use citius_understore::{Advice, Call, Error, Idempotency, Operation, Outage, Result, Traffic};
use http::Method;
use object_store::client::HttpClient;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use url::Url;

/// The maximum number of pages in one listing. A page has up to 1,000 entries, and the Hub allows 10,000 entries in a
/// directory.
const PAGES_MAX: usize = 64;
const OWNER_PAGES_MAX: usize = 5;
/// The branches and tags that are kept for a repository. With this length of their names, they fit into an extended
/// attribute.
const REFS_MAX: usize = 400;
const REF_NAME_BYTES_MAX: usize = 100;
const MESSAGE_CHARS_MAX: usize = 300;
/// The pause after a 429 that does not say when its window ends.
const RETRY_AFTER_DEFAULT: Duration = Duration::from_secs(10);
/// The Hub's message for a wrong token. Nothing else distinguishes that case from a hidden repository.
const WRONG_TOKEN: &str = "Invalid credentials in Authorization header";

static ADVICE: Advice = Advice {
    bucket: "repository",
    missing_bucket: "check the name; a data set begins with hf://datasets/, and a private repository needs a token from `hf auth login`",
    unreachable: "check the network and hf_endpoint; files that are cached stay readable",
    wrong_keys: "the token is wrong or has expired: give the mount a new one with --option hf_token=@FILE",
    missing_keys: "it needs a token: accept its terms on the Hub, then run `hf auth login` and mount again, or give the mount --option hf_token=@FILE",
    wrong_region: "",
};

pub(crate) struct Api {
    pub(crate) client: ServiceClient,
    pub(crate) has_token: bool,
    outage: Arc<Outage>,
}

/// The commit to which a revision, such as a branch or a tag, resolves.
#[derive(Deserialize)]
pub(crate) struct Commit {
    pub(crate) sha: String,
    #[serde(rename = "lastModified")]
    pub(crate) last_modified: Option<String>,
    pub(crate) pipeline_tag: Option<String>,
    pub(crate) library_name: Option<String>,
}

/// The branches and tags of a repository.
#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
pub(crate) struct Refs {
    branches: Vec<Ref>,
    tags: Vec<Ref>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Ref {
    pub(crate) name: String,
    pub(crate) target_commit: String,
}

impl Refs {
    /// Each with the prefix of its full name.
    pub(crate) fn all(self) -> impl Iterator<Item = (&'static str, Ref)> {
        let branches = self.branches.into_iter().map(|branch| (BRANCHES_PREFIX, branch));
        branches.chain(self.tags.into_iter().map(|tag| (TAGS_PREFIX, tag)))
    }

    /// Drops those that exceed the limits, tags first.
    fn bounded(mut self) -> Self {
        let mut room = REFS_MAX;
        for refs in [&mut self.branches, &mut self.tags] {
            refs.retain(|found| found.name.len() <= REF_NAME_BYTES_MAX && is_object_id(&found.target_commit));
            refs.truncate(room);
            room -= refs.len();
        }
        self
    }
}

impl Api {
    pub(crate) fn new(http: HttpClient, traffic: Traffic, endpoint: &Url, has_token: bool) -> Self {
        let endpoint = endpoint.as_str().trim_end_matches('/').to_owned();
        Self { client: ServiceClient::new(http, traffic, endpoint, &ADVICE, None), has_token, outage: Outage::new() }
    }

    /// Checks that the Hub is reachable, that it accepts the token, and that the mounted name exists. Mirrors of the
    /// Hub lack some of these endpoints, which is not treated as an error.
    pub(crate) async fn check(&self, place: &Place) -> Result<()> {
        if self.has_token || !matches!(place, Place::Within(..)) {
            let url = format!("{}/api/whoami-v2", self.client.endpoint);
            let answer = self.client.send(&request(url, "hf://", Operation::Stat)).await?;
            match answer.status.as_u16() {
                401 if self.has_token => return Err(self.wrong_token()),
                429 | 500.. => return Err(self.refusal("hf://", &answer)),
                _ => {}
            }
        }
        match place {
            Place::Owner(kind, owner) if self.names_of(*kind, owner, 1).await.is_ok_and(|names| names.is_empty()) => {
                Err(self.missing("a repository of the owner", owner, ADVICE.missing_bucket))
            }
            Place::Within(repository, _) => self.readable_commit_of(repository).await.map(drop),
            Place::Owner(..) | Place::Owners(_) => Ok(()),
        }
    }

    /// Resolves the repository's revision, such as a branch or a tag, to a commit.
    ///
    /// # Errors
    /// `MissingBucket` if the Hub shows no such repository or revision.
    pub(crate) async fn commit_of(&self, repository: &Repository) -> Result<Commit> {
        let shown = repository.to_string();
        // `expand` limits the response to these fields. Without it, the Hub would also list all files.
        let of_model = if repository.kind == Kind::Model { "&expand=pipeline_tag&expand=library_name" } else { "" };
        let call = format!("revision/{}?expand=sha&expand=lastModified{of_model}", repository.revision);
        let commit: Commit = parse(&self.get(self.url_of(repository, &call), &shown, Operation::Stat).await?, &shown)?;
        if is_object_id(&commit.sha) { Ok(commit) } else { Err(Error::store(&shown, "the Hub names no commit")) }
    }

    /// Like `commit_of`, but also checks that the files can be read. The Hub shows the commits of a gated repository to
    /// everybody.
    pub(crate) async fn readable_commit_of(&self, repository: &Repository) -> Result<Commit> {
        let commit = self.commit_of(repository).await?;
        match self.get(self.url_of(repository, "auth-check"), &repository.id(), Operation::Stat).await {
            Err(gated @ (Error::MissingKeys { .. } | Error::WrongKeys { .. })) => Err(gated),
            _ => Ok(commit),
        }
    }

    /// The branches and tags of a repository, or `None` if the Hub does not tell them, as with some mirrors.
    pub(crate) async fn refs_of(&self, repository: &Repository) -> Result<Option<Refs>> {
        let shown = repository.id();
        match self.get(self.url_of(repository, "refs"), &shown, Operation::List).await {
            Ok(answer) => Ok(parse(&answer, &shown).ok().map(Refs::bounded)),
            // `Store` is any status without a known meaning, which a mirror may give for a call that it lacks.
            Err(error) if error.is_transient() && !matches!(error, Error::Store { .. }) => Err(error),
            Err(_) => Ok(None),
        }
    }

    /// Whether the Hub trusts the kernels of an owner, or `None` if the Hub is away.
    pub(crate) async fn trust_unless_away(self: &Arc<Self>, owner: String) -> Option<bool> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Overview {
            #[serde(default)]
            trusted_kernel_publisher: bool,
        }
        let api = Arc::clone(self);
        let trust = async move {
            let url = format!("{}/api/organizations/{owner}/overview", api.client.endpoint);
            let overview = api.get(url, &owner, Operation::Stat).await;
            match overview.and_then(|answer| parse::<Overview>(&answer, &owner)) {
                Ok(overview) => Ok(overview.trusted_kernel_publisher),
                // A user is no organization.
                Err(Error::MissingBucket { .. }) => Ok(false),
                Err(error) => Err(error.to_failure("looking at", &owner)),
            }
        };
        self.outage.ask(&Handle::current(), trust).await?.ok()
    }

    pub(crate) async fn entries_of(&self, repository: &Repository, directory: &str) -> Result<Vec<TreeEntry>> {
        let shown = repository.to_string();
        let call = format!("tree/{}/{}", repository.revision, encode_path(directory));
        let url = self.url_of(repository, call.trim_end_matches('/'));
        let (entries, is_complete) = self.pages::<TreeEntry>(url, &shown, PAGES_MAX).await?;
        if !is_complete {
            return Err(Error::store(&shown, format!("the listing of /{directory} has more than {PAGES_MAX} pages")));
        }
        // Refuse a listing without hashes. Its files could not be verified, and the master would store the listing
        // permanently.
        if entries.iter().any(|entry| entry.kind == EntryType::File && !entry.has_valid_hash()) {
            return Err(self.gated(format!("the Hub hides the hashes of {}, which seems to be gated", repository.id())));
        }
        Ok(entries)
    }

    /// The names of an owner's repositories. There are none if the Hub is away, or does not list them, as with mirrors.
    pub(crate) async fn names_unless_away(self: &Arc<Self>, kind: Kind, owner: String) -> Vec<String> {
        let api = Arc::clone(self);
        let names = async move {
            api.names_of(kind, &owner, OWNER_PAGES_MAX).await.map_err(|error| error.to_failure("listing", &owner))
        };
        self.outage.ask(&Handle::current(), names).await.and_then(|names| names.ok()).unwrap_or_default()
    }

    /// The names of an owner's repositories on the first `pages_max` pages of the listing.
    async fn names_of(&self, kind: Kind, owner: &str, pages_max: usize) -> Result<Vec<String>> {
        #[derive(Deserialize)]
        struct Listed {
            id: String,
        }
        let url = format!("{}/api/{}?author={owner}", self.client.endpoint, kind.collection());
        let (listed, _) = self.pages::<Listed>(url, owner, pages_max).await?;
        let repositories = listed.iter().filter_map(|listed| match Place::parse(&listed.id)? {
            Place::Within(repository, _) => Some(repository.name),
            _ => None,
        });
        Ok(repositories.collect())
    }

    /// The URL of a file's content.
    pub(crate) fn file_url(&self, repository: &Repository, path: &str) -> String {
        let Repository { kind, revision, .. } = repository;
        format!(
            "{}/{}{}/resolve/{revision}/{}",
            self.client.endpoint,
            kind.prefix(),
            repository.id(),
            encode_path(path)
        )
    }

    /// Sends a GET request, and returns a response of up to 8 MiB. An error status becomes an error that names `shown`.
    pub(crate) async fn get(&self, url: String, shown: &str, operation: Operation) -> Result<BufferedResponse> {
        let answer = self.client.send(&request(url, shown, operation)).await?;
        if !answer.status.is_success() {
            return Err(self.refusal(shown, &answer));
        }
        self.outage.note_answer();
        Ok(answer)
    }

    pub(crate) async fn get_range(
        &self,
        url: String,
        shown: &str,
        range: &Range<u64>,
        call: &Call,
    ) -> Result<StreamedResponse> {
        let range = format!("bytes={}-{}", range.start, range.end - 1);
        self.client.open(&Request { headers: &[("range", &range)], ..request(url, shown, Operation::Read) }, call).await
    }

    pub(crate) fn refusal(&self, shown: &str, answer: &BufferedResponse) -> Error {
        let message = answer.header("x-error-message").unwrap_or_default();
        let reason = format!("HTTP {} {message:.MESSAGE_CHARS_MAX$}", answer.status.as_u16()).trim_end().to_owned();
        match (answer.status.as_u16(), answer.header("x-error-code")) {
            (_, Some("GatedRepo")) => self.gated(format!("{shown} is gated")),
            (_, Some("RevisionNotFound")) => self.missing(
                "revision",
                shown,
                "check the name after the @; if the history was rewritten, run `citius hub update`",
            ),
            (401, _) if message == WRONG_TOKEN => self.wrong_token(),
            // Treat 401 like 404, because the Hub does not reveal whether a private repository exists.
            (401 | 404, _) => self.missing(ADVICE.bucket, shown, ADVICE.missing_bucket),
            (403, _) => Error::PermissionDenied { path: shown.to_owned(), reason },
            (429, _) => {
                let pause = retry_after(&answer.headers, SystemTime::now()).unwrap_or(RETRY_AFTER_DEFAULT);
                let remedy = if self.has_token { "" } else { ", and a token from `hf auth login` raises it" };
                let reason = format!("the Hub's rate limit is reached for {} s{remedy}", pause.as_secs());
                Error::Throttled { endpoint: self.client.endpoint.clone(), reason, retry_after: Some(pause) }
            }
            _ => Error::store(shown, format!("the Hub answers {reason}; try again later")),
        }
    }

    /// Fetches up to `pages_max` pages. Returns their items, and whether the listing is complete.
    async fn pages<T: DeserializeOwned>(&self, first: String, shown: &str, pages_max: usize) -> Result<(Vec<T>, bool)> {
        let mut items = Vec::new();
        let mut url = first.clone();
        for _ in 0..pages_max {
            let answer = self.get(url, shown, Operation::List).await?;
            items.extend(parse::<Vec<T>>(&answer, shown)?);
            let Some(next) = answer.header("link").and_then(next_page) else { return Ok((items, true)) };
            url = page_at(&self.client.endpoint, &first, next);
        }
        Ok((items, false))
    }

    fn url_of(&self, repository: &Repository, call: &str) -> String {
        format!("{}/api/{}/{}/{call}", self.client.endpoint, repository.kind.collection(), repository.id())
    }

    fn missing(&self, kind: &'static str, name: &str, advice: &'static str) -> Error {
        Error::MissingBucket { kind, bucket: name.to_owned(), endpoint: self.client.endpoint.clone(), advice }
    }

    fn gated(&self, reason: String) -> Error {
        let endpoint = self.client.endpoint.clone();
        match self.has_token {
            true => {
                Error::WrongKeys { endpoint, reason, advice: "accept its terms on the Hub, as the owner of the token" }
            }
            false => Error::MissingKeys { endpoint, reason, advice: ADVICE.missing_keys },
        }
    }

    fn wrong_token(&self) -> Error {
        Error::WrongKeys {
            endpoint: self.client.endpoint.clone(),
            reason: "HTTP 401".into(),
            advice: ADVICE.wrong_keys,
        }
    }
}

fn request(url: String, shown: &str, operation: Operation) -> Request<'_> {
    let idempotency = Idempotency::Idempotent;
    Request { method: Method::GET, url, headers: &[], content: Vec::new(), copies: 0, shown, operation, idempotency }
}

fn parse<T: DeserializeOwned>(answer: &BufferedResponse, shown: &str) -> Result<T> {
    serde_json::from_slice(&answer.body)
        .map_err(|error| Error::store(shown, format!("this is no answer of the Hub ({error}); check hf_endpoint")))
}

/// The URL in `<URL>; rel="next"`, among the links of a header (RFC 8288).
fn next_page(links: &str) -> Option<&str> {
    let mut links = links.split('<').filter_map(|link| link.split_once('>'));
    links.find(|(_, parameters)| parameters.contains("rel=\"next\"")).map(|(url, _)| url)
}

/// The URL of a later page at `endpoint`. A mirror passes the Hub's links on, which then name a host that may be out of
/// reach. Only the query of such a link is used.
fn page_at(endpoint: &str, first: &str, link: &str) -> String {
    if link.strip_prefix(endpoint).is_some_and(|path| path.starts_with('/')) {
        return link.to_owned();
    }
    let (path, _) = first.split_once('?').unwrap_or((first, ""));
    let (_, query) = link.split_once('?').unwrap_or_default();
    format!("{path}?{query}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_pages_are_asked_of_the_configured_endpoint() {
        let page = |link| page_at("https://mirror.test/hf", "https://mirror.test/hf/api/models?author=a", link);
        assert_eq!(page("https://mirror.test/hf/renamed?cursor=1"), "https://mirror.test/hf/renamed?cursor=1");
        for link in ["https://hub.test/api/models?cursor=1", "https://mirror.test/hf2/a?cursor=1", "/api?cursor=1"] {
            assert_eq!(page(link), "https://mirror.test/hf/api/models?cursor=1");
        }
    }

    #[test]
    fn refs_beyond_the_limits_are_dropped() {
        let named = |bytes| Ref { name: "v".repeat(bytes), target_commit: "a".repeat(40) };
        let branches = Vec::from_iter((1..REFS_MAX).map(|_| named(REF_NAME_BYTES_MAX)));
        let refs = Refs { branches, tags: vec![named(REF_NAME_BYTES_MAX + 1), named(1), named(2)] }.bounded();
        assert_eq!((refs.branches.len(), refs.tags.len(), &*refs.tags[0].name), (REFS_MAX - 1, 1, "v"));
    }
}
