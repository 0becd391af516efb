//! Reconciles a path's entry with the [`Label`] of its object.
//!
//! An entry counts for the version that its stamp names. For any other version, the label gives the kind and the time,
//! and narrows the rights of the path. The entry then names that version.
//!
//! Invariants:
//! - A label never gives anybody a right that the path's own attributes deny.
//! - Reading a label changes nothing in the bucket. Attributes that come from a label alone stay out of the index,
//!   until somebody changes them.

use super::{AttributeEntry, Basis, Entry, Outgoing, Stamp, Stamped, StoredEntry};
use crate::access::permissions::acl_in;
use crate::{Entries, Metadata, Modes, State};
use citius_wire::{ACCESS_ACL, AttributeChange, Attributes, Label, LabelAuthor, MountId, SYMLINK_MODE, narrow};
use rkyv::{Archive, Deserialize, Serialize};

/// One version of an object, with its label.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct LabelledObject {
    /// Its path, relative to the mount.
    pub path: String,
    /// Its version token.
    pub token: Vec<u8>,
    /// The time at which it was stored.
    pub modified_ms: u64,
    /// It is empty if the object has none.
    pub label: Label,
    /// The stamp that the path had when this was still its version. If the stamp has changed, the label is outdated.
    pub stamp: Option<Stamp>,
}

impl Entries {
    /// Returns the stamp of a path, if the path's entry counts for this version of its object.
    pub fn stamp_of_version(&self, mount: MountId, store_path: &str, token: &[u8], modified_ms: u64) -> Option<&Stamp> {
        // Other programs change a label by writing the same content again, which may keep the version token.
        self.stamp_of_token(mount, store_path, token).filter(|stamp| stamp.covers(modified_ms))
    }

    /// Returns the stamp of a path, if the path's entry has taken a label of this content into account.
    pub fn stamp_of_token(&self, mount: MountId, store_path: &str, token: &[u8]) -> Option<&Stamp> {
        self.stamp(mount, store_path).filter(|stamp| stamp.has_label_of(token))
    }

    /// Whether a path has attributes that were recorded for another version of its object.
    pub fn describes_other_version(&self, mount: MountId, store_path: &str, token: &[u8]) -> bool {
        let entry = self.get(mount, store_path).filter(|entry| entry.attributes.is_some());
        entry.and_then(|entry| entry.stamp.as_ref()).is_some_and(|stamp| stamp.token() != Some(token))
    }

    /// Whether the blocks at a path may be cached under a [guarded key](citius_wire::FileKey::of_blocks), now or after
    /// the upload of its file.
    pub fn may_be_guarded(&self, mount: MountId, store_path: &str) -> bool {
        self.stamp(mount, store_path).is_some_and(|stamp| stamp.is_guarded) || self.needs_guard(mount, store_path)
    }

    pub(super) fn needs_guard(&self, mount: MountId, store_path: &str) -> bool {
        self.attributes(mount, store_path)
            .map(AttributeEntry::to_stored)
            .is_some_and(|own| own.is_link() || own.is_private())
    }

    /// Whether a path has attributes of its own.
    pub fn has_own_attributes(&self, mount: MountId, store_path: &str) -> bool {
        self.attributes(mount, store_path).is_some()
    }

    /// Whether the entry of a path marks it as a symbolic link.
    pub fn is_link(&self, mount: MountId, store_path: &str) -> bool {
        self.attributes(mount, store_path).is_some_and(|own| own.attributes.mode == Some(SYMLINK_MODE))
    }
}

