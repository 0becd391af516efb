//! Users, tokens and their rights, through the client, the command line, HTTP, jobs, TTLs and lineage.

use crate::bucket::Prefix;
use crate::http_api::Api;
use crate::support::{Process, citius, poll, put};
use citius_client::raw::wire::{Batch, ClientId, Credentials, Serial, Target};
use citius_client::{
    Attributes, Client, Config, CreateOptions, Draft, Endpoint, Error, Expected, JobKind, JobSpec, JobState,
    LineageSpec, Operation, SpoolSpace, Status, Token, TrackedFile, Ttl, TtlAction, User, UserRole, WriteTerms,
    WriteType,
};
use serde_json::{Value, json};
use std::time::Duration;

/// A cluster whose directory `/data/team` belongs to `ada` and the group `ml`, with the mode 750.
pub(crate) struct Team {
    pub(crate) local: Process,
    pub(crate) admin: Client,
    pub(crate) folder: tempfile::TempDir,
}

impl Team {
    /// Starts a cluster with a local-folder under-store at `/data`. The mount has a sync interval, so that clients
    /// cache its metadata as they would for a bucket.
    pub(crate) fn start(flags: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let local = Process::local(flags);
        local.run(&["mount", "add", "/data", &folder.path().display().to_string(), "--sync-interval=1h"]);
        Self::on(local, folder)
    }

    pub(crate) fn on(local: Process, folder: tempfile::TempDir) -> Self {
        for line in [
            "user add ada --groups=ml",
            "user add bo --groups=staff,ml",
            "user add eve",
            "user add ro --groups=ml --role=reader",
            "user add mon --role=monitor",
            "mkdir /data/team",
            "chown ada:ml /data/team",
            "chmod 750 /data/team",
        ] {
            local.run(&line.split(' ').collect::<Vec<_>>());
        }
        Self { admin: local.client(), local, folder }
    }

    pub(crate) fn token(&self, user: &str) -> Token {
        self.admin.issue_token(user, "test", None).unwrap()
    }

    pub(crate) fn connect(&self, token: &Token, config: Config) -> Result<Client, Error> {
        Client::connect(Endpoint::new(self.local.endpoint(), token.clone()), config)
    }

    pub(crate) fn client(&self, user: &str) -> Client {
        self.connect(&self.token(user), Config::default()).unwrap()
    }

    pub(crate) fn audit(&self, is_wanted: impl Fn(&Value) -> bool) -> Value {
        poll("the audit log has the line", || {
            let text = std::fs::read_to_string(self.local.home.join("audit.jsonl")).unwrap();
            text.lines().flat_map(serde_json::from_str).find(&is_wanted).ok_or(text)
        })
    }
}

pub(crate) fn write(client: &Client, path: &str) -> Result<(), Error> {
    let options = CreateOptions { overwrite: true, parents: true, ..CreateOptions::default() };
    client.write_file(path, b"secret", options).map(drop)
}

pub(crate) fn mode(mode: u32) -> Attributes {
    Attributes { mode: Some(mode), ..Attributes::default() }
}

fn status<T>(result: Result<T, Error>) -> Option<Status> {
    result.err().map(|error| error.status())
}

fn ended(client: &Client, spec: JobSpec) -> Result<JobState, Error> {
    let id = client.submit_job(spec)?;
    Ok(poll("the job ends", || {
        client.job(id, Duration::from_secs(1)).ok().filter(|job| job.ended_ms.is_some()).ok_or(String::new())
    })
    .state)
}

/// The callers, in the order of decreasing rights.
const CALLERS: [&str; 5] = ["ada", "bo", "ro", "eve", "mon"];
const DENIED: Option<Status> = Some(Status::PermissionDenied);

