//! Random commands. After each one, the invariants hold, two replicas are equal, and a simple model predicts what is
//! visible.

use super::*;
use citius_wire::{JobKind, TtlAction, units};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use std::collections::{BTreeMap, BTreeSet};

/// A step with small numbers. Their meaning depends on the state, so that many steps are valid commands.
#[derive(Clone, Debug)]
enum Step {
    Create {
        client: u8,
        path: usize,
        write_type: usize,
        overwrite: bool,
        replaces: bool,
        old_key: Option<u8>,
    },
    /// Closes a file, perhaps only after another one.
    Complete(u8, u64, Option<u8>),
    Abort(u8, bool),
    Stage(u8),
    Intend(u8, u64),
    Publish(u8),
    Fail(u8),
    Clean,
    Persist(usize),
    /// Begins an attempt to persist a file, or continues it.
    Attempt(u8, u8),
    /// Gives a file of the backlog another name because of a conflict.
    Conflict(u8),
    /// Makes a mkdir, a delete or a rename in the log alone. The last number chooses the stored versions.
    Edit(u8, usize, usize, usize),
    Flush(u8),
    Forget(usize),
    Discard(usize),
    /// Renames an existing file, with `must_store` or without. The last number chooses the version at the target.
    RenameFile(u8, usize, bool, usize),
    Delete(usize, bool),
    Rename(usize, usize, bool),
    Mkdir(usize, bool),
    Finish(u8, u8),
    Register(u64, u64),
    Gone(u64, u64),
    Mount(usize),
    Unmount(usize),
    SetOptions(usize),
    Chmod(usize),
    Lineage(u8, usize, usize),
    Pin(usize, bool),
    Quota(usize, Option<u64>),
    /// Submits a job, sets a TTL, or continues a task.
    Job(usize, u8),
    /// Repeats an earlier command.
    Again(u8),
    Wait(u64),
    /// Replaces the second replica with its snapshot.
    Restart,
}

const PATHS: [&str; 14] = [
    "/",
    "/a",
    "/a/f",
    "/a/g",
    "/a/d",
    "/a/d/f",
    "/a/d/g",
    "/b",
    "/b/f",
    "/data",
    "/data/f",
    "/data/d/f",
    "/data/d",
    "/c",
];

/// The versions that a proposer may find in an under-store: nothing, a file, or a folder's link.
const VERSIONS: [Option<&[u8]>; 4] = [None, None, Some(b"v0"), Some(b"")];

