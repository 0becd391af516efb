//! Metadata as bytes, which `Metadata` in Java decodes: one call and one array for a whole page of a listing.
//!
//! ```text
//! entry     kind u8 (1 file, 2 directory) | length i64 | modified i64, ms since 1970 | block size i32 | name
//!           | accessed i64, 0 if unset | mode i32, -1 if unset | name of owner | name of group, both empty if unset
//!           | version, 16 bytes, zeros if there is none | has an ACL u8 | id of its mount u32
//! location  offset i64 | length i64 | name HOST | name HOST:PORT
//! mount     id u32 | name of the mount point | read-only u8 | URI of the under-store, without secrets, as a name
//! permissions  mode i32 | name of owner | name of group | ACL and default ACL, as text in the form of names
//! name      bytes u16 | UTF-8
//! ```
//!
//! Numbers are big-endian.

use super::error::Failure;
use citius_client::{BlockLocation, EntryKind, FileInfo, MountInfo, Permissions};
use jni::Env;
use jni::objects::JByteArray;

/// A Java array with one record for each item.
pub(super) fn array<'a, T>(
    env: &mut Env<'a>,
    items: &[T],
    put: fn(&mut Vec<u8>, &T),
) -> Result<JByteArray<'a>, Failure> {
    let mut bytes = Vec::new();
    items.iter().for_each(|item| put(&mut bytes, item));
    Ok(env.byte_array_from_slice(&bytes)?)
}

pub(super) fn put_entry(out: &mut Vec<u8>, info: &FileInfo) {
    out.push(match info.kind {
        EntryKind::File => 1,
        EntryKind::Directory => 2,
    });
    out.extend(info.length.to_be_bytes());
    out.extend(info.modified_ms.to_be_bytes());
    out.extend(info.block_bytes.to_be_bytes());
    put_name(out, &info.path);
    let attributes = info.attributes.as_deref().cloned().unwrap_or_default();
    out.extend(attributes.accessed.map_or(0, |time| time.ms).to_be_bytes());
    out.extend(attributes.mode.map_or(-1, u32::cast_signed).to_be_bytes());
    put_name(out, &attributes.owner.unwrap_or_default());
    put_name(out, &attributes.group.unwrap_or_default());
    out.extend(info.version.0);
    out.push(info.has_acl.into());
    out.extend(info.mount.0.to_be_bytes());
}

pub(super) fn put_mount(out: &mut Vec<u8>, mount: &MountInfo) {
    out.extend(mount.mount.0.to_be_bytes());
    put_name(out, &mount.path);
    out.push(mount.read_only.into());
    put_name(out, &mount.uri);
    put_name(out, &mount.server());
}

pub(super) fn put_permissions(out: &mut Vec<u8>, permissions: &Permissions) {
    out.extend(permissions.mode().to_be_bytes());
    put_name(out, permissions.owner.as_deref().unwrap_or_default());
    put_name(out, permissions.group.as_deref().unwrap_or_default());
    put_name(out, &permissions.access.to_string());
    put_name(out, &permissions.default.to_string());
}

pub(super) fn put_location(out: &mut Vec<u8>, location: &BlockLocation) {
    out.extend(location.offset.to_be_bytes());
    out.extend(u64::from(location.length).to_be_bytes());
    put_name(out, &location.host);
    put_name(out, &location.address);
}

fn put_name(out: &mut Vec<u8>, name: &str) {
    let length = u16::try_from(name.len()).expect("paths, host names and ACLs have a few KiB at most");
    out.extend(length.to_be_bytes());
    out.extend(name.as_bytes());
}
