//! Tests of initialization, mounts, workers and rings.

use super::*;

#[test]
fn commands_need_init_and_init_happens_once() {
    let mut fixture = Fixture { state: State::new(), now_ms: 1, serial: 0 };
    assert_eq!(fixture.refused(register(1, 1)), Status::Unavailable);
    assert_eq!(fixture.state.tree().resolve(&path("/a")).unwrap_err().status, Status::Unavailable);
    fixture.done(init());
    assert_eq!(fixture.done(init()), [], "repeating init for the same cluster changes nothing");
    let Change::Init { keys, root, .. } = init() else { unreachable!() };
    assert_eq!(fixture.refused(Change::Init { cluster: ClusterId([9; 16]), keys, root }), Status::AlreadyExists);
    assert_eq!(fixture.state.identity.keys(), [MacKey([7; 32])]);
    assert_eq!(fixture.seen("/"), Seen::Mount(ROOT));
}

#[test]
fn paths_lead_to_the_longest_mount() {
    let mut fixture = Fixture::new();
    fixture.done(mount_add("/data/inner"));
    for (text, mount, store_path) in [
        ("/", ROOT, ""),
        ("/x/y", ROOT, "x/y"),
        ("/database", ROOT, "database"),
        ("/data", DATA, ""),
        ("/data/x", DATA, "x"),
        ("/data/inner", MountId(3), ""),
        ("/data/inner/ü/#", MountId(3), "ü/#"),
    ] {
        let text = path(text);
        let resolution = fixture.state.tree().resolve(&text).unwrap();
        assert_eq!((resolution.mount.id, resolution.store_path), (mount, store_path), "{text}");
    }
    assert_eq!(fixture.listed("/", ""), [("data", Seen::Mount(DATA))]);
    assert_eq!(fixture.seen("/data/inner"), Seen::Mount(MountId(3)));
}

#[test]
fn mounts_must_not_hide_anything() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/a/b/file");
    fixture.done(Change::Create(create(key(2), "/w/file", WriteType::CacheThrough)));
    fixture.begun(delete("/d/file", false));
    for (at, status) in [
        ("/data", Status::AlreadyExists),
        ("/", Status::AlreadyExists),
        ("/a", Status::FileBusy),
        ("/a/b/file", Status::FileBusy),
        ("/a/b/file/below", Status::NotADirectory),
        ("/w/file/below", Status::NotADirectory),
        ("/w", Status::FileBusy),
        ("/d", Status::FileBusy),
        ("/d/file/below", Status::Unavailable),
        ("relative", Status::InvalidArgument),
    ] {
        assert_eq!(fixture.refused(mount_add(at)), status, "{at}");
    }
    fixture.done(mount_add("/outer/inner"));
    assert_eq!(fixture.refused(mount_add("/outer")), Status::FileBusy, "a mount is below");
}

#[test]
fn the_latest_removed_mounts_are_remembered_until_they_return() {
    let mut fixture = Fixture::new();
    fixture.done(Change::SetLogFormat(crate::ENCRYPTED_LOG_FORMAT));
    for number in 0..=256 {
        fixture.done(mount_add(&format!("/{number}")));
        fixture.done(Change::MountRemove { path: format!("/{number}") });
    }
    fixture.done(mount_add("/1"));
    fixture.restart();
    assert_eq!(fixture.state.mounts.removed(), Vec::from_iter((2..=256).map(|number| path(&format!("/{number}")))));
}

