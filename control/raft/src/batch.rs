//! The payload of an entry: its commands and the time of their proposal.
//!
//! ```text
//!  0        1         4        8           16
//!  | kind 1 | 0 0 0   | count  | time_ms   | then `count` times: len u32, that many bytes |
//! ```
//! Little endian. `kind` distinguishes the three payloads of the log (storage.rs). A batch keeps its encoded form, so
//! an entry is encoded once and never copied on its way to the log.

use bytes::{Buf, BufMut, Bytes, BytesMut};

pub(crate) const KIND_BLANK: u8 = 0;
pub(crate) const KIND_BATCH: u8 = 1;
pub(crate) const KIND_MEMBERSHIP: u8 = 2;

const HEADER_BYTES: usize = 16;
const LEN_BYTES: usize = 4;

/// The encoded commands of one entry.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Batch(Bytes);

/// Encodes the commands of one entry.
pub(crate) struct BatchBuilder {
    bytes: BytesMut,
    count: u32,
}

/// The payload is not a valid batch.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InvalidBatch;

/// The size of an entry with commands of these sizes.
pub(crate) fn framed_bytes(commands: impl Iterator<Item = usize>) -> usize {
    HEADER_BYTES + commands.map(|bytes| LEN_BYTES + bytes).sum::<usize>()
}

impl BatchBuilder {
    pub(crate) fn new(bytes_expected: usize) -> Self {
        let mut bytes = BytesMut::with_capacity(bytes_expected);
        bytes.put_bytes(0, HEADER_BYTES);
        BatchBuilder { bytes, count: 0 }
    }

    pub(crate) fn push(&mut self, command: &[u8]) {
        self.bytes.put_u32_le(command.len() as u32);
        self.bytes.put_slice(command);
        self.count += 1;
    }

    pub(crate) fn finish(mut self, time_ms: u64) -> Batch {
        self.bytes[0] = KIND_BATCH;
        self.bytes[4..8].copy_from_slice(&self.count.to_le_bytes());
        self.bytes[8..16].copy_from_slice(&time_ms.to_le_bytes());
        Batch(self.bytes.freeze())
    }
}

impl Batch {
    /// Wraps a payload whose kind is a batch. [`Batch::commands`] checks the content.
    pub(crate) fn from_payload(payload: Bytes) -> Result<Batch, InvalidBatch> {
        if payload.len() < HEADER_BYTES || payload[..4] != [KIND_BATCH, 0, 0, 0] {
            return Err(InvalidBatch);
        }
        Ok(Batch(payload))
    }

    pub(crate) fn payload(&self) -> &Bytes {
        &self.0
    }

    pub(crate) fn len(&self) -> u32 {
        (&self.0[4..]).get_u32_le()
    }

    pub(crate) fn time_ms(&self) -> u64 {
        (&self.0[8..]).get_u64_le()
    }

    /// The commands in order. Checks the whole batch before it returns the first.
    pub(crate) fn commands(&self) -> Result<impl Iterator<Item = &[u8]>, InvalidBatch> {
        let mut rest = &self.0[HEADER_BYTES..];
        for _ in 0..self.len() {
            take_command(&mut rest).ok_or(InvalidBatch)?;
        }
        if !rest.is_empty() {
            return Err(InvalidBatch);
        }
        let mut rest = &self.0[HEADER_BYTES..];
        Ok(std::iter::from_fn(move || take_command(&mut rest)))
    }
}

fn take_command<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = bytes.try_get_u32_le().ok()?;
    bytes.split_off(..len as usize)
}

impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Batch({} commands, {} bytes)", self.len(), self.0.len())
    }
}

impl std::fmt::Display for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    fn batch(commands: &[Vec<u8>], time_ms: u64) -> Batch {
        let mut builder = BatchBuilder::new(0);
        for command in commands {
            builder.push(command);
        }
        builder.finish(time_ms)
    }

    /// The format must not change, because existing logs use it.
    #[test]
    fn golden_bytes() {
        let golden = [
            &[1, 0, 0, 0, 2, 0, 0, 0][..],
            &0x0102_0304_0506_0708u64.to_le_bytes(),
            &[3, 0, 0, 0, b'a', b'b', b'c', 0, 0, 0, 0],
        ]
        .concat();
        let batch = batch(&[b"abc".to_vec(), Vec::new()], 0x0102_0304_0506_0708);
        assert_eq!(batch.payload()[..], golden[..]);
        assert_eq!(framed_bytes([3, 0].into_iter()), golden.len());
    }

    proptest! {
        #[test]
        fn round_trip(commands in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 0..40), 0..20), time_ms: u64) {
            let again = Batch::from_payload(batch(&commands, time_ms).payload().clone()).unwrap();
            prop_assert_eq!(again.time_ms(), time_ms);
            prop_assert_eq!(again.commands().unwrap().map(<[u8]>::to_vec).collect::<Vec<_>>(), commands);
        }

        /// Arbitrary bytes are rejected or read within their bounds.
        #[test]
        fn hostile_bytes_never_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..64), honest_head: bool) {
            if honest_head && bytes.len() >= 8 {
                bytes[..8].copy_from_slice(&[1, 0, 0, 0, 3, 0, 0, 0]);
            }
            if let Ok(batch) = Batch::from_payload(Bytes::from(bytes))
                && let Ok(commands) = batch.commands()
            {
                prop_assert_eq!(commands.count(), batch.len() as usize);
            }
        }

        /// A batch cut at any byte is rejected.
        #[test]
        fn a_truncated_batch_is_rejected(cut in 0usize..31) {
            let whole = batch(&[b"abc".to_vec(), b"defgh".to_vec()], 7).payload().clone();
            prop_assume!(cut < whole.len());
            let refused = match Batch::from_payload(whole.slice(..cut)) {
                Err(InvalidBatch) => true,
                Ok(batch) => batch.commands().is_err(),
            };
            prop_assert!(refused);
        }
    }
}
