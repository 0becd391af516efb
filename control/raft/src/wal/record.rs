//! The records in the files of the log.
//!
//! ```text
//!  | kind u32 | fields | CRC32 of both, as u64 |          big endian; an option is a byte 0, or a byte 1 and its value
//!
//!  0 vote        term u64, elected u8, member u64
//!  1 entry       id (term u64, index u64), length u32, its complement u32, payload
//!  3 truncate    optional id of the last entry that stays
//!  4 purge       id of the last entry that goes
//!  5 checkpoint  1, optional vote, optional last id, 0, optional purged id, 0
//! ```
//! This is the format of the crate raft-log 0.4. The complement keeps a
//! flipped bit in a length from looking like a write that was cut short.

use bytes::{Buf, BufMut, Bytes};

use crate::config::ENTRY_BYTES_MAX;
use crate::log::{Bounds, EntryId, Record, StoredVote};

const VOTE: u32 = 0;
const ENTRY: u32 = 1;
const TRUNCATE: u32 = 3;
const PURGE: u32 = 4;
const CHECKPOINT: u32 = 5;
const CHECKPOINT_VERSION: u8 = 1;
/// No record has more bytes besides its payload.
const OVERHEAD_BYTES_MAX: usize = 72;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum WalRecord {
    Vote(StoredVote),
    Entry(Record),
    TruncateAfter(Option<EntryId>),
    Purge(EntryId),
    /// The first record of each file. It sums up the earlier files, so that they can be removed.
    Checkpoint(Option<StoredVote>, Bounds),
}

/// Why bytes do not begin with a record.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Unreadable {
    /// They end too early.
    Incomplete,
    /// A field or the checksum is wrong.
    Invalid,
}

impl From<bytes::TryGetError> for Unreadable {
    fn from(_: bytes::TryGetError) -> Self {
        Self::Incomplete
    }
}

impl WalRecord {
    pub(super) fn encode(&self, to: &mut Vec<u8>) {
        let start = to.len();
        match self {
            Self::Vote(vote) => {
                to.put_u32(VOTE);
                put_vote(to, *vote);
            }
            Self::Entry(Record { id, payload }) => {
                to.reserve(OVERHEAD_BYTES_MAX + payload.len());
                to.put_u32(ENTRY);
                put_id(to, *id);
                to.put_u32(payload.len() as u32);
                to.put_u32(!(payload.len() as u32));
                to.put_slice(payload);
            }
            Self::TruncateAfter(keep) => {
                to.put_u32(TRUNCATE);
                put_option(to, *keep, put_id);
            }
            Self::Purge(upto) => {
                to.put_u32(PURGE);
                put_id(to, *upto);
            }
            Self::Checkpoint(vote, bounds) => {
                to.put_u32(CHECKPOINT);
                to.put_u8(CHECKPOINT_VERSION);
                put_option(to, *vote, put_vote);
                [bounds.last, None, bounds.purged, None].into_iter().for_each(|id| put_option(to, id, put_id));
            }
        }
        to.put_u64(crc32fast::hash(&to[start..]).into());
    }

    /// Takes a record from the front. After an error, `from` begins behind the field that was wrong.
    pub(super) fn decode(from: &mut Bytes) -> Result<Self, Unreadable> {
        let whole = from.clone();
        let record = match from.try_get_u32()? {
            VOTE => Self::Vote(get_vote(from)?),
            ENTRY => Self::Entry(Record { id: get_id(from)?, payload: get_payload(from)? }),
            TRUNCATE => Self::TruncateAfter(get_option(from, get_id)?),
            PURGE => Self::Purge(get_id(from)?),
            CHECKPOINT if from.try_get_u8()? == CHECKPOINT_VERSION => {
                let vote = get_option(from, get_vote)?;
                let mut id = || get_option(from, get_id);
                let [last, _, purged, _] = [id()?, id()?, id()?, id()?];
                Self::Checkpoint(vote, Bounds { purged, last })
            }
            _ => return Err(Unreadable::Invalid),
        };
        let checksum = crc32fast::hash(&whole[..whole.len() - from.len()]);
        if from.try_get_u64()? == u64::from(checksum) { Ok(record) } else { Err(Unreadable::Invalid) }
    }
}

fn put_id(to: &mut Vec<u8>, id: EntryId) {
    to.put_u64(id.term);
    to.put_u64(id.index);
}

fn get_id(from: &mut Bytes) -> Result<EntryId, Unreadable> {
    Ok(EntryId { term: from.try_get_u64()?, index: from.try_get_u64()? })
}

fn put_vote(to: &mut Vec<u8>, vote: StoredVote) {
    to.put_u64(vote.term);
    to.put_u8(vote.elected.into());
    to.put_u64(vote.member);
}

fn get_vote(from: &mut Bytes) -> Result<StoredVote, Unreadable> {
    Ok(StoredVote { term: from.try_get_u64()?, elected: from.try_get_u8()? != 0, member: from.try_get_u64()? })
}

fn put_option<T>(to: &mut Vec<u8>, value: Option<T>, put: fn(&mut Vec<u8>, T)) {
    to.put_u8(value.is_some().into());
    if let Some(value) = value {
        put(to, value);
    }
}

fn get_option<T>(from: &mut Bytes, get: fn(&mut Bytes) -> Result<T, Unreadable>) -> Result<Option<T>, Unreadable> {
    (from.try_get_u8()? != 0).then(|| get(from)).transpose()
}

fn get_payload(from: &mut Bytes) -> Result<Bytes, Unreadable> {
    let length = from.try_get_u32()?;
    let complement = from.try_get_u32()?;
    if complement != !length || length as usize > ENTRY_BYTES_MAX {
        return Err(Unreadable::Invalid);
    }
    if from.len() < length as usize { Err(Unreadable::Incomplete) } else { Ok(from.split_to(length as usize)) }
}
