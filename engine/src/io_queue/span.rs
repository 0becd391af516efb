//! Memory and descriptors for operations, each with its owner.
//!
//! The kernel gets raw addresses and descriptor numbers. So an operation also holds an [`Owner`]: a counted reference
//! that keeps the memory allocated or the descriptor open. The slot of the operation holds it until the completion
//! arrives, even if the future is dropped. Cloning an owner increments a counter and allocates nothing.

use core::ops::Range;
use core::ptr::NonNull;
use std::any::Any;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::rc::Rc;

/// A counted reference to an object that must outlive an operation.
pub type Owner = Rc<dyn Any>;

/// Read-only bytes: the source of a send, or the payload of a warm reply.
///
/// There may be other spans of the same bytes. A span does not prevent writes; see [`Span::bytes`].
#[derive(Clone)]
pub struct Span {
    start: NonNull<u8>,
    len: usize,
    owner: Owner,
}

impl Span {
    /// Creates a span of `len` bytes at `start`.
    ///
    /// # Safety
    /// The bytes must be mapped, readable and initialised for as long as a clone of `owner` lives.
    pub unsafe fn new(start: NonNull<u8>, len: usize, owner: Owner) -> Self {
        Self { start, len, owner }
    }

    /// Length in bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the length is 0.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Address of the first byte.
    pub fn as_ptr(&self) -> *const u8 {
        self.start.as_ptr()
    }

    /// The part of the span at `range`, with the same owner.
    ///
    /// # Panics
    /// If `range` is not within the span.
    pub fn slice(&self, range: Range<usize>) -> Self {
        assert!(range.start <= range.end && range.end <= self.len, "span {range:?} of {} bytes", self.len);
        // SAFETY: range.start is at most len, so the address stays within the span or one past its end.
        let start = unsafe { self.start.add(range.start) };
        Self { start, len: range.end - range.start, owner: Rc::clone(&self.owner) }
    }

    /// The bytes of the span.
    ///
    /// # Safety
    /// Nothing may write these bytes while the slice lives: no [`SpanMut`] of them, no operation of the kernel, no loan
    /// to another thread. The block index guarantees this for valid grains.
    pub unsafe fn bytes(&self) -> &[u8] {
        // SAFETY: readable and initialised while `owner` lives (Span::new), and not written, as the caller guarantees.
        unsafe { core::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }
}

impl From<Vec<u8>> for Span {
    fn from(bytes: Vec<u8>) -> Self {
        let owner = Rc::new(bytes);
        let start = NonNull::from(owner.as_slice()).cast();
        Self { start, len: owner.len(), owner }
    }
}

/// Gives up the exclusive access, so that the written bytes can be shared.
impl From<SpanMut> for Span {
    fn from(span: SpanMut) -> Self {
        Self { start: span.start, len: span.len, owner: span.owner }
    }
}

/// Bytes with exclusive access: the destination of a read or a copy.
///
/// The holder alone may read or write them, so this type is not `Clone`. It can be split.
pub struct SpanMut {
    start: NonNull<u8>,
    len: usize,
    owner: Owner,
}

impl SpanMut {
    /// Creates exclusive access to `len` bytes at `start`.
    ///
    /// # Safety
    /// The bytes must be mapped, writable and initialised for as long as a clone of `owner` lives, and nothing else may
    /// read or write them before it is released.
    pub unsafe fn new(start: NonNull<u8>, len: usize, owner: Owner) -> Self {
        Self { start, len, owner }
    }

    /// Length in bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the length is 0.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The bytes, for reading.
    pub fn bytes(&self) -> &[u8] {
        // SAFETY: initialised, with exclusive access (SpanMut::new); `&self` excludes writes through this value.
        unsafe { core::slice::from_raw_parts(self.start.as_ptr(), self.len) }
    }

    /// The bytes, for writing.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: initialised, with exclusive access (SpanMut::new); `&mut self` excludes every other use of this
        // value.
        unsafe { core::slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }
    }

    /// Splits the bytes at `at`.
    ///
    /// # Panics
    /// If `at` is past the end.
    pub fn split_at(self, at: usize) -> (Self, Self) {
        assert!(at <= self.len, "split at {at} of {} bytes", self.len);
        // SAFETY: `at` is at most len, so the address stays within the span or one past its end.
        let second = unsafe { self.start.add(at) };
        let tail = Self { start: second, len: self.len - at, owner: Rc::clone(&self.owner) };
        (Self { len: at, ..self }, tail)
    }

    pub(crate) fn start(&self) -> NonNull<u8> {
        self.start
    }

    pub(super) fn owner(&self) -> &Owner {
        &self.owner
    }
}

impl From<Vec<u8>> for SpanMut {
    fn from(mut bytes: Vec<u8>) -> Self {
        let start = NonNull::from(bytes.as_mut_slice()).cast();
        let len = bytes.len();
        // Moving the vector into its owner does not move its heap bytes.
        Self { start, len, owner: Rc::new(bytes) }
    }
}

/// A descriptor with its owner, which keeps it open. So a number that is queued for the kernel can never name another
/// file.
#[derive(Clone)]
pub struct Fd {
    raw: RawFd,
    owner: Owner,
}

impl Fd {
    pub(super) fn raw(&self) -> RawFd {
        self.raw
    }

    pub(super) fn into_owner(self) -> Owner {
        self.owner
    }
}

impl<T: AsFd + 'static> From<Rc<T>> for Fd {
    fn from(owner: Rc<T>) -> Self {
        Self { raw: owner.as_fd().as_raw_fd(), owner }
    }
}

impl<T: AsFd + 'static> From<&Rc<T>> for Fd {
    fn from(owner: &Rc<T>) -> Self {
        Self::from(Rc::clone(owner))
    }
}
