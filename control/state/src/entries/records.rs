//! The snapshot encoding of per-path metadata. Each entry is a list of the fields that are set, so a new kind of field
//! needs no new format.

use super::{AttributeEntry, Details, Entries, Entry, PropertyEntry, Rule, Stamp, StoredEntry, TtlEntry, Unstored};
use crate::cluster::mounts::Mounts;
use crate::cow::CowMap;
use citius_wire::{FileKey, MountId, StableId};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

/// One field of a path's metadata. The values are boxed, because a serialized enum is as large as its largest variant.
#[derive(Archive, Serialize, Deserialize)]
enum Field {
    Id(Box<StableId>),
    Attributes(Box<AttributeEntry>),
    Details(Box<Details>),
    Properties(Box<PropertyEntry>),
    Rule(Box<Rule>),
    Ttl(Box<TtlEntry>),
    Conflict(Box<str>),
    Stamp(Box<Stamp>),
    ModeOnFile,
    Rival(Box<StoredEntry>),
    LinkGroup(Box<FileKey>),
}

/// The most names in one snapshot record of attribute changes that are not yet written to their bucket. The changes of
/// a large directory are split over several records, so that each record fits into a section of the snapshot.
const UNSTORED_NAMES_MAX: usize = 4096;

/// A snapshot record of the attribute changes that a bucket has not stored yet.
#[derive(Archive, Serialize, Deserialize)]
pub(crate) enum BucketRecord {
    /// A bucket's mount, and the sequence number of its last change.
    Bucket(MountId, u64),
    Unstored(MountId, String, Unstored),
    /// A directory whose index cannot be read, with the reason.
    Unreadable(MountId, String, String),
}

impl BucketRecord {
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Bucket(..) => 0,
            Self::Unstored(_, directory, unstored) => directory.len() + unstored.bytes(),
            Self::Unreadable(_, directory, reason) => directory.len() + reason.len(),
        }
    }
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct EntryRecord {
    mount: MountId,
    path: String,
    fields: Vec<Field>,
}

impl EntryRecord {
    fn of(mount: MountId, path: String, entry: Entry) -> Self {
        let Entry { id, mut attributes, stamp, properties, rule, ttl, conflict, rival, link_group } = entry;
        let details = attributes.as_mut().map(|attributes| core::mem::take(&mut attributes.details));
        let is_mode_on_file = attributes.as_ref().is_some_and(|attributes| attributes.is_mode_on_file);
        let fields = [
            id.map(Box::new).map(Field::Id),
            attributes.map(Field::Attributes),
            details.filter(|details| *details != Details::default()).map(Box::new).map(Field::Details),
            properties.map(Field::Properties),
            rule.map(Field::Rule),
            ttl.map(Field::Ttl),
            conflict.map(Field::Conflict),
            stamp.map(Field::Stamp),
            rival.map(Field::Rival),
            link_group.map(Field::LinkGroup),
            is_mode_on_file.then_some(Field::ModeOnFile),
        ];
        Self { mount, path, fields: fields.into_iter().flatten().collect() }
    }

    /// The total size of the record's path, names and values.
    pub(crate) fn bytes(&self) -> usize {
        let field_bytes = self.fields.iter().map(|field| match field {
            Field::Details(details) => details.bytes(),
            Field::Properties(properties) => properties.weight(""),
            Field::Conflict(name) => name.len(),
            Field::Rival(rival) => rival.extended_bytes(),
            Field::Id(_)
            | Field::Attributes(_)
            | Field::Rule(_)
            | Field::Ttl(_)
            | Field::Stamp(_)
            | Field::LinkGroup(_)
            | Field::ModeOnFile => 0,
        });
        self.path.len() + field_bytes.sum::<usize>()
    }
}

