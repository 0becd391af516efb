//! Tests of the binary forms of commands and snapshots.

use super::*;
use std::path::Path;

/// Reads a golden file. With `CITIUS_WRITE_GOLDEN=1` a missing one is written first; an existing one is never
/// overwritten.
pub(super) fn golden(name: &str, written: &[u8]) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/tests/golden").join(name);
    if std::env::var_os("CITIUS_WRITE_GOLDEN").is_some() && !path.exists() {
        std::fs::write(&path, written).unwrap();
    }
    std::fs::read(&path).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// A state with every kind of content.
fn fixture_with_everything() -> Fixture {
    let mut fixture = fixture_with_jobs();
    fixture.file(key(0xe2), "/contested");
    fixture.done(conditions::conflict(key(0xe2), "kept"));
    fixture.done(recognize(DATA));
    fixture.done(edit(mkdir("/data/deferred", false)));
    fixture.done(edit(seeing(delete("/data/removed", false), Some(b"v1"), None)));
    for (number, replaces) in [(0xe3, Some(&b"v1"[..])), (0xe4, None)] {
        fixture.pending(key(number), &format!("/data/{number}"), replaces);
        fixture.begun(storing(rename(&format!("/data/{number}"), &format!("/data/{number}.new"), false)));
    }
    fixture
}

fn fixture_with_jobs() -> Fixture {
    let mut fixture = fixture_with_rules();
    fixture.done(jobs::ttl("/w", 5, citius_wire::TtlAction::Free));
    for (job, retry_reason) in [(1, None), (2, Some("no answer"))] {
        fixture.done(jobs::submit(citius_wire::JobKind::Load, "/data"));
        let client = fixture.claim(jobs::task(job, 0));
        fixture.by(client, jobs::finish(jobs::task(job, 0), retry_reason)).unwrap();
    }
    let client = fixture.claim(jobs::task(2, 0));
    fixture.by(client, jobs::split(jobs::task(2, 0))).unwrap();
    fixture
}

fn fixture_with_rules() -> Fixture {
    let mut fixture = fixture_with_writes_and_intents();
    fixture.done(mount_set("/data", "x"));
    let action = Action::Rename { from: "/m/a".to_owned(), to: "/m/b".to_owned(), overwrite: true };
    let versions = PriorVersions { source: Some(b"v1".to_vec()), target: Some(b"v2".to_vec()) };
    fixture.done(Change::IntentBegin { mount: ROOT, action, versions, must_store: false });
    let attributes = Attributes {
        owner: Some("ada".to_owned()),
        modified: Some(citius_wire::Time::from_ms(7)),
        ..Attributes::default()
    };
    fixture.done(set_attributes("/w/4", attributes));
    fixture.done(chmod("/data", 0o750));
    fixture.done(pin("/w", true));
    fixture.done(quota("/data", Some(1 << 40)));
    fixture.file(key(0xe0), "/backlog");
    fixture.done(Change::PersistRequest { path: "/backlog".to_owned() });
    let Member { worker, incarnation, .. } = fixture.state.workers.ring().members[0];
    fixture.done(Change::PersistBegin {
        file: key(0xe0),
        attempt: key(0xe1),
        publisher: WorkerIncarnation { worker, incarnation },
    });
    fixture
}

fn fixture_with_writes_and_intents() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.file(key(1), "/data/ü #/kept");
    fixture.done(register(2, 1));
    for (number, write_type) in
        [(2, WriteType::MustCache), (3, WriteType::CacheThrough), (4, WriteType::Through), (5, WriteType::CacheThrough)]
    {
        fixture.done(Change::Create(overwrite(key(number), &format!("/w/{number}"), write_type, Some(b"v1"))));
    }
    fixture.done(stage(key(3)));
    fixture.done(intend(key(4)));
    fixture.done(stage(key(5)));
    fixture.done(Change::Abort { file: key(5), reason: AbortReason::Writer });
    fixture.done(Change::Create(create(key(6), "/w/6", WriteType::CacheThrough)));
    fixture.done(intend(key(6)));
    fixture.done(Change::PublishDone { file: key(6), token: b"etag".to_vec() });
    fixture.begun(delete("/gone", true));
    fixture.begun(rename("/data/ü #", "/data/to", false));
    fixture.begun(mkdir("/dir", true));
    let (refused, _) = fixture.begun(delete("/none", false));
    fixture.finish(refused, Err(Failure::new(Status::NotFound, "nothing is there")));
    fixture.done(Change::WorkerGone { worker: WorkerId(2), incarnation: Incarnation(1) });
    fixture
}

