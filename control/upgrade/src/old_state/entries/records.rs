//! The snapshot encoding of per-path metadata.

use super::stored::Bucket;
use super::{AttributeEntry, Details, Entries, Entry, PropertyEntry, Rule, Stamp, TtlEntry, Unstored};
use crate::old_state::cow::CowMap;
use crate::old_state::mounts::Mounts;
use citius_wire::{MountId, NamespacePath, StableId};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Archive, Serialize, Deserialize, Clone)]
pub(crate) enum Field {
    Id(Box<StableId>),
    Attributes(Box<AttributeEntry>),
    Details(Box<Details>),
    Properties(Box<PropertyEntry>),
    Rule(Box<Rule>),
    Ttl(Box<TtlEntry>),
    Conflict(Box<str>),
    Stamp(Box<Stamp>),
    ModeOnFile,
}

const UNSTORED_NAMES_MAX: usize = 4096;

#[derive(Archive, Serialize, Deserialize, Clone)]
pub(crate) enum BucketRecord {
    Bucket(MountId, u64),
    Unstored(MountId, String, Unstored),
}

#[derive(Archive, Serialize, Deserialize, Clone)]
pub(crate) struct EntryRecord {
    mount: MountId,
    path: String,
    fields: Vec<Field>,
}

impl EntryRecord {
    fn of(mount: MountId, path: String, entry: Entry) -> Self {
        let Entry { id, mut attributes, stamp, properties, rule, ttl, conflict } = entry;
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
            is_mode_on_file.then_some(Field::ModeOnFile),
        ];
        Self { mount, path, fields: fields.into_iter().flatten().collect() }
    }
}

impl Entry {
    fn set(&mut self, field: Field) {
        match field {
            Field::Id(id) => self.id = Some(*id),
            Field::Attributes(mut attributes) => {
                attributes.details = self.attributes.take().map(|earlier| earlier.details).unwrap_or_default();
                self.attributes = Some(attributes);
            }
            Field::Details(details) => self.attributes.get_or_insert_default().details = *details,
            Field::Properties(properties) => self.properties = Some(properties),
            Field::Rule(rule) => self.rule = Some(rule),
            Field::Ttl(ttl) => self.ttl = Some(ttl),
            Field::Conflict(name) => self.conflict = Some(name),
            Field::Stamp(stamp) => self.stamp = Some(stamp),
            Field::ModeOnFile => self.attributes.iter_mut().for_each(|attributes| attributes.is_mode_on_file = true),
        }
    }
}

pub(crate) struct FrozenEntries(BTreeMap<MountId, CowMap<Entry>>);

impl FrozenEntries {
    pub(crate) fn records(&self) -> impl Iterator<Item = EntryRecord> {
        self.0.iter().flat_map(|(mount, entries)| {
            entries.iter().map(|(path, entry)| EntryRecord::of(*mount, path.clone(), entry.clone()))
        })
    }
}

impl Entries {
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
            core::iter::once(BucketRecord::Bucket(*mount, bucket.last_change)).chain(unstored)
        })
    }

    pub(crate) fn last_id(&self) -> StableId {
        self.last_id
    }
}

#[derive(Default)]
pub(crate) struct EntryLoader {
    entries: Entries,
    buckets: BTreeMap<MountId, Bucket>,
    by_path: Vec<(String, Field)>,
    by_place: Vec<(String, Field)>,
    awaiting_details: Vec<(MountId, String, Field)>,
}

impl EntryLoader {
    pub(crate) fn set_last_id(&mut self, id: StableId) {
        self.entries.last_id = id;
    }

    pub(crate) fn load(&mut self, EntryRecord { mount, path, fields }: EntryRecord) {
        self.entries.change(mount, &path, |entry| fields.into_iter().for_each(|field| entry.set(field)));
    }

    pub(crate) fn load_bucket(&mut self, record: BucketRecord) {
        match record {
            BucketRecord::Bucket(mount, last_change) => {
                self.buckets.entry(mount).or_default().last_change = last_change
            }
            BucketRecord::Unstored(mount, directory, piece) => {
                self.buckets.entry(mount).or_default().directories.entry(directory).or_default().add_piece(piece);
            }
        }
    }

    pub(crate) fn load_field(&mut self, mount: MountId, path: &str, field: Field) {
        if matches!(&field, Field::Attributes(attributes) if attributes.is_empty()) {
            return self.awaiting_details.push((mount, path.to_owned(), field));
        }
        self.entries.change(mount, path, |entry| entry.set(field));
    }

    pub(crate) fn load_field_by_path(&mut self, path: String, field: Field) {
        self.by_path.push((path, field));
    }

    pub(crate) fn load_field_by_place(&mut self, place: String, field: Field) {
        self.by_place.push((place, field));
    }

    pub(crate) fn finish(mut self, mounts: &Mounts) -> Option<Entries> {
        for (mount, path, field) in core::mem::take(&mut self.awaiting_details) {
            self.entries.change(mount, &path, |entry| entry.set(field));
        }
        for (place, field) in core::mem::take(&mut self.by_place) {
            let (mount, path) = place.split_once('/')?;
            // Old snapshots still have stable ids of removed mounts, which are skipped.
            if let Some(mount) = mounts.by_id.get(&MountId(mount.parse().ok()?)) {
                self.load_field(mount.id, path, field);
            }
        }
        for (path, field) in core::mem::take(&mut self.by_path) {
            // An entry is skipped if a rename has made its path too long.
            let Ok(path) = NamespacePath::parse(&path) else { continue };
            let places = mounts.by_id.values().filter_map(|mount| Some((mount.id, path.relative_to(&mount.path)?)));
            let (mount, store_path) = places.min_by_key(|(_, store_path)| store_path.len())?;
            self.load_field(mount, store_path, field);
        }
        let has_mounts =
            self.entries.by_mount.keys().chain(self.buckets.keys()).all(|id| mounts.by_id.contains_key(id));
        self.entries.buckets = self.buckets;
        has_mounts.then_some(self.entries)
    }
}