fn any_step() -> impl Strategy<Value = Step> {
    let path = || 0..PATHS.len();
    prop_oneof![
        16 => (0_u8..2, path(), 0..WriteType::ALL.len(), any::<bool>(), prop::bool::weighted(0.2), prop::option::weighted(0.05, any::<u8>()))
            .prop_map(|(client, path, write_type, overwrite, replaces, old_key)| Step::Create {
                client, path, write_type, overwrite, replaces, old_key
            }),
        10 => (any::<u8>(), 0_u64..4, prop::option::weighted(0.1, any::<u8>()))
            .prop_map(|(file, blocks, after)| Step::Complete(file, blocks, after)),
        2 => (any::<u8>(), any::<bool>()).prop_map(|(file, expired)| Step::Abort(file, expired)),
        5 => any::<u8>().prop_map(Step::Stage),
        5 => (any::<u8>(), 1_u64..4).prop_map(|(file, worker)| Step::Intend(file, worker)),
        5 => any::<u8>().prop_map(Step::Publish),
        1 => any::<u8>().prop_map(Step::Fail),
        1 => Just(Step::Clean),
        2 => path().prop_map(Step::Persist),
        1 => any::<u8>().prop_map(Step::Conflict),
        8 => (0_u8..4, path(), path(), 0..VERSIONS.len()).prop_map(|(kind, one, other, seen)| Step::Edit(kind, one, other, seen)),
        6 => any::<u8>().prop_map(Step::Flush),
        2 => path().prop_map(Step::Forget),
        2 => path().prop_map(Step::Discard),
        5 => (any::<u8>(), path(), any::<bool>(), 0..VERSIONS.len())
            .prop_map(|(file, to, must_store, seen)| Step::RenameFile(file, to, must_store, seen)),
        20 => (any::<u8>(), 0_u8..8).prop_map(|(file, step)| Step::Attempt(file, step)),
        4 => (path(), any::<bool>()).prop_map(|(path, recursive)| Step::Delete(path, recursive)),
        5 => (path(), path(), any::<bool>()).prop_map(|(from, to, overwrite)| Step::Rename(from, to, overwrite)),
        2 => (path(), any::<bool>()).prop_map(|(path, parents)| Step::Mkdir(path, parents)),
        12 => (any::<u8>(), 0_u8..6).prop_map(|(intent, result)| Step::Finish(intent, result)),
        3 => (1_u64..4, 1_u64..4).prop_map(|(worker, incarnation)| Step::Register(worker, incarnation)),
        1 => (1_u64..4, 1_u64..4).prop_map(|(worker, incarnation)| Step::Gone(worker, incarnation)),
        1 => path().prop_map(Step::Mount),
        3 => path().prop_map(Step::Unmount),
        1 => path().prop_map(Step::SetOptions),
        3 => path().prop_map(Step::Chmod),
        14 => (any::<u8>(), path(), path()).prop_map(|(number, input, output)| Step::Lineage(number, input, output)),
        2 => (path(), any::<bool>()).prop_map(|(path, is_pinned)| Step::Pin(path, is_pinned)),
        2 => (path(), any::<Option<u64>>()).prop_map(|(path, bytes)| Step::Quota(path, bytes)),
        14 => (path(), 0_u8..14).prop_map(|(path, step)| Step::Job(path, step)),
        3 => any::<u8>().prop_map(Step::Again),
        2 => (0_u64..80_000).prop_map(Step::Wait),
        1 => Just(Step::Restart),
    ]
}

/// Two replicas, and a model: the paths of all visible files.
struct Cluster {
    one: State,
    two: State,
    seen: BTreeMap<String, FileKey>,
    /// The paths that attempts to persist began with.
    targets: BTreeMap<FileKey, NamespacePath>,
    now_ms: u64,
    /// Names of commands, and whether they succeeded.
    coverage: BTreeSet<(&'static str, bool)>,
    past: Vec<Command>,
    minted: u32,
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self {
            one: State::new(),
            two: State::new(),
            seen: BTreeMap::new(),
            targets: BTreeMap::new(),
            now_ms: 1_000_000,
            coverage: BTreeSet::new(),
            past: Vec::new(),
            minted: 0,
        };
        for change in [init(), mount_add("/data"), recognize(ROOT), recognize(DATA), register(1, 1), register(2, 1)] {
            cluster.apply(&Command { caller: None, change });
        }
        cluster
    }

    /// An existing file, or a key that does not exist.
    fn pick(&self, number: u8) -> (FileKey, Option<ClientId>) {
        let files: Vec<WrittenFile> = self.one.files.iter().collect();
        let file = (!files.is_empty()).then(|| files[usize::from(number) % files.len()]);
        file.map_or((key(0xff), None), |file| (file.key, self.one.tree().write_of(file).map(|write| write.client)))
    }

    fn mount_at(&self, at: &str) -> MountId {
        self.one.tree().mount_of(&path(at)).unwrap().id
    }

