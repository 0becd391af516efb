//! A small master: it turns operations into commands and queries of the real state, over an empty under-store.

use std::io;
use std::sync::Arc;

use citius_raft::{Machine, Position, Raft, SnapshotWriter};
use citius_state::{
    Action, Answer, Caller, Change, Command, Create, IntentId, MountOptions, MountSpec, Overlay, PriorVersions, Reply,
    State,
};
use citius_wire::units::BLOCK_BYTES_MIN;
use citius_wire::{
    ClusterId, Failure, FileKey, Incarnation, MacKey, Member, MountId, NamespacePath, Place, Serial, Status, WorkerId,
    WriteType,
};

use crate::cluster::Cluster;
use crate::executor::{event, fail};
use crate::model::{FileId, Listing, Operation, Outcome, PATHS};
use crate::{Bug, Violation};

const ROOT: MountId = MountId(1);

pub(crate) type Log = Raft<CheckedState>;

/// The real state. Each step is compared with the same step of all other masters.
pub(crate) struct CheckedState {
    pub(crate) state: State,
    cluster: Arc<Cluster>,
    host: usize,
}

/// A step of the state.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AppliedCommand {
    at: Position,
    command: Command,
    answer: Answer,
}

impl CheckedState {
    pub(crate) fn new(cluster: Arc<Cluster>, host: usize) -> CheckedState {
        CheckedState { state: State::new(), cluster, host }
    }
}

impl Machine for CheckedState {
    type Reply = Answer;

    fn apply(&mut self, at: Position, command: &[u8]) -> io::Result<Answer> {
        let mut command = Command::decode(command).map_err(|failure| io::Error::other(failure.message))?;
        if let Some(caller) = &mut command.caller
            && self.cluster.bug == Some(Bug::DroppedDeduplication)
        {
            caller.serial = Serial(at.index << 32 | u64::from(at.slot));
        }
        let is_retry = command.caller.is_some_and(|caller| matches!(self.state.answer(caller), Ok(Some(_))));
        let answer = self.state.apply(&command, at.time_ms).map(|applied| applied.reply);
        let step = AppliedCommand { at, command, answer };
        let mut applied = self.cluster.applied.lock();
        if applied
            .range(..(at.index, at.slot))
            .next_back()
            .is_some_and(|(_, previous)| previous.at.time_ms > at.time_ms)
        {
            fail(Violation::Diverged(format!("the time of the log goes back at {at:?}")));
        }
        let first = applied.entry((at.index, at.slot)).or_insert_with(|| {
            event(
                if is_retry { "retry deduplicated" } else { "command applied" },
                format_args!("host {} at {at:?}", self.host),
            );
            self.state.validate();
            step.clone()
        });
        if *first != step {
            fail(Violation::Diverged(format!("host {} applied {step:?} instead of {first:?}", self.host)));
        }
        Ok(step.answer)
    }

    fn snapshot(&self) -> SnapshotWriter {
        let frozen = self.state.freeze();
        Box::new(move |out| frozen?.write_to(out))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let kind = if self.cluster.master(self.host).is_some() { "snapshot installed" } else { "snapshot loaded" };
        event(kind, format_args!("host {}", self.host));
        self.state = State::restore(from)?;
        self.state.validate();
        Ok(())
    }
}

/// Mounts the root and registers a worker.
pub(crate) async fn initialize(log: Log) {
    let root = MountSpec {
        uri: "file:///data".to_owned(),
        options: MountOptions::default(),
        read_only: false,
        sync_interval_ms: 0,
    };
    let member = Member {
        worker: WorkerId(1),
        incarnation: Incarnation(1),
        data_address: "worker:1".to_owned(),
        socket_path: String::new(),
        host: "worker".to_owned(),
        shards: 1,
        weight: 1,
    };
    let changes = [
        Change::Init { cluster: ClusterId([1; 16]), keys: vec![MacKey([2; 32])], root },
        Change::Register { member, backing: String::new(), memory_bytes: 1 },
    ];
    let commands = changes.map(|change| Command { caller: None, change }.encode().into());
    let answers = log.propose_batch(commands.into()).await.expect("the founder leads");
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
}

