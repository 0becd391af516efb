//! The capability handles of a connection. Each capability is checked once, and requests then name it by its handle.
//!
//! This module is pure: the time is an argument.

use citius_understore::{StorePath, VersionToken};
use citius_wire::units::{SECTOR_BYTES, block_length};
use citius_wire::{Access, BlockId, Claims, ClientId, Failure, Handle, MacKey, Origin, Status, TRANSFER_BYTES_MAX};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

/// Capabilities that one connection may have attached.
pub(crate) const HANDLES_MAX: usize = 64 << 10;

/// A file that a connection may use, from a checked capability.
pub(crate) struct AttachedFile {
    /// The permission that the capability grants.
    pub(crate) claims: Arc<Claims>,
    /// Path of the file in its under-store.
    pub(crate) path: StorePath,
    /// The version that fetches are conditional on. `None` if the file is in no under-store.
    pub(crate) token: Option<VersionToken>,
    /// Whether a worker reads it, and not a program.
    pub(crate) is_for_peer: bool,
    /// The client that has attached it; `None` for a capability that came with its request.
    pub(crate) client: Option<ClientId>,
}

/// The handles of one connection.
#[derive(Default)]
pub(crate) struct Handles {
    slots: Vec<Option<Rc<AttachedFile>>>,
    free: Vec<u32>,
    client: Option<ClientId>,
}

impl Handles {
    pub(crate) fn of(client: ClientId) -> Self {
        Self { client: Some(client), ..Self::default() }
    }

    /// Checks a capability and assigns a handle to it.
    ///
    /// # Errors
    /// As [`AttachedFile::check`]; `Busy` past [`HANDLES_MAX`].
    pub(crate) fn attach(&mut self, capability: &[u8], keys: &[MacKey], now_ms: u64) -> Result<Handle, Failure> {
        let (client, is_for_peer) = (self.client, self.client.is_some_and(ClientId::is_peer));
        let attached = Rc::new(AttachedFile { is_for_peer, client, ..AttachedFile::check(capability, keys, now_ms)? });
        let slot = match self.free.pop() {
            Some(slot) => slot,
            None if self.slots.len() < HANDLES_MAX => {
                self.slots.push(None);
                self.slots.len() as u32 - 1
            }
            None => {
                return Err(Failure::new(
                    Status::Busy,
                    format!("{HANDLES_MAX} files are attached to one connection: detach some"),
                ));
            }
        };
        self.slots[slot as usize] = Some(attached);
        Ok(Handle(slot))
    }

    /// Removes a handle.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown handle.
    pub(crate) fn detach(&mut self, handle: Handle) -> Result<(), Failure> {
        let slot = self.slots.get_mut(handle.0 as usize).and_then(Option::take);
        slot.map(|_| self.free.push(handle.0)).ok_or_else(|| unknown_handle(handle))
    }

    /// The file of a handle.
    ///
    /// # Errors
    /// `InvalidArgument` for an unknown handle; `CapabilityExpired`.
    pub(crate) fn get(&self, handle: Handle, now_ms: u64) -> Result<&Rc<AttachedFile>, Failure> {
        let attached =
            self.slots.get(handle.0 as usize).and_then(Option::as_ref).ok_or_else(|| unknown_handle(handle))?;
        if now_ms >= attached.claims.expires_ms {
            return Err(Failure::new(Status::CapabilityExpired, "the capability has expired: open the file again"));
        }
        Ok(attached)
    }
}

/// The failure for a path or version that the under-store rejects.
fn store_failure(claims: &Claims, error: &citius_understore::Error) -> Failure {
    error.to_failure("attaching", &claims.path)
}

fn unknown_handle(handle: Handle) -> Failure {
    Failure::invalid(format!("this connection has no file attached as handle {handle}"))
}

/// A range of bytes in one block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlockRange {
    pub(crate) block: BlockId,
    /// Offset of the block in the file.
    pub(crate) block_start: u64,
    /// Length of the whole block.
    pub(crate) block_length: u32,
    /// The bytes within the block: whole sectors, except at the end of the file.
    pub(crate) range: Range<u32>,
}

impl BlockRange {
    /// Offset of the range in the file.
    pub(crate) fn offset(&self) -> u64 {
        self.block_start + u64::from(self.range.start)
    }
}

impl AttachedFile {
    /// Checks a capability.
    ///
    /// # Errors
    /// `CapabilityForged`, `CapabilityExpired`; `InvalidName` for a path that is invalid in every under-store.
    pub(crate) fn check(capability: &[u8], keys: &[MacKey], now_ms: u64) -> Result<Self, Failure> {
        let claims = Claims::check(capability, keys, now_ms)?;
        let path = StorePath::parse(&claims.path).map_err(|error| store_failure(&claims, &error))?;
        let token = match &claims.origin {
            Origin::UnderStore { token, .. } => {
                Some(VersionToken::new(token).map_err(|error| store_failure(&claims, &error))?)
            }
            Origin::Memory { .. } | Origin::Backlog { .. } | Origin::Writer { .. } | Origin::Handover(_) => None,
        };
        Ok(Self { claims: Arc::new(claims), path, token, is_for_peer: false, client: None })
    }

    /// Whether it is an `async-through` file that was not persisted when it was opened.
    pub(crate) fn is_pending(&self) -> bool {
        matches!(self.claims.origin, Origin::Backlog { .. })
    }

    /// Whether a draining worker offers its blocks.
    pub(crate) fn is_handed_on(&self) -> bool {
        matches!(self.claims.origin, Origin::Handover(_))
    }

    /// Whether blocks that are not cached can be fetched.
    pub(crate) fn has_source(&self) -> bool {
        self.token.is_some() || self.is_pending() || self.is_handed_on()
    }

