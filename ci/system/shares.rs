//! Tests fair sharing: one user exhausts each shared resource limit, while another user and an administrator must still
//! be served.
//!
//! The `match` over the limits is exhaustive, so a new limit needs a test here. `shares.txt` states a sharing rule for
//! every constant that bounds a server. Where the real limit would take too long to reach, both users get a small one.

use crate::access::interfaces::S3;
use crate::http_api::Api;
use crate::sign_in::Provider;
use crate::support::{files_below, poll, put};
use crate::users::{Team, write};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use citius_client::raw::wire::{
    ClientId, ExtendedChange, Lock, LockChange, LockedFile, ObjectChange, Outcome, UploadId, UploadName,
};
use citius_client::{
    Client, Config, CreateOptions, Error, JobKind, JobSpec, LineageSpec, Operation, SharedLimit, Token, Ttl, TtlAction,
    WriteType, wait,
};
use ring::hmac;
use std::any::Any;
use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

const MIB: usize = 1 << 20;
/// Bounds the attempts to exhaust a limit. Every user in these tests is refused before that.
const TAKES_MAX: usize = 600;

/// The result of trying to take some of a limited resource. `Ok` has a guard that holds the resource until it is
/// dropped. `Err` has the message of the refusal.
type Taken = Result<Box<dyn Any>, String>;

struct Cluster {
    team: Team,
    provider: Provider,
    _stuck: tempfile::TempDir,
}

struct Taker<'a> {
    cluster: &'a Cluster,
    name: &'static str,
    token: Token,
    client: Client,
}

