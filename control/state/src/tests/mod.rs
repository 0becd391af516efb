//! Tests of the replicated state: single rules, and all invariants under random commands.

#![allow(clippy::unwrap_used)]

mod attributes;
mod backlog;
mod cache_rules;
mod catalogs;
mod cluster;
mod conditions;
mod copies;
mod deferred;
mod discard;
mod edge;
mod encryption;
mod erasures;
mod hard_links;
mod jobs;
mod learned;
mod lineage;
mod locks;
mod names;
mod objects;
mod random;
mod recovery;
mod reference_model;
mod renames;
mod reservations;
mod scratch;
mod sessions;
mod snapshot;
mod stable_ids;
mod store_model;
mod stored;
mod terms;
mod users;
mod write;
mod write_leases;

use super::*;
use citius_wire::{
    Attributes, ClientId, ClusterId, Epoch, Incarnation, MacKey, Member, MountId, NamespacePath, Place, Serial,
    WorkerId, WriteType, units::BLOCK_BYTES_MIN,
};

const ALICE: ClientId = ClientId([0xa1; 16]);
const BOB: ClientId = ClientId([0xb0; 16]);
/// The mount at `/`.
const ROOT: MountId = MountId(1);
/// The mount at `/data`.
const DATA: MountId = MountId(2);
/// The real modification time of paths whose attributes are set.
const CONTENT_MS: u64 = 500_000;
const RECORD: &[u8] = b"upload 7";

fn path(text: &str) -> NamespacePath {
    NamespacePath::parse(text).unwrap()
}

fn key(number: u8) -> FileKey {
    FileKey([number; 16])
}

fn publisher(worker: u64, incarnation: u64) -> WorkerIncarnation {
    WorkerIncarnation { worker: WorkerId(worker), incarnation: Incarnation(incarnation) }
}

fn member(worker: u64, incarnation: u64) -> Member {
    Member {
        worker: WorkerId(worker),
        incarnation: Incarnation(incarnation),
        data_address: format!("127.0.0.1:{}", 7000 + worker),
        socket_path: String::new(),
        host: "host".to_owned(),
        shards: 2,
        weight: 1 << 30,
        disk_weight: 0,
        zone: String::new(),
    }
}

fn register(worker: u64, incarnation: u64) -> Change {
    Change::Register { member: member(worker, incarnation), backing: "small".to_owned(), memory_bytes: 1 << 30 }
}

fn spec(uri: &str) -> MountSpec {
    let secret = ("aws_secret_access_key".to_owned(), "hunter2".into());
    MountSpec { uri: uri.to_owned(), options: MountOptions(vec![secret]), read_only: false, sync_interval_ms: 0 }
}

fn init() -> Change {
    Change::Init { cluster: ClusterId([0xc1; 16]), keys: vec![MacKey([7; 32])], root: spec("file:///data/root") }
}

fn mount_add(path: &str) -> Change {
    Change::MountAdd { path: path.to_owned(), spec: spec("s3://bucket"), permissions: None }
}

fn mount_set(path: &str, region: &str) -> Change {
    let options = MountOptions(vec![("aws_region".to_owned(), region.into())]);
    Change::MountSet { path: path.to_owned(), options, read_only: None, sync_interval_ms: None }
}

fn mount_of(path: &str) -> MountId {
    if path.starts_with("/data") { DATA } else { ROOT }
}

fn set_attributes(path: &str, attributes: Attributes) -> Change {
    let mount = mount_of(path);
    let attributes = Box::new(attributes);
    Change::SetAttributes { path: path.to_owned(), mount, attributes, content_modified_ms: CONTENT_MS }
}

fn chmod(path: &str, mode: u32) -> Change {
    set_attributes(path, Attributes { mode: Some(mode), ..Attributes::default() })
}

fn pin(path: &str, is_pinned: bool) -> Change {
    Change::SetPinned { path: path.to_owned(), is_pinned }
}

fn quota(path: &str, quota_bytes: Option<u64>) -> Change {
    Change::SetQuota { path: path.to_owned(), quota_bytes }
}

fn create(file: FileKey, path: &str, write_type: WriteType) -> Create {
    let mount = mount_of(path);
    Create {
        path: path.to_owned(),
        mount,
        place: Place::of_path(mount, path),
        file,
        write_type,
        block_bytes: BLOCK_BYTES_MIN,
        overwrite: false,
        replaces: None,
        replaced_mode: None,
        epoch: None,
        holder: None,
        terms: None,
    }
}

