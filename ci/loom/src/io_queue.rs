//! Includes the engine's spans (raw views of I/O buffers), and backs them with fake memory whose accesses loom checks.

use crate::stubs::{core, std};

include!(concat!(env!("OUT_DIR"), "/span.rs"));

/// A stand-in for the bytes of an I/O buffer. The real code accesses them through raw pointers, which loom cannot
/// check.
#[derive(Clone)]
pub struct Memory {
    is_freed: std::sync::Arc<loom::cell::Cell<bool>>,
}

// SAFETY: loom runs one thread at a time, and panics if two accesses to the cell are not ordered.
unsafe impl Send for Memory {}

impl Memory {
    /// Returns new memory, and a span that frees the memory when it is dropped.
    pub fn with_span() -> (Self, SpanMut) {
        let memory = Self { is_freed: loom::cell::Cell::new(false).into() };
        let owner = Rc::new(FreeOnDrop(memory.clone()));
        // SAFETY: the span is empty.
        (memory, unsafe { SpanMut::new(NonNull::dangling(), 0, owner) })
    }

    /// Fails the model if the memory is freed, or if this access races with another.
    pub fn access(&self) {
        assert!(!self.is_freed.replace(false), "the memory is used after it was freed");
    }

    pub fn is_freed(&self) -> bool {
        self.is_freed.get()
    }
}

struct FreeOnDrop(Memory);

impl Drop for FreeOnDrop {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.0.is_freed.set(true);
        }
    }
}