/// Tests the wording of refusals and the filtering of lists. The tests in `access/` cover which rights each operation
/// needs.
#[test]
fn refusals_name_the_missing_right_and_lists_leave_out_what_is_hidden() {
    let team = Team::start(&[]);
    let [ada, bo, eve] = ["ada", "bo", "eve"].map(|user| team.client(user));
    write(&ada, "/data/team/f").unwrap();
    ada.pin("/data/team/f").unwrap();
    ada.set_ttl("/data/team/f", Some(Ttl { duration_ms: 3_600_000, action: TtlAction::Free })).unwrap();
    bo.submit_job(JobSpec::new(JobKind::Load, vec!["/data/team/f".into()])).unwrap();
    let refusal = eve.read_file("/data/team/missing").unwrap_err().to_string();
    assert!(refusal.contains("eve lacks the right x on /data/team:"), "{refusal}");
    let seen = |client: Client| {
        [client.ttls().unwrap().len(), client.cache_rules().unwrap().len(), client.jobs().unwrap().len()]
    };
    assert_eq!([bo, eve].map(seen), [[1; 3], [0; 3]]);
}

#[test]
fn wrong_expired_and_revoked_tokens_get_the_same_refusal_and_none_is_stored() {
    let mut team = Team::start(&[]);
    let kept = team.token("ada");
    let revoked = team.token("ada");
    let removed = team.token("eve");
    let expiring = team.admin.issue_token("ada", "", Some(Duration::from_millis(1))).unwrap();
    assert_eq!(status(team.client("bo").revoke_token(revoked.id().unwrap())), Some(Status::NotFound));
    team.client("ada").revoke_token(revoked.id().unwrap()).unwrap();
    team.admin.remove_user("eve").unwrap();
    team.admin.add_user(User::new("eve", UserRole::Writer)).unwrap();
    team.local.kill();
    team.local.restart();
    assert_eq!(team.connect(&kept, Config::default()).unwrap().whoami().unwrap().name, "ada");
    let mut forged = kept.clone();
    forged.0[31] ^= 1;
    let refusal =
        |token| poll("it is refused", || team.connect(token, Config::default()).err().ok_or(String::new())).to_string();
    let api = Api::of(&team.local);
    let nobody = Token([7; 32]);
    for token in [&revoked, &removed, &expiring, &forged] {
        assert_eq!(refusal(token), refusal(&nobody));
        api.with_token(&token.to_hex()).expect(401, "GET /metrics", &Value::Null);
    }
    let backup = team.folder.path().join("backup");
    team.local.run(&["masters", "backup", "--allow-mounted", &backup.display().to_string()]);
    for file in crate::support::files_below(&team.local.home).into_iter().chain([backup]) {
        let bytes = std::fs::read(team.local.home.join(&file)).unwrap_or_default();
        let has = |part: &[u8]| bytes.windows(part.len()).any(|window| window == part);
        assert!(!has(&kept.0[12..]) && !has(&kept.to_hex().as_bytes()[24..]), "{file:?}");
    }
}

/// A master that refused the token of an admitted client was taken for another cluster's, and retried until the timeout.
#[test]
fn a_client_that_reconnects_is_told_that_its_token_is_revoked() {
    let mut team = Team::start(&[]);
    let token = team.token("ada");
    let ada = team.connect(&token, Config::default()).unwrap();
    ada.whoami().unwrap();
    team.admin.revoke_token(token.id().unwrap()).unwrap();
    team.local.set_flag("--listen", &team.local.endpoint());
    team.local.kill();
    team.local.restart();
    assert_eq!(status(ada.whoami()), Some(Status::Unauthenticated));
}

