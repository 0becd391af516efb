//! Tests of what a leader learns from labels and indexes without logging it.

use super::*;
use citius_wire::{EntryKind, Label, LabelAuthor, READ, User, UserRole};
use proptest::prelude::*;

/// A leader that learns, and a follower that gets only its commands.
struct Pair {
    leader: Fixture,
    follower: Fixture,
}

impl Pair {
    fn new() -> Self {
        Self { leader: Fixture::with_bucket(), follower: Fixture::with_bucket() }
    }

    /// Applies a command that has not waited for what is learned.
    fn apply(&mut self, change: Change) -> Result<Applied, Failure> {
        let result = self.leader.apply(None, change.clone());
        assert_eq!(result, self.follower.apply(None, change));
        assert!(snapshot_of(&self.leader.state) == snapshot_of(&self.follower.state));
        result
    }

    fn propose(&mut self, change: Change) -> Result<Applied, Failure> {
        for earlier in self.leader.state.entries.learned_for(self.leader.state.in_flight(), std::iter::once(&change)) {
            self.apply(earlier)?;
        }
        self.apply(change)
    }

    fn change_names(&mut self, begin: Change) -> Result<Applied, Failure> {
        let Reply::Intent(intent) = self.propose(begin)?.reply else { panic!("no intent") };
        self.propose(Change::IntentDone { intent, result: Ok(()) })
    }

    /// Returns the paths that the log needs at once.
    fn load(&mut self, store_path: &str, mode: Option<u32>) -> Result<Vec<String>, Failure> {
        let entry = mode.map(|_| StoredEntry { attributes: Attributes::of_mode(mode), ..StoredEntry::default() });
        self.leader.state.learn(DATA, BucketChange::Load(vec![(store_path.to_owned(), entry)]))
    }

    fn label(&mut self, store_path: &str, token: u8, mode: u32) {
        let author = LabelAuthor::Citius { is_narrowed: false };
        let label = Label { attributes: Attributes::of_mode(Some(mode)), author, ..Label::default() };
        let stamp = self.leader.state.entries.stamp(DATA, store_path).cloned();
        let object = LabelledObject { path: store_path.to_owned(), token: vec![token], modified_ms: 1, label, stamp };
        assert!(self.leader.state.learn(DATA, BucketChange::Labels(vec![object])).unwrap().is_empty());
    }

    /// The modes of a path at the leader and at the follower.
    fn modes(&self, store_path: &str) -> [Option<u32>; 2] {
        [&self.leader, &self.follower]
            .map(|master| Rights::of(&master.state).attributes(DATA, store_path, EntryKind::Directory, 0)?.mode)
    }
}

#[test]
fn a_change_logs_the_entries_at_and_above_its_path_and_no_others() {
    let mut pair = Pair::new();
    assert!(pair.load("d", Some(0o775)).unwrap().is_empty());
    pair.label("d/f", 1, 0o600);
    pair.label("d/g", 1, 0o640);
    assert_eq!(pair.modes("d"), [Some(0o775), None]);
    pair.propose(pin("/data/d/f", true)).unwrap();
    let modes = ["d", "d/f", "d/g"].map(|at| pair.modes(at));
    assert_eq!(modes, [[Some(0o775); 2], [Some(0o600); 2], [Some(0o640), None]]);
    assert_eq!(pair.leader.state.entries.learned_paths(DATA), 1);
}

#[test]
fn a_rename_takes_the_learned_rights_of_its_tree_along() {
    let mut pair = Pair::new();
    pair.load("d/f", Some(0o660)).unwrap();
    pair.label("d/f", 1, 0o600);
    pair.change_names(rename("/data/d", "/data/e", false)).unwrap();
    assert_eq!(["d/f", "e/f"].map(|at| pair.modes(at)), [[None; 2], [Some(0o600); 2]]);
}

#[test]
fn a_command_that_overtakes_an_index_counts_as_the_earlier_one() {
    let mut pair = Pair::new();
    for name in ["f", "g"] {
        pair.load(name, Some(0o600)).unwrap();
    }
    let accessed = Some(citius_wire::Time::from_ms(5));
    pair.apply(set_attributes("/data/f", Attributes { accessed, ..Attributes::default() })).unwrap();
    pair.apply(chmod("/data/g", 0o400)).unwrap();
    assert_eq!(["f", "g"].map(|at| pair.modes(at)), [[Some(0o600), None], [Some(0o400); 2]]);
    assert_eq!(pair.leader.state.entries.stored_entries(DATA, "")["f"].attributes.accessed, accessed);
    pair.propose(Change::Bucket(DATA, Box::new(BucketChange::Stored(String::new(), u64::MAX)))).unwrap();
    assert_eq!(["f", "g"].map(|at| pair.modes(at)), [[Some(0o600); 2], [Some(0o400); 2]]);
}

#[test]
fn rights_that_a_new_leader_would_use_without_the_bucket_are_logged_at_once() {
    let mut pair = Pair::new();
    for master in [&mut pair.leader, &mut pair.follower] {
        master.file(key(1), "/data/above/unpersisted");
    }
    pair.propose(chmod("/data/logged", 0o755)).unwrap();
    pair.propose(Change::Bucket(DATA, Box::new(BucketChange::Stored(String::new(), u64::MAX)))).unwrap();
    for (name, mode) in [("above", 0o775), ("logged", 0o775), ("private", 0o700)] {
        let urgent = pair.load(name, Some(mode)).unwrap();
        for change in pair.leader.state.entries.learned_above(DATA, &urgent) {
            pair.apply(change).unwrap();
        }
        assert_eq!(pair.modes(name), [Some(mode); 2]);
    }
}