#[test]
fn only_unused_mounts_can_be_removed() {
    let remove = |path: &str| Change::MountRemove { path: path.to_owned() };
    let mut fixture = Fixture::new();
    assert_eq!(fixture.refused(remove("/")), Status::InvalidArgument);
    assert_eq!(fixture.refused(remove("/nothing")), Status::NotFound);

    fixture.done(mount_add("/data/inner"));
    assert_eq!(fixture.refused(remove("/data")), Status::InvalidArgument);
    fixture.done(remove("/data/inner"));

    fixture.file(key(1), "/data/file");
    assert_eq!(fixture.refused(remove("/data")), Status::NotEmpty);
    let (intent, _) = fixture.begun(delete("/data/file", false));
    fixture.finish(intent, Ok(()));
    let (intent, _) = fixture.begun(delete("/data/stored", false));
    assert_eq!(fixture.refused(remove("/data")), Status::FileBusy, "an intent");
    fixture.finish(intent, Ok(()));

    fixture.done(Change::Create(create(key(2), "/data/w", WriteType::CacheThrough)));
    assert_eq!(fixture.refused(remove("/data")), Status::FileBusy, "a writer");
    fixture.done(stage(key(2)));
    fixture.done(Change::Abort { file: key(2), reason: AbortReason::Writer });
    assert_eq!(fixture.refused(remove("/data")), Status::FileBusy, "an orphaned upload");
    fixture.done(Change::OrphanedUploadCleaned { file: key(2) });

    let version = fixture.state.view_version();
    assert_eq!(fixture.done(remove("/data")), [Effect::View]);
    assert!(fixture.state.view_version() > version);
    assert_eq!(fixture.seen("/data"), Seen::None);
    assert_eq!(fixture.state.tree().inode_count(), 1, "only the root is left");
    let again = fixture.by(ALICE, mount_add("/data")).unwrap();
    assert_eq!(again.reply, Reply::Mount(MountId(4)), "ids are never reused");
}

/// A mount keeps its id when its options change. So everything known about its files stays valid.
#[test]
fn mount_options_can_be_replaced() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.refused(mount_set("/data/below", "x")), Status::NotFound);
    let before = fixture.state.mounts.get(DATA).unwrap().clone();
    let version = fixture.state.view_version();
    let applied = fixture.by(ALICE, mount_set("/data", "x")).unwrap();
    assert_eq!((applied.reply, applied.effects), (Reply::Mount(DATA), vec![Effect::View]));
    assert!(fixture.state.view_version() > version, "workers get the new options");
    let after = fixture.state.mounts.get(DATA).unwrap();
    let wanted = MountOptions(vec![("aws_region".to_owned(), "x".into())]);
    let generation = after.generation;
    assert_eq!(*after, Mount { options: wanted, generation, ..before });
    assert!(generation > before.generation);
    fixture.done(mount_set("/data", "x"));
    assert!(fixture.state.mounts.get(DATA).unwrap().generation > generation, "equal options count as a change too");
}

/// A file that was acknowledged could never be persisted in a read-only mount.
#[test]
fn a_mount_becomes_read_only_when_its_store_has_all_changes() {
    let set = |path: &str, read_only| Change::MountSet {
        path: path.to_owned(),
        options: MountOptions(Vec::new()),
        read_only: Some(read_only),
        sync_interval_ms: Some(-1),
    };
    let mut unpersisted = Fixture::new();
    unpersisted.file(key(1), "/a/file");
    let mut written = Fixture::new();
    written.done(Change::Create(create(key(1), "/a/file", WriteType::CacheThrough)));
    let mut deleted = Fixture::new();
    deleted.begun(delete("/a/file", false));
    for mut fixture in [unpersisted, written, deleted] {
        assert_eq!(fixture.refused(set("/", true)), Status::FileBusy);
        for read_only in [true, false] {
            fixture.done(set("/data", read_only));
            let mount = fixture.state.mounts.get(DATA).unwrap();
            assert_eq!((mount.read_only, mount.sync_interval_ms), (read_only, -1));
        }
    }
}

#[test]
fn secrets_never_print() {
    let mut fixture = Fixture::new();
    let command = Command { caller: None, change: mount_add("/data") };
    let mount = fixture.state.mounts.get(DATA).unwrap();
    assert!(mount.options.0.iter().any(|(_, value)| value.expose() == "hunter2"));
    let failure = fixture.by(ALICE, mount_add("/data")).unwrap_err();
    for text in [format!("{command:?}"), format!("{:?}", fixture.state.mounts.get(DATA)), failure.to_string()] {
        assert!(!text.contains("hunter2"), "{text}");
    }
}