enum Plan {
    /// Calls fail once the user has reached the resource limit under test. The first field optionally lowers the limit
    /// for the test. The second is a call that consumes some of the resource, given a new path and a sequence number.
    Refused(Option<u64>, fn(&Taker<'_>, &str, usize) -> Taken),
    /// Calls do not fail at the limit: they wait, or go on without the resource. The first field is the limit to set,
    /// and the test checks that the greedy user holds exactly that much. The second is a call that consumes some of the
    /// resource.
    Queued(u64, fn(&Taker<'_>, &str, usize) -> Taken),
    /// Another test exhausts the limit. The fields name that test and its file.
    Elsewhere(&'static str, &'static str),
}

fn plan_of(limit: SharedLimit) -> Plan {
    use Plan::{Elsewhere, Queued, Refused};
    match limit {
        SharedLimit::MustCacheBytes => Refused(None, |taker, path, _| taker.write(path, 8 * MIB, WriteType::MustCache)),
        SharedLimit::PinnedBytes => Refused(None, |taker, path, _| {
            taker.write(path, 8 * MIB, WriteType::Through)?;
            let output = taker.cluster.team.local.try_run(&["--act-for", taker.name, "pin", path]);
            if output.status.success() { Ok(Box::new(())) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
        }),
        // A single file of the greedy user exceeds the whole limit.
        SharedLimit::BacklogBytes => {
            Refused(None, |taker, path, _| taker.write_stuck(path, if taker.name == "eve" { 2 * MIB } else { 1 }))
        }
        SharedLimit::BacklogFiles => Refused(Some(3), |taker, path, _| taker.write_stuck(path, 1)),
        SharedLimit::UnpersistedFiles => Refused(Some(3), |taker, path, _| taker.write(path, 1, WriteType::MustCache)),
        SharedLimit::Writes => {
            Refused(Some(3), |taker, path, _| keep(taker.client.create(path, CreateOptions::default())))
        }
        SharedLimit::Closes => Refused(Some(3), |taker, path, _| {
            taker.send(Operation::AnnounceClose { path: path.into(), is_closing: true })
        }),
        SharedLimit::NameChanges => Elsewhere("control/state/src/tests/users.rs", "intents_are_shared"),
        SharedLimit::Attributes => Refused(Some(3), |taker, path, _| keep(write(&taker.client, path))),
        SharedLimit::XattrBytes => Refused(Some(200_000), |taker, path, _| {
            keep(write(&taker.client, path))?;
            taker.send(Operation::SetExtendedAttribute(
                ExtendedChange { path: path.into(), name: "trusted.a".into(), value: Some(vec![0; 60_000]) }.into(),
            ))
        }),
        SharedLimit::MetadataBytes => Refused(Some(20_000), |taker, path, _| taker.begin_upload(path)),
        SharedLimit::Uploads => Refused(Some(3), |taker, path, _| taker.begin_upload(path)),
        SharedLimit::Pins => Refused(None, |taker, path, _| {
            put(taker.cluster.team.folder.path().join(&path["/data/".len()..]), b"");
            taker.send(Operation::SetPinned { path: path.into(), is_pinned: true })
        }),
        SharedLimit::Ttls => Refused(Some(3), |taker, path, _| {
            keep(write(&taker.client, path))?;
            keep(taker.client.set_ttl(path, Some(Ttl { duration_ms: 3_600_000, action: TtlAction::Free })))
        }),
        SharedLimit::Locks => Refused(Some(3), |taker, path, number| taker.lock(path, number)),
        SharedLimit::Leases => {
            Queued(3, |taker, path, _| taker.send(Operation::Lease { path: path.into(), is_listing: true }))
        }
        SharedLimit::Jobs => Refused(None, |taker, _, _| taker.submit_waiting_job()),
        SharedLimit::JobPathBytes => Refused(Some(100), |taker, _, _| taker.submit_waiting_job()),
        SharedLimit::Tasks => Queued(2, |taker, path, _| taker.run_command(path)),
        SharedLimit::LineageCommands => Queued(3, |taker, path, _| taker.run_command(path)),
        SharedLimit::LineageRecords => Refused(Some(3), |taker, path, _| taker.run_command(path)),
        SharedLimit::Tokens => Refused(Some(4), |Taker { cluster, name, .. }, _, number| {
            let id_token = cluster.provider.token(name, "citius", 3600 + number as i64);
            keep(cluster.provider.sign_in(&cluster.team.local.endpoint(), &id_token))
        }),
        SharedLimit::Connections => {
            Refused(Some(4), |taker, _, _| keep(taker.cluster.team.connect(&taker.token, impatient())))
        }
        SharedLimit::S3Changes => Queued(3, |taker, path, _| Ok(Box::new(taker.begin_put(path)))),
        SharedLimit::S3BufferBytes => Elsewhere("ci/system/shares.rs", "large_documents_of_one_user_leave_room"),
        SharedLimit::HttpCalls => Elsewhere("ci/system/shares.rs", "waiting_http_calls_of_one_user_leave_room"),
    }
}

fn keep<T: 'static>(result: Result<T, Error>) -> Taken {
    result.map(|held| Box::new(held) as _).map_err(|error| error.to_string())
}

/// The configuration of a client that reports `Busy` instead of waiting for long.
fn impatient() -> Config {
    Config { timeout: Duration::from_secs(5), wait_timeout: Some(Duration::from_secs(5)), ..Config::without_leases() }
}

impl Cluster {
    /// Starts a cluster whose mount `/stuck` persists nothing, because a plain file occupies the name of its staging
    /// folder.
    fn start(limit: SharedLimit, amount: Option<u64>) -> Self {
        let provider = Provider::start();
        let stuck = tempfile::tempdir().unwrap();
        put(stuck.path().join(citius_understore::STAGING), b"");
        let mount = format!("--mount=/stuck={}", stuck.path().display());
        let team = Team::start(&[&provider.flag(), &mount, "--backlog-limit=1MiB", "--runner=local"]);
        provider.trust(&team.local);
        // Users take limits for files of others too, and for files that do not exist.
        team.local.run(&["mount", "set", "/data", "--option=permissions=mount"]);
        team.local.run(&["user", "add", "chief", "--role=administrator"]);
        let cluster = Self { team, provider, _stuck: stuck };
        for name in ["eve", "bo"] {
            amount.iter().for_each(|amount| cluster.set_limit(name, limit, *amount));
        }
        cluster
    }

    fn set_limit(&self, name: &str, limit: SharedLimit, amount: u64) {
        let unit = if limit.is_of_bytes() { "B" } else { "" };
        self.team.local.run(&["user", "set", name, &format!("--limit={}={amount}{unit}", limit.name())]);
    }

    /// Returns the users who compete for a limit: the greedy `eve`, the ordinary user `bo`, and the administrator
    /// `chief`.
    fn takers(&self) -> [Taker<'_>; 3] {
        ["eve", "bo", "chief"].map(|name| {
            let token = self.team.token(name);
            Taker { cluster: self, name, client: self.team.connect(&token, impatient()).unwrap(), token }
        })
    }

    fn used(&self, name: &str, limit: SharedLimit) -> u64 {
        let uses = self.team.admin.limit_uses(None).unwrap();
        uses.iter().find(|row| row.user == name && row.limit == limit.name()).map_or(0, |row| row.used)
    }

    fn wait_for_use(&self, name: &str, limit: SharedLimit, amount: u64) {
        poll(limit.name(), || Some(self.used(name, limit)).filter(|used| *used >= amount).ok_or(name.to_owned()));
    }
}

impl Taker<'_> {
    fn write(&self, path: &str, length: usize, write_type: WriteType) -> Taken {
        keep(self.client.write_file(path, &vec![1; length], CreateOptions { write_type, ..CreateOptions::default() }))
    }

    fn write_stuck(&self, path: &str, length: usize) -> Taken {
        self.write(&path.replace("/data", "/stuck"), length, WriteType::AsyncThrough)
    }

    fn send(&self, operation: Operation) -> Taken {
        keep::<Outcome>(self.client.batch(vec![operation]).remove(0))
    }

    fn begin_upload(&self, path: &str) -> Taken {
        let name =
            UploadName { path: path.into(), id: UploadId(*format!("{path:16}").as_bytes().first_chunk().unwrap()) };
        let begin = ObjectChange::BeginUpload(name, vec![("name".into(), "x".repeat(5000))]);
        keep(wait(self.client.as_async().change_objects(begin)).unwrap())
    }

    fn lock(&self, path: &str, number: usize) -> Taken {
        let file = LockedFile { path: path.into(), holder: ClientId([7; 16]), number: number as u64 };
        let locks = vec![Lock { owner: 1, first: 0, last: 1, pid: 1, is_exclusive: true, is_flock: false }];
        self.send(Operation::SetLocks(LockChange { file, locks, is_held: false }.into()))
    }

    fn submit_waiting_job(&self) -> Taken {
        keep(
            self.client.submit_job(JobSpec {
                ability: Some("none".into()),
                ..JobSpec::new(JobKind::Load, vec!["/data".into()])
            }),
        )
    }

    fn run_command(&self, path: &str) -> Taken {
        let spec = LineageSpec {
            command: vec!["sleep".into(), "100".into()],
            outputs: vec![path.into()],
            ..LineageSpec::default()
        };
        keep(self.client.lineage_submit(&spec))
    }

    /// Starts an S3 PUT, but never sends its body. It is presigned with signature version 2, which is the shortest.
    fn begin_put(&self, path: &str) -> TcpStream {
        let url = S3::of(&self.cluster.team).url;
        let host = url.trim_start_matches("http://");
        let key = citius_s3::key_of_user(&self.token).unwrap();
        let expires = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 3600;
        let secret = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key.secret.expose().as_bytes());
        let signature = BASE64_STANDARD.encode(hmac::sign(&secret, format!("PUT\n\n\n{expires}\n{path}").as_bytes()));
        let signature = String::from_iter(signature.bytes().map(|byte| format!("%{byte:02X}")));
        let target = format!("{path}?AWSAccessKeyId={}&Expires={expires}&Signature={signature}", key.id);
        let mut stream = TcpStream::connect(host).unwrap();
        write!(stream, "PUT {target} HTTP/1.1\r\nHost: {host}\r\nContent-Length: 9\r\n\r\n").unwrap();
        stream
    }
}

fn exhaust(limit: SharedLimit) {
    let (amount, take) = match plan_of(limit) {
        Plan::Refused(amount, take) => (amount, take),
        Plan::Queued(amount, take) => (Some(amount), take),
        Plan::Elsewhere(file, test) => return assert!(source(file).contains(&format!("fn {test}("))),
    };
    let cluster = Cluster::start(limit, amount);
    let [eve, bo, chief] = cluster.takers();
    let take = |taker: &Taker<'_>, number| take(taker, &format!("/data/{}-{number}", taker.name), number);
    let name = limit.name();
    let mut held = Vec::new();
    if let Plan::Queued(amount, _) = plan_of(limit) {
        held.extend((0..9).map(|number| take(&eve, number).unwrap()));
        cluster.wait_for_use("eve", limit, amount);
        held.push(take(&bo, 1).unwrap());
        cluster.wait_for_use("bo", limit, 1);
        assert_eq!(cluster.used("eve", limit), amount, "{name}");
    } else {
        let refusal = (0..TAKES_MAX).find_map(|number| take(&eve, number).map(|taken| held.push(taken)).err());
        let refusal = refusal.unwrap_or_else(|| panic!("{name} has no end"));
        assert!(
            refusal.contains(&format!("eve has reached the limit {name}")) && refusal.contains("`citius user"),
            "{name}: {refusal}"
        );
        cluster.wait_for_use("eve", limit, 1);
    }
    for other in [&bo, &chief] {
        held.push(take(other, 0).unwrap_or_else(|refusal| panic!("{name}: {refusal}")));
    }
    if limit != SharedLimit::BacklogBytes {
        cluster.set_limit("eve", limit, 1 << 40);
        let mut numbers = TAKES_MAX..;
        poll(&format!("{name} is raised"), || take(&eve, numbers.next().unwrap()));
    }
}

fn source(path: &str) -> String {
    std::fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

#[test]
fn each_limit_of_bytes_leaves_room_for_others() {
    SharedLimit::ALL.iter().copied().filter(|limit| limit.is_of_bytes()).for_each(exhaust);
}

#[test]
fn each_limit_of_a_count_leaves_room_for_others() {
    SharedLimit::ALL.iter().copied().filter(|limit| !limit.is_of_bytes()).for_each(exhaust);
}

#[test]
fn large_documents_of_one_user_leave_room() {
    let cluster = Cluster::start(SharedLimit::S3BufferBytes, None);
    cluster.set_limit("eve", SharedLimit::S3BufferBytes, 1000);
    let document = tempfile::NamedTempFile::new().unwrap();
    put(&document, format!("<Delete><Object><Key>a</Key></Object>{}</Delete>", " ".repeat(MIB / 2)).as_bytes());
    let s3 = S3::of(&cluster.team);
    let [eve, bo, chief] = cluster
        .takers()
        .map(|taker| s3.call(Some(&taker.token), &format!("- POST /data?delete= @{}", document.path().display())));
    assert!(
        eve.1.contains("--limit s3-buffer-bytes=SIZE") && bo.0 == "ok" && chief.0 == "ok",
        "{eve:?} {bo:?} {chief:?}"
    );
    let [.., chief] = cluster.takers();
    poll("the buffers are reported", || reported(&chief, SharedLimit::S3BufferBytes, |row| row.allowance == 1000));
}

fn reported(
    chief: &Taker<'_>,
    limit: SharedLimit,
    is_expected: fn(&citius_client::LimitUse) -> bool,
) -> Result<(), String> {
    let rows = chief.client.limit_uses(Some("eve")).unwrap();
    rows.iter().any(|row| row.limit == limit.name() && is_expected(row)).then_some(()).ok_or(format!("{rows:?}"))
}

/// One user starts many HTTP uploads that block. Without a per-user limit, they would take all of the API's slots for
/// slow calls, and other users' slow calls would be aborted.
#[test]
fn waiting_http_calls_of_one_user_leave_room() {
    let cluster = Cluster::start(SharedLimit::HttpCalls, None);
    let [eve, bo, chief] = cluster.takers();
    chief.write_stuck("/data/full", 2 * MIB).unwrap();
    let upload = |taker: &Taker<'_>, number| {
        let request = format!("PUT /content?path=/stuck/{}-{number}&write_type=async-through", taker.name);
        Api::of(&cluster.team.local).with_token(&taker.token.to_hex()).begin(&request, 0)
    };
    let mut waiting = Vec::from_iter((0..140).map(|number| upload(&eve, number)));
    waiting.extend([upload(&bo, 0), upload(&chief, 0)]);
    // This write blocks until its timeout, by which time all the uploads count as slow calls.
    assert!(bo.write_stuck("/data/late", 1).is_err());
    poll("the calls are reported", || reported(&chief, SharedLimit::HttpCalls, |row| row.used > 0));
    chief.client.delete("/stuck/full", false).unwrap();
    for path in ["/stuck/bo-0", "/stuck/chief-0"] {
        poll("the upload ends", || chief.client.stat(path).map_err(|error| error.to_string()));
    }
}

#[test]
fn must_cache_files_stay_within_the_quota_of_their_directory() {
    let cluster = Cluster::start(SharedLimit::MustCacheBytes, None);
    let [.., chief] = cluster.takers();
    cluster.team.admin.set_quota("/data/team", Some(8 * MIB as u64)).unwrap();
    let refusals =
        [1, 2, 3].map(|name| chief.write(&format!("/data/team/{name}"), 4 * MIB, WriteType::MustCache).err());
    assert!(matches!(&refusals, [None, None, Some(refusal)] if refusal.contains("citius quota set")), "{refusals:?}");
    chief.write("/data/team/stored", 4 * MIB, WriteType::CacheThrough).unwrap();
}

#[test]
fn a_removed_user_and_a_reader_get_no_turn_at_an_endpoint() {
    let cluster = Cluster::start(SharedLimit::S3Changes, None);
    let [eve, bo, _] = cluster.takers();
    let s3 = S3::of(&cluster.team);
    for (taker, end) in [(eve, &["user", "rm", "eve"][..]), (bo, &["user", "set", "bo", "--role=reader"])] {
        assert_eq!(s3.call(Some(&taker.token), "- GET /").0, "ok");
        cluster.team.local.run(end);
        poll("a put is refused before its body", || {
            let stream = taker.begin_put("/data/x");
            let mut head = [0; 12];
            stream.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
            stream.peek(&mut head).ok().filter(|_| head == *b"HTTP/1.1 403").ok_or(String::new())
        });
    }
}

#[test]
fn every_bound_of_a_server_has_a_rule() {
    let rules = source("ci/system/shares.txt");
    let mut listed = Vec::new();
    for (rule, bounds) in rules.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(": ")) {
        assert!(rule.parse::<SharedLimit>().is_ok() || rules.contains(&format!("\n# {rule}: ")), "{rule} is no rule");
        listed.extend(bounds.split(' ').map(str::to_owned));
    }
    let mut found = Vec::new();
    for folder in ["control/state", "control/view", "control/master", "control/api", "ffi/s3"] {
        let folder = std::path::PathBuf::from(format!("{}/../../{folder}/src", env!("CARGO_MANIFEST_DIR")));
        for file in files_below(&folder)
            .iter()
            .filter(|file| file.extension().is_some_and(|ending| ending == "rs"))
            .map(|file| folder.join(file))
        {
            let text = std::fs::read_to_string(&file).unwrap();
            let names = text.split("const ").skip(1).filter_map(|rest| rest.split_once(':')?.0.strip_suffix("_MAX"));
            let module =
                if file.ends_with("mod.rs") { file.parent().unwrap() } else { &file }.file_stem().unwrap().display();
            found.extend(names.filter(|name| !name.ends_with("_MS")).map(|name| format!("{module}/{name}")));
        }
    }
    let lacking =
        |all: &[String], others: &[String]| Vec::from_iter(all.iter().filter(|name| !others.contains(name)).cloned());
    assert_eq!(
        [lacking(&found, &listed), lacking(&listed, &found)],
        [[""; 0]; 2],
        "bounds without a rule, and rules without a bound"
    );
    let guide = source("docs/reference/limits.md");
    SharedLimit::ALL.iter().for_each(|limit| assert!(guide.contains(&format!("`{}`", limit.name())), "{limit:?}"));
}
