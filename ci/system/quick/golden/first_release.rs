//! The homes and the backup of 0.1.0, which are converted. `ci/golden/make_0_1_0.py` has saved them.

use super::{Golden, PARTS, check_attributes, large_content, text};
use crate::support::{Process, citius, files_below};
use citius_control::Registry;
use citius_understore::{Backend, MountSpec};
use citius_upgrade::{Error, Start, Step, upgrade_observed};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The files that wait for the bucket, and their content. The last two were renamed.
const PENDING: [(&str, &str); 5] = [
    ("log/pending-rotated", "/log/pending-rotated"),
    ("log/pending-replaced", "/log/pending-replaced"),
    ("log/pending-directory/file", "/log/pending-directory/file"),
    ("log/pending-directory/renamed", "stored as source"),
    ("log/pending-rotated.1", "stored as rotated"),
];
const REMOVED: [&str; 2] = ["log/pending-removed", "log/pending-source"];

thread_local! {
    /// The test's own process has no proxy, so its mounts get the bucket's real address.
    static ENDPOINT: RefCell<String> = const { RefCell::new(String::new()) };
}
const STORES: Registry = Registry::new(&[&[Backend::new(&["s3"], |spec| {
    let mut spec = MountSpec::clone(spec);
    spec.options.remove("aws_endpoint");
    Registry::new(&[citius_object_stores::OBJECT_STORES])
        .open(&spec.option("aws_endpoint", ENDPOINT.with_borrow(String::clone)))
})]]);

/// Unpacks the state with the home `crashed` or `stopped`.
fn unpack(home: &str) -> Golden {
    let golden = Golden::unpack(serde_json::from_str(include_str!("../../../golden/9591e6a1.json")).unwrap());
    fs::rename(golden.path(home), golden.path("home")).unwrap();
    golden
}

fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let read = |file: PathBuf| (file.strip_prefix(dir).unwrap().to_owned(), fs::read(file).unwrap());
    files_below(dir).into_iter().map(read).collect()
}

/// Checks the cluster on an upgraded home, and that the pending changes reach the bucket.
fn check_whole(golden: &Golden, local: &Process) {
    golden.check_keys_are_encrypted();
    golden.check_state(local);
    let client = local.client();
    assert_eq!(text(&client, "/in-the-home/file"), "/in-the-home/file");
    for (key, content) in PENDING {
        assert_eq!(text(&client, &format!("/{key}")), content);
    }
    assert!(REMOVED.iter().all(|key| client.stat(&format!("/{key}")).is_err()));
    client.persist("/").unwrap();
    let stored = |key: &str| golden.bucket.object(key).map(|object| object.content);
    for (key, content) in PENDING {
        assert_eq!(stored(key).as_deref(), Some(content), "{key}");
    }
    for part in PARTS {
        assert_eq!(stored(&format!("{part}/pending")), Some(format!("/{part}/pending")));
    }
    assert!(stored("log/pending-large") == Some(large_content()) && stored("log/pending-empty/").is_some());
    assert_eq!(REMOVED.map(stored), [None, None]);
}

#[test]
fn a_stopped_home_opens_whole() {
    let golden = unpack("stopped");
    check_whole(&golden, &golden.start());
}

#[test]
fn a_crashed_home_opens_whole() {
    let golden = unpack("crashed");
    let mut local = golden.start();
    local.kill();
    local.restart();
    check_whole(&golden, &local);
}

/// Runs the upgrade up to the step `last`, and leaves everything as it is then.
fn upgrade_until(golden: &Golden, last: Option<Step>) -> Result<Start, Error> {
    ENDPOINT.set(golden.bucket.endpoint());
    let interrupt = |step| if Some(step) == last { Err(Error::Invalid(io::Error::other("ended"))) } else { Ok(()) };
    let (home, token) = (golden.path("home"), citius_client::Token([0; 32]));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(upgrade_observed(&home, "127.0.0.1:0".parse().unwrap(), &token, STORES, &interrupt))
}

#[test]
fn an_upgrade_that_is_interrupted_at_each_step_loses_nothing() {
    let golden = unpack("crashed");
    let old_log = contents(&golden.path("home/raft"));
    for step in [Step::Copied, Step::Renamed, Step::Written, Step::Completed, Step::Exchanged] {
        let error = upgrade_until(&golden, Some(step)).unwrap_err();
        assert!(error.to_string().ends_with("ended"), "{step:?}: {error}");
        let kept_in = if step == Step::Exchanged { "home/upgrade/new" } else { "home/raft" };
        assert!(contents(&golden.path(kept_in)) == old_log, "{step:?}");
    }
    assert_eq!(upgrade_until(&golden, None).unwrap(), Start::Alone);
    check_whole(&golden, &golden.start());
    assert!(!golden.path("home/upgrade").exists());
}

#[test]
fn a_backup_is_restored_and_names_the_renames_that_it_gives_up() {
    let golden = unpack("crashed");
    let report = golden.restore();
    assert!(report.contains("/log/pending-source\n") && report.contains("/log/pending-rotated.1\n"), "{report}");
    let local = golden.start();
    golden.check_keys_are_encrypted();
    local.run(&["masters", "finish-recovery"]);
    golden.check_state(&local);
    assert_eq!(local.text(&["cat", "/log/pending-source"]), "stored as source");
}

#[test]
fn a_master_recovers_from_its_old_log_and_a_dry_run_leaves_that_as_it_is() {
    let golden = unpack("crashed");
    let old_log = contents(&golden.path("home/raft"));
    for flags in [&["--dry-run"][..], &[]] {
        assert!(contents(&golden.path("home/raft")) == old_log);
        let done =
            citius().args(["masters", "recover", "--home"]).arg(golden.path("home")).args(flags).output().unwrap();
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    }
    let local = golden.start();
    local.run(&["masters", "finish-recovery"]);
    golden.check_state(&local);
}

#[test]
fn a_new_cluster_reads_the_attributes_in_a_bucket() {
    check_attributes(&unpack("crashed").start_new().client(), "/data/private", "log");
}
