//! The access keys of the S3 API. Checking a signature requires the secret itself, so the log stores the secrets,
//! encrypted like the credentials of under-stores.

use super::Objects;
use citius_wire::{AccessKey, Failure, Status, shell_operand};

const KEYS_MAX: usize = 1024;
const TEXT_BYTES_MAX: usize = 64;

/// Checks a new key, before its secret is encrypted.
///
/// # Errors
/// `InvalidArgument`.
pub fn check_access_key(key: &AccessKey) -> Result<(), Failure> {
    let is_word =
        |text: &str| (1..=TEXT_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
    if [&key.name, &key.id, key.secret.expose()].into_iter().all(is_word) {
        return Ok(());
    }
    let text = format!("name, id and secret of a key must have 1 to {TEXT_BYTES_MAX} ASCII characters, without spaces");
    Err(Failure::invalid(text))
}

impl Objects {
    /// The access keys, by name.
    pub fn access_keys(&self) -> impl Iterator<Item = &AccessKey> {
        self.keys.values()
    }

    pub(super) fn add_key(&mut self, key: &AccessKey) -> Result<(), Failure> {
        if let Some(other) = self.find_key(&key.name).or_else(|| self.find_key(&key.id)) {
            let text = format!(
                "the key {other} exists: choose another name, or revoke it with `citius s3 key rm {}`",
                shell_operand(&other)
            );
            return Err(Failure::new(Status::AlreadyExists, text));
        }
        if self.keys.len() == KEYS_MAX {
            return Err(Failure::new(Status::NoSpace, format!("a cluster may have {KEYS_MAX} keys: revoke one")));
        }
        self.keys.insert(key.name.clone(), key.clone());
        Ok(())
    }

    pub(super) fn remove_key(&mut self, name_or_id: &str) -> Result<(), Failure> {
        let missing = || Failure::new(Status::NotFound, "no key has this name or id: see `citius s3 key ls`");
        self.keys.remove(&self.find_key(name_or_id).ok_or_else(missing)?);
        Ok(())
    }

    fn find_key(&self, name_or_id: &str) -> Option<String> {
        self.keys.values().find(|key| key.name == name_or_id || key.id == name_or_id).map(|key| key.name.clone())
    }
}
