//! The replicated state of Citius 0.1.0, as far as it takes to load its snapshots and to apply its log.
//!
//! A log also holds the commands that were refused, so only the rules that wrote it give the state that clients have
//! seen. These files are therefore `control/state` of commit 9591e6a1, without its queries, effects and comments, and
//! **their behaviour must never change**. Only `unfinished` and `export` are new.

mod backlog;
mod catalogs;
mod children;
mod cluster;
mod command;
mod conditions;
mod copies;
mod cow;
mod create_many;
mod deferred;
mod entries;
mod exchanges;
mod export;
mod file_table;
mod files;
mod intents;
mod jobs;
mod key_index;
mod lineage;
mod locks;
mod markers;
mod mounts;
mod moves;
mod name_changes;
mod names;
mod namespace;
mod objects;
mod permissions;
mod read;
mod recovery;
mod reservations;
mod sessions;
mod shares;
mod snapshot;
mod tree_snapshot;
mod unfinished;
mod users;
mod workers;
mod write;
mod write_leases;

pub(crate) use backlog::Backlog;
pub(crate) use catalogs::CatalogChange;
pub(crate) use command::{Action, Change, Command, Reply};
pub(crate) use conditions::PersistCondition;
pub(crate) use deferred::DeferredChange;
pub(crate) use entries::{SetOnFile, TTLS_MAX};
pub(crate) use exchanges::ExchangeChange;
pub(crate) use files::{OrphanedUpload, WRITES_MAX, WorkerIncarnation, WriteOutcome, WrittenFile};
pub(crate) use intents::{INTENTS_MAX, IntentId};
pub(crate) use jobs::JOBS_ACTIVE_MAX;
pub(crate) use lineage::LINEAGE_RECORDS_MAX;
pub(crate) use namespace::INODES_MAX;
pub(crate) use read::Overlay;
pub(crate) use recovery::Recovery;
pub(crate) use shares::account_of;
pub(crate) use unfinished::DeferredRename;
pub(crate) use workers::Worker;
pub(crate) use write_leases::WriteLease;

use citius_wire::{ClusterId, Failure, FileKey, MacKey, Status};
use entries::Entries;
use file_table::Files;
use files::WriteOutcomes;
use intents::Intents;
use jobs::Jobs;
use mounts::Mounts;
use name_changes::Begun;
use namespace::Namespace;
use sessions::Sessions;
use std::collections::BTreeMap;
use workers::Workers;

pub(crate) const SHARES_FORMAT: u32 = 4;
pub(crate) const ATTRIBUTES_FORMAT: u32 = 2;

#[derive(Clone)]
struct Identity {
    cluster: ClusterId,
    keys: Vec<MacKey>,
}

pub(crate) struct State {
    identity: Option<Identity>,
    mounts: Mounts,
    catalogs: catalogs::Catalogs,
    workers: Workers,
    namespace: Namespace,
    files: Files,
    backlog: Backlog,
    conditions: BTreeMap<FileKey, PersistCondition>,
    orphaned_uploads: BTreeMap<FileKey, OrphanedUpload>,
    write_outcomes: WriteOutcomes,
    intents: Intents,
    deferred: deferred::DeferredTable,
    sources: moves::Sources,
    write_leases: write_leases::WriteLeases,
    entries: Entries,
    locks: locks::LockTable,
    reservations: reservations::Reservations,
    objects: objects::Objects,
    users: users::Users,
    jobs: Jobs,
    lineage: lineage::Records,
    recovery: Option<Recovery>,
    sessions: Sessions,
    view_version: u64,
    time_of_day_offset_ms: i64,
    log_format: u32,
}

impl Default for State {
    fn default() -> Self {
        Self::new()
    }
}

impl State {
    pub(crate) fn new() -> Self {
        Self {
            identity: None,
            mounts: Mounts::new(),
            catalogs: catalogs::Catalogs::default(),
            workers: Workers::new(),
            namespace: Namespace::new(),
            files: Files::default(),
            backlog: Backlog::default(),
            conditions: BTreeMap::new(),
            orphaned_uploads: BTreeMap::new(),
            write_outcomes: WriteOutcomes::default(),
            intents: Intents::new(),
            deferred: deferred::DeferredTable::default(),
            sources: moves::Sources::default(),
            write_leases: write_leases::WriteLeases::default(),
            entries: Entries::default(),
            locks: locks::LockTable::default(),
            reservations: reservations::Reservations::default(),
            objects: objects::Objects::default(),
            users: users::Users::default(),
            jobs: Jobs::default(),
            lineage: lineage::Records::default(),
            recovery: None,
            sessions: Sessions::new(),
            view_version: 0,
            time_of_day_offset_ms: 0,
            log_format: 1,
        }
    }

    pub(crate) fn time_of_day_ms(&self, time_ms: u64) -> u64 {
        time_ms.saturating_add_signed(self.time_of_day_offset_ms)
    }

    pub(crate) fn apply(&mut self, command: &Command, now_ms: u64) -> Result<Reply, Failure> {
        // `CreateMany` stands for several operations, and records the answer to each of them itself.
        let caller = command.caller.filter(|_| !matches!(command.change, Change::CreateMany(_)));
        let Some(caller) = caller else { return self.change(command, now_ms) };
        if let Some(answer) = self.sessions.answer(caller)? {
            return answer.clone();
        }
        let result = self.change(command, now_ms);
        match &result {
            Ok(reply) => self.sessions.record(caller, Ok(reply.clone())),
            Err(failure) if failure.status.is_retryable() => {}
            Err(failure) => self.sessions.record(caller, Err(failure.clone())),
        }
        result
    }

