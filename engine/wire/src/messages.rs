//! The types that can be the header of a frame.
//!
//! Each type has its own, non-generic implementation of these traits, so its serializer and deserializer are compiled
//! only once, in this crate. A blanket implementation would be generic, and every crate that sends a batch would
//! compile the code for all operations again.

use crate::*;

/// A type that can be sent as the header of a frame. Unlike a [`Message`], it may borrow its data.
pub trait Encode {
    /// Replaces the content of `out` with this message.
    fn serialize_into(&self, out: &mut Serialized);
}

/// A type that can be sent and received as the header of a frame.
pub trait Message: Encode + FromArchive {
    /// Reads a message from the header of a frame. Returns `None` if the header is no valid message of this type.
    fn deserialize_from(header: &[u8], layout: Layout) -> Option<Self>;
}

/// Implements [`Encode`] and [`Message`] for types that derive rkyv's `Archive`, `Serialize` and `Deserialize`.
#[macro_export]
macro_rules! impl_message {
    ($($message:ty),* $(,)?) => {$(
        impl $crate::Encode for $message {
            fn serialize_into(&self, out: &mut $crate::Serialized) {
                out.set(self);
            }
        }

        impl $crate::Message for $message {
            fn deserialize_from(header: &[u8], layout: $crate::Layout) -> Option<Self> {
                $crate::read_archive(header, layout)
            }
        }
    )*};
}

impl_message! {
    Admission, Attach, Attached, Batch, BatchReply, Challenge, Commit, Counters, CountersRequest, Describe,
    Described, Detach, Done, Failure, FindSource, FoundSource, Free, Freed, Get, Heartbeat, HeartbeatReply, Hello,
    JoinFiles, List, ListPage, Load, Map, MapFile, MapWrite, Mapped, Patch, Proof, Publish, Published, Put,
    Read, ReadAhead, ReadReply, Recall, Recalled, Register, Registered, Resident, ResidentReply, Seal, SignIn, SignedIn,
    Stage, StageCopy, Staged, Write,
}

impl Encode for ReadReplyView<'_> {
    fn serialize_into(&self, out: &mut Serialized) {
        out.set(self);
    }
}
