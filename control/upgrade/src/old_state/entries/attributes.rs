//! Attributes that users have set: owner, group, mode, times and extended attributes.

use super::{CLOCK_SKEW_MS_MAX, StoredEntry};
use crate::old_state::State;
use crate::old_state::command::Reply;
use crate::old_state::permissions::{ACL_NAMES, RESERVED_ATTRIBUTE_PREFIX, TTL_OWNER};
use crate::old_state::write::claimed_failure;
use citius_wire::{
    Account, Acl, Added, Attributes, EXTENDED_BYTES_MAX, ExtendedChange, Failure, MountId, NamespacePath, SYMLINK_MODE,
    SharedLimit, Status, Time,
};
use rkyv::{Archive, Deserialize, Serialize};

pub(crate) const ATTRIBUTED_PATHS_MAX: usize = 1 << 22;
pub(crate) const ALL_EXTENDED_BYTES_MAX: usize = 256 << 20;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AttributeEntry {
    pub(crate) attributes: Attributes,
    content_modified_ms: u64,
    #[rkyv(with = rkyv::with::Skip)]
    pub(crate) details: Details,
    #[rkyv(with = rkyv::with::Skip)]
    pub(crate) is_mode_on_file: bool,
    #[rkyv(with = Added<65>)]
    pub(super) account: Account,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Details {
    extended: Vec<(String, Vec<u8>)>,
    stored_ms: Option<u64>,
    awaits_target: bool,
}

impl Details {
    fn set(&mut self, name: &str, value: Option<Vec<u8>>) {
        self.extended.retain(|(own, _)| own != name);
        self.extended.extend(value.map(|value| (name.to_owned(), value)));
        self.extended.sort();
    }

    pub(crate) fn bytes(&self) -> usize {
        self.extended.iter().map(|(name, value)| name.len() + value.len()).sum()
    }
}

impl AttributeEntry {
    pub(super) fn is_empty(&self) -> bool {
        self.attributes.is_empty() && self.details.extended.is_empty()
    }

    pub(crate) fn extended(&self) -> &[(String, Vec<u8>)] {
        &self.details.extended
    }

    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        str::from_utf8(&self.details.extended.iter().find(|(own, _)| own == name)?.1).ok()
    }

    pub(crate) fn set_text(&mut self, name: &str, text: Option<String>) {
        self.details.set(name, text.map(String::into_bytes));
    }

    pub(super) fn only_ttl_owner(&self) -> Option<Box<Self>> {
        let mut kept = Box::<Self>::default();
        kept.inherit_ttl_owner(self);
        Some(kept).filter(|kept| !kept.is_empty())
    }

    pub(super) fn inherit_ttl_owner(&mut self, replaced: &Self) {
        let owner = self.text(TTL_OWNER).or(replaced.text(TTL_OWNER)).map(str::to_owned);
        self.set_text(TTL_OWNER, owner);
    }

    pub(super) fn set(&mut self, change: &Attributes) {
        self.is_mode_on_file &= change.mode.is_none();
        let mode = self.attributes.mode.filter(|mode| *mode == SYMLINK_MODE).or(change.mode);
        self.attributes = Attributes { mode, ..change.clone() }.or(core::mem::take(&mut self.attributes));
    }

    pub(super) fn set_for_next_content(&mut self, change: &Attributes) {
        self.is_mode_on_file &= change.mode.is_none();
        self.attributes = change.clone().or(core::mem::take(&mut self.attributes));
        self.details.awaits_target |= change.mode == Some(SYMLINK_MODE);
    }

    pub(super) fn date_content(&mut self, modified_ms: u64, stored_ms: Option<u64>) {
        self.content_modified_ms = modified_ms;
        self.details.stored_ms = stored_ms;
    }

    pub(super) fn content_changed(&mut self) {
        self.end_set_time();
        if !core::mem::take(&mut self.details.awaits_target) {
            self.attributes.mode.take_if(|mode| *mode == SYMLINK_MODE);
        }
    }

    pub(super) fn end_set_time(&mut self) {
        self.attributes.modified = None;
        self.details.stored_ms = None;
    }

    pub(super) fn time_valid_until_ms(&self) -> Option<u64> {
        self.attributes.modified.map(|_| self.content_modified_ms.max(self.details.stored_ms.unwrap_or(0)))
    }

    pub(super) fn to_stored(&self) -> StoredEntry {
        StoredEntry {
            attributes: self.attributes.clone(),
            time_valid_until_ms: self.time_valid_until_ms(),
            extended: self.details.extended.iter().filter(|(name, _)| name != TTL_OWNER).cloned().collect(),
            stamp: None,
        }
    }

    pub(super) fn of_stored(stored: &StoredEntry) -> Self {
        let details =
            Details { extended: stored.extended.clone(), stored_ms: stored.time_valid_until_ms, awaits_target: false };
        Self { attributes: stored.attributes.clone(), details, ..Self::default() }
    }

    pub(crate) fn modified(&self, content_modified_ms: u64) -> Option<Time> {
        let is_own = self
            .details
            .stored_ms
            .is_some_and(|time_ms| content_modified_ms <= time_ms.saturating_add(CLOCK_SKEW_MS_MAX));
        self.attributes.modified.filter(|_| is_own || is_same_time(self.content_modified_ms, content_modified_ms))
    }

    pub(super) fn stored_at(&mut self, time_ms: Option<u64>) {
        self.details.stored_ms = self.attributes.modified.and(time_ms.or(self.details.stored_ms));
    }
}