fn overwrite(file: FileKey, path: &str, write_type: WriteType, replaces: Option<&[u8]>) -> Create {
    Create { overwrite: true, replaces: replaces.map(<[u8]>::to_vec), ..create(file, path, write_type) }
}

fn stage(file: FileKey) -> Change {
    Change::StageStarted { file, record: RECORD.to_vec(), publisher: Some(publisher(1, 1)) }
}

fn intend(file: FileKey) -> Change {
    Change::PublishIntent {
        file,
        length: 5,
        record: RECORD.to_vec(),
        publisher: publisher(1, 1),
        attributes: None,
        is_labelled: false,
    }
}

fn delete(path: &str, recursive: bool) -> Change {
    begin(Action::Delete { path: path.to_owned(), recursive })
}

fn rename(from: &str, to: &str, overwrite: bool) -> Change {
    begin(Action::Rename { from: from.to_owned(), to: to.to_owned(), overwrite })
}

fn mkdir(path: &str, parents: bool) -> Change {
    begin(Action::Mkdir { path: path.to_owned(), parents, attributes: None })
}

fn begin(action: Action) -> Change {
    let mount = mount_of(action.paths().next().unwrap());
    Change::IntentBegin { mount, action, versions: PriorVersions::default(), must_store: false }
}

/// The same `IntentBegin` from a proposer that has found these versions in the under-store.
fn seeing(intent: Change, source: Option<&[u8]>, target: Option<&[u8]>) -> Change {
    let Change::IntentBegin { mount, action, must_store, .. } = intent else { panic!("{intent:?}") };
    let versions = PriorVersions { source: source.map(Vec::from), target: target.map(Vec::from) };
    Change::IntentBegin { mount, action, versions, must_store }
}

/// The same `IntentBegin` from a caller that waits until a renamed file is stored.
fn storing(intent: Change) -> Change {
    let Change::IntentBegin { mount, action, versions, .. } = intent else { panic!("{intent:?}") };
    Change::IntentBegin { mount, action, versions, must_store: true }
}

/// The change of an `IntentBegin` as an edit, which the log makes alone.
fn edit(intent: Change) -> Change {
    let Change::IntentBegin { mount, action, versions, .. } = intent else { panic!("{intent:?}") };
    pending(PendingChange::Edit(mount, action, versions))
}

fn pending(change: PendingChange) -> Change {
    Change::Pending(Box::new(change))
}

fn recognize(bucket: MountId) -> Change {
    Change::Bucket(bucket, Box::new(BucketChange::Recognize))
}

/// A snapshot of the state without its sessions. A refused command must not change it.
fn snapshot_without_sessions(state: &State) -> Vec<u8> {
    let mut copy = State::restore(&mut snapshot_of(state).as_slice()).unwrap();
    copy.sessions = Sessions::default();
    snapshot_of(&copy)
}

fn snapshot_of(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    state.snapshot(&mut bytes).unwrap();
    bytes
}

/// A state that is validated after each command, with a clock and a counter for serials.
struct Fixture {
    state: State,
    now_ms: u64,
    serial: u64,
}

impl Fixture {
    /// A cluster with mounts at `/` and `/data`, and worker 1.
    fn new() -> Self {
        let mut fixture = Self { state: State::new(), now_ms: 1_000_000, serial: 0 };
        for change in [init(), mount_add("/data"), register(1, 1)] {
            fixture.done(change);
        }
        fixture
    }

    /// The same with a bucket at `/data`, in which changes can be deferred.
    fn with_bucket() -> Self {
        let mut fixture = Self::new();
        fixture.done(recognize(DATA));
        fixture
    }

    /// Applies a change as a new operation of a client.
    fn by(&mut self, client: ClientId, change: Change) -> Result<Applied, Failure> {
        self.serial += 1;
        self.apply(Some(Caller { client, serial: Serial(self.serial) }), change)
    }

    fn apply(&mut self, caller: Option<Caller>, change: Change) -> Result<Applied, Failure> {
        let before = snapshot_without_sessions(&self.state);
        let result = self.state.apply(&Command { caller, change }, self.now_ms);
        self.state.validate();
        if result.is_err() {
            assert!(snapshot_without_sessions(&self.state) == before, "a refusal changes nothing");
        }
        result
    }

