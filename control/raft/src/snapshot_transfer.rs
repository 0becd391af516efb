//! Sends a snapshot, in pieces, to a member that needs entries which were purged.
//!
//! The receiver answers each piece with the offset that it needs next. So duplicates do no harm, a transfer resumes
//! after a timeout, and it starts again after a restart of the receiver. Neither side holds more than a piece in
//! memory.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::sync::Arc;

use bytes::Bytes;
use openraft::Snapshot;
use openraft::type_config::alias::SnapshotOf;

use super::Result;
use super::error::Error;
use super::log::{EntryId, StoredVote};
use super::message::{Request, Response, Transfer};
use super::network::Peer;
use super::node::Node;
use super::runtime::unblock;
use super::snapshot::{self, SnapshotFile};
use super::types::{Types, Vote};

/// The part of a snapshot that has arrived.
pub(crate) struct PartialSnapshot {
    transfer: Transfer,
    file: SnapshotFile,
    received_bytes: u64,
}

/// Sends pieces until the member asks for no more, and returns its last response.
pub(crate) async fn send(
    peer: &Peer,
    vote: StoredVote,
    snapshot: SnapshotOf<Types, SnapshotFile>,
    piece_bytes: usize,
) -> io::Result<Response> {
    let last = snapshot.meta.last_log_id.as_ref().map(EntryId::from);
    // Restoring a large snapshot outlasts the timeout of its last piece. The next attempt finds out here that it
    // arrived.
    let probe = Request::Append { vote, previous: last, committed: None, records: Vec::new() };
    match peer.replicate(probe).await? {
        Response::Refused => {}
        response => return Ok(response),
    }
    let mut file = snapshot.snapshot;
    let transfer = Transfer { vote, last, bytes: file.seek(SeekFrom::End(0))? };
    let mut offset = 0;
    loop {
        let bytes;
        (file, bytes) = unblock(move || {
            let mut bytes = vec![0; (transfer.bytes - offset).min(piece_bytes as u64) as usize];
            file.seek(SeekFrom::Start(offset))?;
            file.read_exact(&mut bytes)?;
            Ok((file, bytes.into()))
        })
        .await?;
        match peer.replicate(Request::SnapshotPiece { transfer, offset, bytes }).await? {
            Response::NextPiece { offset: next } if next < transfer.bytes => offset = next,
            response => return Ok(response),
        }
    }
}

/// Stores a piece, and installs the snapshot after the last one.
pub(crate) async fn receive(node: Arc<Node>, transfer: Transfer, offset: u64, bytes: Bytes) -> Result<Response> {
    let failed = || Error::io("receive a snapshot in", &node.errors.dir);
    let Ok(mut slot) = node.partial_snapshot.try_lock() else { return Ok(Response::Refused) };
    if transfer.vote.term < node.election.lock().term() {
        return Ok(Response::Refused);
    }
    let needed =
        slot.as_ref().filter(|partial| partial.transfer == transfer).map_or(0, |partial| partial.received_bytes);
    if offset != needed {
        return Ok(Response::NextPiece { offset: needed });
    }
    let partial = slot.take();
    let snapshots = node.snapshots.clone();
    let received_bytes = offset + bytes.len() as u64;
    let stored = unblock(move || {
        let mut file = match partial {
            Some(partial) if offset > 0 => partial.file,
            _ => snapshots.dir.unnamed_file("received")?,
        };
        file.write_all(&bytes)?;
        // Damage is refused here. If openraft ran into it, this member would stop.
        let header = (received_bytes >= transfer.bytes).then(|| snapshot::verify(&mut *file)).transpose()?;
        Ok((file, header))
    });
    let (file, header) = stored.await.map_err(failed())?;
    let Some(header) = header else {
        *slot = Some(PartialSnapshot { transfer, file, received_bytes });
        return Ok(Response::NextPiece { offset: received_bytes });
    };
    let vote = Vote::from(transfer.vote);
    let installed = node.core.install_full_snapshot(vote, Snapshot { meta: header.meta(), snapshot: file }).await;
    let own_vote = installed.map_err(|fatal| node.errors.fatal_error(&fatal))?.vote;
    Ok(if own_vote == vote { Response::Accepted } else { Response::HigherVote { vote: (&own_vote).into() } })
}
