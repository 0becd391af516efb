//! Owner, mode and times, as `stat`, `open` and listings show them.

use crate::client::{Client, status};
use crate::rig::{Rig, register};
use citius_testbed::{Fault, FaultyStore};
use citius_understore::{Backend, FOLDERS, MountSpec, Registry};
use citius_wire::{Attributes, Failure, Operation, Outcome, Status, WriteType};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, UNIX_EPOCH};

fn sample() -> Attributes {
    let owner = Some("ada".to_owned());
    let group = Some("staff".to_owned());
    Attributes {
        owner,
        group,
        mode: Some(0o640),
        modified: Some(citius_wire::Time::from_ms(1_000)),
        accessed: Some(citius_wire::Time::from_ms(2_000)),
    }
}

fn set(client: &mut Client, path: &str) -> Result<(), Failure> {
    client.done(Operation::SetAttributes { path: path.to_owned(), attributes: Box::new(sample()) })
}

#[test]
fn attributes_survive_a_rename_and_a_crash() {
    // With and without the metadata cache.
    for sync_interval_ms in [-1, 0] {
        let mut rig = Rig::new();
        let folder = tempfile::tempdir().unwrap();
        let mut client = rig.client();
        client.mount("/m", folder.path().to_str().unwrap(), Some(sync_interval_ms)).unwrap();
        client.mkdir("/m/d", false).unwrap();
        fs::write(folder.path().join("d/f"), "x").unwrap();
        fs::write(folder.path().join("d/plain"), "x").unwrap();
        for path in ["/m/d", "/m/d/f"] {
            set(&mut client, path).unwrap();
        }
        client.rename("/m/d", "/m/e", false).unwrap();
        // The rename has changed the modification time of `/m`, so its attributes are set only now.
        set(&mut client, "/m").unwrap();
        rig.crash();
        rig.start(|_| {});

        let mut client = rig.client_as(9);
        let mut shown = Vec::from(["/", "/m", "/m/e"].map(|directory| client.list(directory).unwrap().remove(0)));
        shown.extend(["/m", "/m/e", "/m/e/f"].map(|path| client.stat(path).unwrap()));
        shown.push(client.open("/m/e/f").unwrap().info);
        for info in shown {
            // Once a modification time is set on the under-store's file, the masters no longer keep it among the
            // attributes. So it is checked through `modified_ms` instead.
            let attributes = Attributes { modified: sample().modified, ..*info.attributes.unwrap() };
            assert_eq!((info.modified_ms, attributes), (1_000, sample()), "{}", info.path);
        }
        let of_mount = Attributes { modified: None, accessed: None, ..sample() };
        assert_eq!(client.stat("/m/e/plain").unwrap().attributes, Some(of_mount.into()));
    }
}

/// If another program changes a file, its new modification time replaces the one set through Citius. Otherwise programs
/// that compare times would miss the change.
#[test]
fn a_change_by_another_program_shows_its_time() {
    let rig = Rig::new();
    let mut client = rig.client();
    let file = fs::File::create(rig.root().join("f")).unwrap();
    set(&mut client, "/f").unwrap();
    file.set_modified(UNIX_EPOCH + Duration::from_secs(5)).unwrap();
    let info = client.stat("/f").unwrap();
    assert_eq!((info.modified_ms, info.attributes.unwrap().mode), (5_000, Some(0o640)));
}

#[test]
fn the_path_must_exist_or_have_a_writer() {
    let rig = Rig::new();
    let mut client = rig.client();
    register(&mut client, 1, 1);
    assert_eq!(status(set(&mut client, "/f")), Status::NotFound);
    let file = client.create("/f", WriteType::MustCache).unwrap().file;
    set(&mut client, "/f").unwrap();
    client.done(Operation::Complete { file, length: 0, attributes: None, after: None }).unwrap();
    assert_eq!(*client.stat("/f").unwrap().attributes.unwrap(), Attributes { modified: None, ..sample() });
}

/// A private directory must not be reported as made while the store still has it with the default mode.
#[test]
fn a_mkdir_fails_until_its_retry_has_set_the_mode_in_the_store() {
    static IS_DOWN: AtomicBool = AtomicBool::new(true);
    const FLAKY: &[Backend] = &[Backend::new(&["flaky"], |spec| {
        let folder = citius_testbed::open(&MountSpec::new(spec.uri.trim_start_matches("flaky://")))?;
        Ok(Arc::new(FaultyStore::new(folder, |operation, _| match operation {
            citius_testbed::Operation::SetAttributes if IS_DOWN.load(Relaxed) => Fault::Fail,
            _ => Fault::None,
        })))
    })];
    let folder = tempfile::tempdir().unwrap();
    let rig = Rig::with(|config| config.under_stores = Registry::new(&[FOLDERS, FLAKY]));
    rig.client().mount("/m", &format!("flaky://{}", folder.path().display()), None).unwrap();
    let mut client = rig.client_as(2);
    let attributes = Some(Attributes::of_mode(Some(0o710)).into());
    let mkdir = Operation::Mkdir { path: "/m/d".into(), parents: false, attributes };
    let stored_mode = || fs::metadata(folder.path().join("d")).unwrap().permissions().mode() & 0o777;

    assert_eq!(status(client.batch_at(5, vec![mkdir.clone()]).remove(0)), Status::UnderStore);
    assert_ne!(stored_mode(), 0o710);
    IS_DOWN.store(false, Relaxed);
    assert_eq!(client.batch_at(5, vec![mkdir]), [Ok(Outcome::Done)]);
    assert_eq!(stored_mode(), 0o710);
}
