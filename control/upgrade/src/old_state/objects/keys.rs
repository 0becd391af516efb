//! The access keys of the S3 API.

use super::Objects;
use citius_wire::{AccessKey, Failure, Status};

const KEYS_MAX: usize = 1024;
const TEXT_BYTES_MAX: usize = 64;

impl Objects {
    pub(super) fn add_key(&mut self, key: &AccessKey) -> Result<(), Failure> {
        let is_word =
            |text: &str| (1..=TEXT_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic());
        if ![&key.name, &key.id, key.secret.expose()].into_iter().all(is_word) {
            let text = format!(
                "name, id and secret of a key must have 1 to {TEXT_BYTES_MAX} ASCII characters, without spaces"
            );
            return Err(Failure::new(Status::InvalidArgument, text));
        }
        if let Some(other) = self.find_key(&key.name).or_else(|| self.find_key(&key.id)) {
            let text = format!("the key {other} exists");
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
