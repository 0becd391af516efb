//! This build opens what earlier releases have stored. `ci/golden/make.py` has saved each state, and tells what it holds.

mod first_release;

use crate::support::{Process, citius, files_below};
use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use citius_client::{Client, Config, Endpoint, JobKind, JobState, LineageState, Status, Token, WriteType};
use citius_testbed::servers::{SavedBucket, SavedObject};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};
use tempfile::TempDir;

const RELEASES: [&str; 1] = [include_str!("../../golden/2d3dbdac.json")];
/// Each names a mount and a user. The home has the first in its snapshot, and the second in the log after it.
const PARTS: [&str; 2] = ["snapshot", "log"];
const INDEX: &str = "log/.citius-attributes/private/.citius-attributes";
const KEY_ID: &str = "EXAMPLEKEY";
const SECRET: &str = "example-secret";
/// The saved TTLs last a year, which is the longest. After this time they may have ended.
const TTL_AGE_MAX: Duration = Duration::from_secs(364 * 24 * 3600);

#[derive(Deserialize)]
struct Saved {
    made_s: u64,
    objects: BTreeMap<String, SavedObject>,
    files: BTreeMap<PathBuf, SavedFile>,
}

#[derive(Deserialize)]
struct SavedFile {
    mode: u32,
    /// `None` for a directory.
    length: Option<u64>,
    /// Base64 by offset. All other bytes are zeros.
    #[serde(default)]
    pieces: BTreeMap<u64, String>,
}

/// A copy of one release's files, and its bucket.
struct Golden {
    made_s: u64,
    folder: TempDir,
    bucket: SavedBucket,
}

fn saved_states() -> impl Iterator<Item = Saved> {
    RELEASES.into_iter().map(|text| serde_json::from_str(text).unwrap())
}