#[test]
fn a_new_term_forgets_labels_and_unreadable_indexes() {
    let mut pair = Pair::new();
    let eve = User::new("eve", UserRole::Writer);
    pair.label("f", 1, 0o600);
    pair.leader.state.learn(DATA, BucketChange::Unreadable("d".to_owned(), Some("archived".to_owned()))).unwrap();
    let refusals = |rights: Rights<'_>| {
        ["/data/f", "/data/d/g"].map(|at| rights.check_rights(&eve, &path(at), READ).err().map(|error| error.status))
    };
    assert_eq!(refusals(Rights::of(&pair.leader.state)), [Some(Status::PermissionDenied); 2]);
    pair.leader.state.set_learning_term(1);
    assert_eq!(refusals(Rights::of(&pair.leader.state)), [None; 2]);
    assert_eq!(refusals(Rights { is_current: false, ..Rights::of(&pair.leader.state) }), [Some(Status::NotLeader); 2]);
}

/// The log lacked a rival with the rights of the new file. The abort then counted as a removal of those rights.
#[test]
fn a_write_that_is_lost_with_its_worker_leaves_the_entry_of_another_cluster() {
    let mut pair = Pair::new();
    for master in [&mut pair.leader, &mut pair.follower] {
        let create = create(key(1), "/data/f", WriteType::CacheThrough);
        master.by(ClientId([1; 16]), Change::Create(create)).unwrap();
    }
    pair.propose(chmod("/data/f", 0o600)).unwrap();
    let subject = Stamped::Version(vec![7]);
    let stamp = Some(Stamp { modified_ms: 1, stamped_ms: 1, subject, basis: Basis::Write, is_guarded: true });
    let theirs = StoredEntry { attributes: Attributes::of_mode(Some(0o600)), stamp, ..StoredEntry::default() };
    let load = BucketChange::Load(vec![("f".to_owned(), Some(theirs.clone()))]);
    let urgent = pair.leader.state.learn(DATA, load).unwrap();
    for change in pair.leader.state.entries.learned_above(DATA, &urgent) {
        pair.apply(change).unwrap();
    }
    for Member { worker, incarnation, .. } in pair.leader.state.workers.ring().members.clone() {
        pair.propose(Change::WorkerGone { worker, incarnation }).unwrap();
    }
    assert!(pair.leader.state.files.by_key(key(1)).is_none());
    assert_eq!(pair.leader.state.entries.stored_entries(DATA, "").get("f"), Some(&theirs));
}

/// A label that arrived while the close was on its way to the log stayed, and made the new file a link.
#[test]
fn the_label_of_a_replaced_object_does_not_describe_the_new_file() {
    let mut pair = Pair::new();
    let (writer, write) = (ClientId([1; 16]), overwrite(key(1), "/data/f", WriteType::AsyncThrough, Some(&[1])));
    pair.leader.by(writer, Change::Create(write)).unwrap();
    pair.label("f", 1, citius_wire::SYMLINK_MODE);
    assert!(pair.leader.state.entries.is_link(DATA, "f"));
    pair.leader.by(writer, Change::Complete { file: key(1), length: 1, attributes: None, after: None }).unwrap();
    assert!(!pair.leader.state.entries.is_link(DATA, "f"));
}

#[test]
fn the_copies_of_a_failed_rename_get_the_learned_rights_of_their_sources() {
    let mut pair = Pair::new();
    pair.label("d/f", 1, 0o600);
    pair.propose(Change::Bucket(DATA, Box::new(BucketChange::Duplicated("d".to_owned(), "e".to_owned())))).unwrap();
    assert_eq!(pair.modes("e/f"), [Some(0o600); 2]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// [`Pair::apply`] compares the masters after each command.
    #[test]
    fn masters_never_differ_and_a_changed_path_has_its_rights_in_the_log(
        steps in prop::collection::vec((0..8_u8, 0..4_usize, 0..3_usize), 0..30),
    ) {
        let mut pair = Pair::new();
        for (step, at, choice) in steps {
            let (store_path, mode) = (["d", "d/f", "e", "e/f"][at], [0o600, 0o750, 0o666][choice]);
            let full = format!("/data/{store_path}");
            match step {
                0 | 1 => drop(pair.load(store_path, (choice > 0).then_some(mode))),
                2 => pair.label(store_path, choice as u8, mode),
                3 => drop(pair.apply(chmod(&full, mode))),
                4 => drop(pair.change_names(rename(&full, ["/data/d", "/data/e", "/data/e/f"][choice], true))),
                5 => drop(pair.change_names(delete(&full, true))),
                6 => drop(pair.apply(Change::Bucket(DATA, Box::new(BucketChange::Stored("d".to_owned(), u64::MAX))))),
                _ if pair.propose(quota(&full, None)).is_ok() => {
                    let [leader, follower] = pair.modes(store_path);
                    prop_assert_eq!(leader, follower);
                }
                _ => {}
            }
        }
    }
}
