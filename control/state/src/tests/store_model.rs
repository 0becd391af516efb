//! Compares the pending changes with a model of their bucket, under random commands.
//!
//! The test plays the master, the workers and the bucket. After each step, the state and the bucket together must show
//! the tree that the clients were told. Each request to the bucket must find the version and the parent directory that
//! it expects. In the end everything is flushed, and the bucket alone must have that tree.

use super::*;
use std::collections::{BTreeMap, BTreeSet};

const PATHS: [&str; 7] = ["/data/a", "/data/b", "/data/c", "/data/a/a", "/data/a/b", "/data/b/a", "/data/a/a/a"];
const SEEDS: u32 = if option_env!("CITIUS_FULL_SIZE").is_some() { 5000 } else { 400 };
const STEPS: usize = 250;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Node {
    Directory,
    /// The content of this write. The bytes of its key are its version token.
    File(FileKey),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Tree(BTreeMap<String, Node>);

impl Tree {
    fn get(&self, at: &str) -> Option<Node> {
        self.0.get(at).copied()
    }

    fn token(&self, at: &str) -> Option<&[u8]> {
        if let Node::File(key) = self.0.get(at)? { Some(&key.0) } else { None }
    }

    fn has_parent(&self, at: &str) -> bool {
        self.get(at.rsplit_once('/').unwrap().0) == Some(Node::Directory)
    }

    fn has_children(&self, at: &str) -> bool {
        self.0.keys().any(|other| other != at && path(other).is_under(&path(at)))
    }

    fn put(&mut self, at: &str, node: Node) {
        assert!(self.has_parent(at) && self.get(at) != Some(Node::Directory), "{at} fits into {self:?}");
        self.0.insert(at.to_owned(), node);
    }

    fn take(&mut self, top: &str) -> Vec<(String, Node)> {
        self.0.extract_if(.., |at, _| path(at).is_under(&path(top))).collect()
    }

    /// Whether POSIX allows an action.
    fn allows(&self, action: &Action) -> bool {
        match action {
            Action::Mkdir { path, .. } => self.has_parent(path) && self.get(path).is_none(),
            Action::Delete { path, recursive } => self.get(path).is_some() && (*recursive || !self.has_children(path)),
            Action::Rename { from, to, .. } => {
                let nodes = (self.get(from), self.get(to));
                self.has_parent(to) && matches!(nodes, (Some(_), None) | (Some(Node::File(_)), Some(Node::File(_))))
            }
            Action::Link { .. } => false,
        }
    }

    fn apply(&mut self, action: &Action) {
        assert!(self.allows(action), "{action:?} fits {self:?}");
        let first = action.paths().next().unwrap();
        let taken = self.take(first);
        match action {
            Action::Mkdir { .. } => self.put(first, Node::Directory),
            Action::Rename { to, .. } => {
                taken.into_iter().for_each(|(at, node)| self.put(&format!("{to}{}", &at[first.len()..]), node))
            }
            _ => {}
        }
    }
}

struct World {
    fixture: Fixture,
    bucket: Tree,
    /// The tree that the clients were told of.
    told: Tree,
    seed: u32,
    draws: u32,
    history: Vec<Change>,
    coverage: BTreeSet<String>,
}

impl Drop for World {
    #[allow(clippy::print_stderr)]
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.history.iter().for_each(|change| eprintln!("{change:?}"));
            eprintln!("seed {}", self.seed);
        }
    }
}

impl World {
    fn new(seed: u32) -> Self {
        let directories = ["/data", "/data/a"].map(|at| (at.to_owned(), Node::Directory));
        let mut bucket = Tree(directories.into());
        bucket.put("/data/a/b", Node::File(key(1)));
        bucket.put("/data/c", Node::File(key(2)));
        let (history, coverage) = Default::default();
        Self { fixture: Fixture::with_bucket(), told: bucket.clone(), bucket, seed, draws: 0, history, coverage }
    }

    fn state(&self) -> &State {
        &self.fixture.state
    }

    fn draw(&mut self, count: usize) -> usize {
        self.draws += 1;
        citius_wire::stable_hash("", [self.seed, self.draws].map(u32::to_le_bytes).as_flattened()) as usize % count
    }

    fn choose<T>(&mut self, mut items: Vec<T>) -> Option<T> {
        (!items.is_empty()).then(|| items.swap_remove(self.draw(items.len())))
    }

    fn new_key(&mut self) -> FileKey {
        self.draws += 1;
        FileKey(u128::from(self.draws).to_le_bytes())
    }

