//! Keeps clear secrets off this master's disk, also those that an earlier release has logged.
//!
//! ```text
//!  all masters know the format ▶ the leader shares the store key, and encrypts the secrets of the state
//!                              ▶ each master saves the key, and compacts its log
//! ```

use std::path::Path;
use std::time::Duration;

use citius_wire::Failure;
use tokio::time::sleep;

use super::Member;
use crate::leader::Leader;
use crate::raft::host::unblock;
use crate::state::ENCRYPTED_LOG_FORMAT;
use crate::{Error, home};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failure, because each attempt may write a snapshot.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

impl Member {
    /// Runs for as long as the master does.
    pub(crate) async fn keep_secrets_encrypted(&self, raft_dir: &Path) {
        loop {
            if let Some(service) = self.service() {
                encrypt_secrets(&service.leader).await;
            }
            sleep(if self.follow_encryption(raft_dir).await { CHECK_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }

    /// Brings the home up to date with the encryption in the state. Returns whether that has succeeded.
    pub(crate) async fn follow_encryption(&self, raft_dir: &Path) -> bool {
        let followed = async {
            let revision = self.save_store_keys(raft_dir).await?;
            let (file, text) = (raft_dir.join(home::COMPACTED_FILE), revision.to_string());
            if revision > home::read(&file)?.and_then(|text| text.parse().ok()).unwrap_or(0) {
                self.raft.compact().await?;
                home::write(&file, &text)?;
            }
            Ok::<_, Error>(())
        };
        let failed = |error: &Error| tracing::warn!(%error, "cannot save the store key or compact the log; retrying");
        followed.await.inspect_err(failed).is_ok()
    }

    /// Saves the keys that the leader has shared. Returns the [revision](crate::state::Encryption::revision).
    pub(crate) async fn save_store_keys(&self, raft_dir: &Path) -> Result<u64, Error> {
        let (raft, keyring) = (self.raft.clone(), self.config.keyring.clone());
        // A follower's state may be locked for seconds while it restores a snapshot.
        let saved = unblock(move || {
            let encryption = raft.with_state(|machine| machine.state.encryption().clone());
            keyring.learn(&encryption.shared_keys);
            Ok(keyring.save().map(|()| encryption.revision))
        });
        saved.await.map_err(Error::home("read the state in", raft_dir))?
    }
}

/// Logs what is missing of the shared keys and the encrypted secrets. Usually that is nothing.
pub(super) async fn encrypt_secrets(leader: &Leader) {
    let keyring = &leader.config.keyring;
    let changes = leader.state(|state| {
        if state.log_format() < ENCRYPTED_LOG_FORMAT {
            return Ok::<_, Failure>(Vec::new());
        }
        let sharing = keyring.share(&state.encryption().shared_keys)?;
        Ok(sharing.into_iter().chain(keyring.encrypt_state(state)?).collect())
    });
    let logged = match changes {
        Ok(changes) if changes.is_empty() => Ok(()),
        Ok(changes) => leader.propose_each(changes).await,
        Err(failure) => Err(failure),
    };
    if let Err(failure) = logged {
        tracing::warn!(%failure, "cannot encrypt the secrets in the log; retrying");
    }
}