/// A client answers opens from its cache, and must stop doing so when its user loses the right to read.
#[test]
fn cached_opens_end_with_the_rights() {
    let team = Team::start(&[]);
    let ada = team.client("ada");
    let token = team.token("bo");
    let bo = team.connect(&token, Config::default()).unwrap();
    write(&ada, "/data/team/d/f").unwrap();
    let open = || status(bo.open("/data/team/d/f"));
    let cache_it = || {
        poll("the open is cached", || {
            let before = bo.stats().metadata_hits;
            assert_eq!(open(), None);
            (bo.stats().metadata_hits > before).then_some(()).ok_or(String::new())
        })
    };
    for (take, give) in [
        ("chmod 700 /data/team", "chmod 750 /data/team"),
        ("chmod 700 /", "chmod 777 /"),
        ("user set bo --groups=", "user set bo --groups=ml"),
    ] {
        cache_it();
        team.local.run(&take.split(' ').collect::<Vec<_>>());
        assert_eq!(open(), DENIED, "{take}");
        team.local.run(&give.split(' ').collect::<Vec<_>>());
    }
    cache_it();
    team.admin.revoke_token(token.id().unwrap()).unwrap();
    // Judge each open by the time at which it began, so that a slow machine cannot fail the test.
    let revoked = std::time::Instant::now();
    poll("the session lapses", || {
        let began = revoked.elapsed();
        let answer = open();
        assert!(
            answer.is_some() || began < Duration::from_secs(5),
            "an open has succeeded {began:?} after the revocation"
        );
        (answer == Some(Status::Unauthenticated)).then_some(()).ok_or(String::new())
    });
}

#[test]
fn files_of_other_programs_have_the_permissions_of_their_directory() {
    let prefix = Prefix::new("users-bucket");
    let local = Process::local(&[]);
    prefix.put("theirs/f", b"theirs".to_vec());
    prefix.mount_through(prefix.endpoint(), &local, "/data", &[]);
    prefix.mount_through(prefix.endpoint(), &local, "/shown", &["--read-only"]);
    let team = Team::on(local, tempfile::tempdir().unwrap());
    let [ada, eve] = ["ada", "eve"].map(|user| team.client(user));
    assert_eq!(eve.read_file("/data/theirs/f").unwrap(), b"theirs");
    team.local.run(&["chown", "admin:ml", "/data", "/shown"]);
    team.local.run(&["chmod", "750", "/data", "/shown"]);
    for path in ["/data/theirs/f", "/shown/theirs/f"] {
        assert_eq!([status(ada.read_file(path)), status(eve.read_file(path))], [None, DENIED]);
    }
    assert_eq!(status(write(&ada, "/data/theirs/f")), DENIED);
    team.local.run(&["chmod", "u+x", "/data/theirs/f"]);
    assert_eq!(team.local.json(&["getfacl", "/data/theirs/f"])["mode"], 0o740);
    // Cover both cases in which the master relies on cached listings for a create: a burst of new files, and a job's
    // staging directory.
    for (number, write_type) in (0..12).zip([WriteType::CacheThrough, WriteType::AsyncThrough].into_iter().cycle()) {
        for path in [format!("/data/team/{number}"), format!("/data/team/_temporary/0/{number}/part")] {
            let options = CreateOptions { parents: true, write_type, ..CreateOptions::default() };
            ada.write_file(&path, b"ours", options).unwrap();
            assert_eq!(
                ada.permissions(&path).map(|permissions| (permissions.mode(), permissions.owner)).unwrap(),
                (0o644, Some("ada".into()))
            );
        }
    }
    prefix.put("team/_temporary/foreign/f", b"theirs".to_vec());
    team.admin
        .set_attributes("/data/team/_temporary/foreign", Attributes { owner: Some("admin".into()), ..mode(0o750) })
        .unwrap();
    assert_eq!(status(ada.delete("/data/team/_temporary", true)), DENIED);
    assert!(ada.stat("/data/team/_temporary/0/0/part").is_ok(), "a refusal deletes nothing");
    ada.delete("/data/team/_temporary/0", true).unwrap();
}