    /// Applies a change. Returns `None` if it is refused.
    fn send(&mut self, change: Change) -> Option<Reply> {
        self.fixture.serial += 1;
        self.history.push(change.clone());
        let caller = Some(Caller { client: ALICE, serial: Serial(self.fixture.serial) });
        let result = self.fixture.state.apply(&Command { caller, change }, self.fixture.now_ms);
        self.state().validate();
        result.inspect_err(|_| drop(self.history.pop())).ok().map(|applied| applied.reply)
    }

    /// The version that the master finds in the bucket. It does not look at a path that the state knows.
    fn seen_token(&self, at: &str) -> Option<&[u8]> {
        if self.fixture.seen(at) == Seen::None { self.bucket.token(at) } else { None }
    }

    fn step(&mut self) -> Option<()> {
        let [one, other] = [(); 2].map(|()| PATHS[self.draw(PATHS.len())]);
        match self.draw(40) {
            0..=2 => self.change_names(mkdir(one, false)),
            3..=5 => self.change_names(delete(one, other == PATHS[0])),
            6..=13 => self.change_names(rename(one, other, true)),
            14..=19 => self.create(one),
            20..=25 => self.continue_write(false),
            26..=31 => self.continue_upload(false),
            32..=35 => self.finish_intent(false),
            36 | 37 => self.begin_flush(),
            38 if other == PATHS[0] => {
                self.fixture.restart();
                Some(())
            }
            38 => self.lose_version(one),
            _ => self.discard(one),
        }
    }

    fn change_names(&mut self, intent: Change) -> Option<()> {
        let Change::IntentBegin { action, .. } = intent else { unreachable!() };
        self.told.allows(&action).then_some(())?;
        let [source, target] = [0, 1].map(|i| self.seen_token(action.paths().nth(i)?).map(Vec::from));
        let versions = PriorVersions { source, target };
        let write_type = WriteType::ALL[self.draw(WriteType::ALL.len())];
        let must_store = matches!(action, Action::Rename { .. }) && write_type.is_persisted_at_close();
        if must_store || !self.state().can_edit(DATA, &action, &versions, !write_type.is_persisted_at_close()) {
            return self.send(Change::IntentBegin { mount: DATA, action, versions, must_store }).map(drop);
        }
        self.send(pending(PendingChange::Edit(DATA, action.clone(), versions)))?;
        self.told.apply(&action);
        self.cover("edit")
    }

    fn create(&mut self, at: &str) -> Option<()> {
        (self.told.has_parent(at) && self.told.get(at) != Some(Node::Directory)).then_some(())?;
        let write_type = [WriteType::MustCache, WriteType::CacheThrough].get(self.draw(5)).copied();
        let create = overwrite(self.new_key(), at, write_type.unwrap_or(WriteType::AsyncThrough), self.seen_token(at));
        self.send(Change::Create(create)).map(drop)
    }

    fn continue_write(&mut self, must_succeed: bool) -> Option<()> {
        let file = self.choose(self.state().files.being_written().collect())?;
        let at = self.state().tree().path_of(file).into_string();
        if !must_succeed && self.draw(8) == 0 {
            let abort = Change::Abort { file: file.key, reason: AbortReason::Writer };
            return self
                .send(if file.is_unsettled() { Change::PublishFailed { file: file.key } } else { abort })
                .map(drop);
        }
        if file.is_unsettled() {
            self.publish(file, file.key);
        } else if file.write_type.is_persisted_at_close() {
            return self.send(intend(file.key)).map(drop);
        } else {
            self.send(Change::Complete { file: file.key, length: 5, attributes: None, after: None })?;
        }
        self.told.put(&at, Node::File(file.key));
        Some(())
    }

    fn continue_upload(&mut self, must_succeed: bool) -> Option<()> {
        let key = self.choose(self.state().backlog().keys_after(None).collect())?;
        let file = self.state().files.by_key(key).unwrap();
        let rename = self.state().in_flight().rename_awaiting(file).cloned();
        let upload = rename.as_ref().map_or(Upload::None, |rename| rename.upload);
        let Some(attempt) = self.state().backlog().get(key).unwrap().attempt.clone() else {
            let attempt = self.new_key();
            return self.send(Change::PersistBegin { file: key, attempt, publisher: publisher(1, 1) }).map(drop);
        };
        if !must_succeed && self.draw(8) == 0 {
            self.send(Change::PersistFailed { attempt: attempt.id, is_lost: false }).unwrap();
            self.send(Change::PublishFailed { file: attempt.id }).unwrap();
            return self.cover(&format!("failed {upload:?}"));
        }
        if !attempt.has_intent {
            return self.send(intend(attempt.id)).map(drop);
        }
        self.publish(file, attempt.id);
        if upload == Upload::ToTarget {
            self.told.apply(&rename.unwrap().action);
        }
        self.cover(&format!("uploaded {upload:?}"))
    }

