//! The binary form of the state.

use super::backlog::BacklogEntry;
use super::catalogs::{CatalogRecord, Catalogs};
use super::command::{MountOptions, PriorVersions};
use super::conditions::PersistCondition;
use super::deferred::{Deferred, DeferredTable};
use super::entries::{AttributeEntry, BucketRecord, Details, EntryLoader, EntryRecord, Field, Rule};
use super::exchanges::Exchange;
use super::files::{OrphanedUpload, WriteOutcome};
use super::intents::{Intent, IntentId, Intents};
use super::jobs::JobRecord;
use super::lineage::Record;
use super::locks::{HeldLocks, LockKey, LockTable};
use super::mounts::{Mount, Mounts};
use super::moves::{Source, Sources};
use super::objects::{ObjectRecord, Objects};
use super::recovery::Recovery;
use super::reservations::{KeptName, Reservations};
use super::sessions::{Answer, Session};
use super::tree_snapshot::{FileLoader, NameLoader, TreeSection};
use super::users::{UserRecord, Users};
use super::workers::{Worker, Workers};
use super::write_leases::{WriteLease, WriteLeases};
use super::{Identity, State};
use citius_wire::{
    ClientId, ClusterId, FileKey, Layout, LineageId, MacKey, MountId, NamespacePath, Ring, Serial, StableId, WorkerId,
    read_archive,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, Read};

pub(super) const MAGIC: [u8; 8] = *b"CITIUSST";
const VERSION: u32 = 8;
const VERSION_MIN: u32 = 7;
const HEADER_BYTES: usize = 16;

const SECTION_BYTES_MAX: u32 = 64 << 20;
pub(super) const HAS_TABLE: u32 = 1 << 31;

#[derive(Archive, Serialize, Deserialize)]
enum Section {
    Scalars(Scalars),
    Mounts(Vec<MountRecord>),
    Workers(Vec<Worker>),
    Rings(Vec<Ring>),
    Unused4,
    Unused5,
    OrphanedUploads(Vec<(FileKey, OrphanedUpload)>),
    WriteOutcomes(Vec<(FileKey, WriteOutcome)>),
    Intents(Vec<Intent>),
    Sessions(Vec<SessionRecord>),
    End,
    Generations(Vec<(MountId, u64)>),
    IntentsBegun(Vec<(IntentId, u64, PriorVersions)>),
    Attributes(Vec<(MountId, String, AttributeEntry)>),
    Rules(Vec<(MountId, String, Rule)>),
    Backlog(Vec<(FileKey, BacklogEntry)>),
    Tree(TreeSection),
    Jobs(Vec<JobRecord>),
    LastLineage(LineageId),
    Lineage(Vec<Record>),
    Conditions(Vec<(FileKey, PersistCondition)>),
    Conflicts(Vec<(String, String)>),
    TimeOfDayOffset(i64),
    Recovery(Box<Recovery>),
    Draining(Vec<WorkerId>),
    AttributeDetails(Vec<(MountId, String, Details)>),
    Locks(Vec<(LockKey, HeldLocks)>),
    LastStableId(StableId),
    StableIds(Vec<(String, StableId)>),
    Objects(Vec<ObjectRecord>),
    Users(Vec<UserRecord>),
    ReservingWrites(Vec<(FileKey, ClientId)>),
    KeptNames(Vec<(String, KeptName)>),
    Entries(Vec<EntryRecord>),
    LogFormat(u32),
    Buckets(Vec<BucketRecord>),
    Exchanges(Vec<Exchange>),
    Deferred(Vec<(String, Deferred)>),
    WriteLeases(Vec<(String, WriteLease)>),
    Sources(Vec<(FileKey, Source)>),
    Catalogs(Vec<CatalogRecord>),
}

#[derive(Archive, Serialize, Deserialize)]
pub(super) struct Scalars {
    pub(super) identity: Option<(ClusterId, Vec<MacKey>)>,
    pub(super) mount_next: MountId,
    pub(super) intent_next: IntentId,
    pub(super) view_version: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone)]
pub(super) struct MountRecord {
    id: MountId,
    path: String,
    uri: String,
    options: MountOptions,
    read_only: bool,
    sync_interval_ms: i64,
}

#[derive(Archive, Serialize, Deserialize)]
struct SessionRecord {
    client: ClientId,
    floor: Serial,
    answers: Vec<(Serial, Answer)>,
}

impl State {
    pub(crate) fn restore(from: &mut dyn Read) -> io::Result<Self> {
        let mut header = [0; HEADER_BYTES];
        from.read_exact(&mut header)?;
        if header[..8] != MAGIC {
            return Err(invalid("its magic number is wrong"));
        }
        let version = u32::from_le_bytes([header[8], header[9], header[10], header[11]]);
        if !(VERSION_MIN..=VERSION).contains(&version) {
            let text = format!("its snapshot has version {version}, which Citius 0.1.0 did not read");
            return Err(io::Error::new(io::ErrorKind::Unsupported, text));
        }
        let mut contents = Contents::default();
        while contents.take(read_section(from)?)? {}
        if from.read(&mut [0])? != 0 {
            return Err(invalid("bytes follow its end"));
        }
        contents.build()
    }
}

