//! Disaster recovery: restarts a cluster from a state that may be outdated, such as a backup or the log of one
//! surviving master.

use super::State;
use super::command::Reply;
use super::files::WrittenFile;
use citius_wire::{ClusterId, Failure, FileKey, Status};
use rkyv::{Archive, Deserialize, Serialize};

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Recovery {
    pub(crate) former_masters: Vec<(u64, String)>,
    pub(crate) is_finished: bool,
    key_prefixes: Vec<[u8; 4]>,
}

impl State {
    pub(crate) fn is_recovering(&self) -> bool {
        self.recovery.as_ref().is_some_and(|recovery| !recovery.is_finished)
    }

    pub(crate) fn key_prefix(&self) -> [u8; 4] {
        self.key_prefixes().next().unwrap_or_default()
    }

    fn key_prefixes(&self) -> impl Iterator<Item = [u8; 4]> {
        let first = self.cluster().map(|ClusterId([a, b, c, d, ..])| [a, b, c, d]);
        self.recovery.iter().flat_map(|recovery| recovery.key_prefixes.iter().copied()).chain(first)
    }

    pub(super) fn finish_recovery(&mut self) -> Reply {
        if let Some(recovery) = &mut self.recovery {
            recovery.is_finished = true;
        }
        Reply::Done
    }

    pub(crate) fn is_outdated(&self, file: WrittenFile) -> bool {
        self.is_recovering()
            && !file.key.0.starts_with(&self.key_prefix())
            && self.backlog.get(file.key).is_some_and(|entry| entry.is_lost)
    }

    pub(super) fn forget_outdated(&mut self, key: FileKey) -> Result<Reply, Failure> {
        let Some(file) = self.file(key).filter(|file| self.is_outdated(*file) && !self.is_changing(*file)) else {
            return Err(Failure::new(Status::Unavailable, format!("file {key} is not outdated, or is being changed")));
        };
        self.check_not_persisting(file.inode)?;
        self.remove_complete_file(self.files.find(key).expect("it was just found"));
        Ok(Reply::Done)
    }
}
