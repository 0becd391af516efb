//! Keeps a path valid while a call uses it. The kernel addresses files by node id, but the cluster by path. So a rename
//! or delete waits for the running calls at and below its paths, and later calls on those paths wait for it. Calls on
//! other paths are not blocked.

use citius_wire::is_at_or_below;
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Notify;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Use,
    /// The call removes or replaces the paths, so it needs them exclusively.
    Change,
}

/// The lock requests that are granted or waiting, oldest first.
#[derive(Default)]
pub(crate) struct PathLocks {
    requests: Mutex<Vec<Arc<Request>>>,
    released: Notify,
}

struct Request {
    paths: Vec<String>,
    access: Access,
}

pub(crate) struct PathGuard<'a>(&'a PathLocks, Arc<Request>);

impl Request {
    fn changes(&self, other: &Self) -> bool {
        let contains = |top: &String| other.paths.iter().any(|path| is_at_or_below(path, top));
        self.access == Access::Change && self.paths.iter().any(contains)
    }
}

impl PathLocks {
    /// Locks paths. To avoid deadlocks, a call must lock all of its paths at once.
    pub(crate) async fn lock(&self, paths: Vec<String>, access: Access) -> PathGuard<'_> {
        let guard = PathGuard(self, Arc::new(Request { paths, access }));
        self.requests.lock().push(Arc::clone(&guard.1));
        loop {
            let released = self.released.notified();
            if !self.is_blocked(&guard.1) {
                return guard;
            }
            released.await;
        }
    }

    fn is_blocked(&self, own: &Arc<Request>) -> bool {
        self.requests
            .lock()
            .iter()
            .take_while(|other| !Arc::ptr_eq(other, own))
            .any(|other| other.changes(own) || own.changes(other))
    }
}

impl Drop for PathGuard<'_> {
    fn drop(&mut self) {
        self.0.requests.lock().retain(|request| !Arc::ptr_eq(request, &self.1));
        self.0.released.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_change_waits_for_its_subtree_only_and_is_not_overtaken() {
        let locks = PathLocks::default();
        let try_use = |path: &str| locks.lock(vec![path.into()], Access::Use).now_or_never();
        let reading = try_use("/d/f");
        let mut rename = Box::pin(locks.lock(vec!["/d".into()], Access::Change));
        assert!(rename.as_mut().now_or_never().is_none());
        assert_eq!(["/d/g", "/d", "/d2", "/"].map(|path| try_use(path).is_some()), [false, false, true, true]);
        drop(reading);
        assert!(rename.now_or_never().is_some() && try_use("/d").is_some());
    }
}