#[test]
fn epochs_follow_the_live_members() {
    let mut fixture = Fixture::new();
    let registered = |fixture: &mut Fixture, worker, incarnation| {
        let applied = fixture.by(ALICE, register(worker, incarnation)).unwrap();
        let Reply::Registered(epoch) = applied.reply else { panic!("{applied:?}") };
        (epoch, applied.effects.contains(&Effect::View))
    };
    assert_eq!(fixture.state.workers.ring().epoch, Epoch(1));
    assert_eq!(registered(&mut fixture, 1, 1), (Epoch(1), false), "the same incarnation again");
    assert_eq!(registered(&mut fixture, 2, 1), (Epoch(2), true));
    assert_eq!(registered(&mut fixture, 1, 2), (Epoch(3), true), "a new incarnation");
    fixture.done(Change::WorkerGone { worker: WorkerId(1), incarnation: Incarnation(1) });
    assert_eq!(fixture.state.workers.ring().epoch, Epoch(3), "the old incarnation had ended before");
    fixture.done(Change::WorkerGone { worker: WorkerId(1), incarnation: Incarnation(2) });
    assert_eq!(fixture.state.workers.ring().epoch, Epoch(4));
    assert_eq!(fixture.state.workers.ring().members, [member(2, 1)]);
    assert_eq!(fixture.state.workers.iter().map(|worker| worker.live).collect::<Vec<_>>(), [false, true]);
    assert!(fixture.state.workers.is_live(publisher(2, 1)) && !fixture.state.workers.is_live(publisher(1, 2)));
    for epoch in 0..4 {
        assert!(fixture.state.workers.ring_of(Epoch(epoch)).is_none(), "epoch {epoch} places nothing");
    }
    let without_shards = Member { shards: 0, ..member(3, 1) };
    let change = Change::Register { member: without_shards, backing: String::new(), memory_bytes: 0 };
    assert_eq!(fixture.refused(change), Status::InvalidArgument);
}

#[test]
fn a_ring_is_kept_as_long_as_it_places_a_file() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/file");
    fixture.done(register(2, 1));
    fixture.done(register(3, 1));
    assert_eq!(fixture.state.files.by_key(key(1)).unwrap().epoch, Epoch(1));
    assert_eq!(fixture.state.workers.ring_of(Epoch(1)).unwrap().members, [member(1, 1)]);
    assert!(fixture.state.workers.ring_of(Epoch(2)).is_none());
    let (intent, _) = fixture.begun(delete("/file", false));
    let effects = fixture.finish(intent, Ok(()));
    let Effect::Forget { ring, .. } = &effects[0] else { panic!("{effects:?}") };
    assert_eq!(ring.members, [member(1, 1)], "the effect names the old ring, although the state drops it");
    assert!(fixture.state.workers.ring_of(Epoch(1)).is_none());
}

#[test]
fn a_file_is_lost_when_the_incarnation_of_an_owner_ends() {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/file");
    fixture.done(Change::Create(create(key(2), "/empty", WriteType::MustCache)));
    fixture.done(Change::Complete { file: key(2), length: 0, attributes: None, after: None });
    let is_lost =
        |fixture: &Fixture, number| fixture.state.copies().is_lost(fixture.state.files.by_key(key(number)).unwrap());
    fixture.done(register(2, 1));
    assert!(!is_lost(&fixture, 1), "a new worker loses no file");
    fixture.done(Change::WorkerGone { worker: WorkerId(1), incarnation: Incarnation(1) });
    assert!(is_lost(&fixture, 1) && !is_lost(&fixture, 2), "an empty file has no owner");
    let presence = |fixture: &Fixture| fixture.state.presence(fixture.state.files.by_key(key(1)).unwrap());
    assert_eq!(presence(&fixture), crate::Presence::Away(WorkerId(1)));
    fixture.done(register(1, 1));
    assert!(!is_lost(&fixture, 1), "the same incarnation is back with its memory");
    fixture.done(register(1, 2));
    assert_eq!(presence(&fixture), crate::Presence::Lost);
    assert_eq!(fixture.seen("/file"), Seen::File(key(1)), "a lost file stays listed");

    fixture.done(Change::Create(overwrite(key(3), "/file", WriteType::MustCache, None)));
    let (forgotten, _) = dropped_and_aborted(
        &fixture.done(Change::Complete { file: key(3), length: 1, attributes: None, after: None }),
        &fixture,
    );
    assert_eq!((forgotten, is_lost(&fixture, 3)), (vec![key(1)], false), "a lost file can be overwritten");
}