    /// The command for a step; `None` for steps that are no command.
    fn command(&mut self, step: &Step) -> Option<Command> {
        let mut client = None;
        let mut of = |(file, writer): (FileKey, Option<ClientId>)| {
            client = writer;
            file
        };
        let change = match *step {
            Step::Create { client: who, path, write_type, overwrite, replaces, old_key } => {
                client = Some([ALICE, BOB][usize::from(who)]);
                let file = old_key.map_or(self.new_key(), |number| self.pick(number).0);
                // The master finds no stored version there, because it does not ask the store.
                let is_in_new_directory = self.one.pending.above(PATHS[path]).is_some();
                Change::Create(Create {
                    mount: self.mount_at(PATHS[path]),
                    overwrite,
                    replaces: (replaces && !is_in_new_directory).then(|| b"v0".to_vec()),
                    ..create(file, PATHS[path], WriteType::ALL[write_type])
                })
            }
            Step::Complete(file, blocks, after) => Change::Complete {
                file: of(self.pick(file)),
                length: blocks * u64::from(BLOCK_BYTES_MIN),
                attributes: None,
                after: after.map(|earlier| self.pick(earlier).0),
            },
            Step::Abort(file, true) => Change::Abort { file: self.pick(file).0, reason: AbortReason::LeaseExpired },
            Step::Abort(file, false) => Change::Abort { file: of(self.pick(file)), reason: AbortReason::Writer },
            Step::Stage(file) => stage(self.pick(file).0),
            Step::Intend(file, worker) => Change::PublishIntent {
                file: self.pick(file).0,
                length: 5,
                record: RECORD.to_vec(),
                publisher: publisher(worker, 1),
                attributes: None,
                is_labelled: false,
            },
            Step::Publish(file) => Change::PublishDone { file: self.pick(file).0, token: vec![file] },
            Step::Fail(file) => Change::PublishFailed { file: self.pick(file).0 },
            Step::Persist(at) => Change::PersistRequest { path: PATHS[at].to_owned() },
            Step::Attempt(file, step) => self.attempt(file, step)?,
            Step::Clean => Change::OrphanedUploadCleaned { file: self.one.orphaned_uploads().next()?.0 },
            Step::Delete(..) | Step::Rename(..) | Step::RenameFile(..) => {
                client = Some(BOB);
                self.name_change(step)?
            }
            Step::Mkdir(..) | Step::Edit(..) | Step::Flush(_) => self.name_change(step)?,
            Step::Conflict(file) => conditions::conflict(self.pick(file).0, "g"),
            Step::Forget(at) => conditions::forget(PATHS[at]),
            Step::Discard(at) => discard::discard(PATHS[at]),
            Step::Finish(number, result) => self.finish(number, result)?,
            Step::Register(worker, incarnation) => register(worker, incarnation),
            Step::Gone(worker, incarnation) => {
                Change::WorkerGone { worker: WorkerId(worker), incarnation: Incarnation(incarnation) }
            }
            Step::Mount(at) => mount_add(PATHS[at]),
            Step::Unmount(at) => Change::MountRemove { path: PATHS[at].to_owned() },
            Step::SetOptions(at) => mount_set(PATHS[at], "x"),
            Step::Lineage(number, input, output) => {
                lineage::any_change(&self.one, number, [PATHS[input], PATHS[output]])
            }
            Step::Chmod(at) => chmod(PATHS[at], 0o600),
            Step::Pin(at, is_pinned) => pin(PATHS[at], is_pinned),
            Step::Quota(at, bytes) => quota(PATHS[at], bytes),
            Step::Job(number, step) => return self.job_command(number, step),
            Step::Again(number) => return self.past.get(usize::from(number) % self.past.len()).cloned(),
            Step::Wait(ms) => {
                self.now_ms += ms;
                return None;
            }
            Step::Restart => {
                let bytes = snapshot_of(&self.two);
                assert!(bytes == snapshot_of(&self.one), "replicas are identical");
                self.two = State::restore(&mut bytes.as_slice()).unwrap();
                return None;
            }
        };
        let serial = Serial(self.past.len() as u64 + 1);
        let caller = client.map(|client| Caller { client, serial });
        Some(Command { caller, change })
    }

    fn new_key(&mut self) -> FileKey {
        self.minted += 1;
        FileKey(u128::from(self.minted).to_le_bytes())
    }

    /// The next command for one of the files in the backlog, if there is any.
    fn attempt(&mut self, number: u8, step: u8) -> Option<Change> {
        let new = self.new_key();
        let backlog = self.one.backlog();
        let (file, entry) = backlog.iter().nth(usize::from(number) % backlog.files().max(1))?;
        let publisher = publisher(1, 1);
        Some(match (entry.attempt.as_ref().map(|attempt| attempt.id), step) {
            (None, _) => Change::PersistBegin { file, attempt: new, publisher },
            (Some(id), 0) => stage(id),
            (Some(id), 1) => Change::PersistFailed { attempt: id, is_lost: false },
            (Some(id), 2) => Change::PublishFailed { file: id },
            (Some(id), 3..=5) => Change::PublishIntent {
                file: id,
                length: 5,
                record: RECORD.to_vec(),
                publisher,
                attributes: None,
                is_labelled: true,
            },
            (Some(id), _) => Change::PublishDone { file: id, token: vec![number] },
        })
    }

