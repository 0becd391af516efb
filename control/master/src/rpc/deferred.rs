//! Deferred requests: they cannot be answered from memory, run on the master's runtime, and send their reply frames
//! back to the connection.

use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;

use citius_wire::{
    Account, Batch, Encoder, Failure, Flags, Heartbeat, Kind, List, ListPage, Operation, Register, Request, Rule,
    Status,
};
use futures::FutureExt;
use tokio::sync::mpsc;

use super::{Serving, slow};
use crate::AuditLog;
use crate::access::Access;
use crate::callers::{Links, Parts, Principal};
use crate::namespace::listing::PageSink;
use crate::namespace::real_links::LastName;
use crate::service::Service;
use crate::view::StoreWait;
use crate::writes::write_leases::Reach;

/// A frame of a reply, for the connection to write.
pub(super) struct ReplyFrame {
    pub(super) frame: Vec<u8>,
    /// Whether it is the last frame of its request.
    pub(super) is_last: bool,
}

/// A request that cannot be answered from memory, and so runs as an asynchronous task.
pub(super) enum DeferredRequest {
    Batch(Principal, Batch),
    List(Principal, List),
    Register(Box<Register>),
    Heartbeat(Box<Heartbeat>),
}

impl DeferredRequest {
    /// Returns the user account whose rate limit applies to this request, and how many operations count against it.
    /// A session's polls do not count, because other clients may be waiting for those recalls.
    fn load(&self) -> (Account, u32) {
        match self {
            Self::Batch(principal, batch) => {
                let paced = batch.operations.iter().filter(|operation| !matches!(operation, Operation::Poll(_)));
                (principal.client.account(), paced.count() as u32)
            }
            Self::List(principal, _) => (principal.client.account(), 1),
            Self::Register(_) | Self::Heartbeat(_) => (Account::CLUSTER, 1),
        }
    }

    /// Executes the request and sends the reply, or a failure if it panics. The request is completed even if the client
    /// disconnects.
    pub(super) async fn run(
        self,
        (kind, request_id): (Kind, u64),
        service: Arc<Service>,
        serving: Arc<Serving>,
        replies: mpsc::Sender<ReplyFrame>,
    ) {
        let (account, count) = self.load();
        let execution = pin!(StoreWait::scope(self.execute(request_id, &service, serving.audit.as_deref(), &replies)));
        let executed = AssertUnwindSafe(serving.pacer.run(account, count, execution)).catch_unwind().await;
        let frame = executed.unwrap_or_else(|_| {
            let message = "the master failed because of a bug; its log has the details";
            let mut frame = Vec::new();
            Encoder::default().failure(&mut frame, kind, request_id, &Failure::new(Status::Internal, message));
            frame
        });
        drop(replies.send(ReplyFrame { frame, is_last: true }).await);
    }

    /// Executes the request, and returns the last frame of its reply.
    async fn execute(
        self,
        request_id: u64,
        service: &Arc<Service>,
        audit: Option<&AuditLog>,
        replies: &mpsc::Sender<ReplyFrame>,
    ) -> Vec<u8> {
        match self {
            Self::Batch(principal, batch) => {
                let _timer = slow::time_batch(&batch);
                let draft = audit.and_then(|log| draft_of(log, &principal, &batch));
                let reply = service.batch(&principal, batch).await;
                if let Some(draft) = draft {
                    draft.finish(|number| {
                        reply.as_ref().map_or_else(Some, |reply| reply.results[number].as_ref().err())
                    });
                }
                encode::<Batch>(request_id, &reply)
            }
            Self::Register(register) => encode::<Register>(request_id, &service.cluster.register(*register).await),
            Self::Heartbeat(heartbeat) => encode::<Heartbeat>(request_id, &service.cluster.heartbeat(*heartbeat).await),
            Self::List(principal, list) => {
                let _timer = slow::time("list", &list.path, 0);
                let path = list.path.clone();
                let listed = async {
                    let service = service.route_listing(&principal, &path).await?;
                    let mut pages = Pages {
                        request_id,
                        replies,
                        encoder: Encoder::default(),
                        access: &service.access,
                        principal: &principal,
                        path: &path,
                    };
                    service.writes.recall(principal.client, &path, Reach::Path).await?;
                    service.access.authorize_listing(&principal, &path).await?;
                    let last = service
                        .reader
                        .list((list, principal.age_limit), Parts::of(&principal), Links::of(&principal), &mut pages)
                        .await;
                    let last = match last {
                        Err(failure) => {
                            Err(service.resolver.blame_link(&principal, &path, LastName::Followed, failure).await)
                        }
                        last => last,
                    };
                    // Permissions are checked again, because a rename may have put another directory at the path
                    // meanwhile.
                    service.access.authorize_listing(&principal, &path).await.and(last)
                };
                let last = listed.await.map_err(|failure| service.leader.failure_of_read(&path, failure));
                if let (Some(log), Err(failure)) = (audit, &last) {
                    log.draft(&principal.peer, Some(&principal)).finish_one(&Rule::of_listing(&path), Some(failure));
                }
                encode::<List>(request_id, &last)
            }
        }
    }
}

/// Prepares audit log lines for the operations of a batch that are audited, that may be refused, or that begin a file's
/// publication in its under-store. Returns `None` if there are none.
fn draft_of<'a>(log: &'a AuditLog, principal: &Principal, batch: &Batch) -> Option<crate::audit::AuditDraft<'a>> {
    let mut draft = None;
    for (number, operation) in batch.operations.iter().enumerate() {
        let rule = operation.rule();
        if log.wants(&rule) || !principal.user.is_superuser() || matches!(operation, Operation::PublishIntent { .. }) {
            let draft = draft.get_or_insert_with(|| log.draft(&principal.peer, Some(principal)));
            draft.add(number, &rule, Some(operation));
        }
    }
    draft
}

fn encode<R: Request>(request_id: u64, reply: &Result<R::Reply, Failure>) -> Vec<u8> {
    let mut frame = Vec::new();
    let mut encoder = Encoder::default();
    encoder.note_miss(StoreWait::take());
    encoder.reply::<R>(&mut frame, request_id, reply);
    frame
}

/// Sends the pages of a listing. A slow client can make that take long, so permissions are checked for each page.
struct Pages<'a> {
    request_id: u64,
    replies: &'a mpsc::Sender<ReplyFrame>,
    encoder: Encoder,
    access: &'a Access,
    principal: &'a Principal,
    path: &'a str,
}

impl PageSink for Pages<'_> {
    fn screen_link(&self, info: &mut citius_wire::FileInfo) -> impl Future<Output = ()> + Send {
        let (access, user, path) = (self.access, &self.principal.user, format!("{}/{}", self.path, info.path));
        async move { access.hide_closed_target(user, &path, info).await }
    }

    async fn page(&mut self, page: ListPage) -> Result<(), Failure> {
        self.access.authorize_listing(self.principal, self.path).await?;
        let mut frame = Vec::new();
        let flags = Flags::REPLY.with(Flags::MORE);
        self.encoder.note_miss(StoreWait::take());
        self.encoder.encode(&mut frame, Kind::List, flags, self.request_id, &page, 0);
        let disconnected = |_| Failure::new(Status::Aborted, "the client of the listing has disconnected");
        self.replies.send(ReplyFrame { frame, is_last: false }).await.map_err(disconnected)
    }
}