impl StoredEntry {
    pub(crate) fn is_private(&self) -> bool {
        self.attributes.mode.is_some_and(lacks_rights)
            || self.extended.iter().any(|(name, _)| ACL_NAMES.contains(&&**name))
    }

    pub(super) fn is_link(&self) -> bool {
        self.attributes.mode == Some(SYMLINK_MODE)
    }

    fn extended_bytes(&self) -> usize {
        self.extended.iter().map(|(name, value)| name.len() + value.len()).sum()
    }

    pub(crate) fn check(&self) -> Result<(), Failure> {
        let invalid = |text: &str| Err(Failure::new(Status::InvalidArgument, text));
        self.attributes.check()?;
        let stamp_ms = self.stamp.as_ref().map(|stamp| stamp.modified_ms.max(stamp.stamped_ms));
        Attributes { modified: stamp_ms.max(self.time_valid_until_ms).map(Time::from_ms), ..Attributes::default() }
            .check()?;
        if self.extended_bytes() > EXTENDED_BYTES_MAX || !self.extended.is_sorted_by(|one, next| one.0 < next.0) {
            return invalid("the extended attributes are too long, or not sorted");
        }
        for (name, value) in self.extended.iter().filter(|(name, _)| name.starts_with(RESERVED_ATTRIBUTE_PREFIX)) {
            let is_acl = str::from_utf8(value).is_ok_and(|text| text.parse::<Acl>().is_ok());
            // An ACL without a mode would be ignored.
            if !ACL_NAMES.contains(&&**name) || !is_acl || self.attributes.mode.is_none() {
                return invalid("an ACL is invalid, or has no mode");
            }
        }
        Ok(())
    }
}