    fn name_change(&self, step: &Step) -> Option<Change> {
        let in_its_mount = |mut change| {
            if let Change::IntentBegin { mount, action, .. } = &mut change {
                *mount = self.mount_at(action.paths().next().unwrap());
            }
            change
        };
        Some(in_its_mount(match *step {
            Step::Delete(at, recursive) => delete(PATHS[at], recursive),
            Step::Rename(from, to, overwrite) => rename(PATHS[from], PATHS[to], overwrite),
            Step::Mkdir(at, parents) => mkdir(PATHS[at], parents),
            Step::RenameFile(file, to, must_store, seen) => {
                let from = self.one.tree().path_of(self.one.files.by_key(self.pick(file).0)?);
                let intent = seeing(rename(from.as_str(), PATHS[to], true), None, VERSIONS[seen]);
                if must_store { storing(intent) } else { intent }
            }
            Step::Edit(kind, one, other, seen) => edit(in_its_mount(match kind {
                0 => mkdir(PATHS[one], false),
                1 => seeing(rename(PATHS[one], PATHS[other], true), None, VERSIONS[seen]),
                _ => seeing(delete(PATHS[one], other < 3), VERSIONS[seen], None),
            })),
            Step::Flush(number) => {
                let mut deferred = self.one.pending.deferred_around(&path("/"));
                let (at, _) = deferred.nth(usize::from(number) % self.one.pending.deferred_count().max(1))?;
                pending(PendingChange::Flush(at.into_string()))
            }
            _ => unreachable!("{step:?} changes no name"),
        }))
    }

    fn job_command(&mut self, number: usize, step: u8) -> Option<Command> {
        let new = ClientId(self.new_key().0);
        let tasks: Vec<&Task> = self.one.jobs.active().flat_map(|job| &job.tasks).collect();
        let task = tasks.get(number % tasks.len().max(1));
        let holder = task.and_then(|task| task.attempt).map(|attempt| attempt.client);
        let change = match (step, holder) {
            (0, _) => jobs::submit([JobKind::Load, JobKind::Move][number % 2], PATHS[number]),
            (1 | 2, _) => jobs::ttl(PATHS[number], 0, [TtlAction::Free, TtlAction::Delete][usize::from(step % 2)]),
            (3, _) => JobChange::Expire.into(),
            (4, _) => JobChange::Cancel(task?.id.job).into(),
            (_, None) => JobChange::Claim(task?.id, WorkerId(u64::from(step % 3) + 1)).into(),
            (5, Some(client)) => JobChange::Release(task?.id, client).into(),
            (6..=8, _) => jobs::split(task?.id),
            _ => jobs::finish(task?.id, (step > 11).then_some("no answer")),
        };
        let serial = Serial(self.past.len() as u64 + 1);
        Some(Command { caller: Some(Caller { client: holder.unwrap_or(new), serial }), change })
    }

    /// Ends one of the intents, if there is any.
    fn finish(&self, number: u8, result: u8) -> Option<Change> {
        let intents: Vec<IntentId> = self.one.intents.iter().map(|intent| intent.id).collect();
        let intent = *intents.get(usize::from(number) % intents.len().max(1))?;
        let result = match result {
            0 => Err(Failure::new(Status::NotFound, "nothing is there")),
            1 => Err(Failure::new(Status::Unavailable, "nobody answers")),
            // The master does not ask the store before the uploads are done.
            _ if self.one.intents.get(intent)?.upload.is_awaited() => return None,
            _ => Ok(()),
        };
        Some(Change::IntentDone { intent, result })
    }

    /// The rename that this attempt carries out, if it uploads its file under a new name.
    fn rename_by_upload(&self, attempt: FileKey) -> Option<Action> {
        let (file, _) = self.one.backlog().attempt(attempt)?;
        let rename = self.one.in_flight().rename_awaiting(self.one.files.by_key(file)?)?;
        (rename.upload == Upload::ToTarget).then(|| rename.action.clone())
    }