#[test]
fn acls_are_set_shown_and_inherited_on_the_command_line() {
    let team = Team::start(&[]);
    let as_ada = |line: &str| team.local.text(&[&["--act-for=ada"][..], &line.split(' ').collect::<Vec<_>>()].concat());
    as_ada("touch /data/team/old");
    as_ada("setfacl -R -m u:eve:rwX,d:u:eve:rwx /data/team");
    write(&team.admin, "/data/team/d/new").unwrap();
    let shown = "# file: /data/team/d/new\n# owner: -\n# group: -\nuser::rw-\nuser:eve:rwx\t#effective:rw-\ngroup::r-x\t#effective:r--\n\
                 mask::rw-\nother::---\n\n";
    assert_eq!(as_ada("getfacl /data/team/old").lines().nth(4), Some("user:eve:rw-"));
    assert_eq!(team.local.text(&["getfacl", "/data/team/d/new"]), shown);
    let eve = team.client("eve");
    ["old", "d/new", "d/own"].iter().for_each(|name| write(&eve, &format!("/data/team/{name}")).unwrap());
    as_ada("setfacl -b /data/team");
    assert_eq!(status(eve.read_file("/data/team/d/own")), DENIED);
    assert!(team.local.fails(2, &["setfacl", "-m", "eve:r", "/data/team"]).contains("user:NAME"));
    assert!(
        team.local.fails(4, &["--act-for=eve", "rm", "/data/team/old"]).contains("eve lacks the right x on /data/team")
    );
}

#[test]
fn only_a_trusted_service_acts_for_others_and_the_client_token_can_be_restricted() {
    let team = Team::start(&["--audit-opens"]);
    let token = team.token("eve");
    let acting = |user: &str| team.connect(&token, Config { acts_for: Some(user.into()), ..Config::default() });
    assert!(acting("ada").is_err());
    team.local.run(&["user", "set", "eve", "--impersonate"]);
    assert!(["admin", "unknown"].iter().all(|user| acting(user).is_err()));
    write(&acting("ada").unwrap(), "/data/team/line\nbreak").unwrap();
    let line = team.audit(|line| line["action"] == "create");
    let expected = json!({ "time": line["time"], "user": "ada", "by": "eve", "token": token.id().unwrap().to_string(), "address": "127.0.0.1",
        "interface": "rust", "action": "create", "path": "/data/team/line\nbreak", "result": "Ok" });
    assert_eq!(line, expected);
    let shared = team.connect(&team.admin.endpoint().token.for_clients(), Config::default()).unwrap();
    assert_eq!(status(shared.read_file("/data/team/line\nbreak")), DENIED);
    team.local.run(&["user", "set", "client", "--role=superuser"]);
    assert!(acting("client").is_err());
    shared.read_file("/data/team/line\nbreak").unwrap();
    team.audit(|line| line["action"] == "open" && line["user"] == "client" && line["result"] == "Ok");
    team.local.run(&["user", "set", "client", "--role=writer"]);
    assert_eq!(status(shared.read_file("/data/team/line\nbreak")), DENIED);
    team.audit(|line| line["action"] == "open" && line["result"] == "PermissionDenied");
    team.audit(|line| line["action"] == "connect" && line["result"] == "Unauthenticated");
    team.audit(|line| line["subject"] == "client" && line["role"] == "writer" && line["interface"] == "cli");
}

/// Client ids are not secret: the error for a file that is already being written can reveal the writer's id.
#[test]
fn a_user_cannot_use_the_client_id_of_another() {
    let team = Team::start(&[]);
    team.local.run(&["chmod", "777", "/data/team"]);
    let ada = team.client("ada");
    let eve = team.client("eve");
    let mut writer = ada.create("/data/team/f", CreateOptions::default()).unwrap();
    assert_eq!(status(write(&eve, "/data/team/f")), Some(Status::FileBusy));
    for id in [ada.id(), team.admin.writers("/").unwrap()[0].client] {
        eve.batch(vec![Operation::AbortWrites(id)]).pop().unwrap().unwrap();
        assert_eq!(replayed_create(&team, id), Status::InvalidArgument);
    }
    writer.append(b"ours").unwrap();
    assert_eq!(ada.writers("/").unwrap()[0].client, ada.id());
    writer.close().unwrap();
    assert_eq!(ada.permissions("/data/team/f").unwrap().owner.as_deref(), Some("ada"));
}

