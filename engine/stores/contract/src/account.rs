//! Impersonates a Unix user while changing files in a local-folder under-store.
//!
//! The master checks permissions before a change, but anyone who can write to the directory may swap the file after
//! that check. So the thread that makes the change switches to the user's ids, and the kernel checks again.

use std::{ffi::CString, sync::Arc};

use nix::unistd::{self, Gid, Group, Uid, User};

use crate::{Error, Result};

/// The group of a numeric user id that has no account on this machine.
const NO_GROUP: Gid = Gid::from_raw(65_534);

tokio::task_local! {
    static USER: Option<Arc<str>>;
}

/// Runs `work` on behalf of a user. Its changes to local-folder under-stores mounted with `permissions=folder` are made
/// with that user's permissions, or with this process's for `None`. Other under-stores ignore the user.
pub fn act_for<F: Future>(user: Option<&str>, work: F) -> impl Future<Output = F::Output> + use<F> {
    USER.scope(user.map(Arc::from), work)
}

/// The user for whom this task acts.
pub fn current_user() -> Option<Arc<str>> {
    USER.try_with(Option::clone).ok().flatten()
}

/// Resolves a user name, or parses a numeric user id.
pub(crate) fn user_id(name: &str) -> Option<u32> {
    User::from_name(name).ok().flatten().map(|user| user.uid.as_raw()).or_else(|| number(name))
}

/// Resolves a group name, or parses a numeric group id.
pub(crate) fn group_id(name: &str) -> Option<u32> {
    Group::from_name(name).ok().flatten().map(|group| group.gid.as_raw()).or_else(|| number(name))
}

/// Parses a numeric id. `u32::MAX` is rejected, because the kernel reads it as "no change".
fn number(name: &str) -> Option<u32> {
    name.parse().ok().filter(|id| *id != u32::MAX)
}

/// A guard that makes its thread access files with the ids of another user.
pub(crate) struct AsUser {
    own_groups: Vec<Gid>,
}

impl AsUser {
    /// Switches this thread to the user `name`. Returns `None` if the process already runs as that user. `path` appears
    /// in errors.
    ///
    /// # Errors
    /// `PermissionDenied` if `name` is neither a user of this machine nor a numeric id, or this process cannot take the
    /// user's ids.
    pub(crate) fn begin(name: &str, path: &str) -> Result<Option<Self>> {
        let refuse = |reason: &str| Error::PermissionDenied {
            path: path.to_owned(),
            reason: format!("with permissions=folder it is changed as the user {name}, but {reason}"),
        };
        let (uid, gid, groups) = ids_of(name).ok_or_else(|| refuse("a server's machine has no such account"))?;
        if uid == unistd::geteuid() {
            return Ok(None);
        }
        // Require root. When a thread changes its file system uid, the kernel drops the capabilities that bypass
        // permission checks only if the old uid was 0.
        if !unistd::geteuid().is_root() {
            return Err(refuse("a server does not run as root"));
        }
        let guard = Self { own_groups: unistd::getgroups().map_err(|errno| refuse(errno.desc()))? };
        match take_ids(uid, gid, &groups) {
            true => Ok(Some(guard)),
            false => Err(refuse("a server lacks CAP_SETUID or CAP_SETGID")),
        }
    }
}

impl Drop for AsUser {
    fn drop(&mut self) {
        // The result can be ignored: switching back can fail only if switching to the user has failed too.
        take_ids(unistd::geteuid(), unistd::getegid(), &self.own_groups);
    }
}

/// The uid that this thread [impersonates](AsUser) for file access, or `None` if it uses the uid of the process.
pub(crate) fn user_of_thread() -> Option<u32> {
    let id = unistd::setfsuid(Uid::from_raw(u32::MAX));
    (id != unistd::geteuid()).then(|| id.as_raw())
}

/// Runs `call` with this process's own permissions, on a thread that is [impersonating](AsUser) another user.
pub(crate) fn as_process<T>(call: impl FnOnce() -> T) -> T {
    let user = unistd::setfsuid(unistd::geteuid());
    let result = call();
    unistd::setfsuid(user);
    result
}

fn ids_of(name: &str) -> Option<(Uid, Gid, Vec<Gid>)> {
    let Some(user) = User::from_name(name).ok()? else {
        return Some((Uid::from_raw(number(name)?), NO_GROUP, Vec::new()));
    };
    Some((user.uid, user.gid, unistd::getgrouplist(&CString::new(name).ok()?, user.gid).ok()?))
}

/// Sets this thread's file system uid, gid and supplementary groups. Returns whether all of them were set.
fn take_ids(uid: Uid, gid: Gid, groups: &[Gid]) -> bool {
    let groups: Vec<_> = groups.iter().map(|group| rustix::fs::Gid::from_raw(group.as_raw())).collect();
    let has_groups = rustix::thread::set_thread_groups(&groups).is_ok();
    unistd::setfsgid(gid);
    unistd::setfsuid(uid);
    // `setfsgid` and `setfsuid` report no errors, but return the previous id. So a second call shows whether the first
    // one worked.
    has_groups && unistd::setfsgid(gid) == gid && unistd::setfsuid(uid) == uid
}
