//! The first error of the log. After it, nothing is acknowledged.
//!
//! A failed fsync cannot be retried: the kernel may have dropped the dirty pages, and the next fsync then succeeds
//! without writing them. So the log has to be opened and replayed again.

use std::io;
use std::sync::OnceLock;

/// The first error that any user of the log ran into; set once.
#[derive(Debug, Default)]
pub(crate) struct FirstError(OnceLock<(io::ErrorKind, String)>);

impl FirstError {
    /// Records `error` if it is the first one, and returns it.
    pub(crate) fn record(&self, doing: &str, error: io::Error) -> io::Error {
        self.0.get_or_init(|| {
            let why = format!("cannot {doing}: {error}");
            tracing::error!("the replicated log stops: {why}");
            (error.kind(), why)
        });
        error
    }

    /// Returns the recorded error, if there is one.
    pub(crate) fn check(&self) -> io::Result<()> {
        match self.0.get() {
            None => Ok(()),
            Some((kind, why)) => Err(io::Error::new(*kind, why.clone())),
        }
    }

    /// The message of the recorded error.
    pub(crate) fn message(&self) -> Option<&str> {
        self.0.get().map(|(_, why)| why.as_str())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Later errors do not replace the first one.
    #[test]
    fn keeps_the_first_error() {
        let first_error = FirstError::default();
        first_error.check().unwrap();
        assert!(first_error.message().is_none());
        first_error.record("sync", io::Error::from(io::ErrorKind::StorageFull));
        first_error.record("write", io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!(first_error.check().unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert!(first_error.message().unwrap().starts_with("cannot sync"));
    }
}
