//! The messages between members.
//!
//! ```text
//! request:  version u8, target u64, kind u8, the fields in the order of their declaration
//! response: version u8, kind u8, the fields
//!
//! flag: u8, 0 or 1      option: flag, then the value if it is 1      bytes, list: count u32, then the items
//! entry id: term u64, index u64      vote: term u64, elected flag, member u64      record: entry id, bytes
//! ```
//! Little endian. The transport protects the bytes against damage. Members of neighbouring releases work together, so a
//! kind never changes; new ones may be added.

use bytes::{Buf, BufMut, Bytes};

use super::election::Heartbeat;
use super::log::{EntryId, Record, StoredVote};

const VERSION: u8 = 1;

/// A part of a message. Decoding gives `None` for invalid bytes.
trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>);
    fn take(from: &mut Bytes) -> Option<Self>;
}

/// Declares an enum of messages together with its encoding.
macro_rules! messages {
    ($(#[$doc:meta])* $name:ident { $($(#[$about:meta])* $kind:literal $variant:ident $({ $($field:ident: $type:ty),* })?,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub(crate) enum $name {
            $($(#[$about])* $variant $({ $($field: $type),* })?,)*
        }

        impl Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $({ $($field),* })? => {
                        out.put_u8($kind);
                        $($($field.put(out);)*)?
                    })*
                }
            }

            fn take(from: &mut Bytes) -> Option<Self> {
                match from.try_get_u8().ok()? {
                    $($kind => Some(Self::$variant $({ $($field: Field::take(from)?),* })?),)*
                    _ => None,
                }
            }
        }
    };
}

/// Encodes a struct as these fields.
macro_rules! fields {
    ($name:ident: $($field:ident),*) => {
        impl Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }

            fn take(from: &mut Bytes) -> Option<Self> {
                Some(Self { $($field: Field::take(from)?),* })
            }
        }
    };
}

messages! {
    /// A request. Each may be lost, delayed or delivered twice.
    Request {
        1 Heartbeat { heartbeat: Heartbeat },
        /// Would the target vote for a candidate whose log ends with `last`?
        2 PreVote { last: Option<EntryId> },
        3 Vote { vote: StoredVote, last: Option<EntryId> },
        4 Append { vote: StoredVote, previous: Option<EntryId>, committed: Option<EntryId>, records: Vec<Record> },
        5 SnapshotPiece { transfer: Transfer, offset: u64, bytes: Bytes },
        6 Resignation { term: u64, is_successor: bool },
        /// The target lags: it lacks entries that are due, or has not applied those before this index.
        7 Lagging { due_next_index: u64 },
        /// Asks for the time on the machine of the target.
        16 WallClock,
    }
}

messages! {
    /// The response to a [`Request`].
    Response {
        1 Accepted,
        /// No vote now, or, for an append, the log does not have the previous entry.
        2 Refused,
        /// The sender is no longer the leader.
        3 HigherVote { vote: StoredVote },
        4 Heartbeat { has_promised: bool, term: u64, committed_next_index: u64 },
        5 Vote { is_granted: bool, vote: StoredVote, last: Option<EntryId> },
        /// The piece of the snapshot that is needed next.
        6 NextPiece { offset: u64 },
        /// The answer to a heartbeat after an error has stopped the log, with its message.
        7 Stopped { why: Bytes },
        /// Milliseconds since 1970.
        16 WallClock { time_ms: u64 },
    }
}

/// The snapshot to which a piece belongs, and its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transfer {
    pub(crate) vote: StoredVote,
    pub(crate) last: Option<EntryId>,
    pub(crate) bytes: u64,
}

fields!(EntryId: term, index);
fields!(StoredVote: term, elected, member);
fields!(Record: id, payload);
fields!(Heartbeat: term, leader);
fields!(Transfer: vote, last, bytes);

impl Request {
    pub(crate) fn encode(&self, target: u64) -> Bytes {
        let mut out = vec![VERSION];
        target.put(&mut out);
        self.put(&mut out);
        out.into()
    }

    /// The target and the request. Payloads share the memory of `from`.
    pub(crate) fn decode(mut from: Bytes) -> Option<(u64, Request)> {
        take_version(&mut from)?;
        let decoded = (u64::take(&mut from)?, Request::take(&mut from)?);
        from.is_empty().then_some(decoded)
    }
}

impl Response {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![VERSION];
        self.put(&mut out);
        out.into()
    }

    pub(crate) fn decode(mut from: Bytes) -> Option<Response> {
        take_version(&mut from)?;
        Response::take(&mut from).filter(|_| from.is_empty())
    }
}