    /// The right to write the file.
    ///
    /// # Errors
    /// `PermissionDenied` if the file was opened for reading.
    pub(crate) fn for_writing(&self) -> Result<&Arc<Claims>, Failure> {
        match self.claims.access {
            Access::Write => Ok(&self.claims),
            Access::Read => Err(Failure::new(
                Status::PermissionDenied,
                format!("{} was opened for reading, not for writing", self.claims.path),
            )),
        }
    }

    /// The range of a whole block. The file's length must be known.
    ///
    /// # Errors
    /// `InvalidArgument` past the end of the file.
    pub(crate) fn whole_block(&self, index: u32) -> Result<BlockRange, Failure> {
        let claims = &self.claims;
        let length = block_length(claims.length, claims.block_bytes, index);
        if length == 0 {
            return Err(Failure::invalid(format!(
                "{} has no block {index}: it has {} bytes",
                claims.path, claims.length
            )));
        }
        Ok(BlockRange {
            block: BlockId { file: claims.file, index },
            block_start: u64::from(index) * u64::from(claims.block_bytes),
            block_length: length,
            range: 0..length,
        })
    }

    /// The range of a read, widened to whole sectors. A file that is being written has no length yet; for its blocks,
    /// `block_length_known` returns the length that the shard has.
    ///
    /// # Errors
    /// `InvalidArgument` if the read is empty, is longer than a transfer, crosses the end of a block or begins past the
    /// end of the file.
    pub(crate) fn read_range(
        &self,
        offset: u64,
        length: u32,
        block_length_known: impl FnOnce(BlockId) -> Option<u32>,
    ) -> Result<BlockRange, Failure> {
        let claims = &self.claims;
        let refuse =
            |why: &str| Failure::invalid(format!("a read of {length} bytes at {offset} of {}: {why}", claims.path));
        if length == 0 || length > TRANSFER_BYTES_MAX {
            return Err(refuse("it must have 1 byte to 4 MiB"));
        }
        let block_bytes = u64::from(claims.block_bytes);
        let index = u32::try_from(offset / block_bytes).map_err(|_| refuse("the offset is too large"))?;
        let block = BlockId { file: claims.file, index };
        let block_length = match claims.origin {
            Origin::Writer { .. } => block_length_known(block).unwrap_or(0),
            Origin::UnderStore { .. } | Origin::Memory { .. } | Origin::Backlog { .. } | Origin::Handover(_) => {
                block_length(claims.length, claims.block_bytes, index)
            }
        };
        let start = (offset % block_bytes) as u32;
        if start >= block_length {
            return Err(refuse("it begins past the end"));
        }
        if start + length > claims.block_bytes {
            return Err(refuse("it crosses the end of a block"));
        }
        let sector = SECTOR_BYTES as u32;
        let end = (start + length).next_multiple_of(sector).min(block_length);
        Ok(BlockRange {
            block,
            block_start: u64::from(index) * block_bytes,
            block_length,
            range: start / sector * sector..end,
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use citius_wire::{FileKey, MountId, Place};

    pub(crate) fn claims(length: u64) -> Claims {
        Claims {
            file: FileKey([1; 16]),
            place: Place(1),
            mount: MountId(1),
            path: "f".into(),
            origin: Origin::UnderStore { token: vec![1], is_checked: true },
            length,
            block_bytes: 2 << 20,
            access: Access::Read,
            user: String::new(),
            expires_ms: 100,
        }
    }

    fn attached(length: u64) -> Rc<AttachedFile> {
        let key = MacKey([1; 32]);
        let mut handles = Handles::default();
        let handle = handles.attach(&claims(length).sign(&key), &[key], 0).unwrap();
        Rc::clone(handles.get(handle, 0).unwrap())
    }

    #[test]
    fn handles_expire_and_are_reused_after_detach() {
        let key = MacKey([1; 32]);
        let capability = claims(1).sign(&key);
        let keys = [key];
        let mut handles = Handles::default();
        let a = handles.attach(&capability, &keys, 0).unwrap();
        let b = handles.attach(&capability, &keys, 0).unwrap();
        assert_ne!(a, b);
        assert!(handles.get(a, 99).is_ok());
        assert_eq!(handles.get(a, 100).err().unwrap().status, Status::CapabilityExpired);
        handles.detach(a).unwrap();
        assert_eq!(handles.get(a, 0).err().unwrap().status, Status::InvalidArgument);
        assert!(handles.detach(a).is_err());
        assert_eq!(handles.attach(&capability, &keys, 0).unwrap(), a);
        assert!(handles.get(Handle(99), 0).is_err());
    }

    #[test]
    fn reads_are_widened_to_sectors_and_clipped_to_the_file() {
        let file = attached((2 << 20) + 5000);
        let range =
            |offset, length| file.read_range(offset, length, |_| None).map(|wanted| (wanted.block.index, wanted.range));
        assert_eq!(range(0, 1).unwrap(), (0, 0..4096));
        assert_eq!(range(4095, 2).unwrap(), (0, 0..8192));
        assert_eq!(range((2 << 20) + 4096, 4096).unwrap(), (1, 4096..5000));
        assert_eq!(range((2 << 20) - 1, 1).unwrap(), (0, (2 << 20) - 4096..2 << 20));
        for (offset, length) in [(0, 0), (0, (4 << 20) + 1), ((2 << 20) - 1, 2), ((2 << 20) + 5000, 1), (u64::MAX, 1)] {
            assert_eq!(range(offset, length).unwrap_err().status, Status::InvalidArgument, "{offset} {length}");
        }
        assert_eq!(file.whole_block(1).unwrap().range, 0..5000);
        assert!(file.whole_block(2).is_err());
        assert_eq!(file.for_writing().unwrap_err().status, Status::PermissionDenied);
    }
}
