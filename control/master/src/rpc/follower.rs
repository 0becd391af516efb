//! Serves a connection on a master that is not the leader. The welcome message points the client to the leader, so a
//! client stays connected only to ask about this particular master.

use std::io;

use citius_wire::{
    Batch, BatchReply, Encoder, Failure, FrameBuffer, Kind, MastersOperation, MastersOutcome, Operation, Outcome, Role,
    Status,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::{HELLO_TIMEOUT, Stream, WRITE_TIMEOUT};
use crate::cluster::masters;
use crate::member::Member;
use crate::member::handover::FOLLOWER_PROBE_TIMEOUT;

pub(super) async fn serve(
    mut stream: impl Stream,
    mut buffer: FrameBuffer,
    role: Role,
    member: &Member,
) -> io::Result<()> {
    loop {
        let Some((head, _)) = buffer.next_frame().map_err(io::Error::other)? else {
            match timeout(HELLO_TIMEOUT, stream.read(buffer.spare())).await?? {
                0 => return Ok(()),
                count => buffer.filled(count),
            }
            continue;
        };
        let kind = head.prelude.kind;
        let request_id = head.prelude.request_id;
        let batch = (kind == Kind::Batch).then(|| head.read::<Batch>()).transpose();
        let answered = match batch {
            Ok(batch) => answer(&batch.map(|batch| batch.operations).unwrap_or_default(), role, member).await,
            Err(_) => Err(Failure::unknown_request(kind)),
        };
        let mut out = Vec::new();
        match &answered {
            Ok(_) => Encoder::default().reply::<Batch>(&mut out, request_id, &answered),
            Err(failure) => Encoder::default().failure(&mut out, kind, request_id, failure),
        }
        timeout(WRITE_TIMEOUT, stream.write_all(&out)).await??;
    }
}

async fn answer(operations: &[Operation], role: Role, member: &Member) -> Result<BatchReply, Failure> {
    check_token(role, operations)?;
    match operations {
        [Operation::Masters(operation)] if matches!(**operation, MastersOperation::List | MastersOperation::Digest) => {
            Ok(BatchReply { results: vec![masters::execute(&member.raft, &member.config, operation).await] })
        }
        [Operation::Masters(operation)] if let MastersOperation::Probe(targets) = &**operation => {
            let unreached = member.unreached(targets.iter().cloned().collect(), FOLLOWER_PROBE_TIMEOUT).await;
            let outcome = MastersOutcome::Unreached(unreached.into_iter().collect());
            Ok(BatchReply { results: vec![Ok(Outcome::Masters(Box::new(outcome)))] })
        }
        _ => {
            let error = crate::raft::Error::NotLeader { leader: member.raft.leader() };
            Err(Failure::new(Status::NotLeader, error.to_string()))
        }
    }
}

/// Refuses administrative operations unless the caller has the cluster's token. The leader checks the role of the user
/// instead, in `Principal::check_role`. A follower cannot do so, because it may not know the newest users.
fn check_token(role: Role, operations: &[Operation]) -> Result<(), Failure> {
    if role == Role::Client && operations.iter().any(Operation::is_administrative) {
        let message = "a client token does not change mounts or quotas, or administer the cluster: use the file token in the \
                       home of the master";
        return Err(Failure::new(Status::PermissionDenied, message));
    }
    Ok(())
}