    fn apply(&mut self, command: &Command) {
        let command = Command::decode(&command.encode()).unwrap();
        let before = snapshot_without_sessions(&self.one);
        let renamed = match &command.change {
            Change::IntentDone { intent, .. } => self.one.intents.get(*intent).map(|intent| intent.action.clone()),
            Change::PublishDone { file, .. } => self.rename_by_upload(*file),
            _ => None,
        };
        let mut writers: BTreeMap<FileKey, String> =
            self.one.files.iter().map(|file| (file.key, self.one.tree().path_of(file).as_str().to_owned())).collect();
        for (file, attempt) in self.one.backlog().attempts() {
            let path = writers[&file].clone();
            let (target, _) = self.one.in_flight().destination_of(self.one.files.by_key(file).unwrap());
            assert_eq!(*self.targets.entry(attempt.id).or_insert(target.clone()), target, "a rename ends an attempt");
            writers.insert(attempt.id, path);
        }
        let is_again = command.caller.is_some_and(|caller| self.one.sessions.answer(caller) != Ok(None));

        let result = self.one.apply(&command, self.now_ms);
        assert_eq!(self.two.apply(&command, self.now_ms), result, "replicas give the same answer");
        self.one.validate();
        self.two.validate();
        match &result {
            Ok(applied) if !is_again => {
                self.model(&command.change, applied, renamed.as_ref(), &writers);
            }
            _ => assert!(
                snapshot_without_sessions(&self.one) == before,
                "a refusal or a repeated answer changes nothing"
            ),
        }
        self.coverage.insert((name_of(&command.change), result.is_ok()));
        self.compare();
        self.past.push(command);
    }

    /// Applies a successful change to the model.
    fn model(
        &mut self,
        change: &Change,
        applied: &Applied,
        finished: Option<&Action>,
        writers: &BTreeMap<FileKey, String>,
    ) {
        match change {
            Change::Complete { file, .. } => {
                self.seen.insert(writers[file].clone(), *file);
            }
            Change::PublishDone { file, .. } => {
                if let Some(path) = writers.get(file) {
                    self.seen.remove(path);
                }
                if let Some(Action::Rename { to, .. }) = finished {
                    self.seen.remove(to);
                }
            }
            Change::Pending(change) => match &**change {
                PendingChange::RecordConflict { file, name } => {
                    self.seen.remove(&writers[file]);
                    self.seen.insert(path(&writers[file]).parent().unwrap().join(name).unwrap().into_string(), *file);
                }
                PendingChange::Edit(_, action, _) => self.model_action(action),
                PendingChange::Discard(top) => self.seen.retain(|text, _| !path(text).is_under(&path(top))),
                _ => {}
            },
            Change::Lineage(_) => {
                for (path, lost) in self.seen.clone() {
                    if let Some(WriteOutcome::Recomputed(new)) = self.one.write_outcomes.get(lost) {
                        self.seen.retain(|_, file| *file != new);
                        self.seen.insert(path, new);
                    }
                }
            }
            Change::IntentDone { result: Ok(()), .. } => {
                finished.into_iter().for_each(|action| self.model_action(action))
            }
            _ => {}
        }
        for effect in &applied.effects {
            if let Effect::Forget { file, .. } | Effect::Rekey { from: file, .. } = effect {
                assert!(self.one.files.by_key(*file).is_none(), "blocks are dropped only together with their file");
            }
        }
    }

    fn model_action(&mut self, action: &Action) {
        if let Action::Delete { path: deleted, .. } = action {
            self.seen.retain(|text, _| !path(text).is_under(&path(deleted)));
        }
        if let Action::Rename { from, to, .. } = action {
            self.seen.remove(to);
            let moved: Vec<_> = self.seen.extract_if(.., |text, _| path(text).is_under(&path(from))).collect();
            self.seen.extend(moved.into_iter().map(|(text, file)| (format!("{to}{}", &text[from.len()..]), file)));
        }
    }