fn take_version(from: &mut Bytes) -> Option<()> {
    (from.try_get_u8().ok()? == VERSION).then_some(())
}

impl Field for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u64_le(*self);
    }

    fn take(from: &mut Bytes) -> Option<Self> {
        from.try_get_u64_le().ok()
    }
}

impl Field for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn take(from: &mut Bytes) -> Option<Self> {
        from.try_get_u8().ok().filter(|flag| *flag <= 1).map(|flag| flag == 1)
    }
}

impl Field for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u32_le(self.len() as u32);
        out.put_slice(self);
    }

    fn take(from: &mut Bytes) -> Option<Self> {
        let len = from.try_get_u32_le().ok()? as usize;
        (len <= from.len()).then(|| from.split_to(len))
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn take(from: &mut Bytes) -> Option<Self> {
        if bool::take(from)? { T::take(from).map(Some) } else { Some(None) }
    }
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u32_le(self.len() as u32);
        self.iter().for_each(|item| item.put(out));
    }

    fn take(from: &mut Bytes) -> Option<Self> {
        (0..from.try_get_u32_le().ok()?).map(|_| T::take(from)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTE: StoredVote = StoredVote { term: 2, elected: true, member: 3 };
    const ID: EntryId = EntryId { term: 4, index: 5 };

    /// Expands a sample: a digit is a byte, and `_` is the seven zeros that complete a u64.
    fn golden(sample: &str) -> Bytes {
        sample.replace('_', "0000000").bytes().filter(u8::is_ascii_digit).map(|digit| digit - b'0').collect()
    }

    fn requests() -> [(Request, &'static str); 7] {
        let vote = VOTE;
        let last = Some(ID);
        let bytes = Bytes::from_static(&[7]);
        let records = vec![Record { id: ID, payload: bytes.clone() }];
        let transfer = Transfer { vote, last, bytes: 8 };
        [
            (Request::Heartbeat { heartbeat: Heartbeat { term: 2, leader: 3 } }, "1 9_ 1 2_3_"),
            (Request::PreVote { last }, "1 9_ 2 14_5_"),
            (Request::Vote { vote, last }, "1 9_ 3 2_13_ 14_5_"),
            (
                Request::Append { vote, previous: None, committed: last, records },
                "1 9_ 4 2_13_ 0 14_5_ 1000 4_5_ 10007",
            ),
            (Request::SnapshotPiece { transfer, offset: 6, bytes }, "1 9_ 5 2_13_ 14_5_ 8_ 6_ 10007"),
            (Request::Resignation { term: 2, is_successor: true }, "1 9_ 6 2_ 1"),
            (Request::Lagging { due_next_index: 2 }, "1 9_ 7 2_"),
        ]
    }

    /// The format must not change, because a cluster is upgraded member by member.
    #[test]
    fn golden_bytes() {
        for (request, sample) in requests() {
            assert_eq!(request.encode(9), golden(sample));
            assert_eq!(Request::decode(golden(sample)), Some((9, request)));
        }
        for (response, sample) in [
            (Response::Accepted, "1 1"),
            (Response::Refused, "1 2"),
            (Response::HigherVote { vote: VOTE }, "1 3 2_13_"),
            (Response::Heartbeat { has_promised: true, term: 2, committed_next_index: 6 }, "1 4 1 2_ 6_"),
            (Response::Vote { is_granted: false, vote: VOTE, last: Some(ID) }, "1 5 0 2_13_ 14_5_"),
            (Response::NextPiece { offset: 7 }, "1 6 7_"),
            (Response::Stopped { why: Bytes::from_static(&[8]) }, "1 7 10008"),
        ] {
            assert_eq!(response.encode(), golden(sample));
            assert_eq!(Response::decode(golden(sample)), Some(response));
        }
    }

    #[test]
    fn golden_bytes_of_wall_clocks() {
        assert_eq!(Request::WallClock.encode(9), [&golden("1 9_")[..], &[16]].concat());
        assert_eq!(Response::WallClock { time_ms: 7 }.encode(), [&[1, 16], &golden("7_")[..]].concat());
    }

    /// A cut is rejected. With any one byte changed, a request is rejected or is the exact encoding of another.
    #[test]
    fn damaged_requests_are_never_misread() {
        for whole in requests().map(|(_, sample)| golden(sample)) {
            for at in 0..whole.len() {
                assert_eq!(Request::decode(whole.slice(..at)), None);
                for byte in 0..=u8::MAX {
                    let mut changed = whole.to_vec();
                    changed[at] = byte;
                    if let Some((target, request)) = Request::decode(changed.clone().into()) {
                        assert_eq!(request.encode(target), changed);
                    }
                }
            }
        }
    }
}