/// Executes one attempt of an operation. `None` asks the client to try again.
pub(crate) async fn serve(cluster: &Cluster, log: &Log, caller: Caller, operation: Operation) -> Option<Outcome> {
    let log = &log.for_term((*log.leadership().borrow())?);
    let Some(change) = change_of(operation) else { return list(cluster, log).await.map(Outcome::Listed) };
    let result = match propose(log, Some(caller), change).await? {
        Ok(Reply::Intent(intent)) => finish_intent(log, intent).await?,
        answer => answer.map(drop),
    };
    match result {
        Ok(()) => Some(Outcome::Done),
        Err(failure) if failure.status.is_retryable() => {
            // The name may be claimed by an intent of an earlier leader.
            drop(finish_intent(log, log.with_state(|checked| pending_intent(&checked.state))?).await);
            None
        }
        Err(failure) => Some(Outcome::Refused(failure.status)),
    }
}

async fn propose(log: &Log, caller: Option<Caller>, change: Change) -> Option<Answer> {
    log.propose(Command { caller, change }.encode()).await.ok()
}

/// Logs the answer of the under-store, which has no file to rename.
async fn finish_intent(log: &Log, intent: IntentId) -> Option<Result<(), Failure>> {
    let is_missing = log.with_state(|checked| {
        checked
            .state
            .intent(intent)
            .map(|intent| matches!(intent.action, Action::Rename { .. }) && !intent.moves_overlay_file)
    })?;
    let result = if is_missing { Err(Failure::new(Status::NotFound, "no such file")) } else { Ok(()) };
    propose(log, None, Change::IntentDone { intent, result: result.clone() }).await.map(|_| result)
}

fn pending_intent(state: &State) -> Option<IntentId> {
    state.intents().next().map(|intent| intent.id)
}

async fn list(cluster: &Cluster, log: &Log) -> Option<Listing> {
    if cluster.has_broken_clocks {
        // A command that changes nothing proves without a clock that this master leads.
        propose(log, None, Change::OrphanedUploadCleaned { file: key_of(0) }).await?.ok()?;
    } else if cluster.bug != Some(Bug::StaleRead) {
        log.read_lease().ok()?;
    }
    // A real master holds readers back with locks while names change.
    log.with_state(|CheckedState { state, .. }| {
        pending_intent(state).is_none().then(|| PATHS.map(|path| file_at(state, path)))
    })
}

fn file_at(state: &State, path: &str) -> Option<FileId> {
    let path = NamespacePath::parse(path).expect("the paths are valid");
    match state.resolve(&path).expect("the root is mounted").overlay {
        Overlay::File(file) => Some(u128::from_le_bytes(file.key.0) as FileId),
        _ => None,
    }
}

fn key_of(file: FileId) -> FileKey {
    FileKey(u128::from(file).to_le_bytes())
}

/// `None` for a read.
fn change_of(operation: Operation) -> Option<Change> {
    let path = |name: usize| PATHS[name].to_owned();
    let begin = |action| Change::IntentBegin { mount: ROOT, action, versions: PriorVersions::default() };
    Some(match operation {
        Operation::List => return None,
        Operation::Create { name, file, overwrite } => Change::Create(Create {
            path: path(name),
            mount: ROOT,
            place: Place::of_path(ROOT, PATHS[name]),
            file: key_of(file),
            write_type: WriteType::MustCache,
            block_bytes: BLOCK_BYTES_MIN,
            overwrite,
            replaces: None,
            // Longer than all jumps of the clocks together, because the model knows no time.
            lease_ms: u32::MAX,
        }),
        Operation::Complete { file } => Change::Complete { file: key_of(file), length: 1 },
        Operation::Delete { name } => begin(Action::Delete { path: path(name), recursive: false }),
        Operation::Rename { from, to, overwrite } => {
            begin(Action::Rename { from: path(from), to: path(to), overwrite })
        }
    })
}
