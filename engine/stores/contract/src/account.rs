//! Makes changes of a folder with the rights of a user of this machine.
//!
//! The master checks a path before it is changed, but whoever can write the folder may put another file there
//! meanwhile. So the thread that makes the change takes the user's ids, and the kernel checks again at the moment of
//! use.

use std::{ffi::CString, sync::Arc};

use nix::unistd::{self, Gid, Group, Uid, User};

use crate::{Error, Result};

/// The group of a user who is only a number.
const NO_GROUP: Gid = Gid::from_raw(65_534);

tokio::task_local! {
    static USER: Option<Arc<str>>;
}

/// Runs `work`. The changes that it makes in folders with `permissions=folder` have the rights of this user, or those
/// of this process for `None`. Other under-stores ignore it.
pub fn act_for<F: Future>(user: Option<&str>, work: F) -> impl Future<Output = F::Output> + use<F> {
    USER.scope(user.map(Arc::from), work)
}

/// The user for whom this task acts.
pub fn current_user() -> Option<Arc<str>> {
    USER.try_with(Option::clone).ok().flatten()
}

/// The id of a user's name or number.
pub(crate) fn user_id(name: &str) -> Option<u32> {
    User::from_name(name).ok().flatten().map(|user| user.uid.as_raw()).or_else(|| number(name))
}

/// The id of a group's name or number.
pub(crate) fn group_id(name: &str) -> Option<u32> {
    Group::from_name(name).ok().flatten().map(|group| group.gid.as_raw()).or_else(|| number(name))
}

/// To the kernel, the largest id means "no change".
fn number(name: &str) -> Option<u32> {
    name.parse().ok().filter(|id| *id != u32::MAX)
}

/// While this exists, its thread uses files as another user.
pub(crate) struct AsUser {
    own_groups: Vec<Gid>,
}

impl AsUser {
    /// `None` if this process is that user. `path` is for errors.
    ///
    /// # Errors
    /// `PermissionDenied` if the machine has no such user, or this process cannot take its ids.
    pub(crate) fn begin(name: &str, path: &str) -> Result<Option<Self>> {
        let refuse = |reason: &str| Error::PermissionDenied {
            path: path.to_owned(),
            reason: format!("with permissions=folder it is changed as the user {name}, but {reason}"),
        };
        let (uid, gid, groups) = ids_of(name).ok_or_else(|| refuse("a server's machine has no such account"))?;
        if uid == unistd::geteuid() {
            return Ok(None);
        }
        // Only root loses its capabilities with its id.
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
        // It fails only where taking the user's ids has failed too.
        take_ids(unistd::geteuid(), unistd::getegid(), &self.own_groups);
    }
}

/// The id of the user as whom this thread [uses files](AsUser), if that is not the one of this process.
pub(crate) fn user_of_thread() -> Option<u32> {
    let id = unistd::setfsuid(Uid::from_raw(u32::MAX));
    (id != unistd::geteuid()).then(|| id.as_raw())
}

/// Makes a call with the rights of this process, on a thread that [uses files](AsUser) as another user.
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

/// Sets the ids with which this thread uses files. Returns whether it has all of them.
fn take_ids(uid: Uid, gid: Gid, groups: &[Gid]) -> bool {
    let groups: Vec<_> = groups.iter().map(|group| rustix::fs::Gid::from_raw(group.as_raw())).collect();
    let has_groups = rustix::thread::set_thread_groups(&groups).is_ok();
    unistd::setfsgid(gid);
    unistd::setfsuid(uid);
    // These calls report no errors. They return the id that the thread had before.
    has_groups && unistd::setfsgid(gid) == gid && unistd::setfsuid(uid) == uid
}