    /// Compares the visible files with the model, path by path and directory by directory. The deferred changes are
    /// taken from the state: `store_model` checks those.
    fn compare(&self) {
        let mounts: Vec<(NamespacePath, MountId)> =
            self.one.mounts.iter().map(|mount| (mount.path.clone(), mount.id)).collect();
        let deferred: BTreeMap<NamespacePath, &Pending> = self.one.pending.deferred_around(&path("/")).collect();
        let expected = |at: &NamespacePath| {
            let is_below_file = self.seen.keys().any(|file| file != at.as_str() && at.is_under(&path(file)));
            let is_above = |other: &NamespacePath| other != at && other.is_under(at);
            if is_below_file {
                Seen::Hidden
            } else if let Some((_, id)) = mounts.iter().find(|(mount, _)| mount == at) {
                Seen::Mount(*id)
            } else if let Some(file) = self.seen.get(at.as_str()) {
                Seen::File(*file)
            } else if self.seen.keys().any(|file| is_above(&path(file)))
                || mounts.iter().any(|(mount, _)| is_above(mount))
                || deferred.get(at).is_some_and(|change| change.wanted == Wanted::Directory)
            {
                Seen::Implied
            } else if deferred.keys().any(|changed| at.is_under(changed)) {
                Seen::Hidden
            } else {
                Seen::None
            }
        };
        let mut all: BTreeSet<NamespacePath> = PATHS.iter().map(|text| path(text)).collect();
        all.extend(self.seen.keys().map(|text| path(text)).chain(deferred.keys().cloned()));
        let parents: Vec<NamespacePath> = all.iter().filter_map(NamespacePath::parent).collect();
        all.extend(parents);
        for at in &all {
            let resolution = self.one.tree().resolve(at).unwrap();
            assert_eq!(seen(resolution.overlay), expected(at), "{at}");
            let mount =
                mounts.iter().filter(|(mount, _)| at.is_under(mount)).max_by_key(|(mount, _)| mount.as_str().len());
            assert_eq!(Some(resolution.mount.id), mount.map(|(_, id)| *id), "{at}");
            assert_eq!(Some(resolution.store_path), at.relative_to(&resolution.mount.path));
            if !matches!(expected(at), Seen::Hidden | Seen::File(_)) {
                let listed: Vec<(String, Seen)> =
                    self.one.tree().children(at, "").map(|(name, overlay)| (name.to_owned(), seen(overlay))).collect();
                let names = all.iter().filter(|child| child.parent().as_ref() == Some(at));
                let known: Vec<(String, Seen)> = names
                    .filter(|child| expected(child) != Seen::Hidden || deferred.contains_key(child))
                    .map(|child| (child.name().unwrap().to_owned(), expected(child)))
                    .filter(|(_, seen)| *seen != Seen::None)
                    .collect();
                assert_eq!(listed, known, "children of {at}");
            }
        }
        assert_eq!(self.seen.len(), self.one.files.iter().filter(|file| file.is_complete()).count());
        for file in self.one.files.iter().filter(|file| file.is_complete()) {
            let ring = self.one.workers.ring_of(file.epoch).unwrap();
            let is_owner_gone = |index| {
                let owner = &ring.members[ring.owner(file.place, index).unwrap().member];
                !self.one.workers.is_live(WorkerIncarnation { worker: owner.worker, incarnation: owner.incarnation })
            };
            let blocks = units::block_count(file.length, file.block_bytes) as u32;
            assert_eq!(
                self.one.copies().is_lost(file),
                file.write_type == WriteType::MustCache && (0..blocks).any(is_owner_gone)
            );
        }
    }
}