    fn change(&mut self, command: &Command, now_ms: u64) -> Result<Reply, Failure> {
        if self.identity.is_none() && !matches!(command.change, Change::Init { .. }) {
            return Err(not_initialized());
        }
        self.jobs.check_caller(command.caller)?;
        self.check_not_leased(&command.change, command.caller)?;
        self.paid_by(self.payer_of(command), |state| state.execute(command, now_ms))
    }

    fn execute(&mut self, command: &Command, now_ms: u64) -> Result<Reply, Failure> {
        let reply = match &command.change {
            Change::Init { cluster, keys, root } => self.init(*cluster, keys, root)?,
            Change::MountAdd { path, spec, permissions } => self.mount_add(path, spec, permissions.as_deref())?,
            Change::MountRemove { path } => self.mount_remove(path, now_ms)?,
            Change::MountSet { path, options } => self.mount_set(path, options)?,
            Change::Register { member, backing, memory_bytes } => {
                let member = member.clone();
                let backing = backing.clone();
                let memory_bytes = *memory_bytes;
                self.register(Worker { member, backing, memory_bytes, live: true, changed_ms: now_ms })?
            }
            Change::WorkerGone { worker, incarnation } => {
                self.worker_gone(WorkerIncarnation { worker: *worker, incarnation: *incarnation }, now_ms)
            }
            Change::Create(create) => self.create(create, command.caller, None, now_ms)?,
            Change::CreateReserved { create, holder } => {
                self.create_reserved(create, *holder, command.caller, now_ms)?
            }
            Change::CreateMany(create) => self.create_many(create, command.caller, now_ms)?,
            Change::Renew { file, lease_ms } => self.renew(*file, command.caller, now_ms + u64::from(*lease_ms))?,
            Change::Complete { file, length, attributes } => {
                self.complete(*file, *length, attributes.as_deref(), command.caller, now_ms)?
            }
            Change::Abort { file, reason } => self.abort(*file, *reason, command.caller, now_ms)?,
            Change::StageStarted { file, record, publisher } => self.stage_started(*file, record, *publisher)?,
            Change::PublishIntent { file, length, record, publisher, attributes } => {
                self.publish_intent(*file, *length, record, *publisher, attributes.as_deref())?
            }
            Change::PublishDone { file, token } => self.publish_done(*file, token, now_ms)?,
            Change::PublishFailed { file } => self.publish_failed(*file)?,
            Change::PersistRequest { path } => self.persist_request(path, now_ms)?,
            Change::PersistBegin { file, attempt, publisher } => self.persist_begin(*file, *attempt, *publisher)?,
            Change::PersistFailed { attempt, is_lost } => self.persist_failed(*attempt, *is_lost),
            Change::Condition(change) => self.change_conditions(change)?,
            Change::OrphanedUploadCleaned { file } => {
                self.orphaned_uploads.remove(file);
                Reply::Done
            }
            Change::IntentBegin { mount, action, versions } => {
                let begun = Begun { mount: *mount, caller: command.caller, versions, now_ms };
                self.intent_begin(&begun, action)?
            }
            Change::IntentDone { intent, result } => self.intent_done(*intent, result, now_ms),
            Change::SetAttributes { path, mount, attributes, content_modified_ms } => {
                self.set_attributes(path, *mount, attributes, *content_modified_ms, now_ms)?
            }
            Change::SetExtendedAttribute { mount, change } => self.set_extended_attribute(*mount, change)?,
            Change::Identify(path) => self.identify(path)?,
            Change::Object(change) => self.change_objects(change, command.caller, now_ms)?,
            Change::Access(change) => self.change_access(change, command.caller, now_ms)?,
            Change::SetLocks(change) => self.set_locks(change, now_ms)?,
            Change::SetPinned { path, is_pinned } => self.set_pinned(path, *is_pinned)?,
            Change::SetQuota { path, quota_bytes } => self.set_quota(path, *quota_bytes)?,
            Change::FinishRecovery => self.finish_recovery(),
            Change::ForgetOutdated { file } => self.forget_outdated(*file)?,
            Change::Job(change) => self.change_jobs(change, command.caller, now_ms)?,
            Change::Lineage(change) => self.change_lineage(change, now_ms)?,
            Change::SetTimeOfDay { offset_ms } => {
                self.time_of_day_offset_ms = *offset_ms;
                Reply::Done
            }
            Change::SetLogFormat(format) => {
                self.log_format = self.log_format.max(*format);
                Reply::Done
            }
            Change::Bucket(mount, change) => self.change_bucket(*mount, change, now_ms)?,
            Change::Exchange(change) => self.change_exchange(change, command.caller)?,
            Change::Deferred(change) => self.change_deferred(change, now_ms)?,
            Change::WriteLease(change) => self.change_write_lease(change.0, &change.1)?,
            Change::Catalog(change) => self.change_catalog(change)?,
            Change::SetOnFile(set) => self.note_set_on_file(set),
            Change::Workers(change) => self.change_workers(change, now_ms)?,
        };
        Ok(reply)
    }
}

fn not_initialized() -> Failure {
    Failure::new(Status::Unavailable, "the cluster is being set up: try again in a moment")
}