/// Sends an invalid operation as the user `eve`, with another client's id and first request number. The master must not
/// take it for a retry and return that client's cached reply.
fn replayed_create(team: &Team, client: ClientId) -> Status {
    use citius_client::raw::wire::{ClientHandshake, Encoder, FrameBuffer};
    use std::io::{Read, Write};
    let mut stream = std::net::TcpStream::connect(team.local.endpoint()).unwrap();
    let credentials = Credentials { token: team.token("eve"), client, user: String::new(), target: Target::Master };
    ClientHandshake::new(&credentials, [1; 32]).run(&mut stream).unwrap();
    let mut frame = Vec::new();
    let mut input = FrameBuffer::new(1 << 16);
    let operations = vec![Operation::Mkdir { path: "relative".into(), parents: false, attributes: None }];
    Encoder::default().request(&mut frame, 1, &Batch { first: Serial(1), operations }, 0);
    stream.write_all(&frame).unwrap();
    loop {
        if let Some((head, _)) = input.next_frame().unwrap() {
            return head.read_reply::<Batch>().unwrap().results.remove(0).unwrap_err().status;
        }
        let count = stream.read(input.spare()).unwrap();
        assert!(count > 0);
        input.filled(count);
    }
}

#[test]
fn jobs_and_ttls_have_the_rights_of_their_user() {
    let team = Team::start(&[]);
    team.local.run(&["mkdir", "/area"]);
    team.local.run(&["chmod", "777", "/area"]);
    let [ada, bo] = ["ada", "bo"].map(|user| team.client(user));
    ["d/open", "d/private"].iter().for_each(|name| write(&ada, &format!("/data/team/{name}")).unwrap());
    ada.set_attributes("/data/team/d/private", mode(0o600)).unwrap();
    let transfer =
        |kind, to: &str| JobSpec { targets: vec![to.to_owned()], ..JobSpec::new(kind, vec!["/data/team/d".into()]) };
    assert_eq!(ended(&bo, transfer(JobKind::Copy, "/area/copy")).unwrap(), JobState::Failed);
    assert_eq!(bo.permissions("/area/copy/open").unwrap().owner.as_deref(), Some("bo"));
    assert_eq!(status(bo.stat("/area/copy/private")), Some(Status::NotFound));
    assert_eq!(ended(&bo, transfer(JobKind::Move, "/area/taken")).unwrap(), JobState::Failed);
    assert_eq!(status(ada.cancel_job(bo.jobs().unwrap()[0].id)), DENIED);
    assert_eq!(ended(&ada, transfer(JobKind::Move, "/area/moved")).unwrap(), JobState::Succeeded);
    assert_eq!(status(ada.stat("/data/team/d")), Some(Status::NotFound));
    assert_eq!(status(bo.read_file("/area/moved/private")), DENIED, "a move keeps the mode");

    let ttl = |duration_ms| Some(Ttl { duration_ms, action: TtlAction::Delete });
    assert_eq!(status(bo.set_ttl("/area/moved", ttl(1))), DENIED);
    bo.set_ttl("/area/copy", ttl(1)).unwrap();
    poll("the TTL deletes", || team.admin.stat("/area/copy").err().ok_or(String::new()));
    // Set a TTL, and then make the directory read-only, so that the TTL's delete must be denied. One batch does both,
    // so that the TTL cannot expire in between.
    write(&bo, "/area/kept/f").unwrap();
    let set_ttl = citius_client::raw::wire::JobOperation::SetTtl("/area/kept".into(), ttl(5000)).into();
    let close = Operation::SetAttributes { path: "/area/kept".into(), attributes: Box::new(mode(0o555)) };
    assert!(bo.batch(vec![set_ttl, close]).iter().all(Result::is_ok));
    team.audit(|line| {
        line["action"] == "delete-expired" && line["path"] == "/area/kept" && line["result"] == "PermissionDenied"
    });
    ada.stat("/area/kept/f").unwrap();
}