    /// Replaces the state by its snapshot.
    fn restart(&mut self) {
        self.state = State::restore(&mut &snapshot_of(&self.state)[..]).unwrap();
    }

    /// Applies a change as Alice. It must succeed. Returns its effects.
    #[track_caller]
    fn done(&mut self, change: Change) -> Vec<Effect> {
        self.by(ALICE, change).unwrap().effects
    }

    /// Applies a change as Alice. It must be refused. Returns the status.
    #[track_caller]
    fn refused(&mut self, change: Change) -> Status {
        let failure = self.by(ALICE, change).unwrap_err();
        assert!(failure.message.len() > 20, "{failure}: the message must say what, why, and what to do");
        failure.status
    }

    /// Begins an intent as Alice.
    #[track_caller]
    fn begun(&mut self, change: Change) -> (IntentId, Vec<Effect>) {
        let applied = self.by(ALICE, change).unwrap();
        let Reply::Intent(id) = applied.reply else { panic!("{applied:?}") };
        (id, applied.effects)
    }

    fn finish(&mut self, intent: IntentId, result: Result<(), Failure>) -> Vec<Effect> {
        self.apply(None, Change::IntentDone { intent, result }).unwrap().effects
    }

    /// Creates a complete must-cache file of one block.
    fn file(&mut self, file: FileKey, path: &str) {
        self.done(Change::Create(create(file, path, WriteType::MustCache)));
        self.done(Change::Complete { file, length: 5, attributes: None, after: None });
    }

    /// Creates a file of the backlog, over the stored version `replaces`.
    fn pending(&mut self, file: FileKey, at: &str, replaces: Option<&[u8]>) {
        self.done(Change::Create(overwrite(file, at, WriteType::AsyncThrough, replaces)));
        self.done(Change::Complete { file, length: 5, attributes: None, after: None });
    }

    /// Uploads a file of the backlog, which becomes the version `token`.
    #[track_caller]
    fn upload(&mut self, file: FileKey, attempt: FileKey, token: &[u8]) {
        self.done(Change::PersistBegin { file, attempt, publisher: publisher(1, 1) });
        self.done(intend(attempt));
        self.done(Change::PublishDone { file: attempt, token: token.to_vec() });
    }

    /// The stored version that the upload of a file may replace.
    fn replaces(&self, file: FileKey) -> Option<&[u8]> {
        self.state.in_flight().destination_of(self.state.files.by_key(file).unwrap()).1
    }

    fn can_persist(&self, file: FileKey) -> bool {
        self.state.can_persist(self.state.files.by_key(file).unwrap())
    }

    /// The visible state of a path.
    fn seen(&self, text: &str) -> Seen {
        seen(self.state.tree().resolve(&path(text)).unwrap().overlay)
    }

    fn listed(&self, dir: &str, after: &str) -> Vec<(&str, Seen)> {
        self.state.tree().children(&path(dir), after).map(|(name, overlay)| (name, seen(overlay))).collect()
    }
}

/// A comparable form of an overlay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Seen {
    None,
    Hidden,
    Implied,
    Mount(MountId),
    File(FileKey),
}

fn seen(overlay: Overlay<'_>) -> Seen {
    match overlay {
        Overlay::None => Seen::None,
        Overlay::Hidden => Seen::Hidden,
        Overlay::Implied => Seen::Implied,
        Overlay::Mount(mount) => Seen::Mount(mount.id),
        Overlay::File(file) => Seen::File(file.key),
    }
}

/// The files whose blocks must be dropped, and those of them whose writes were aborted, with the reasons.
fn dropped_and_aborted(effects: &[Effect], fixture: &Fixture) -> (Vec<FileKey>, Vec<(FileKey, AbortReason)>) {
    let mut forgotten = Vec::new();
    let mut aborted = Vec::new();
    for effect in effects {
        let Effect::Forget { file, .. } = *effect else { continue };
        forgotten.push(file);
        if let Some(crate::WriteOutcome::Aborted(reason)) = fixture.state.write_outcomes.get(file) {
            aborted.push((file, reason));
        }
    }
    (forgotten, aborted)
}
