//! The state's part in encrypting secrets: the values of mount options, and the secrets of S3 keys. The master encrypts
//! them before it logs them, and the state keeps them as any other text.

use crate::command::{MountOptions, Reply};
use crate::{Mounts, Objects, State};
use citius_wire::{AccessKey, MountId, Secret};
use rkyv::{Archive, Deserialize, Serialize};

/// The first [format of the log](crate::LOG_FORMAT) that may have encrypted secrets.
pub const ENCRYPTED_LOG_FORMAT: u32 = 9;

/// How the masters share their store keys, and learn that their logs hold outdated secrets. A backup has neither.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Encryption {
    /// The store keys, each encrypted for the holders of the cluster's token. Empty until encryption begins.
    pub shared_keys: Vec<Secret>,
    /// Grows whenever earlier entries of the log have a secret in a form that must not stay on disk.
    pub revision: u64,
}

/// Replaces secrets by the same ones in another form. A change that comes too late for its subject is ignored.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum EncryptionChange {
    /// Sets [`Encryption::shared_keys`].
    ShareKeys(Vec<Secret>),
    /// Replaces the options of a mount, which stays open.
    Options {
        /// The mount.
        mount: MountId,
        /// The [generation](crate::Mount::generation) whose options these are.
        generation: u64,
        /// All its options.
        options: MountOptions,
    },
    /// Replaces the S3 key of the same name and id.
    AccessKey(AccessKey),
}

impl From<EncryptionChange> for crate::Change {
    fn from(change: EncryptionChange) -> Self {
        Self::Encryption(Box::new(change))
    }
}

impl Encryption {
    fn change(&mut self, mounts: &mut Mounts, objects: &mut Objects, change: &EncryptionChange) {
        match change {
            EncryptionChange::ShareKeys(keys) => self.shared_keys.clone_from(keys),
            EncryptionChange::Options { mount, generation, options } => {
                if let Some(mount) = mounts.by_id.get_mut(mount).filter(|mount| mount.generation == *generation) {
                    mount.options = options.clone();
                }
            }
            EncryptionChange::AccessKey(key) => {
                if let Some(known) = objects.keys.get_mut(&key.name).filter(|known| known.id == key.id) {
                    known.secret = key.secret.clone();
                }
            }
        }
    }
}

impl State {
    /// Changes the values of all mount options and the secrets of all S3 keys, in a copy that is not replicated.
    pub fn change_secrets(&mut self, mut change: impl FnMut(&mut Secret)) {
        let options = self.mounts.by_id.values_mut().flat_map(|mount| &mut mount.options.0);
        options.for_each(|(_, value)| change(value));
        self.objects.keys.values_mut().for_each(|key| change(&mut key.secret));
    }

    pub(crate) fn change_encryption(&mut self, change: &EncryptionChange) -> Reply {
        self.encryption.change(&mut self.mounts, &mut self.objects, change);
        // A new cluster shares its key before it sets the format of its log, and has no earlier secrets.
        if self.log_format >= ENCRYPTED_LOG_FORMAT {
            self.encryption.revision += 1;
            if let EncryptionChange::ShareKeys(_) = change {
                // A new key may decrypt options that the workers have got only as ciphertext.
                self.bump_view_version();
            }
        }
        Reply::Done
    }
}
