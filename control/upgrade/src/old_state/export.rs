//! Writes the state as a snapshot of version 12, the format of Citius 0.2.0, which every later release reads.
//!
//! The types here are those whose layout has changed since version 8. Locks, leases, reserved names and the answers of
//! sessions are left out: they belong to clients of 0.1.0, which cannot connect any more.

use super::State;
use super::backlog::BacklogEntry;
use super::catalogs::CatalogRecord;
use super::command::{self, Caller, PriorVersions};
use super::conditions::PersistCondition;
use super::deferred::Lack;
use super::entries::{BucketRecord, EntryRecord, StoredEntry};
use super::exchanges::Exchange;
use super::file_table::{FileSlot, Particulars};
use super::files::{self, AbortReason, OrphanedUpload, Phase, WrittenFile};
use super::intents::{self, Claim, IntentId};
use super::jobs::{self, Job, JobTotals};
use super::lineage::Record;
use super::namespace::Links;
use super::objects;
use super::recovery::Recovery;
use super::snapshot::{HAS_TABLE, MAGIC, MountRecord, Scalars};
use super::users::UserRecord;
use super::workers::Worker;
use citius_wire::{
    AccessKey, Account, Attributes, ClientId, Epoch, FileKey, Layout, LineageId, MountId, Part, Place, Ring, StableId,
    Upload, WorkerId, WriteTerms, WriteType, append_archive,
};
use rkyv::{Archive, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

const VERSION: u32 = 12;
/// The format of the log in 0.2.0.
const LOG_FORMAT: u32 = 8;
/// The most items in a section.
const ITEMS_MAX: usize = 1024;
/// A section that is larger is halved, so it stays far below the limit of readers.
const SECTION_BYTES: usize = 4 << 20;

#[derive(Archive, Serialize)]
#[repr(u8)]
enum Section {
    Scalars(Scalars) = 0,
    Mounts(Vec<MountRecord>) = 1,
    Workers(Vec<Worker>) = 2,
    Rings(Vec<Ring>) = 3,
    OrphanedUploads(Vec<(FileKey, OrphanedUpload)>) = 6,
    WriteOutcomes(Vec<(FileKey, WriteOutcome)>) = 7,
    Intents(Vec<Intent>) = 8,
    End = 10,
    Generations(Vec<(MountId, u64)>) = 11,
    Backlog(Vec<(FileKey, BacklogEntry)>) = 15,
    Tree(TreeSection) = 16,
    Jobs(Vec<JobRecord>) = 17,
    LastLineage(LineageId) = 18,
    Lineage(Vec<Record>) = 19,
    TimeOfDayOffset(i64) = 22,
    Recovery(Box<Recovery>) = 23,
    Draining(Vec<WorkerId>) = 24,
    LastStableId(StableId) = 27,
    Objects(Vec<ObjectRecord>) = 29,
    Users(Vec<UserRecord>) = 30,
    Entries(Vec<EntryRecord>) = 33,
    LogFormat(u32) = 34,
    Buckets(Vec<BucketRecord>) = 35,
    Exchanges(Vec<Exchange>) = 36,
    Catalogs(Vec<CatalogRecord>) = 40,
    Pending(Vec<(String, Pending)>) = 41,
}

const _: () = assert!(size_of::<ArchivedSection>() == 46, "a reader finds the root by its size");

#[derive(Archive, Serialize, Clone)]
enum WriteOutcome {
    /// The flag says whether the object has a label that guards it. 0.1.0 wrote no labels.
    Persisted(FileKey, bool),
    Aborted(AbortReason),
    Recomputed(FileKey),
}

#[derive(Archive, Serialize, Clone)]
struct Intent {
    id: IntentId,
    caller: Option<Caller>,
    mount: MountId,
    action: Action,
    store_path: String,
    store_path_to: String,
    moves_overlay_file: bool,
    /// Always 0: the intent waits for no upload.
    upload: u8,
    versions: PriorVersions,
    began_ms: u64,
}

#[derive(Archive, Serialize, Clone)]
enum Action {
    Mkdir { path: String, parents: bool, attributes: Option<Box<Attributes>> },
    Delete { path: String, recursive: bool },
    Rename { from: String, to: String, overwrite: bool },
    Link { from: String, to: String },
}

#[derive(Archive, Serialize, Clone)]
enum JobRecord {
    Totals(JobTotals),
    Job(Box<Job>),
    Fenced(ClientId, u64),
}

#[derive(Archive, Serialize, Clone)]
#[repr(u8)]
enum ObjectRecord {
    Terms(String, WriteTerms) = 1,
    Upload(String, Upload) = 2,
    Part(String, Part) = 3,
    Key(AccessKey) = 4,
}

#[derive(Archive, Serialize, Clone)]
struct Pending {
    stored: Stored,
    attributes: Option<Box<StoredEntry>>,
    own_mode: Option<u16>,
    wanted: Wanted,
    since_ms: u64,
}

#[derive(Archive, Serialize, Clone)]
enum Stored {
    Nothing,
    Directory,
    File(Vec<u8>),
}

#[derive(Archive, Serialize, Clone)]
enum Wanted {
    Nothing,
    Directory,
    File,
}

#[derive(Archive, Serialize, Default)]
struct TreeSection {
    nodes: Vec<TreeNode>,
    names: String,
    profiles: Vec<Profile>,
    rare_links: Vec<RareLinks>,
}

#[derive(Archive, Serialize)]
struct TreeNode {
    depth: u16,
    name_bytes: u8,
    file: Option<(u16, Particulars)>,
    has_rare_links: bool,
}

#[derive(Archive, Serialize, PartialEq)]
struct Profile {
    mount: MountId,
    epoch: Epoch,
    block_bytes: u32,
    is_async: bool,
    account: Account,
}

#[derive(Archive, Serialize)]
struct RareLinks {
    writer: Option<Box<FileRecord>>,
    mount: Option<MountId>,
    claim: Option<Claim>,
}

#[derive(Archive, Serialize)]
struct FileRecord {
    key: FileKey,
    mount: MountId,
    place: Place,
    write_type: WriteType,
    block_bytes: u32,
    length: u64,
    client: ClientId,
    epoch: Epoch,
    modified_ms: u64,
    phase: Phase,
    account: Account,
}

impl State {
    /// Returns the snapshot. No deferred rename may be left, because version 12 has none.
    pub(crate) fn export(&self) -> Vec<u8> {
        assert!(self.next_rename().is_none(), "deferred renames are finished or undone first");
        let mut out = Snapshot([&MAGIC[..], &VERSION.to_le_bytes(), &[0; 4]].concat());
        out.add(&Section::Scalars(Scalars {
            identity: self.identity.as_ref().map(|identity| (identity.cluster, identity.keys.clone())),
            mount_next: self.mounts.next,
            intent_next: self.intents.next,
            view_version: self.view_version,
        }));
        out.add(&Section::TimeOfDayOffset(self.time_of_day_offset_ms));
        out.add(&Section::LogFormat(LOG_FORMAT));
        out.add_all(self.mounts().map(MountRecord::of), Section::Mounts);
        out.add_all(self.mounts().map(|mount| (mount.id, mount.generation)), Section::Generations);
        out.add_all(self.catalogs.records(), Section::Catalogs);
        out.add_all(self.workers.iter().cloned(), Section::Workers);
        out.add_all(self.workers.draining(), Section::Draining);
        out.add_all(self.workers.rings().map(|(ring, _)| Ring::clone(ring)), Section::Rings);
        self.export_tree(&mut out);
        out.add_all(self.orphaned_uploads.clone().into_iter(), Section::OrphanedUploads);
        out.add_all(self.write_outcomes.iter().map(|(key, outcome)| (key, outcome.into())), Section::WriteOutcomes);
        out.add_all(self.backlog.iter().map(|(key, entry)| (key, entry.clone())), Section::Backlog);
        out.add_all(self.intents.by_id.values().cloned().map(Intent::from), Section::Intents);
        out.add_all(self.intents.exchanges.values().cloned(), Section::Exchanges);
        out.add_all(self.pending().into_iter(), Section::Pending);
        out.add_all(self.jobs.records().filter_map(JobRecord::of), Section::Jobs);
        out.add(&Section::LastLineage(self.lineage.last));
        out.add_all(self.lineage.by_id.clone().into_values().map(Arc::unwrap_or_clone), Section::Lineage);
        if let Some(recovery) = &self.recovery {
            out.add(&Section::Recovery(Box::new(recovery.clone())));
        }
        out.add(&Section::LastStableId(self.entries.last_id()));
        out.add_all(self.entries.freeze().records(), Section::Entries);
        out.add_all(self.entries.bucket_records(), Section::Buckets);
        out.add_all(self.objects.records().filter_map(ObjectRecord::of), Section::Objects);
        out.add_all(self.users.clone().records(), Section::Users);
        out.add(&Section::End);
        out.0
    }

    fn export_tree(&self, out: &mut Snapshot) {
        let mut section = TreeSection::default();
        for (depth, name, Links { file, writer, mount, claim }) in self.namespace.in_order() {
            let file = file.map(|slot| section.add_file(self.files.get(slot)));
            let has_rare_links = writer.is_some() || mount.is_some() || claim.is_some();
            if has_rare_links {
                section.rare_links.push(RareLinks { writer: writer.map(|slot| self.file_record(slot)), mount, claim });
            }
            section.names.push_str(name);
            section.nodes.push(TreeNode { depth: depth as u16, name_bytes: name.len() as u8, file, has_rare_links });
            // The record of a write can have a megabyte.
            if section.nodes.len() == ITEMS_MAX || writer.is_some() {
                out.add(&Section::Tree(std::mem::take(&mut section)));
            }
        }
        out.add(&Section::Tree(section));
    }

    fn file_record(&self, slot: FileSlot) -> Box<FileRecord> {
        let WrittenFile { key, mount, place, write_type, block_bytes, length, epoch, modified_ms, account, .. } =
            self.files.get(slot);
        let (client, phase) = (self.files.write(slot).client, self.files.write(slot).phase.clone());
        let record = FileRecord {
            key,
            mount,
            place,
            write_type,
            block_bytes,
            length,
            client,
            epoch,
            modified_ms,
            phase,
            account,
        };
        Box::new(record)
    }

    /// Joins the deferred changes and the versions that files replace into one table.
    fn pending(&self) -> BTreeMap<String, Pending> {
        let mut table = BTreeMap::new();
        for (path, deferred) in self.deferred.below("/") {
            let (stored, wanted) = match &deferred.lack {
                Lack::Directory => (Stored::Nothing, Wanted::Directory),
                Lack::RemovalOfFile(token) => (Stored::File(token.clone()), Wanted::Nothing),
                Lack::RemovalOfDirectory => (Stored::Directory, Wanted::Nothing),
            };
            table.insert(
                path,
                Pending { stored, attributes: None, own_mode: None, wanted, since_ms: deferred.since_ms },
            );
        }
        let of_files = self.conditions.iter().filter_map(|(key, condition)| match condition {
            PersistCondition::Version(token) => Some((self.files.by_key(*key)?, &token[..])),
            // Without a token, a stored file counts as another program's, and both are kept.
            PersistCondition::Absent | PersistCondition::Any => None,
        });
        let of_writes = self
            .being_written()
            .filter_map(|file| Some((file, self.files.write(self.files.find(file.key)?).replaces.as_deref()?)));
        for (file, token) in of_files.chain(of_writes) {
            let path = self.path_of(file);
            // The path has one set of rights, which protects the stored version too.
            let attributes = self.entries.stored_at(file.mount, self.store_path(file.mount, &path));
            let attributes = attributes.map(|entry| Box::new(StoredEntry { extended: Vec::new(), ..entry }));
            let stored = Stored::File(token.to_vec());
            let since_ms = self.backlog.get(file.key).map_or(0, |entry| entry.since_ms);
            let pending = Pending { stored, attributes, own_mode: None, wanted: Wanted::File, since_ms };
            table.entry(path.into_string()).or_insert(pending);
        }
        table
    }
}

struct Snapshot(Vec<u8>);

impl Snapshot {
    fn add(&mut self, section: &Section) {
        let mut archive = Vec::new();
        let flag = if append_archive(section, &mut archive) == Layout::WithTable { HAS_TABLE } else { 0 };
        self.0.extend((archive.len() as u32 | flag).to_le_bytes());
        self.0.extend(archive);
    }

    fn add_all<T: Clone>(&mut self, items: impl Iterator<Item = T>, section: fn(Vec<T>) -> Section) {
        let mut items = items.peekable();
        while items.peek().is_some() {
            self.add_halving(&Vec::from_iter(items.by_ref().take(ITEMS_MAX)), section);
        }
    }

    fn add_halving<T: Clone>(&mut self, items: &[T], section: fn(Vec<T>) -> Section) {
        let start = self.0.len();
        self.add(&section(items.to_vec()));
        if self.0.len() - start > SECTION_BYTES && items.len() > 1 {
            self.0.truncate(start);
            items.chunks(items.len().div_ceil(2)).for_each(|half| self.add_halving(half, section));
        }
    }
}

impl TreeSection {
    fn add_file(&mut self, file: WrittenFile) -> (u16, Particulars) {
        let WrittenFile { mount, epoch, block_bytes, account, .. } = file;
        let is_async = file.write_type == WriteType::AsyncThrough;
        let profile = Profile { mount, epoch, block_bytes, is_async, account };
        if self.profiles.last() != Some(&profile) {
            self.profiles.push(profile);
        }
        (self.profiles.len() as u16 - 1, file.split().1)
    }
}

impl From<files::WriteOutcome> for WriteOutcome {
    fn from(old: files::WriteOutcome) -> Self {
        match old {
            files::WriteOutcome::Persisted(key) => Self::Persisted(key, false),
            files::WriteOutcome::Aborted(reason) => Self::Aborted(reason),
            files::WriteOutcome::Recomputed(key) => Self::Recomputed(key),
        }
    }
}

impl From<intents::Intent> for Intent {
    fn from(old: intents::Intent) -> Self {
        let intents::Intent { id, mount, store_path, store_path_to, moves_overlay_file, versions, began_ms, .. } = old;
        let action = match old.action {
            command::Action::Mkdir { path, parents, attributes } => Action::Mkdir { path, parents, attributes },
            command::Action::Delete { path, recursive } => Action::Delete { path, recursive },
            command::Action::Rename { from, to, overwrite } => Action::Rename { from, to, overwrite },
            command::Action::Link { from, to } => Action::Link { from, to },
        };
        let (caller, upload) = (None, 0);
        Self { id, caller, mount, action, store_path, store_path_to, moves_overlay_file, upload, versions, began_ms }
    }
}

impl JobRecord {
    fn of(old: jobs::JobRecord) -> Option<Self> {
        match old {
            jobs::JobRecord::Totals(totals) => Some(Self::Totals(totals)),
            jobs::JobRecord::Job(job) => Some(Self::Job(job)),
            jobs::JobRecord::Fenced(client, since_ms) => Some(Self::Fenced(client, since_ms)),
            jobs::JobRecord::Ttl(..) => None,
        }
    }
}

impl ObjectRecord {
    fn of(old: objects::ObjectRecord) -> Option<Self> {
        match old {
            objects::ObjectRecord::Terms(key, terms) => Some(Self::Terms(key, terms)),
            objects::ObjectRecord::Upload(key, upload) => Some(Self::Upload(key, upload)),
            objects::ObjectRecord::Part(key, part) => Some(Self::Part(key, part)),
            objects::ObjectRecord::Key(key) => Some(Self::Key(key)),
            objects::ObjectRecord::Properties(..) => None,
        }
    }
}