impl State {
    pub(super) fn check_room_for<'a>(&self, entries: impl Iterator<Item = &'a StoredEntry>) -> Result<(), Failure> {
        let (paths, bytes) = entries.fold((0, 0), |(paths, bytes), entry| (paths + 1, bytes + entry.extended_bytes()));
        if self.attributed_paths() + paths <= ATTRIBUTED_PATHS_MAX
            && self.entries.indexes().extended_bytes() + bytes <= ALL_EXTENDED_BYTES_MAX
        {
            return Ok(());
        }
        Err(Failure::new(Status::NoSpace, "the masters have no room for further attributes"))
    }

    pub(crate) fn has_attributes(&self, mount: MountId) -> bool {
        self.entries.indexes().attributed_paths.contains_key(&mount)
    }

    pub(crate) fn has_room_for_attributes(&self) -> bool {
        self.attributed_paths() < ATTRIBUTED_PATHS_MAX
    }

    pub(crate) fn check_room_for_extended(&self, path: &NamespacePath, bytes: usize) -> Result<(), Failure> {
        self.check_share(SharedLimit::XattrBytes, bytes)?;
        if bytes == 0 || self.entries.indexes().extended_bytes() + bytes <= ALL_EXTENDED_BYTES_MAX {
            return Ok(());
        }
        let text = format!(
            "no room for the ACL of {path}: all ACLs and extended attributes may have {ALL_EXTENDED_BYTES_MAX} bytes"
        );
        Err(Failure::new(Status::NoSpace, text))
    }

    pub(crate) fn set_attributes(
        &mut self,
        path: &str,
        mount: MountId,
        change: &Attributes,
        content_modified_ms: u64,
        now_ms: u64,
    ) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(path)?;
        change.check()?;
        let store_path = self.check_attributes_of(&path, mount)?;
        let change = &self.with_inherited_owners(mount, store_path, change.clone());
        let is_written = self.namespace.find(&path).is_some_and(|inode| self.namespace.links(inode).writer.is_some());
        if change.has_rights() {
            self.overrule_waiting_rights(&path);
        }
        // A time that the user sets must not be invalidated by Citius's own recent upload of the file. The master does
        // not know which timestamp a remote store gave that upload, so it records the current time as an upper bound.
        let stored_ms = self.remote_time_ms(mount, now_ms);
        self.entries.change_attributes(mount, store_path, |entry| {
            if is_written {
                entry.set_for_next_content(change)
            } else {
                entry.set(change)
            }
            if change.modified.is_some() {
                entry.date_content(content_modified_ms, stored_ms);
            }
        });
        Ok(Reply::Done)
    }

    pub(crate) fn check_new_attributes(
        &self,
        mount: MountId,
        path: &NamespacePath,
        attributes: &Attributes,
    ) -> Result<(), Failure> {
        attributes.check()?;
        if attributes.is_empty() { Ok(()) } else { self.check_room_for_attributes(mount, path) }
    }

    pub(super) fn set_initial_attributes(
        &mut self,
        mount: MountId,
        store_path: &str,
        attributes: &Attributes,
        modified_ms: Option<u64>,
        now_ms: u64,
    ) {
        if attributes.is_empty() || !self.may_have_attributes(mount, store_path) {
            return;
        }
        let stored_ms = match modified_ms {
            Some(_) => self.remote_time_ms(mount, now_ms),
            None => Some(self.time_of_day_ms(now_ms)),
        };
        self.entries.change_attributes(mount, store_path, |entry| {
            entry.set(attributes);
            if attributes.modified.is_some() {
                entry.date_content(modified_ms.unwrap_or(0), stored_ms);
            }
        });
    }

    pub(crate) fn set_extended_attribute(&mut self, mount: MountId, change: &ExtendedChange) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(&change.path)?;
        let store_path = self.check_attributes_of(&path, mount)?;
        let mut details =
            self.entries.attributes(mount, store_path).map(|entry| entry.details.clone()).unwrap_or_default();
        let room = ALL_EXTENDED_BYTES_MAX.saturating_sub(self.entries.indexes().extended_bytes() - details.bytes());
        let bytes_before = details.bytes();
        details.set(&change.name, change.value.clone());
        self.check_share(SharedLimit::XattrBytes, details.bytes().saturating_sub(bytes_before))?;
        if details.bytes() > room.min(EXTENDED_BYTES_MAX) {
            let text = format!(
                "no room for this extended attribute of {path}: a path may have {EXTENDED_BYTES_MAX} bytes of them, and all \
                 paths {ALL_EXTENDED_BYTES_MAX}"
            );
            return Err(Failure::new(Status::NoSpace, text));
        }
        self.entries.change_attributes(mount, store_path, |entry| entry.details = details);
        Ok(Reply::Done)
    }

    pub(crate) fn remote_time_ms(&self, mount: MountId, now_ms: u64) -> Option<u64> {
        let uri = &self.mount(mount)?.uri;
        (uri.contains("://") && !uri.starts_with("file:")).then(|| self.time_of_day_ms(now_ms))
    }

    pub(crate) fn check_attributes_of<'a>(&self, path: &'a NamespacePath, mount: MountId) -> Result<&'a str, Failure> {
        // Attributes in a read-only mount cannot be changed. The exception is the mount's root directory, because its
        // permissions control access to all files of the mount.
        let is_root = self.mount(mount).is_some_and(|found| found.read_only && found.path == *path);
        if !is_root && self.find_writable(path, mount)?.is_some_and(|inode| self.namespace.links(inode).claim.is_some())
        {
            return Err(claimed_failure(path));
        }
        self.check_room_for_attributes(mount, path).map(|()| self.store_path(mount, path))
    }

    fn may_have_attributes(&self, mount: MountId, store_path: &str) -> bool {
        self.entries.attributes(mount, store_path).is_some() || self.has_room_for_attributes()
    }

    pub(crate) fn check_room_for_attributes(&self, mount: MountId, path: &NamespacePath) -> Result<(), Failure> {
        let store_path = self.store_path(mount, path);
        self.check_share(SharedLimit::Attributes, self.entries.attributes(mount, store_path).is_none().into())?;
        if self.may_have_attributes(mount, store_path) {
            return Ok(());
        }
        let text = format!(
            "cannot set attributes of {path}: {ATTRIBUTED_PATHS_MAX} paths have some, which is the limit; delete some of them"
        );
        Err(Failure::new(Status::NoSpace, text))
    }

    pub(super) fn attributed_paths(&self) -> usize {
        self.entries.indexes().attributed_paths.values().sum()
    }
}

pub(super) fn lacks_rights(mode: u32) -> bool {
    let owners = ((mode >> 6) & 0o5) | 0o4;
    (mode >> 3) & mode & owners != owners
}

fn is_same_time(one_ms: u64, other_ms: u64) -> bool {
    let earlier = one_ms.min(other_ms);
    let later = one_ms.max(other_ms);
    earlier == later || earlier == later - later % 1000
}
