//! Private keys in files. They are read at each login, so that a replaced key takes effect without a new mount.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use russh::keys::{Error, PrivateKey, decode_secret_key};

use super::connect::KEY_PASSPHRASE;
use citius_understore::{Secret, read_settings};

/// The key files that are tried if no option names one.
const DEFAULT_KEY_FILES: &[&str] = &["id_ed25519", "id_ecdsa"];

/// Key files with their passphrase.
#[derive(Default)]
pub(super) struct KeyFiles {
    files: Vec<PathBuf>,
    passphrase: Option<Secret>,
    /// Whether an option names the file. It must then be valid.
    is_named: bool,
    /// The keys of the last successful read, used while a file is incomplete.
    last: Mutex<Vec<Arc<PrivateKey>>>,
}

impl KeyFiles {
    /// Reads the key file that an option names. Fails with the reason if it is unusable.
    pub(super) fn named(file: &str, passphrase: Option<Secret>) -> Result<Self, String> {
        let files = Self { files: vec![file.into()], passphrase, is_named: true, last: Mutex::default() };
        *files.last.lock() = files.read()?;
        Ok(files)
    }

    /// The default key files of `ssh` in this folder. They may be missing.
    pub(super) fn defaults(folder: Option<&Path>, passphrase: Option<Secret>) -> Self {
        let files =
            folder.into_iter().flat_map(|folder| DEFAULT_KEY_FILES.iter().map(|name| folder.join(name))).collect();
        Self { files, passphrase, ..Self::default() }
    }

    /// Reads the current keys. Decrypting a key takes a while.
    pub(super) fn keys(&self) -> Vec<Arc<PrivateKey>> {
        match self.read() {
            Ok(keys) => *self.last.lock() = keys,
            Err(reason) => tracing::warn!(reason, "cannot read the SSH key; using the last one that could be read"),
        }
        self.last.lock().clone()
    }

    fn read(&self) -> Result<Vec<Arc<PrivateKey>>, String> {
        let keys = self.files.iter().map(|file| self.key_in(file).map(Arc::new));
        // Default keys that are encrypted or of another type are skipped: the agent may have them.
        if self.is_named { keys.collect() } else { Ok(keys.filter_map(Result::ok).collect()) }
    }

    fn key_in(&self, file: &Path) -> Result<PrivateKey, String> {
        let passphrase = self.passphrase.as_ref().map(Secret::expose);
        let shown = file.display();
        let text = std::fs::File::open(file).and_then(read_settings).map(Secret::from);
        let text = text.map_err(|error| format!("{shown} cannot be used: {error}"))?;
        let is_encrypted =
            || decode_secret_key(text.expose(), None).is_err_and(|error| matches!(error, Error::KeyIsEncrypted));
        match decode_secret_key(text.expose(), passphrase) {
            Ok(key) if key.algorithm().is_rsa() => Err(format!(
                "{shown} is an RSA key, which is not supported; use an ed25519 or ecdsa key, or an SSH agent"
            )),
            Ok(key) => Ok(key),
            Err(Error::KeyIsEncrypted) if passphrase.is_none() => {
                Err(format!("{shown} is encrypted; set {KEY_PASSPHRASE}"))
            }
            Err(_) if passphrase.is_some() && is_encrypted() => {
                Err(format!("{shown} is encrypted, and {KEY_PASSPHRASE} does not open it"))
            }
            Err(other) => Err(format!("{shown} cannot be used: {other} (supported key types: ed25519, ecdsa)")),
        }
    }
}

#[cfg(test)]
mod tests {
    use russh::keys::ssh_key::{LineEnding, private::Ed25519Keypair};

    use super::*;

    /// Regression: after a key file was replaced and the old key was removed from the server, the login failed as soon
    /// as the connection had broken.
    #[test]
    fn replaced_key_is_read_again() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("id_ed25519");
        let write = |seed: u8| {
            let key = PrivateKey::from(Ed25519Keypair::from_seed(&[seed; 32]));
            std::fs::write(&file, key.to_openssh(LineEnding::LF).unwrap()).unwrap();
            key.public_key().clone()
        };
        let shown = |files: &KeyFiles| files.keys().iter().map(|key| key.public_key().clone()).collect::<Vec<_>>();
        let first = write(1);
        let named = KeyFiles::named(file.to_str().unwrap(), None).unwrap();
        let usual = KeyFiles::defaults(Some(folder.path()), None);
        assert_eq!([shown(&named), shown(&usual)], [[first.clone()], [first]]);
        let second = write(2);
        assert_eq!([shown(&named), shown(&usual)], [[second.clone()], [second.clone()]]);
        std::fs::write(&file, "half a ke").unwrap();
        assert_eq!(shown(&named), [second], "the file is incomplete");
    }
}