/// Commands that use everything in `fixture_with_everything`.
fn later_commands() -> Vec<(Option<Caller>, Change)> {
    let again = |serial| Some(Caller { client: ALICE, serial: Serial(serial) });
    vec![
        (again(4), init()),
        (again(1), mount_add("/elsewhere")),
        (again(500), Change::Complete { file: key(2), length: 3, attributes: None, after: None }),
        (again(501), Change::Create(create(key(7), "/gone/x", WriteType::MustCache))),
        (None, Change::PublishDone { file: key(4), token: b"t".to_vec() }),
        (None, Change::PublishDone { file: key(6), token: b"etag".to_vec() }),
        (None, intend(key(3))),
        (None, Change::OrphanedUploadCleaned { file: key(5) }),
        (None, Change::IntentDone { intent: intent_id(1), result: Ok(()) }),
        (None, Change::IntentDone { intent: intent_id(2), result: Ok(()) }),
        (again(502), Change::Create(create(key(7), "/gone/x", WriteType::MustCache))),
        (again(503), delete("/w", true)),
        (None, register(2, 2)),
        (again(504), mount_add("/new")),
        (again(505), mkdir("/new/dir", true)),
    ]
}

fn intent_id(number: u64) -> IntentId {
    IntentId(core::num::NonZeroU64::new(number).unwrap())
}

fn assert_same_behavior(one: &mut State, two: &mut State) {
    for (caller, change) in later_commands() {
        let command = Command { caller, change };
        assert_eq!(one.apply(&command, 2_000_000), two.apply(&command, 2_000_000), "{command:?}");
        one.validate();
        two.validate();
        assert!(snapshot_of(one) == snapshot_of(two), "{command:?}");
    }
}

#[test]
fn a_restored_state_behaves_like_the_original() {
    let mut fixture = fixture_with_everything();
    let bytes = snapshot_of(&fixture.state);
    let mut restored = State::restore(&mut bytes.as_slice()).unwrap();
    restored.validate();
    assert!(snapshot_of(&restored) == bytes);
    assert_same_behavior(&mut fixture.state, &mut restored);
}

/// After a format change, increase the version, and replace the file by one with a new name.
#[test]
fn the_golden_snapshot_is_read_and_written() {
    let mut fixture = fixture_with_everything();
    let golden = golden("snapshot-12.bin", &snapshot_of(&fixture.state));
    let mut restored = State::restore(&mut golden.as_slice()).unwrap();
    restored.validate();
    assert!(snapshot_of(&fixture.state) == golden, "the format of snapshots has changed without a new version");
    assert_same_behavior(&mut fixture.state, &mut restored);
}

/// Regression: the whole state was serialised while commands waited, for a second with a million names.
#[test]
fn freezing_serialises_no_names_files_attributes_or_answers() {
    let mut fixture = Fixture::new();
    let serialised_bytes = |state: &State| state.freeze().unwrap().serialised.len();
    let when_empty = serialised_bytes(&fixture.state);
    for number in 1..8 {
        fixture.file(key(number), &format!("/dir/{number}"));
        fixture.done(chmod(&format!("/dir/{number}"), 0o600));
    }
    assert_eq!(serialised_bytes(&fixture.state), when_empty);
}

#[test]
fn later_commands_do_not_change_a_frozen_state() {
    let mut state = fixture_with_everything().state;
    let mut taken = Vec::new();
    for (caller, change) in later_commands() {
        taken.push((state.freeze().unwrap(), snapshot_of(&state)));
        let _ = state.apply(&Command { caller, change }, 2_000_000);
        state.validate();
    }
    for (frozen, expected) in taken {
        let mut bytes = Vec::new();
        frozen.write_to(&mut bytes).unwrap();
        assert!(bytes == expected);
    }
}

#[test]
fn damaged_snapshots_are_refused() {
    let bytes = snapshot_of(&fixture_with_everything().state);
    let kind = |bytes: &[u8]| State::restore(&mut &*bytes).err().map(|error| error.kind());
    for cut in 0..bytes.len() {
        assert!(kind(&bytes[..cut]).is_some(), "cut at {cut}");
    }
    let longer = [&bytes[..], &[0]].concat();
    assert_eq!(kind(&longer), Some(std::io::ErrorKind::InvalidData));
    let mut other = bytes;
    other[8] = u8::MAX;
    assert_eq!(kind(&other), Some(std::io::ErrorKind::Unsupported));
    other[0] = b'X';
    assert_eq!(kind(&other), Some(std::io::ErrorKind::InvalidData));
}

/// Checksums are verified before. But bytes that slip through must give an error or a state, never a panic.
#[test]
fn flipped_bits_never_panic() {
    /// A step of 7 still reaches every byte.
    const STEP: usize = if option_env!("CITIUS_FULL_SIZE").is_some() { 1 } else { 7 };
    let bytes = snapshot_of(&fixture_with_everything().state);
    for bit in (0..bytes.len() * 8).step_by(STEP) {
        let mut flipped = bytes.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        // A flipped length may announce tens of megabytes that do not follow.
        let _ = State::restore(&mut flipped.as_slice());
    }
}

