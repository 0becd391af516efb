//! Finds the path of a key with the endpoint's copy of the mount table, and notices when that copy is outdated.
//!
//! A route is used only after the master has confirmed its mount, and a key is refused only by a table that is newer
//! than the request. So a new or removed mount counts at once. Only a new mount that takes keys from another one can go
//! unnoticed, for the two seconds that the table is kept.
//!
//! Budget: one stat of the mount point, which needs no under-store and is cached under a lease for a bucket. A read
//! that finds its object needs none. A refusal waits for one listing of the mounts.

use super::Calls;
use crate::error::{Error, Result, refusal};
use crate::fetched::Fetched;
use crate::names::Key;
use crate::routes::{Route, Routes};
use citius_client::{AsyncClient, EntryKind, FileInfo, Status};
use citius_wire::Failure;
use http::HeaderName;
use std::sync::Arc;

/// The response to a HEAD has no body, so this header repeats the message of a refusal.
const MESSAGE_HEADER: HeaderName = HeaderName::from_static("x-amz-error-message");

/// The mount table of an endpoint.
pub(super) struct Mounts {
    client: AsyncClient,
    routes: Fetched<Routes>,
    /// Whether clients may create buckets in the mount at `/`, and use its directories even if it is the default root.
    pub(super) has_root_buckets: bool,
}

impl Mounts {
    pub(super) fn new(client: AsyncClient, has_root_buckets: bool) -> Self {
        Self { client, routes: Fetched::default(), has_root_buckets }
    }

    /// Returns a table that was requested after this call began.
    pub(super) async fn current(&self) -> Result<Arc<Routes>> {
        self.routes.get(|_| false, Box::pin(self.fetch())).await
    }

    pub(super) async fn recent(&self) -> Result<Arc<Routes>> {
        match self.routes.recent() {
            Some(routes) => Ok(routes),
            None => self.routes.get(|_| true, Box::pin(self.fetch())).await,
        }
    }

    async fn fetch(&self) -> Result<Routes> {
        let mounts = self.client.mounts().await?;
        Ok(Routes::new(&mounts, self.has_root_buckets || !mounts.iter().any(|mount| mount.is_default_root)))
    }
}

/// Routes the keys of one bucket for one caller.
#[derive(Clone)]
pub(super) struct Router {
    routes: Arc<Routes>,
    bucket: String,
    is_signed: bool,
}

impl Router {
    pub(super) fn route(&self, key: &str) -> Result<Route, Failure> {
        let route = self.routes.of_key(&self.bucket, key)?;
        // Otherwise, mounting a bucket that happens to have a public name would publish it.
        if !self.is_signed && route.directory.names().next() != Some(&self.bucket) {
            let text = format!("only /{} is public, but a mount elsewhere has a bucket of that name", self.bucket);
            return Err(Failure::new(Status::PermissionDenied, text));
        }
        Ok(route)
    }
}

impl Calls {
    /// Converts a key to a path in a mount that the master has just confirmed.
    pub(super) async fn key(&self, bucket: &str, key: &str) -> Result<Key> {
        Key::parse(self.route(bucket, key).await?.1, key)
    }

    /// Like [`Calls::key`], for a change. If the key's mount is read-only, a writable one may just have been added.
    pub(super) async fn key_to_change(&self, bucket: &str, key: &str) -> Result<Key> {
        let found = self.key(bucket, key).await?;
        if !found.route.mount.is_read_only {
            return Ok(found);
        }
        self.mounts.current().await?;
        self.key(bucket, key).await
    }

    /// Converts a key to a path without asking the master. The caller must check the mount of what it finds there.
    pub(super) fn assumed_key(&self, bucket: &str, key: &str) -> Option<Key> {
        Key::parse(self.router(self.mounts.routes.recent()?, bucket).route(key).ok()?, key).ok()
    }

    pub(super) async fn route(&self, bucket: &str, key: &str) -> Result<(Router, Route)> {
        let (router, route, _) = self.confirmed(bucket, key, |router| router.route(key)).await?;
        Ok((router, route))
    }

    /// Returns the directory that stands for a bucket.
    pub(crate) async fn find_bucket(&self, name: &str) -> Result<FileInfo> {
        Ok(self.confirmed(name, "", |router| router.routes.of_bucket(name)).await?.2)
    }

    /// Checks that a master answers, or has answered in the last two seconds.
    pub(crate) async fn check_health(&self) -> Result<()> {
        self.mounts.recent().await.map(drop)
    }

    /// Returns the anchor of a route, or `None` if it is gone or belongs to another mount now.
    pub(super) async fn confirm(&self, route: &Route) -> Result<Option<FileInfo>> {
        match self.client.stat(route.anchor().as_str()).await.map_err(Error::from) {
            Ok(info) => Ok((info.kind == EntryKind::Directory && info.mount == route.mount.id).then_some(info)),
            Err(error) if error.is_absent() => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn router(&self, routes: Arc<Routes>, bucket: &str) -> Router {
        Router { routes, bucket: bucket.to_owned(), is_signed: self.is_signed }
    }

    async fn confirmed(
        &self,
        bucket: &str,
        key: &str,
        choose: impl Fn(&Router) -> Result<Route, Failure>,
    ) -> Result<(Router, Route, FileInfo)> {
        let router = self.router(self.mounts.recent().await?, bucket);
        if let Ok(route) = choose(&router)
            && let Some(info) = self.confirm(&route).await?
        {
            return Ok((router, route, info));
        }
        let router = self.router(self.mounts.current().await?, bucket);
        let failure = match choose(&router) {
            Ok(route) => match self.confirm(&route).await? {
                Some(info) => return Ok((router, route, info)),
                None if self.mounts.has_root_buckets && !router.routes.is_real(bucket) => {
                    let advice = router.routes.not_mounted(bucket, "").message;
                    return Err(refusal!(NoSuchBucket, "{advice}, or create the bucket in the root of Citius"));
                }
                None => router.routes.not_mounted(bucket, key),
            },
            Err(failure) => failure,
        };
        // pyarrow asks for a bucket with an impossible name, to learn how the server reports a missing one.
        if bucket.starts_with('$') {
            return Err(refusal!(NoSuchBucket, "{}", failure.message));
        }
        let message = failure.message.replace(|character| !(' '..='~').contains(&character), "?");
        Err(Error::from(failure).with_header(MESSAGE_HEADER, &message))
    }
}