#[test]
fn a_file_of_many_blocks_is_lost_with_any_of_their_owners() {
    let mut fixture = Fixture::new();
    fixture.done(register(2, 1));
    fixture.done(Change::Create(create(key(1), "/file", WriteType::MustCache)));
    fixture.done(Change::Complete {
        file: key(1),
        length: 40 * u64::from(BLOCK_BYTES_MIN),
        attributes: None,
        after: None,
    });
    let lost_without = |worker| {
        let mut copy = State::restore(&mut snapshot_of(&fixture.state).as_slice()).unwrap();
        let gone = Change::WorkerGone { worker: WorkerId(worker), incarnation: Incarnation(1) };
        copy.apply(&Command { caller: None, change: gone }, 2_000_000).unwrap();
        copy.copies().is_lost(copy.files.by_key(key(1)).unwrap())
    };
    assert!(lost_without(1) && lost_without(2), "40 blocks lie on both workers");
}

#[test]
fn losing_the_publisher_aborts_writes_without_a_logged_intent() {
    let mut fixture = Fixture::new();
    for (number, write_type) in
        [(1, WriteType::CacheThrough), (2, WriteType::Through), (3, WriteType::MustCache), (4, WriteType::CacheThrough)]
    {
        fixture.done(Change::Create(create(key(number), &format!("/{number}"), write_type)));
    }
    fixture.done(stage(key(2)));
    fixture.done(intend(key(4)));
    fixture.file(key(5), "/5");
    let effects = fixture.done(register(1, 2));
    let (_, aborted) = dropped_and_aborted(&effects, &fixture);
    assert_eq!(aborted, [1, 2, 3].map(|number| (key(number), AbortReason::WorkerLost)));
    assert!(effects.contains(&Effect::OrphanedUpload(key(2))));
    assert_eq!(fixture.state.orphaned_uploads().map(|(file, _)| file).collect::<Vec<_>>(), [key(2)]);
    assert_eq!(fixture.state.files.unsettled().map(|file| file.key).collect::<Vec<_>>(), [key(4)]);
    assert_eq!(
        fixture.refused(Change::Complete { file: key(3), length: 1, attributes: None, after: None }),
        Status::Aborted
    );
    assert_eq!(fixture.refused(stage(key(1))), Status::Aborted);

    fixture.done(Change::PublishDone { file: key(4), token: b"etag".to_vec() });
    assert_eq!(fixture.state.files.unsettled().count(), 0);
}

#[test]
fn a_full_worker_table_replaces_the_longest_gone_worker() {
    use crate::cluster::workers::{Worker, Workers};
    use citius_wire::WORKERS_MAX;
    let worker = |id, changed_ms| Worker {
        member: member(id, 1),
        backing: String::new(),
        memory_bytes: 1,
        live: true,
        changed_ms,
    };
    let count = WORKERS_MAX as u64;
    let all = (0..count).map(|id| worker(id, id)).collect::<Vec<_>>();
    let members = all.iter().map(|worker| worker.member.clone()).collect();
    let ring = citius_wire::Ring { epoch: Epoch(9), members };
    let mut workers = Workers::restore(all, Vec::new(), vec![ring]).unwrap();
    workers.validate();
    assert_eq!(workers.register(worker(count, 1)).unwrap_err().status, Status::NoSpace);
    workers.leave(publisher(7, 1), 5_000);
    workers.leave(publisher(5, 1), 6_000);
    workers.register(worker(count, 7_000)).unwrap();
    workers.validate();
    assert!(workers.iter().all(|worker| worker.member.worker != WorkerId(7)));
    assert!(workers.iter().any(|worker| worker.member.worker == WorkerId(5) && !worker.live));
}

/// The refusal once advised `citius mount rm /`, which is refused too.
#[test]
fn mounting_at_the_root_names_the_flag_for_it() {
    assert!(Fixture::new().by(ALICE, mount_add("/")).unwrap_err().message.contains("--root"));
}
