//! Expiry of writer leases.

use std::sync::Arc;

use citius_wire::{FileKey, Status};

use crate::service::Service;
use crate::state::{AbortReason, Change, Command};

/// Largest number of writes that one run aborts. The others follow in the next run, a second later.
const EXPIRED_MAX: usize = 1024;

/// Aborts the writes whose leases have expired. The state checks each lease again by the log's clock.
pub(super) async fn expire(service: &Arc<Service>) {
    let now_ms = service.leader.now_ms();
    let expired: Vec<FileKey> =
        service.leader.state(|state| state.expired(now_ms).take(EXPIRED_MAX).map(|file| file.key).collect());
    let abort = |file| Command { caller: None, change: Change::Abort { file, reason: AbortReason::LeaseExpired } };
    let replies = service.leader.propose_all(&expired.iter().copied().map(abort).collect::<Vec<_>>()).await;
    for (file, reply) in expired.iter().zip(replies) {
        match reply {
            Ok(_) => tracing::info!(%file, "a writer did not renew its lease; its write is aborted"),
            // The lease was renewed at the last moment, or the file is being published.
            Err(failure) if matches!(failure.status, Status::FileBusy | Status::Unavailable) => {}
            Err(failure) => tracing::warn!(%file, %failure, "cannot abort a write whose lease has expired"),
        }
    }
}