#[test]
fn a_move_to_another_mount_opens_a_file_to_nobody() {
    let team = Team::start(&[]);
    let [ada, bo, eve] = ["ada", "bo", "eve"].map(|user| team.client(user));
    let moved = |client, from: &str, to: &str| {
        ended(client, JobSpec { targets: vec![to.to_owned()], ..JobSpec::new(JobKind::Move, vec![from.to_owned()]) })
    };
    team.local.run(&["mkdir", "/area"]);
    team.local.run(&["chmod", "777", "/data", "/area"]);
    ["/data/shared", "/data/given"].iter().for_each(|path| write(&ada, path).unwrap());
    team.local.run(&["chmod", "600", "/data/shared"]);
    team.local.run(&["setfacl", "-m", "user:eve:rw", "/data/shared"]);
    let dated = Attributes { modified: Some(citius_client::Time::from_ms(7000)), ..Attributes::default() };
    ada.set_attributes("/data/shared", dated).unwrap();
    let before = ada.permissions("/data/shared").unwrap();
    assert_eq!(moved(&ada, "/data/shared", "/area/shared").unwrap(), JobState::Succeeded);
    assert_eq!(ada.permissions("/area/shared").unwrap(), before);
    assert_eq!(ada.stat("/area/shared").unwrap().modified_ms, 7000);
    assert_eq!([&bo, &eve].map(|client| status(client.read_file("/area/shared"))), [DENIED, None]);
    assert_eq!(moved(&eve, "/data/given", "/area/given").unwrap(), JobState::Succeeded);
    assert_eq!(eve.permissions("/area/given").unwrap().owner.as_deref(), Some("eve"));

    let shared = ada.open("/area/shared").unwrap();
    ada.copy_with_attributes(&shared, "/area/copy", CreateOptions::default(), &mode(0o600), &|_| true).unwrap();
    assert_eq!(status(bo.read_file("/area/copy")), DENIED);
}

/// A FUSE mount sends a file's attributes with its close. For `cache-through` they reach the master via a worker, and
/// must still be checked against the user's rights.
#[test]
fn a_write_or_a_mkdir_sets_only_what_its_user_could_set() {
    let team = Team::start(&[]);
    team.local.run(&["mount", "set", "/data", "--sync-interval=0"]);
    let [ada, bo] = ["ada", "bo"].map(|user| team.client(user));
    let close_with = |client: &Client, path: &str, write_type, attributes| {
        let file = TrackedFile::new(client.as_async(), path);
        let mut draft = Draft::of_mount(file, write_type, SpoolSpace::temporary(), client.id());
        futures::executor::block_on(async {
            draft.set_attributes(attributes).await?;
            draft.write(b"secret", Some(0)).await?;
            draft.publish().await
        })
    };
    let given_away = Attributes { owner: Some("eve".to_owned()), ..Attributes::default() };
    let options = CreateOptions { overwrite: true, ..CreateOptions::default() };
    assert_eq!(status(ada.create_with("/data/team/f", options, &given_away.clone().into())), DENIED);
    assert_eq!(status(ada.mkdir_with("/data/team/d", false, &given_away)), DENIED);
    let must_exist = WriteTerms { replaces: Expected::File, ..WriteTerms::default() };
    assert_eq!(status(bo.create_with("/data/missing", options, &must_exist)), Some(Status::NotFound));
    std::fs::write(team.folder.path().join("missing"), "").unwrap();
    assert_eq!(team.admin.permissions("/data/missing").unwrap().owner, None, "a refused create claims no name");
    for write_type in [WriteType::CacheThrough, WriteType::MustCache] {
        let path = &format!("/data/team/{}", write_type.name());
        assert_eq!(status(close_with(&ada, path, write_type, given_away.clone())), DENIED);
        assert_eq!(status(ada.stat(path)), Some(Status::NotFound));
        close_with(&ada, path, write_type, mode(0o460)).unwrap();
        assert_eq!(ada.permissions(path).unwrap().mode(), 0o460);
    }

    let path = "/data/team/cache-through";
    let open = WriteTerms { is_open: true, ..WriteTerms::default() };
    assert_eq!(
        status(bo.create_with(path, options, &mode(0o666).into())),
        DENIED,
        "bo may write it, but is not its owner"
    );
    assert_eq!(status(ada.create(path, options)), DENIED);
    ada.create_with(path, options, &open).unwrap().close().unwrap();
    ada.set_attributes(path, mode(0o440)).unwrap();
    assert_eq!(status(bo.create_with(path, options, &open)), DENIED);
}