impl Modes<'_> {
    /// Returns the attributes of a path with the kind of a label, and with no more rights than the label gives.
    fn with_label(
        self,
        (mount, store_path): (MountId, &str),
        own: Option<&AttributeEntry>,
        label: &Label,
        is_replaced: bool,
    ) -> AttributeEntry {
        let indexed = own.filter(|own| !own.is_from_label);
        let mut own = indexed.cloned().unwrap_or_default();
        own.is_from_label = indexed.is_none();
        if is_replaced {
            own.content_changed();
        }
        let theirs = label.attributes.clone().take_rights();
        let acl = label.acl.as_ref().map(ToString::to_string);
        let is_own = label.author != LabelAuthor::Other;
        if is_own && !own.attributes.has_rights() {
            own.attributes = theirs.or(own.attributes);
            own.set_text(ACCESS_ACL, acl);
        } else if label.is_link() {
            own.attributes.mode = theirs.mode;
        } else if let Some(mode) = theirs.mode {
            if own.attributes.mode.is_none() {
                self.inherit_rights(mount, store_path, &mut own);
            }
            if is_own {
                let own_acl = acl_in(&own, ACCESS_ACL).map(|acl| acl.with_mode(mode));
                narrow(&mut own.attributes, &theirs, own_acl == label.acl);
            } else {
                own.attributes.mode = own.attributes.mode.map(|own| if own == SYMLINK_MODE { own } else { own & mode });
            }
        }
        own
    }

    /// Returns an entry that counts for an object, or `None` if `entry` does so already, or if the object has been
    /// replaced or is about to be.
    pub(super) fn with_object(self, mount: MountId, entry: Entry, object: &LabelledObject) -> Option<Entry> {
        let LabelledObject { ref path, ref token, modified_ms, ref label, ref stamp } = *object;
        let is_settled = self.tree.mounts.path_in(mount, path).is_some_and(|path| {
            self.tree.file_at(&path).is_none() && self.tree.resolve(&path).is_ok_and(|found| !found.is_changing)
        });
        let is_known = entry.stamp.as_ref().is_some_and(|own| own.has_label_of(token) && own.covers(modified_ms));
        let is_outdated = entry.stamp.as_deref() != stamp.as_ref();
        if !is_settled
            || is_known
            || is_outdated
            || entry.attributes.is_none() && !self.entries.has_room_for_attributes()
        {
            return None;
        }
        // A rename has kept the time of this version, and somebody may have set another one since.
        let is_replaced = stamp.as_ref().is_some_and(|old| old.token() != Some(token) || !old.covers(modified_ms));
        // The entry of content that Citius has written outranks Citius' own label, also in a copy of the bucket.
        let is_own_content = stamp.as_ref().is_some_and(|old| old.basis == Basis::Write && old.token() == Some(token));
        let mut own = if is_own_content {
            let is_unchanged = label.author == LabelAuthor::Citius { is_narrowed: false };
            let mode = if is_unchanged { None } else { label.attributes.mode };
            let only_mode = Label { attributes: Attributes::of_mode(mode), ..Label::default() };
            self.with_label((mount, path), entry.attributes.as_deref(), &only_mode, false)
        } else {
            self.with_label((mount, path), entry.attributes.as_deref(), label, is_replaced)
        };
        if own.attributes.modified.is_none() && label.attributes.modified.is_some() && !is_own_content {
            own.attributes.modified = label.attributes.modified;
            own.date_content(modified_ms, Some(modified_ms));
        }
        let stamp = Stamp {
            modified_ms: stamp.as_ref().filter(|_| !is_replaced).map_or(modified_ms, |old| old.modified_ms),
            stamped_ms: modified_ms,
            subject: Stamped::Version(token.clone()),
            basis: if is_own_content { Basis::Write } else { Basis::Label },
            is_guarded: label.guards(),
        };
        Some(Entry { attributes: Some(Box::new(own)), stamp: Some(Box::new(stamp)), ..entry })
    }
}

impl Metadata<'_> {
    /// The first path at or below `top` whose entry marks it as a symbolic link.
    pub fn first_link_in(self, mount: MountId, top: &str) -> Option<citius_wire::NamespacePath> {
        let is_link = |(_, entry): &(&str, &Entry)| {
            entry.attributes.as_ref().is_some_and(|own| own.attributes.mode == Some(SYMLINK_MODE))
        };
        let found = if top.is_empty() {
            self.entries.after(mount, "").find(is_link)
        } else {
            self.entries.tree(mount, top).find(is_link)
        };
        self.tree.mounts.path_in(mount, found?.0)
    }

    /// Returns the attributes for the label of a file that is being written or uploaded. `closing` has those that its
    /// writer has sent with the close.
    pub fn label_to_publish(self, outgoing: Outgoing<'_>, closing: Option<&Attributes>) -> AttributeChange {
        self.entry_to_publish(outgoing, closing).to_label()
    }
}

impl State {
    /// Applies the keys of other programs in the metadata with which a client of the S3 endpoint has written a file.
    pub(super) fn apply_foreign_label(&mut self, mount: MountId, store_path: &str, metadata: &[(String, String)]) {
        let Some(label) = Label::read_foreign(metadata).filter(|label| !label.is_empty()) else { return };
        if self.entries.is_bucket(mount) && self.entries.may_have_attributes(mount, store_path) {
            let own = Box::new(self.modes().with_label(
                (mount, store_path),
                self.entries.attributes(mount, store_path),
                &label,
                false,
            ));
            self.entries.change_in_log(mount, store_path, |entry| entry.attributes = Some(own));
        }
    }
}

impl AttributeEntry {
    /// Whether these attributes are those of `old`, except for what ends with the content.
    pub(super) fn says_no_more_than(&self, old: &Self) -> bool {
        let mut rewritten = old.clone();
        rewritten.content_changed();
        self.extended() == old.extended() && [&old.attributes, &rewritten.attributes].contains(&&self.attributes)
    }

    pub(super) fn to_label(&self) -> AttributeChange {
        let access_acl = acl_in(self, ACCESS_ACL).zip(self.attributes.mode).map(|(acl, mode)| acl.with_mode(mode));
        Label::held_of(&AttributeChange {
            attributes: self.attributes.clone(),
            access_acl,
            ..AttributeChange::default()
        })
    }
}

/// Whether an object with this label needs no index: the label has all that the entry says.
pub fn is_said_by(entry: &StoredEntry, label: &Label) -> bool {
    let said = AttributeChange {
        attributes: label.attributes.clone(),
        access_acl: label.acl.clone(),
        ..AttributeChange::default()
    };
    let held = AttributeEntry::of_stored(entry).to_label();
    let is_default = |held: &AttributeChange| held.attributes == Attributes::of_mode(Some(0o644));
    (held == said || is_default(&held) && label.is_empty())
        && held.attributes.mode == entry.attributes.mode
        && entry.extended.len() == usize::from(held.access_acl.is_some())
}
