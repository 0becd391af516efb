//! The rights of a directory that is made again for a pending file.

use crate::Entries;
use crate::access::permissions::acl_in;
use citius_wire::{ACL_NAMES, AttributeChange, MountId};

/// The mode of a directory whose own is not known any more.
const CLOSED_MODE: u32 = 0o700;

impl Entries {
    /// The rights that a directory had in a file system from which another program has removed it. `own_mode` is the
    /// mode that was last seen there.
    pub fn rights_to_restore(&self, mount: MountId, store_path: &str, own_mode: Option<u16>) -> AttributeChange {
        let entry = self.attributes(mount, store_path);
        let mut attributes = entry.map(|entry| entry.attributes.clone().take_rights()).unwrap_or_default();
        let mode = match (attributes.mode, own_mode.map(u32::from)) {
            // A chmod through Citius and one in the file system may have come in either order.
            (Some(logged), Some(own)) if entry.is_some_and(|entry| entry.is_mode_on_file) => logged & (own | !0o777),
            (logged, own) => logged.or(own).unwrap_or(CLOSED_MODE),
        };
        attributes.mode = Some(mode);
        let [access, default_acl] = ACL_NAMES.map(|name| acl_in(entry?, name));
        let access_acl = access.map(|acl| acl.with_mode(mode));
        AttributeChange { attributes, access_acl, default_acl, extended: Vec::new() }
    }
}