#[derive(Default)]
struct Contents {
    scalars: Option<Scalars>,
    time_of_day_offset_ms: i64,
    log_format: Option<u32>,
    mounts: Vec<MountRecord>,
    generations: Vec<(MountId, u64)>,
    workers: Vec<Worker>,
    draining: Vec<WorkerId>,
    rings: Vec<Ring>,
    files: FileLoader,
    names: NameLoader,
    backlog: Vec<(FileKey, BacklogEntry)>,
    conditions: BTreeMap<FileKey, PersistCondition>,
    orphaned_uploads: Vec<(FileKey, OrphanedUpload)>,
    write_outcomes: Vec<(FileKey, WriteOutcome)>,
    intents: Vec<Intent>,
    exchanges: Vec<Exchange>,
    deferred: DeferredTable,
    sources: Sources,
    catalogs: Catalogs,
    write_leases: WriteLeases,
    intents_begun: Vec<(IntentId, u64, PriorVersions)>,
    entries: EntryLoader,
    locks: LockTable,
    reservations: Reservations,
    objects: Objects,
    users: Users,
    jobs: Vec<JobRecord>,
    lineage: super::lineage::Records,
    recovery: Option<Recovery>,
    sessions: Vec<SessionRecord>,
}

impl Contents {
    fn take(&mut self, section: Section) -> io::Result<bool> {
        match section {
            Section::Scalars(scalars) => {
                if self.scalars.replace(scalars).is_some() {
                    return Err(invalid("it has two scalar sections"));
                }
            }
            Section::Mounts(items) => self.mounts.extend(items),
            Section::Generations(items) => self.generations.extend(items),
            Section::Workers(items) => self.workers.extend(items),
            Section::Draining(items) => self.draining.extend(items),
            Section::Rings(items) => self.rings.extend(items),
            Section::Unused4 | Section::Unused5 => return Err(invalid("a section is of no known kind")),
            Section::TimeOfDayOffset(offset_ms) => self.time_of_day_offset_ms = offset_ms,
            Section::Tree(nodes) => {
                self.files.load(&nodes)?;
                self.names.load(&nodes);
            }
            Section::Backlog(items) => self.backlog.extend(items),
            Section::Conditions(items) => self.conditions.extend(items),
            Section::OrphanedUploads(items) => self.orphaned_uploads.extend(items),
            Section::WriteOutcomes(items) => self.write_outcomes.extend(items),
            Section::Intents(items) => self.intents.extend(items),
            Section::Exchanges(items) => self.exchanges.extend(items),
            Section::WriteLeases(items) => {
                items.into_iter().for_each(|(top, lease)| self.write_leases.insert(top, lease))
            }
            Section::Sources(items) => items.into_iter().for_each(|(file, source)| self.sources.insert(file, source)),
            Section::Catalogs(items) => items.iter().for_each(|(id, key, value)| self.catalogs.add(*id, key, value)),
            Section::Deferred(items) => {
                for (path, change) in items {
                    let path = NamespacePath::parse(&path).map_err(|_| invalid("a deferred change has no path"))?;
                    self.deferred.insert(path.as_str(), change);
                }
            }
            Section::IntentsBegun(items) => self.intents_begun.extend(items),
            Section::LastStableId(id) => self.entries.set_last_id(id),
            Section::Entries(items) => items.into_iter().for_each(|record| self.entries.load(record)),
            Section::LogFormat(format) => self.log_format = Some(format),
            Section::Buckets(items) => items.into_iter().for_each(|record| self.entries.load_bucket(record)),
            Section::Attributes(items) => self.take_fields(items, Field::Attributes),
            Section::AttributeDetails(items) => self.take_fields(items, Field::Details),
            Section::Rules(items) => self.take_fields(items, Field::Rule),
            Section::StableIds(items) => {
                items.into_iter().for_each(|(place, id)| self.entries.load_field_by_place(place, Field::Id(id.into())));
            }
            Section::Conflicts(items) => {
                for (path, name) in items {
                    self.entries.load_field_by_path(path, Field::Conflict(name.into()));
                }
            }
            Section::Objects(items) => {
                items.into_iter().for_each(|record| self.objects.restore(record, &mut self.entries))
            }
            Section::Users(items) => items.into_iter().for_each(|record| self.users.restore(record)),
            Section::Locks(items) => self.locks.0.extend(items),
            Section::ReservingWrites(items) => self.reservations.writes.extend(items),
            Section::KeptNames(items) => self.reservations.kept.extend(items),
            Section::Jobs(items) => self.jobs.extend(items),
            Section::Sessions(items) => self.sessions.extend(items),
            Section::LastLineage(id) => self.lineage.last = id,
            Section::Lineage(items) => items.into_iter().for_each(|record| self.lineage.insert(record)),
            Section::Recovery(recovery) => self.recovery = Some(*recovery),
            Section::End => return Ok(false),
        }
        Ok(true)
    }