    fn publish(&mut self, file: WrittenFile, id: FileKey) {
        let (at, replaces) = self.state().in_flight().destination_of(file);
        assert_eq!(replaces, self.bucket.token(at.as_str()), "the condition of the upload to {at}");
        self.bucket.put(at.as_str(), Node::File(file.key));
        self.send(Change::PublishDone { file: id, token: file.key.0.to_vec() }).unwrap();
    }

    fn begin_flush(&mut self) -> Option<()> {
        let (at, stored) = self.choose(self.fixture.deferred())?;
        let expected = match self.bucket.get(&at) {
            None => Stored::Nothing,
            Some(Node::Directory) => Stored::Directory,
            Some(Node::File(key)) => Stored::File(key.0.to_vec()),
        };
        assert_eq!(stored, expected, "{at}");
        self.send(pending(PendingChange::Flush(at)))?;
        self.cover("flush")
    }

    fn finish_intent(&mut self, must_succeed: bool) -> Option<()> {
        let intent = self.choose(self.state().intents.iter().cloned().collect())?;
        let Intent { id, action, upload, .. } = &intent;
        if !must_succeed && self.draw(6) == 0 {
            let attempts = self.state().backlog().attempts().len();
            let refusal = Failure::new(Status::PermissionDenied, "the bucket refuses");
            self.send(Change::IntentDone { intent: *id, result: Err(refusal) })?;
            (self.state().backlog().attempts().len() < attempts).then_some(())?;
            return self.cover(&format!("cancelled {upload:?}"));
        }
        (!upload.is_awaited()).then_some(())?;
        let first = action.paths().next().unwrap();
        if self.state().pending.deferred(first).is_none() {
            assert_eq!(intent.versions.source.as_deref(), self.bucket.token(first), "{intent:?}");
            let target = action.paths().nth(1).and_then(|to| self.bucket.token(to));
            assert_eq!(intent.versions.target.as_deref(), target, "{intent:?}");
            self.told.apply(action);
        }
        match action {
            Action::Rename { .. } if intent.moves_overlay_file => assert_eq!(self.bucket.get(first), None),
            Action::Delete { .. } if intent.moves_overlay_file => drop(self.bucket.take(first)),
            _ => self.bucket.apply(action),
        }
        self.send(Change::IntentDone { intent: *id, result: Ok(()) }).unwrap();
        Some(())
    }

    /// Another program deletes a version that was to be replaced or removed, and the master notices.
    fn lose_version(&mut self, at: &str) -> Option<()> {
        let is_free = !self.state().tree().resolve(&path(at)).unwrap().is_changing;
        (is_free && self.bucket.token(at).is_some() && self.seen_token(at).is_none()).then_some(())?;
        self.send(conditions::forget(at))?;
        self.bucket.take(at);
        self.cover("forget")
    }

    fn discard(&mut self, top: &str) -> Option<()> {
        self.told.has_parent(top).then_some(())?;
        self.send(discard::discard(top))?;
        self.told.take(top);
        self.told.0.extend(self.bucket.clone().take(top));
        self.cover("discard")
    }

    fn cover(&mut self, event: &str) -> Option<()> {
        self.coverage.insert(event.to_owned());
        Some(())
    }

    fn compare(&self) {
        let all = self.told.0.keys().chain(self.bucket.0.keys()).map(String::as_str).chain(PATHS);
        for at in BTreeSet::from_iter(all) {
            let shown = match self.fixture.seen(at) {
                Seen::None => self.bucket.get(at),
                Seen::Hidden => None,
                Seen::Implied | Seen::Mount(_) => Some(Node::Directory),
                Seen::File(key) => Some(Node::File(key)),
            };
            assert_eq!(shown, self.told.get(at), "{at}");
        }
    }

    fn flush_everything(&mut self) {
        for _ in 0..STEPS {
            self.send(Change::PersistRequest { path: "/".to_owned() }).unwrap();
            let state = self.state();
            if state.files.len() + state.pending.deferred_count() + state.intents.iter().count() == 0 {
                return;
            }
            self.continue_write(true);
            self.continue_upload(true);
            self.finish_intent(true);
            self.begin_flush();
            self.compare();
        }
        panic!("pending changes wait for each other");
    }
}

#[test]
fn the_bucket_ends_with_the_tree_that_the_clients_were_told() {
    let mut coverage = BTreeSet::new();
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            world.step();
            world.compare();
        }
        coverage.append(&mut world.coverage);
        world.flush_everything();
        assert_eq!(world.bucket, world.told);
    }
    let uploads = ["uploaded", "failed", "cancelled"].map(|end| [format!("{end} ToSource"), format!("{end} ToTarget")]);
    for event in uploads.as_flattened().iter().map(String::as_str).chain(["edit", "flush", "forget", "discard"]) {
        assert!(coverage.contains(event), "{event}: {coverage:?}");
    }
}