impl Golden {
    fn unpack(Saved { made_s, objects, files }: Saved) -> Self {
        let folder = tempfile::tempdir().unwrap();
        for (path, SavedFile { mode, length, pieces }) in files {
            let path = folder.path().join(path);
            if let Some(length) = length {
                let file = File::create(&path).unwrap();
                file.set_len(length).unwrap();
                for (offset, piece) in pieces {
                    file.write_all_at(&BASE64.decode(piece).unwrap(), offset).unwrap();
                }
            } else {
                fs::create_dir(&path).unwrap();
            }
            fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        }
        Self { made_s, folder, bucket: SavedBucket::start(objects, KEY_ID, SECRET).unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Starts `citius local` on the saved home and disk tier. It first waits 10 s for its worker at the old address.
    fn start(&self) -> Process {
        fs::create_dir_all(self.path("tier")).unwrap();
        let tier = format!("--tier=ssd={}:1GiB", self.path("tier").display());
        let arguments = ["local", "--listen=127.0.0.1:0", "--memory=128MiB", "--shards=1", "--host-name=golden", &tier];
        let mut local =
            Process::prepare(&[("HTTP_PROXY", self.bucket.endpoint().leak()), ("NO_PROXY", "")], &arguments);
        local.home = self.path("home");
        local.restart();
        local
    }

    /// Starts a new cluster, which knows only the bucket.
    fn start_new(&self) -> Process {
        let spec = citius_understore::MountSpec::new("s3://golden/log")
            .option("aws_endpoint", self.bucket.endpoint())
            .option("aws_allow_http", "true")
            .option("aws_region", "us-east-1")
            .option("aws_access_key_id", KEY_ID)
            .option("aws_secret_access_key", SECRET);
        Process::mounting(&spec, &[])
    }

    /// Checks that the first start has taken the clear keys of the mounts out of the home.
    fn check_keys_are_encrypted(&self) {
        let has_secret = |bytes: Vec<u8>| bytes.windows(SECRET.len()).any(|window| window == SECRET.as_bytes());
        for file in files_below(&self.path("home")) {
            assert!(!fs::read(&file).is_ok_and(has_secret), "{file:?}");
        }
    }

    /// Replaces the log in the home by the backup, and returns the report.
    fn restore(&self) -> String {
        fs::remove_dir_all(self.path("home/raft")).unwrap();
        let mut restore = citius();
        restore.args(["masters", "restore"]).arg(self.path("backup")).arg("--home").arg(self.path("home"));
        let restored = restore.output().unwrap();
        assert!(restored.status.success(), "{}", String::from_utf8_lossy(&restored.stderr));
        String::from_utf8(restored.stdout).unwrap()
    }

    /// Checks what a home and a backup both have.
    fn check_state(&self, local: &Process) {
        let client = local.client();
        let (rules, jobs, records) =
            (client.cache_rules().unwrap(), client.jobs().unwrap(), client.lineages().unwrap());
        for part in PARTS {
            let [input, output, private, pending] =
                ["input", "output", "private", "pending"].map(|name| format!("/{part}/{name}"));
            let user = connect(local, &self.path(&format!("tokens/{part}")));
            let known = user.whoami().unwrap();
            assert_eq!((known.name.as_str(), known.groups), (part, vec!["team".to_owned()]));
            assert!(local.text(&["s3", "key", "ls"]).contains(&format!("{part}-key")), "{part}");
            check_attributes(&client, &private, part);
            assert_eq!(text(&user, &format!("{private}/labelled")), format!("{private}/labelled"));
            let stranger = connect(local, &self.path(if part == "log" { "tokens/snapshot" } else { "tokens/log" }));
            let refusal = stranger.read_file(&format!("{private}/labelled")).unwrap_err();
            assert_eq!(refusal.status(), Status::PermissionDenied, "{refusal}");

            assert!(rules.iter().any(|rule| rule.path == input && rule.is_pinned), "{rules:?}");
            assert!(rules.iter().any(|rule| rule.path == private && rule.quota_bytes == Some(1 << 30)), "{rules:?}");
            let has_ttl = client.ttls().unwrap().iter().any(|ttl| ttl.path == output);
            assert!(has_ttl || UNIX_EPOCH.elapsed().unwrap() > Duration::from_secs(self.made_s) + TTL_AGE_MAX);
            let job = jobs.iter().find(|job| job.kind == JobKind::Copy && job.paths == [input.as_str()]);
            assert_eq!(job.unwrap().state, JobState::Succeeded);
            let record = records.iter().find(|record| record.spec.outputs == [output.as_str()]).unwrap();
            assert_eq!((&record.spec.inputs[0], record.state), (&input, LineageState::Persisted));
            assert_eq!(record.spec.command.join(" "), "citius cp --write-type must-cache {input} {output}");
            assert_eq!(text(&client, &output), input);
            assert_eq!(text(&client, &pending), pending);
        }
        assert!(text(&client, "/log/pending-large") == large_content());
    }
}

fn connect(local: &Process, token_file: &Path) -> Client {
    let token = Token::from_hex(fs::read_to_string(token_file).unwrap().trim()).unwrap();
    Client::connect(Endpoint::new(local.endpoint(), token), Config::default()).unwrap()
}

fn text(client: &Client, path: &str) -> String {
    String::from_utf8(client.read_file(path).unwrap()).unwrap()
}

fn large_content() -> String {
    "\0".repeat(256 << 10) + "/log/pending-large"
}

/// Returns the owner, the group and the ACL of a path.
fn rights(client: &Client, path: &str) -> String {
    let found = client.permissions(path).unwrap();
    format!("{} {} {}", found.owner.unwrap(), found.group.unwrap(), found.access)
}

/// Checks what the objects of a directory say about themselves.
fn check_labels(client: &Client, directory: &str, owner: &str) {
    let labelled = format!("{directory}/labelled");
    assert_eq!(text(client, &format!("{directory}/link")), format!("/{owner}/private/labelled"));
    assert_eq!(rights(client, &labelled), format!("{owner} team user::rw-,group::---,other::---"));
}

/// Also checks what only the indexes have.
fn check_attributes(client: &Client, directory: &str, owner: &str) {
    let shared = format!("{directory}/shared");
    assert_eq!(rights(client, directory), format!("{owner} team user::rwx,group::r-x,other::---"));
    assert_eq!(
        rights(client, &shared),
        format!("{owner} team user::rw-,user:{owner}:r--,group::r--,mask::r--,other::---")
    );
    assert_eq!(client.stat(&shared).unwrap().attributes.unwrap().modified.unwrap().ms, 1_000_000_000_000);
    assert!(client.extended_attributes(&shared).unwrap().contains(&("user.colour".to_owned(), b"blue".to_vec())));
    check_labels(client, directory, owner);
}

#[test]
fn a_home_opens_whole_with_its_journal_and_its_disk_tier() {
    for golden in saved_states().map(Golden::unpack) {
        let mut local = golden.start();
        golden.check_keys_are_encrypted();
        assert_eq!(local.text(&["cat", "/log/cached"]), "/log/cached");
        assert!(!golden.bucket.downloads().contains(&"log/cached".to_owned()), "the disk tier has it");
        golden.check_state(&local);
        // The first start may have converted the home.
        local.kill();
        local.restart();
        golden.check_state(&local);
        assert_eq!(local.text(&["cat", "/in-the-home/file"]), "/in-the-home/file");
        for part in PARTS {
            local.client().persist(&format!("/{part}")).unwrap();
            assert_eq!(golden.bucket.object(&format!("{part}/pending")).unwrap().content, format!("/{part}/pending"));
        }
        assert!(golden.bucket.object("log/pending-large").unwrap().content == large_content());
    }
}

#[test]
fn a_backup_is_restored_whole() {
    for golden in saved_states().map(Golden::unpack) {
        golden.restore();
        let local = golden.start();
        golden.check_keys_are_encrypted();
        local.run(&["masters", "finish-recovery"]);
        golden.check_state(&local);
    }
}

#[test]
fn the_queue_in_a_spool_is_sent() {
    for golden in saved_states().map(Golden::unpack) {
        let local = golden.start();
        let sender = local.client_with(Config::without_leases().for_mount(WriteType::AsyncThrough));
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let news = runtime.block_on(citius_mount::send_left_queues(sender.as_async(), &golden.path("spool")));
        sender.persist("/in-the-home").unwrap();
        let stored = fs::read_to_string(golden.path("home/root/in-the-home/queued/directory/file"));
        assert_eq!(stored.ok().as_deref(), Some("queued"), "{news:?}");
    }
}

#[test]
fn a_new_cluster_reads_the_indexes_of_a_bucket() {
    for golden in saved_states().map(Golden::unpack) {
        check_attributes(&golden.start_new().client(), "/data/private", "log");
    }
}

#[test]
fn a_new_cluster_reads_the_labels_of_a_bucket_that_has_lost_its_indexes() {
    for mut saved in saved_states() {
        saved.objects.retain(|key, _| !key.contains(citius_understore::ATTRIBUTES_TREE));
        let golden = Golden::unpack(saved);
        check_labels(&golden.start_new().client(), "/data/private", "log");
    }
}

/// Starts a new cluster on a bucket in which a later release has changed the index of `private`.
fn with_later_index(old: &str, new: &str) -> (Golden, Process) {
    let mut saved = saved_states().next().unwrap();
    let index = &mut saved.objects.get_mut(INDEX).unwrap().content;
    *index = index.replace(old, new);
    let golden = Golden::unpack(saved);
    let local = golden.start_new();
    (golden, local)
}

#[test]
fn the_fields_of_a_later_release_are_ignored_and_survive_a_rewrite() {
    let (golden, local) = with_later_index(r#""owner":"#, r#""later":[1],"owner":"#);
    check_attributes(&local.client(), "/data/private", "log");
    for mode in ["400", "440"] {
        local.run(&["chmod", mode, "/data/private/labelled"]);
        local.client().sync_attributes("/data/private").unwrap();
        let index = golden.bucket.object(INDEX).unwrap().content;
        assert!(
            index.contains(&format!(r#""mode":"{mode}""#)) && index.matches(r#""later":[1]"#).count() == 3,
            "{index}"
        );
    }
}

#[test]
fn an_index_of_a_later_format_is_not_rewritten() {
    let (golden, local) = with_later_index(r#""format":2"#, r#""format":3"#);
    drop(local.try_run(&["chmod", "644", "/data/private/labelled"]));
    assert!(local.client().sync_attributes("/data/private").is_err());
    assert!(golden.bucket.object(INDEX).unwrap().content.contains(r#""format":3"#));
}
