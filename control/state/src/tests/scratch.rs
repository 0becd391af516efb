//! Tests scratch directories, which have no under-store: which files are evicted, when their blocks are dropped, and
//! what survives a change of leader.

use super::*;
use citius_wire::{Claim, HoldId, SCRATCH_URI};

const KV: MountId = MountId(3);
const PAGE: u64 = 4096;

/// A cluster with a scratch directory at `/kv`. The file with the key `key(7)` is named `/kv/7`.
struct Scratch {
    log: Fixture,
    files: ScratchState,
}

fn size(pages: u64) -> MountOptions {
    MountOptions(vec![("size".to_owned(), (pages * PAGE).to_string().into())])
}

fn dropped(effects: Vec<Effect>) -> Vec<u8> {
    let number = |effect| if let Effect::Forget { file, .. } = effect { file.0[0] } else { panic!("{effect:?}") };
    effects.into_iter().map(number).collect()
}

impl Scratch {
    fn new(pages: u64) -> Self {
        let mut scratch = Self { log: Fixture::new(), files: ScratchState::new(1) };
        let spec = MountSpec { options: size(pages), ..spec(SCRATCH_URI) };
        scratch.log(Change::MountAdd { path: "/kv".to_owned(), spec, permissions: None });
        scratch
    }

    /// Applies a change to the replicated state, and then updates `files`, the state of the scratch directory, to
    /// match. Returns the numbers of the files whose blocks workers must drop.
    fn log(&mut self, change: Change) -> Vec<u8> {
        self.log.done(change);
        let mut effects = Vec::new();
        while self.files.is_behind(&self.log.state) {
            effects.extend(self.files.follow(&self.log.state, self.log.now_ms));
        }
        self.files.validate();
        dropped(effects)
    }

    fn apply(&mut self, change: Change) -> Result<Vec<u8>, Status> {
        self.log.serial += 1;
        let caller = Some(Caller { client: ALICE, serial: Serial(self.log.serial) });
        let applied = self.files.apply(&Command { caller, change }, self.log.now_ms);
        self.files.validate();
        applied.map(|applied| dropped(applied.effects)).map_err(|failure| failure.status)
    }

    fn write_at(&mut self, name: u8, number: u8, pages: u64) -> Result<Vec<u8>, Status> {
        let create = overwrite(key(number), &format!("/kv/{name}"), WriteType::MustCache, None);
        self.apply(Change::Create(Create { mount: KV, ..create }))?;
        self.apply(Change::Complete { file: key(number), length: pages * PAGE, attributes: None, after: None })
    }

    fn write(&mut self, number: u8, pages: u64) -> Result<Vec<u8>, Status> {
        self.write_at(number, number, pages)
    }

    fn open(&mut self, number: u8) -> HoldId {
        self.files.hold(BOB, key(number), self.log.now_ms).unwrap()
    }

    fn close(&mut self, hold: HoldId) -> Vec<u8> {
        dropped(self.files.release(BOB, hold))
    }

    fn after(&mut self, ms: u64) -> Vec<u8> {
        self.log.now_ms += ms;
        dropped(self.files.shrink())
    }

    fn names(&self) -> Vec<&str> {
        self.files.state().tree().children(&path("/kv"), "").map(|(name, _)| name).collect()
    }
}

#[test]
fn the_least_recently_used_files_go_but_no_open_one() {
    let mut scratch = Scratch::new(4);
    scratch.write(1, 1).unwrap();
    let kept = scratch.open(1);
    (2..=4).for_each(|number| assert_eq!(scratch.write(number, 1), Ok(vec![])));
    let read = scratch.open(2);
    scratch.close(read);
    assert_eq!(scratch.write(5, 2), Ok(vec![3, 4]));
    assert_eq!(scratch.names(), ["1", "2", "5"]);

    assert_eq!(scratch.write(6, 5), Err(Status::NoSpace));
    assert_eq!(scratch.write(7, 4), Err(Status::Busy));
    scratch.after(5_000);
    assert!(scratch.files.renew(BOB, kept));
    assert_eq!(scratch.write(8, 4), Err(Status::NoSpace));
    assert_eq!(scratch.names(), ["1", "2", "5"], "a refused file evicts nothing");

    scratch.log(Change::MountSet { path: "/kv".to_owned(), options: size(1), read_only: None, sync_interval_ms: None });
    assert_eq!(scratch.after(0), [2, 5]);
}

#[test]
fn a_replaced_file_keeps_its_blocks_until_its_last_hold_ends() {
    let mut scratch = Scratch::new(1);
    scratch.write(1, 1).unwrap();
    let [first, second] = [scratch.open(1), scratch.open(1)];
    assert_eq!(scratch.write_at(1, 2, 1), Ok(vec![]));
    (0..2).for_each(|_| assert_eq!(scratch.close(first), []));
    assert!(scratch.files.release(ALICE, second).is_empty() && !scratch.files.renew(ALICE, second));
    assert_eq!(Vec::from_iter(scratch.files.claims()), [(Claim::Hold(second), BOB)]);
    assert!(scratch.files.needs_blocks(key(1)));
    assert_eq!(scratch.close(second), [1]);
}

#[test]
fn files_go_with_their_worker_their_blocks_or_their_mount() {
    let mut scratch = Scratch::new(100);
    (11..=15).for_each(|number| drop(scratch.write(number, 1).unwrap()));
    assert_eq!(scratch.log(register(1, 2)), [11, 12, 13, 14, 15]);
    (2..=5).for_each(|number| assert_eq!(scratch.write(number, 1), Ok(vec![])));
    assert_eq!(scratch.log(register(2, 1)), []);
    assert_eq!(scratch.files.evict_from(WorkerId(2), PAGE), []);
    assert_eq!(dropped(scratch.files.evict_from(WorkerId(1), PAGE + 1)), [2, 3]);
    let hold = scratch.open(4);
    scratch.files.remove_lost(BOB, hold);
    assert_eq!(scratch.names(), ["5"]);
    assert_eq!(scratch.log(Change::MountRemove { path: "/kv".to_owned() }), [5]);
}

#[test]
fn the_number_of_files_is_bounded_and_the_log_takes_none() {
    let mut scratch = Scratch::new(1000);
    (1..100).for_each(|number| drop(scratch.write(number, 0).unwrap()));
    assert!((15..=16).contains(&scratch.names().len()));
    let create = Create { mount: KV, ..create(key(200), "/kv/logged", WriteType::MustCache) };
    assert_eq!(scratch.log.refused(Change::Create(create)), Status::Unavailable);
}

#[test]
fn saved_directories_keep_their_rights_under_a_new_leader() {
    let mut scratch = Scratch::new(1);
    let directories = ["a", "a/b"].map(String::from);
    for mode in [0o755, 0o700] {
        let attributes = Box::new(Attributes { mode: Some(mode), ..Attributes::default() });
        scratch
            .apply(Change::SetAttributes { path: "/kv/a".to_owned(), mount: KV, attributes, content_modified_ms: 0 })
            .unwrap();
        let change = scratch.files.save_directories(&scratch.log.state, KV, &directories).unwrap();
        scratch.log(Change::Catalog(Box::new(change)));
    }
    assert_eq!(scratch.log.state.catalogs.saved_directories(&scratch.log.state.mounts, KV), directories);
    let mut next = ScratchState::new(2);
    next.follow(&scratch.log.state, 0);
    assert_eq!(next.state().entries.attributes(KV, "a").unwrap().attributes.mode, Some(0o700));
    assert_eq!(next.save_directories(&scratch.log.state, KV, &directories), None);
}