#[test]
fn names_that_are_used_again_give_no_rights() {
    let team = Team::start(&[]);
    team.local.run(&["mount", "set", "/data", "--sync-interval=0"]);
    let [ada, bo, ro] = ["ada", "bo", "ro"].map(|user| team.client(user));
    write(&ada, "/data/team/link").unwrap();
    ada.set_attributes("/data/team/link", mode(citius_client::raw::wire::SYMLINK_MODE)).unwrap();
    assert_eq!(status(write(&bo, "/data/team/link")), Some(Status::Unsupported));

    write(&ada, "/data/left").unwrap();
    std::fs::remove_file(team.folder.path().join("left")).unwrap();
    write(&team.admin, "/data/left").unwrap();
    assert_eq!(team.admin.permissions("/data/left").unwrap().owner, None, "another program has deleted ada's file");

    let ttl = |duration_ms, action| Some(Ttl { duration_ms, action });
    let load = JobSpec { ttl: ttl(1 << 30, TtlAction::Free), ..JobSpec::new(JobKind::Load, vec!["/data/team".into()]) };
    assert_eq!([&bo, &ro].map(|client| status(client.submit_job(load.clone()))), [DENIED; 2]);
    assert_eq!(status(bo.batch(vec![Operation::Persist { path: "/data/team".into() }]).remove(0)), DENIED);
    ada.set_ttl("/data/team/link", ttl(1 << 30, TtlAction::Free)).unwrap();
    ada.set_attributes("/data/team", mode(0o711)).unwrap();
    assert_eq!([&ada, &bo].map(|client| client.ttls().unwrap().len()), [1, 0]);

    ["/data/kept/old", "/data/kept/new"].iter().for_each(|path| write(&bo, path).unwrap());
    let changes = vec![
        citius_client::raw::wire::JobOperation::SetTtl("/data/kept/old".into(), ttl(5000, TtlAction::Delete)).into(),
        Operation::Rename { from: "/data/kept/new".into(), to: "/data/kept/old".into(), overwrite: true },
        Operation::SetAttributes { path: "/data/kept".into(), attributes: Box::new(mode(0o555)) },
    ];
    assert!(bo.batch(changes).iter().all(Result::is_ok));
    assert_eq!(team.audit(|line| line["action"] == "delete-expired")["result"], "PermissionDenied");
}

#[test]
fn http_requests_and_sessions_have_the_rights_of_their_token() {
    let team = Team::start(&[]);
    write(&team.client("ada"), "/data/team/f").unwrap();
    let api = Api::of(&team.local);
    let tokens = CALLERS.map(|user| team.token(user));
    let sessions =
        tokens.each_ref().map(|token| api.expect(200, "POST /sessions", &json!({ "token": token.to_hex() })));
    assert_eq!(
        sessions.each_ref().map(|session| session["role"].clone()),
        ["writer", "writer", "reader", "writer", "monitor"]
    );
    let callers = sessions.each_ref().map(|session| api.with_token(session["token"].as_str().unwrap()));
    for (request, allowed) in [
        ("GET /status", 5),
        ("GET /content?path=/data/team/f", 3),
        ("PUT /content?path=/data/team/g", 1),
        ("GET /config", 0),
    ] {
        // Run the unauthorised callers first. After an authorised PUT has created the file, they would get "already
        // exists" instead of 403.
        let mut codes: Vec<_> = callers.iter().rev().map(|caller| caller.code_of(request)).collect();
        codes.reverse();
        assert!(
            codes[..allowed].iter().all(|code| *code < 300) && codes[allowed..].iter().all(|code| *code == 403),
            "{request}: {codes:?}"
        );
    }
    team.admin.revoke_token(tokens[0].id().unwrap()).unwrap();
    assert_eq!(callers[0].code_of("GET /status"), 401);
    team.audit(|line| line["interface"] == "http" && line["user"] == "eve" && line["result"] == "PermissionDenied");
}

