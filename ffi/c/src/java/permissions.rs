//! The JNI functions for file modes, ACLs and access checks.

use super::client::optional_text;
use super::error::{Failure, Reason, call, finding};
use super::{handles, record};
use citius_client::raw::wire::{SETGID, WRITE, rights_text, shell_operand};
use citius_client::{
    Acl, AclChange, AclEdit, AclTag, Attributes, Client, EntryKind, Error, NamespacePath, Permissions, Status, User,
    UserRole,
};
use jni::objects::{JByteArray, JClass, JString};
use jni::{EnvUnowned, jni_mangle};

// Codes for the kinds of ACL change. Any other code means "modify". `Client.AclChange` in Java has this order.
const REPLACE: i32 = 1;
const REMOVE: i32 = 2;

const NO_MODE: i32 = -1;

#[jni_mangle("org.citius.Native")]
pub fn permissions<'a>(env: EnvUnowned<'a>, class: JClass<'_>, client: i64, path: JString<'_>) -> JByteArray<'a> {
    call(env, &class, |env| {
        let found = handles::client(client)?.permissions(&path.try_to_string(env)?).map_err(finding)?;
        record::array(env, &[found], record::put_permissions)
    })
}

#[jni_mangle("org.citius.Native")]
pub fn change_acl(
    env: EnvUnowned<'_>,
    class: JClass<'_>,
    client: i64,
    path: JString<'_>,
    kind: i32,
    access: JString<'_>,
    defaults: JString<'_>,
) {
    call(env, &class, |env| {
        let change = AclChange {
            access: edit_of(kind, optional_text(env, &access)?.as_deref())?,
            default: edit_of(kind, optional_text(env, &defaults)?.as_deref())?,
        };
        Ok(handles::client(client)?.change_acl(&path.try_to_string(env)?, change)?)
    })
}

#[jni_mangle("org.citius.Native")]
pub fn access(env: EnvUnowned<'_>, class: JClass<'_>, client: i64, path: JString<'_>, rights: i32) {
    call(env, &class, |env| {
        let client = handles::client(client)?;
        let path = path.try_to_string(env)?;
        // Only the path itself is checked here. The master checks the directories above it in `permissions`.
        let found = client.permissions(&path).map_err(finding)?;
        let user = client.whoami()?;
        let name = &user.name;
        let wanted = rights as u8;
        let refusal = if wanted & WRITE != 0 && user.role < UserRole::Writer {
            format!("{name} has the role {}, and writing {path} needs the role writer", user.role.name())
        } else if wanted & WRITE != 0 && is_read_only(&client, &path)? {
            format!("the mount of {path} is read-only")
        } else if allows(&found, &user, wanted) {
            return Ok(());
        } else {
            let letters = rights_text(wanted).replace('-', "");
            format!("{name} lacks the right {letters} on {path}: see `citius getfacl {}`", shell_operand(&path))
        };
        Err(Failure::new(Reason::AccessDenied, refusal))
    })
}

fn is_read_only(client: &citius_client::Client, path: &str) -> Result<bool, citius_client::Error> {
    let id = client.stat(path)?.mount;
    Ok(client.mounts()?.iter().any(|mount| mount.mount == id && mount.read_only))
}

#[jni_mangle("org.citius.Native")]
pub fn is_superuser(env: EnvUnowned<'_>, class: JClass<'_>, client: i64) -> bool {
    call(env, &class, |_| Ok(handles::client(client)?.whoami()?.is_superuser()))
}

#[jni_mangle("org.citius.Native")]
pub fn set_mode(env: EnvUnowned<'_>, class: JClass<'_>, client: i64, path: JString<'_>, mode: i32) {
    call(env, &class, |env| {
        let client = handles::client(client)?;
        let path = path.try_to_string(env)?;
        let old = match client.stat(&path) {
            Ok(info) if info.kind == EntryKind::Directory => info.attributes.and_then(|set| set.mode),
            // Ignore `NotFound`: `stat` does not see a file that is being written, but its mode can still be set.
            Err(error) if error.status() != Status::NotFound => return Err(error.into()),
            _ => None,
        };
        // Hadoop cannot express the setgid bit, so a directory keeps that bit when its mode changes.
        let mode = Some(mode.cast_unsigned() | (old.unwrap_or(0) & SETGID));
        Ok(client.set_attributes(&path, Attributes { mode, ..Attributes::default() })?)
    })
}

/// Computes the mode of a new file or directory. Returns [`NO_MODE`] if the master would assign that mode anyway.
#[jni_mangle("org.citius.Native")]
pub fn initial_mode(
    env: EnvUnowned<'_>,
    class: JClass<'_>,
    client: i64,
    path: JString<'_>,
    is_directory: bool,
    masked: i32,
    unmasked: i32,
) -> i32 {
    call(env, &class, |env| {
        let parent = permissions_above(&*handles::client(client)?, &path.try_to_string(env)?)?;
        // Compute the mode that the master would assign. It does not depend on the user, so pass a dummy user.
        let given = parent.of_new_entry(&User::new("", UserRole::Writer), is_directory);
        let mode = match parent.default.0.is_empty() {
            true => given.flags | masked.cast_unsigned(),
            false => given.flags | (unmasked.cast_unsigned() & (0o7000 | parent.default.mode())),
        };
        Ok(if mode == given.mode() { NO_MODE } else { mode.cast_signed() })
    })
}

/// The attributes of a new path, from the result of [`initial_mode`].
pub(super) fn initial_attributes(mode: i32) -> Attributes {
    Attributes::of_mode(mode.try_into().ok())
}

/// Returns the permissions of the nearest existing ancestor of `path`. In an object store, a new parent directory may
/// not exist until a file is written into it.
fn permissions_above(client: &Client, path: &str) -> Result<Permissions, Error> {
    let mut directory = NamespacePath::parse(path)?;
    loop {
        directory = directory.parent().unwrap_or_else(NamespacePath::root);
        match client.permissions(directory.as_str()) {
            // Go up to the next directory. If a file is in the way, the create that follows reports it.
            Err(error)
                if matches!(error.status(), Status::NotFound | Status::NotADirectory)
                    && directory.parent().is_some() => {}
            found => return found,
        }
    }
}

fn allows(Permissions { owner, group, access, .. }: &Permissions, user: &User, wanted: u8) -> bool {
    match owner {
        _ if user.is_superuser() => true,
        Some(owner) if *owner == user.name => access.get(&AclTag::Owner).unwrap_or(0) & wanted == wanted,
        _ => access.allows(user, group.as_deref(), wanted),
    }
}

fn edit_of(kind: i32, entries: Option<&str>) -> Result<AclEdit, Error> {
    let Some(Acl(entries)) = entries.map(str::parse::<Acl>).transpose()? else { return Ok(AclEdit::default()) };
    Ok(match kind {
        REMOVE => AclEdit { remove: entries.into_iter().map(|entry| entry.tag).collect(), ..AclEdit::default() },
        _ => AclEdit { strip: kind == REPLACE, set: entries, ..AclEdit::default() },
    })
}
