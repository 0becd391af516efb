//! The cluster clients of the local users of a mount.

use citius_client::AsyncClient;
use citius_wire::User;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

/// Root uses the mount's own cluster client, because it could read the mount's token anyway. Without
/// `acts_for_callers`, all users share that client.
pub(crate) const ROOT_UID: u32 = 0;

/// A local user, with the cluster client that makes requests on their behalf.
pub(crate) struct Caller {
    pub(crate) uid: u32,
    pub(crate) client: AsyncClient,
    pub(crate) user: Mutex<Option<(Arc<User>, Instant)>>,
}

impl Caller {
    pub(crate) fn new(uid: u32, client: AsyncClient) -> Arc<Self> {
        Arc::new(Self { uid, client, user: Mutex::default() })
    }
}

/// The clients of the mount's users. Lock this before the table of nodes.
#[derive(Default)]
pub(crate) struct Callers {
    /// Each connected user, with the time of their last call. The index is also the user's slot in the state file that
    /// is kept for a server restart.
    pub(crate) connected: Vec<(Arc<Caller>, Instant)>,
    pub(crate) refused: HashMap<u32, Instant>,
}
