//! Translates between this host's uids and gids and their names. An id without a name is represented by its number.

use crate::tree::Accounts;
use nix::unistd::{Group, User, getegid, geteuid};
use parking_lot::Mutex;
use std::collections::HashMap;

/// The most names that are cached. An uncached lookup may have to ask a directory server.
const NAMES_MAX: usize = 4096;

pub(crate) struct HostAccounts {
    default_id: u32,
    find_id: fn(&str) -> Option<u32>,
    find_name: fn(u32) -> Option<String>,
    ids: Mutex<HashMap<String, Option<u32>>>,
}

impl HostAccounts {
    pub(crate) fn users(default_id: Option<u32>) -> Self {
        Self {
            default_id: default_id.unwrap_or(geteuid().into()),
            find_id: |name| Some(User::from_name(name).ok()??.uid.into()),
            find_name: |id| Some(User::from_uid(id.into()).ok()??.name),
            ids: Mutex::default(),
        }
    }

    pub(crate) fn groups(default_id: Option<u32>) -> Self {
        Self {
            default_id: default_id.unwrap_or(getegid().into()),
            find_id: |name| Some(Group::from_name(name).ok()??.gid.into()),
            find_name: |id| Some(Group::from_gid(id.into()).ok()??.name),
            ids: Mutex::default(),
        }
    }
}

impl Accounts for HostAccounts {
    fn default_id(&self) -> u32 {
        self.default_id
    }

    fn id(&self, name: &str) -> Option<u32> {
        let mut ids = self.ids.lock();
        if ids.len() == NAMES_MAX {
            ids.clear();
        }
        *ids.entry(name.to_owned()).or_insert_with(|| (self.find_id)(name).or_else(|| name.parse().ok()))
    }

    fn name(&self, id: u32) -> String {
        (self.find_name)(id).unwrap_or_else(|| id.to_string())
    }
}

/// Maps all users, or all groups, of the cluster to a single local id.
pub(crate) struct CommonAccount {
    pub(crate) id: u32,
    /// The name of the cluster user that the mount acts for, if any.
    pub(crate) name: Option<String>,
}

impl Accounts for CommonAccount {
    fn default_id(&self) -> u32 {
        self.id
    }

    fn id(&self, name: &str) -> Option<u32> {
        (self.name.as_deref() == Some(name)).then_some(self.id)
    }

    fn name(&self, id: u32) -> String {
        self.name.clone().filter(|_| id == self.id).unwrap_or_else(|| id.to_string())
    }
}