    fn take_fields<T>(&mut self, items: Vec<(MountId, String, T)>, field: fn(Box<T>) -> Field) {
        items.into_iter().for_each(|(mount, path, item)| self.entries.load_field(mount, &path, field(item.into())));
    }

    fn build(mut self) -> io::Result<State> {
        let mut state = State::new();
        let scalars = self.scalars.ok_or_else(|| invalid("its scalar section is missing"))?;
        state.identity = scalars.identity.map(|(cluster, keys)| Identity { cluster, keys });
        state.view_version = scalars.view_version;
        state.time_of_day_offset_ms = self.time_of_day_offset_ms;
        state.log_format = self.log_format.unwrap_or(state.log_format);
        state.lineage = self.lineage;
        state.conditions = self.conditions;
        state.reservations = self.reservations;
        state.locks = self.locks;
        state.deferred = self.deferred;
        state.sources = self.sources;
        state.catalogs = self.catalogs;
        state.write_leases = self.write_leases;
        state.objects = self.objects;
        (state.recovery, state.users) = (self.recovery, self.users);
        let mounts = self.mounts.into_iter().map(MountRecord::into_mount);
        state.mounts = Mounts {
            next: scalars.mount_next,
            by_id: mounts
                .map(|mount| mount.map(|mount| (mount.id, mount)))
                .collect::<Option<_>>()
                .ok_or_else(|| invalid("a mount has an invalid path"))?,
        };
        for (id, generation) in self.generations {
            let mount = state.mounts.by_id.get_mut(&id).ok_or_else(|| invalid("a generation belongs to no mount"))?;
            mount.generation = generation;
        }
        state.workers =
            Workers::restore(self.workers, self.draining, self.rings).ok_or_else(|| invalid("it has no ring"))?;
        state.intents = Intents {
            next: scalars.intent_next,
            by_id: self.intents.into_iter().map(|intent| (intent.id, intent)).collect(),
            exchanges: self.exchanges.into_iter().map(|exchange| (exchange.id, exchange)).collect(),
        };
        for (id, began_ms, versions) in self.intents_begun {
            let intent = state.intents.by_id.get_mut(&id).ok_or_else(|| invalid("the begin of an unknown intent"))?;
            (intent.began_ms, intent.versions) = (began_ms, versions);
        }
        state.orphaned_uploads = self.orphaned_uploads.into_iter().collect();
        for (key, outcome) in self.write_outcomes {
            if state.write_outcomes.get(key).is_some() {
                return Err(invalid("a write ended twice"));
            }
            state.write_outcomes.record(key, outcome);
        }
        self.jobs.into_iter().for_each(|record| state.restore_job_record(record, &mut self.entries));
        state.entries = self.entries.finish(&state.mounts).ok_or_else(|| invalid("an entry belongs to no mount"))?;
        self.files.finish(&mut state)?;
        state.namespace = self.names.finish()?;
        for (key, entry) in self.backlog {
            let file = state.files.by_key(key).filter(|file| file.is_complete());
            state.backlog.insert(file.ok_or_else(|| invalid("the backlog holds an unknown file"))?, entry);
        }
        restore_sessions(&mut state, self.sessions)?;
        state.objects.charges = state.charges_of_uploads();
        Ok(state)
    }
}

fn restore_sessions(state: &mut State, records: Vec<SessionRecord>) -> io::Result<()> {
    let mut sessions: Vec<(ClientId, Session)> = Vec::new();
    for record in records {
        match sessions.last_mut() {
            Some((client, session)) if *client == record.client => session.answers.extend(record.answers),
            _ => sessions.push((record.client, Session { answers: record.answers.into(), floor: record.floor })),
        }
    }
    for (client, session) in sessions {
        if !state.sessions.restore(client, session) {
            return Err(invalid("a client's answers are not in order"));
        }
    }
    Ok(())
}

impl MountRecord {
    pub(super) fn of(mount: &Mount) -> Self {
        Self {
            id: mount.id,
            path: mount.path.as_str().to_owned(),
            uri: mount.uri.clone(),
            options: mount.options.clone(),
            read_only: mount.read_only,
            sync_interval_ms: mount.sync_interval_ms,
        }
    }

    fn into_mount(self) -> Option<Mount> {
        Some(Mount {
            id: self.id,
            path: NamespacePath::parse(&self.path).ok()?,
            uri: self.uri,
            options: self.options,
            read_only: self.read_only,
            sync_interval_ms: self.sync_interval_ms,
            generation: 0,
        })
    }
}

fn read_section(from: &mut dyn Read) -> io::Result<Section> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let flagged = u32::from_le_bytes(length);
    let layout = if flagged & HAS_TABLE == 0 { Layout::Plain } else { Layout::WithTable };
    let length = flagged & !HAS_TABLE;
    if length > SECTION_BYTES_MAX {
        return Err(invalid("a section is too long"));
    }
    let mut archive = vec![0; length as usize];
    from.read_exact(&mut archive)?;
    read_archive(&archive, layout).ok_or_else(|| invalid("a section cannot be decoded"))
}

pub(super) fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the snapshot of the state is damaged: {why}"))
}