impl Entry {
    fn set(&mut self, field: Field) {
        match field {
            Field::Id(id) => self.id = Some(*id),
            Field::Attributes(attributes) => self.attributes = Some(attributes),
            Field::Details(details) => self.attributes.get_or_insert_default().details = *details,
            Field::Properties(properties) => self.properties = Some(properties),
            Field::Rule(rule) => self.rule = Some(rule),
            Field::Ttl(ttl) => self.ttl = Some(ttl),
            Field::Conflict(name) => self.conflict = Some(name),
            Field::Rival(rival) => self.rival = Some(rival),
            Field::LinkGroup(group) => self.link_group = Some(group),
            Field::Stamp(stamp) => self.stamp = Some(stamp),
            Field::ModeOnFile => self.attributes.iter_mut().for_each(|attributes| attributes.is_mode_on_file = true),
        }
    }
}

/// A point-in-time, copy-on-write view of the metadata of all paths.
pub(crate) struct FrozenEntries(BTreeMap<MountId, CowMap<Entry>>);

impl FrozenEntries {
    pub(crate) fn records(&self) -> impl Iterator<Item = EntryRecord> {
        self.0.iter().flat_map(|(mount, entries)| {
            entries.iter().map(|(path, entry)| EntryRecord::of(*mount, path.clone(), entry.clone()))
        })
    }
}

/// The entries of a mount that a standby needs.
#[derive(Clone, Copy)]
pub(crate) enum Scope<'a> {
    All,
    /// The root, and the directories above these paths.
    Above(&'a [&'a str]),
}

impl Entries {
    /// Takes over entries of a mount from `other`, for a snapshot. The indexes are not kept up.
    pub(crate) fn share(&mut self, other: &Self, mount: MountId, scope: Scope<'_>) {
        match scope {
            Scope::All => self.by_mount.extend(other.by_mount.get(&mount).map(|entries| (mount, entries.clone()))),
            Scope::Above(paths) => {
                let above = paths.iter().flat_map(|path| path.match_indices('/').map(|(end, _)| &path[..end]));
                for path in above.chain([""]) {
                    let entry = other.logged(mount, path).cloned().unwrap_or_default();
                    self.change_in_log(mount, path, |own| *own = entry);
                }
            }
        }
        if !matches!(scope, Scope::Above([])) {
            self.buckets.extend(other.buckets.get(&mount).map(|bucket| (mount, bucket.clone())));
        }
    }

    pub(crate) fn freeze(&self) -> FrozenEntries {
        FrozenEntries(self.by_mount.clone())
    }

    pub(crate) fn bucket_records(&self) -> impl Iterator<Item = BucketRecord> {
        self.buckets.iter().flat_map(|(mount, bucket)| {
            let unstored = bucket.directories.iter().flat_map(|(directory, unstored)| {
                unstored
                    .pieces(UNSTORED_NAMES_MAX)
                    .map(|piece| BucketRecord::Unstored(*mount, directory.clone(), piece))
            });
            let unreadable = bucket.unreadable.iter();
            let unreadable = unreadable
                .map(|(directory, reason)| BucketRecord::Unreadable(*mount, directory.clone(), reason.clone()));
            core::iter::once(BucketRecord::Bucket(*mount, bucket.last_change)).chain(unstored).chain(unreadable)
        })
    }

    pub(crate) fn load(&mut self, EntryRecord { mount, path, fields }: EntryRecord) {
        self.change_in_log(mount, &path, |entry| fields.into_iter().for_each(|field| entry.set(field)));
    }

    pub(crate) fn load_bucket(&mut self, record: BucketRecord) {
        match record {
            BucketRecord::Bucket(mount, last_change) => {
                self.buckets.entry(mount).or_default().last_change = last_change
            }
            BucketRecord::Unstored(mount, directory, piece) => {
                self.buckets.entry(mount).or_default().directories.entry(directory).or_default().add_piece(piece);
            }
            BucketRecord::Unreadable(mount, directory, reason) => {
                self.buckets.entry(mount).or_default().unreadable.insert(directory, reason);
            }
        }
    }

    /// Whether each entry and each bucket belongs to one of these mounts.
    pub(crate) fn belong_to(&self, mounts: &Mounts) -> bool {
        self.by_mount.keys().chain(self.buckets.keys()).all(|id| mounts.by_id.contains_key(id))
    }
}