fn name_of(change: &Change) -> &'static str {
    match change {
        Change::Init { .. } => "Init",
        Change::Pending(change) => match **change {
            PendingChange::Edit(..) => "Edit",
            PendingChange::Flush(_) => "Flush",
            PendingChange::Forget(_) => "Forget",
            PendingChange::Discard(_) => "Discard",
            PendingChange::RecordConflict { .. } | PendingChange::SetConflict(..) => "Conflict",
        },
        Change::WriteLease(_) => "WriteLease",
        Change::Catalog(_) => "Catalog",
        Change::Encryption(_) => "Encryption",
        Change::MountAdd { .. } => "MountAdd",
        Change::MountRemove { .. } => "MountRemove",
        Change::MountSet { .. } => "MountSet",
        Change::SetAttributes { .. } => "SetAttributes",
        Change::SetPinned { .. } => "SetPinned",
        Change::Lineage(_) => "Lineage",
        Change::SetTimeOfDay { .. } => "SetTimeOfDay",
        Change::SetLogFormat(_) => "SetLogFormat",
        Change::Bucket(..) => "Bucket",
        Change::Exchange(_) => "Exchange",
        Change::SetQuota { .. } => "SetQuota",
        Change::SetExtendedAttribute { .. } => "SetExtendedAttribute",
        Change::Identify(_) => "Identify",
        Change::Access(_) => "Access",
        Change::Object(_) => "Object",
        Change::SetLocks(_) => "SetLocks",
        Change::Job(change) if matches!(**change, JobChange::Finish(..)) => "TaskFinish",
        Change::Job(_) => "Job",
        Change::Register { .. } => "Register",
        Change::WorkerGone { .. } => "WorkerGone",
        Change::Workers(_) => "Workers",
        Change::Create(_) => "Create",
        Change::Complete { .. } => "Complete",
        Change::Abort { .. } => "Abort",
        Change::StageStarted { .. } => "StageStarted",
        Change::PublishIntent { .. } => "PublishIntent",
        Change::SetOnFile(_) => "SetOnFile",
        Change::PublishDone { .. } => "PublishDone",
        Change::PublishFailed { .. } => "PublishFailed",
        Change::PersistRequest { .. } => "PersistRequest",
        Change::PersistBegin { .. } => "PersistBegin",
        Change::PersistFailed { .. } => "PersistFailed",
        Change::OrphanedUploadCleaned { .. } => "OrphanedUploadCleaned",
        Change::IntentBegin { action: Action::Mkdir { .. }, .. } => "Mkdir",
        Change::IntentBegin { action: Action::Link { .. }, .. } => "Link",
        Change::IntentBegin { action: Action::Delete { .. }, .. } => "Delete",
        Change::IntentBegin { action: Action::Rename { .. }, .. } => "Rename",
        Change::IntentDone { .. } => "IntentDone",
        Change::FinishRecovery | Change::ForgetOutdated { .. } => "Recovery",
    }
}

fn run(steps: &[Step]) -> Cluster {
    let mut cluster = Cluster::new();
    for step in steps {
        if let Some(command) = cluster.command(step) {
            cluster.apply(&command);
        }
    }
    assert!(snapshot_of(&cluster.one) == snapshot_of(&cluster.two), "replicas are identical");
    cluster
}

const CASES: u32 = if option_env!("CITIUS_FULL_SIZE").is_some() { 128 } else { 32 };

proptest! {
    #![proptest_config(ProptestConfig::with_cases(CASES))]
    #[test]
    fn invariants_replicas_and_model_hold(steps in prop::collection::vec(any_step(), 1..150)) {
        run(&steps);
    }
}

/// The test above proves nothing about commands that never succeed in it, so this one checks that each of them does.
#[test]
fn random_commands_reach_every_change() {
    let mut runner = TestRunner::deterministic();
    let strategy = prop::collection::vec(any_step(), 150);
    let mut coverage = BTreeSet::new();
    for _ in 0..32 {
        let steps = strategy.new_tree(&mut runner).unwrap().current();
        coverage.extend(run(&steps).coverage);
    }
    for name in [
        "MountAdd",
        "MountRemove",
        "MountSet",
        "SetAttributes",
        "SetPinned",
        "Job",
        "Lineage",
        "SetQuota",
        "Create",
        "Complete",
        "Abort",
        "StageStarted",
        "PublishIntent",
        "PublishDone",
        "PersistBegin",
        "Mkdir",
        "Delete",
        "Rename",
        "Edit",
        "Flush",
        "Discard",
    ] {
        assert!(coverage.contains(&(name, true)) && coverage.contains(&(name, false)), "{name}: {coverage:?}");
    }
    for name in [
        "Register",
        "WorkerGone",
        "PublishFailed",
        "OrphanedUploadCleaned",
        "IntentDone",
        "PersistRequest",
        "Conflict",
        "Forget",
        "TaskFinish",
        "PersistFailed",
    ] {
        assert!(coverage.contains(&(name, true)), "{name}: {coverage:?}");
    }
}