#[test]
fn many_files_fill_several_sections() {
    let mut state = Fixture::new().state;
    for number in 0..20_000_u32 {
        let mut bytes = [0; 16];
        bytes[..4].copy_from_slice(&number.to_le_bytes());
        let file = FileKey(bytes);
        let caller = Some(Caller { client: BOB, serial: Serial(u64::from(number) + 1) });
        let at = format!("/dir-{}/file-{number}", number % 7);
        let change = Change::Create(create(file, &at, WriteType::MustCache));
        state.apply(&Command { caller, change }, 1_000_000).unwrap();
        if number % 3 == 0 {
            state
                .apply(
                    &Command {
                        caller: None,
                        change: Change::Complete { file, length: 1, attributes: None, after: None },
                    },
                    1_000_000,
                )
                .unwrap();
        }
        if number % 5 == 0 {
            let abort = Change::Abort { file, reason: AbortReason::Writer };
            let _ = state.apply(&Command { caller: None, change: abort }, 1_000_000);
        }
    }
    let bytes = snapshot_of(&state);
    assert!(bytes.len() > 1 << 20, "{} bytes are several sections", bytes.len());
    let restored = State::restore(&mut bytes.as_slice()).unwrap();
    restored.validate();
    assert!(snapshot_of(&restored) == bytes);
}

#[test]
fn golden_bytes_of_a_command() {
    let command = Command {
        caller: Some(Caller { client: ALICE, serial: Serial(7) }),
        change: Change::Abort { file: key(0x11), reason: AbortReason::LeaseExpired },
    };
    let hex: String = command.encode().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, GOLDEN_COMMAND);
    assert_eq!(Command::decode(&command.encode()), Ok(command));
}
const GOLDEN_COMMAND: &str = "0501a1a1a1a1a1a1a1a1a1a1a1a1a1a1a1a107000000000000000711111111111111111111111111111111\
    010000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000\
    000000000000000000000000";

/// A log begins with these commands, and keeps them until its first snapshot.
#[test]
fn golden_commands_of_mounts_are_read_and_written() {
    let alice = Some(Caller { client: ALICE, serial: Serial(7) });
    for (name, caller, change) in [
        ("init.command", None, init()),
        (
            "create.command",
            alice,
            Change::Create(Create { holder: Some(BOB), ..create(key(1), "/data/f", WriteType::MustCache) }),
        ),
        ("mount-add.command", alice, mount_add("/data")),
        ("mount-set.command", alice, mount_set("/data", "x")),
        ("set-attributes.command", alice, chmod("/data", 0o750)),
        ("job-submit.command", alice, jobs::submit(citius_wire::JobKind::Move, "/a")),
        ("record-conflict.command", None, conditions::conflict(key(1), "kept")),
        ("edit.command", alice, edit(seeing(delete("/data/f", false), Some(b"v1"), None))),
        ("flush.command", None, pending(PendingChange::Flush("/data/f".to_owned()))),
        ("forget.command", None, conditions::forget("/data/f")),
        ("discard.command", alice, discard::discard("/data/f")),
        ("rename.command", alice, storing(seeing(rename("/a", "/b", true), None, Some(b"v1")))),
        (
            "complete.command",
            alice,
            Change::Complete { file: key(2), length: 5, attributes: None, after: Some(key(1)) },
        ),
        ("set-pinned.command", alice, pin("/data", true)),
        ("set-quota.command", alice, quota("/data", Some(1 << 40))),
    ] {
        let command = Command { caller, change };
        let golden = golden(name, &command.encode());
        assert_eq!(Command::decode(&golden).as_ref(), Ok(&command));
        assert!(command.encode() == golden, "the format of {command:?} has changed without a new version");
    }
}

#[test]
fn commands_of_unknown_formats_are_refused() {
    let good = Command { caller: None, change: mount_add("/x") }.encode();
    let status = |bytes: &[u8]| Command::decode(bytes).unwrap_err().status;
    assert_eq!(status(&[]), Status::Corrupt);
    assert_eq!(status(&good[..good.len() - 1]), Status::Corrupt);
    assert_eq!(status(&[&[2][..], &good[1..]].concat()), Status::Unsupported);
}

#[test]
fn the_format_of_the_log_only_rises_and_survives_a_snapshot() {
    let mut fixture = Fixture::new();
    for format in [LOG_FORMAT + 1, LOG_FORMAT] {
        fixture.done(Change::SetLogFormat(format));
        fixture.restart();
        assert_eq!(fixture.state.log_format(), LOG_FORMAT + 1);
    }
}
