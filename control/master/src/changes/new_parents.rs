//! Lets the creates that miss the same parent directory share one attempt to make it.
//!
//! An attempt lives only as long as a create that waits for it. That create holds the lock of a path in the directory, so
//! no change through Citius can have removed the directory since.

use std::sync::{Arc, Weak};

use citius_wire::{Failure, NamespacePath, Status};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

type Attempt = OnceCell<Result<(), Failure>>;

/// The parent directories that are being made.
#[derive(Default)]
pub(super) struct NewParents(Mutex<HashMap<NamespacePath, Weak<Attempt>>>);

impl NewParents {
    /// Runs `make`, unless another caller is making the directory. Only the caller that has run `make` gets the
    /// directories that it has made.
    pub(super) async fn share(
        &self,
        directory: &NamespacePath,
        make: impl Future<Output = Result<Vec<NamespacePath>, Failure>>,
    ) -> Result<Vec<NamespacePath>, Failure> {
        let attempt = self.join(directory);
        let (mut unused, mut made) = (Some(make), Vec::new());
        let run = async {
            made = unused.take().expect("it runs once").await?;
            Ok(())
        };
        let result = attempt.get_or_init(|| run).await.clone();
        match (result, unused) {
            // A folder may have refused another user.
            (Err(refusal), Some(make)) if refusal.status == Status::PermissionDenied => make.await,
            (result, _) => result.map(|()| made),
        }
    }

    fn join(&self, directory: &NamespacePath) -> Arc<Attempt> {
        let mut attempts = self.0.lock();
        attempts.get(directory).and_then(Weak::upgrade).unwrap_or_else(|| {
            attempts.retain(|_, attempt| attempt.strong_count() > 0);
            let attempt = Arc::default();
            attempts.insert(directory.clone(), Arc::downgrade(&attempt));
            attempt
        })
    }
}