#[test]
fn a_lineage_command_has_only_the_rights_of_its_owner() {
    let programs = tempfile::tempdir().unwrap();
    let path = std::env::var("PATH").unwrap();
    std::fs::copy(citius().get_program(), programs.path().join("citius")).unwrap();
    let path = format!("{}:{path}", programs.path().display());
    let flags = ["local", "--listen=127.0.0.1:0", "--memory=256MiB", "--shards=1", "--runner=local"];
    // Put the under-store's folder inside a directory that the sandbox exposes, to check that the sandbox still hides
    // it.
    let folder = tempfile::tempdir_in(programs.path()).unwrap();
    let local = Process::start_in(&[("PATH", &*path.leak())], &flags);
    put(folder.path().join("plain"), b"plain");
    local.run(&["mount", "add", "/data", &folder.path().display().to_string()]);
    let team = Team::on(local, folder);
    write(&team.client("ada"), "/data/team/f").unwrap();
    let eve = team.client("eve");
    let home = team.local.home.display();
    let folder = team.folder.path().display();
    let script = format!(
        "{{ citius whoami --json; test -w /proc/sys/kernel/hostname && echo writable; citius cat /data/team/f; cat {home}/token {folder}/plain /proc/{}/environ; }} 2>/dev/null |
         citius cp file:/dev/stdin {{output}}",
        team.local.id()
    );
    let spec = LineageSpec {
        command: vec!["sh".into(), "-c".into(), script],
        outputs: vec!["/data/out".into()],
        ..LineageSpec::default()
    };
    let record = eve.lineage_create(&spec).unwrap();
    let output: Value = serde_json::from_slice(&eve.read_file("/data/out").unwrap()).unwrap();
    assert_eq!(output["name"], "eve");
    assert_eq!(eve.permissions("/data/out").unwrap().owner.as_deref(), Some("eve"));
    assert_eq!(eve.tokens().unwrap().len(), 1, "the token of the run is revoked");
    let bo = team.client("bo");
    assert_eq!(
        (status(bo.lineage(record.id)), bo.lineages().unwrap().len(), eve.lineages().unwrap().len()),
        (DENIED, 0, 1)
    );
    let to = |output: &str| LineageSpec { outputs: vec![output.to_owned()], ..spec.clone() };
    assert_eq!(status(eve.lineage_create(&to("/data/team/out"))), DENIED);

    eve.mkdir(&format!("/data/.lineage-run-{}", record.id.0 + 1), false).unwrap();
    let refusal = team.admin.lineage_create(&to("/data/taken")).unwrap_err();
    assert!(refusal.message().contains("belongs to eve"), "{refusal}");
    team.admin.set_user(User::new("client", UserRole::Monitor)).unwrap();
    team.admin.lineage_create(&to("/data/team/of-admin")).unwrap();
}

#[test]
fn the_node_token_only_acts_for_users() {
    let team = Team::start(&[]);
    let token = team.admin.endpoint().token.for_user(citius_client::TokenId::NODE);
    let acting = |user: &str| team.connect(&token, Config { acts_for: Some(user.to_owned()), ..Config::default() });
    write(&acting("ada").unwrap(), "/data/team/f").unwrap();
    assert!(acting("admin").and_then(|client| client.whoami()).is_err());
    let node = team.connect(&token, Config::default()).unwrap();
    for refused in [
        node.read_file("/data/team/f").map(drop),
        node.mount_add("/more", &team.folder.path().display().to_string(), <_>::default()).map(drop),
        node.issue_token("ada", "", None).map(drop),
    ] {
        assert_eq!(refused.unwrap_err().status(), Status::PermissionDenied);
    }
}
