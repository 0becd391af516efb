//! Tests that private data does not leak indirectly, through copies, warnings, or a worker's local files.

use crate::bucket::Prefix;
use crate::http_api::Api;
use crate::support::{Process, citius, poll, put};
use crate::users::{Team, mode, write};
use citius_client::{Client, CreateOptions, JobKind, JobSpec, LineageSpec, Operation, Status, WriteType};
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::process::Command;

#[test]
fn copies_of_private_files_are_private() {
    let team = Team::start(&[]);
    let folder = tempfile::tempdir().unwrap();
    let modes = [("/open", 0o644), ("/private", 0o600), ("/closed/shared", 0o640), ("/closed", 0o700), ("", 0o755)];
    let here = folder.path().display();
    modes[..3].iter().for_each(|(name, _)| put(format!("{here}/tree{name}"), b"secret"));
    for (name, mode) in modes {
        fs::set_permissions(format!("{here}/tree{name}"), fs::Permissions::from_mode(mode)).unwrap();
    }
    let copy = |words: &[&str]| team.local.run(&[&["--act-for=ada", "cp", "-r"], words].concat());
    let mode_of = |path: &str| team.admin.permissions(path).unwrap().mode();
    team.local.run(&["--act-for=ada", "mkdir", "/other"]);
    copy(&[&format!("file:{here}/tree"), "/data/up"]);
    copy(&["/data/up", "/data/within"]);
    copy(&["--write-type=cache-through", "/data/within", "/other/across"]);
    copy(&["/other/across", &format!("file:{here}/down")]);
    for (name, mode) in modes {
        assert_eq!(
            ["/data/up", "/data/within", "/other/across"].map(|top| mode_of(&format!("{top}{name}"))),
            [mode; 3],
            "{name}"
        );
        assert_eq!(fs::metadata(format!("{here}/down{name}")).unwrap().mode() & 0o055 & !mode, 0, "{name}");
    }
    copy(&["--force", "/data/up/open", &format!("file:{here}/down/private")]);
    assert_eq!(fs::metadata(format!("{here}/down/private")).unwrap().mode() & 0o777, 0o600);
    team.local.run(&["cp", "/data/up/private", "/data/of-admin"]);
    assert_eq!(mode_of("/data/of-admin"), 0o600);
}

#[test]
fn warnings_and_errors_of_the_backlog_name_no_hidden_file() {
    let mut team = Team::start(&[]);
    team.admin.set_attributes("/data/team", mode(0o700)).unwrap();
    let write = |client: &Client, path| {
        let options = CreateOptions { write_type: WriteType::MustCache, parents: true, ..CreateOptions::default() };
        client.write_file(path, b"ours", options).unwrap();
    };
    let reports = |client: &Client| {
        let backlog = client.batch(vec![Operation::Backlog { path: "/data".into(), until_ms: u64::MAX }]);
        format!("{:?} {:?} {backlog:?}", client.cluster().unwrap(), client.workers().unwrap())
    };
    let only_ada_hears = |team: &Team, text: &str| {
        let ada = team.client("ada");
        poll(text, || match reports(&ada) {
            heard if heard.contains(text) => Ok(()),
            heard => Err(heard),
        });
        let events = Api::of(&team.local).with_token(&team.token("eve").to_hex()).begin("GET /events", 0);
        let events = BufReader::new(events).lines().map(Result::unwrap).filter(|line| line.starts_with("data:"));
        let heard = reports(&team.client("eve")) + &String::from_iter(events.take(2));
        assert!(!heard.contains("merger") && heard.contains("only to superusers"), "{heard}");
    };
    let ada = team.client("ada");
    let stored = team.folder.path().join("team");
    for path in ["/data/team/merger", "/data/team/merger-lost", "/data/team/d/merger"] {
        write(&ada, path);
    }
    put(stored.join("merger"), b"theirs");
    ada.persist("/data/team/merger").unwrap_err();
    only_ada_hears(&team, "another program wrote /data/team/merger");

    // Make persisting fail: no file can be written below a link that points out of its mount.
    fs::remove_dir(stored.join("d")).unwrap();
    std::os::unix::fs::symlink("/nonexistent", stored.join("d")).unwrap();
    ada.start_persist("/data/team/d/merger").unwrap();
    only_ada_hears(&team, "retrying 1 of the files");

    team.local.kill();
    team.local.restart();
    team.admin = team.local.client();
    only_ada_hears(&team, "such as /data/team/");
}

#[test]
fn a_lineage_command_is_not_root_and_sees_no_secret_among_the_programs() {
    let programs = tempfile::tempdir().unwrap();
    let dir = programs.path().display();
    let at = |name: &str| programs.path().join(name);
    let request =
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -keyout key -out certificate";
    assert!(Command::new("openssl").args(request.split(' ')).current_dir(&programs).output().unwrap().status.success());
    fs::copy(citius().get_program(), at("citius")).unwrap();
    let settings =
        format!("s3-certificate = '{dir}/certificate'\ns3-private-key = '{dir}/key'\naudit-log = '{dir}/audit'");
    put(at("config"), settings.as_bytes());
    put(at("audit.1"), b"rotated");
    std::os::unix::fs::symlink("config", at("link")).unwrap();
    let path = format!("{dir}:{}", std::env::var("PATH").unwrap());
    let config = format!("--config={dir}/config");
    let flags = ["local", "--listen=127.0.0.1:0", "--memory=256MiB", "--shards=1", "--runner=local", &config];
    let local = Process::start_in(&[("PATH", &*path.leak())], &flags);
    local.run(&["mkdir", "/data"]);
    let team = Team::on(local, tempfile::tempdir().unwrap());
    let script = format!(
        "set -e; citius mkdir /started; until citius stat /rotated; do sleep 0.1; done >/dev/stderr
         touch own /tmp/own /dev/shm/own; test $(id -u) != 0; test ! -e {dir}/link; grep -q 'CapPrm:.0*$' /proc/self/status
         ls {dir} | citius cp file:/dev/stdin {{output}}"
    );
    let eve = team.client("eve");
    let command = vec!["sh".into(), "-c".into(), script];
    let record =
        eve.lineage_submit(&LineageSpec { command, outputs: vec!["/out".into()], ..LineageSpec::default() }).unwrap();
    poll("the command runs", || eve.stat("/started").map_err(|_| format!("{:?}", eve.lineage(record.id))));
    put(at("audit.2"), b"rotated meanwhile");
    eve.mkdir("/rotated", false).unwrap();
    eve.lineage_wait(record.id).unwrap();
    assert_eq!(team.local.text(&["cat", "/out"]), "certificate\ncitius\nlink\n");
}

#[test]
fn the_escaped_name_of_a_hidden_directory_passes_no_permissions_and_takes_no_files() {
    let bucket = Prefix::new("hidden");
    let local = Process::local(&[]);
    bucket.mount_at(&local, "/data", "0s");
    // Users change the objects of other programs here.
    local.run(&["mount", "set", "/data", "--option=permissions=mount"]);
    let team = Team::on(local, tempfile::tempdir().unwrap());
    let eve = team.client("eve");
    write(&team.client("ada"), "/data/team/private").unwrap();
    for key in ["open/x", "open/y", "open", "team"] {
        bucket.put(key, key.into());
    }
    let names: Vec<_> = eve.list("/data").unwrap().map(|entry| entry.unwrap().path).collect();
    assert_eq!(names, ["open", "open\t", "team", "team\t"]);

    let closed = [
        eve.read_file("/data/team\t/private").map(drop),
        eve.list("/data/team\t").and_then(|mut listing| listing.try_for_each(|entry| entry.map(drop))),
        team.admin.rename("/data/team\t", "/data/exposed", false),
    ];
    assert_eq!(closed.map(|result| result.unwrap_err().status()), [Status::PermissionDenied; 3]);

    bucket.put("above/open", b"x".into());
    team.client("ada").mkdir("/data/above/private", false).unwrap();
    team.admin.set_attributes("/data/above/private", mode(0o700)).unwrap();
    ["above/private/x", "above/private"].iter().for_each(|key| bucket.put(key, b"x".into()));
    assert_eq!(eve.delete("/data/above", true).unwrap_err().status(), Status::PermissionDenied);
    let onto_itself = JobSpec {
        targets: vec!["/data/open/x".into()],
        overwrite: true,
        ..JobSpec::new(JobKind::Move, vec!["/data/open\t/x".into()])
    };
    assert_eq!(eve.submit_job(onto_itself).unwrap_err().status(), Status::InvalidArgument);

    let later = CreateOptions { write_type: WriteType::AsyncThrough, ..CreateOptions::default() };
    let mut writes = team.admin.write_files(&[("/data/open\t/a", b"a"), ("/data/open\t/b", b"b")], later);
    writes.push(team.admin.write_file("/data/open\t/x", b"x", CreateOptions { overwrite: true, ..later }));
    assert!(writes.into_iter().all(|result| result.unwrap_err().status() == Status::ReadOnly));
    assert_eq!(team.admin.set_attributes("/data/open\t/x", mode(0o600)).unwrap_err().status(), Status::ReadOnly);

    assert_eq!(eve.read_file("/data/open\t/x").unwrap(), b"open/x");
    eve.delete("/data/open\t/x", false).unwrap();
    eve.rename("/data/open\t/y", "/data/y", false).unwrap();
    assert_eq!((bucket.get("open").unwrap(), bucket.get("y").unwrap()), (b"open".into(), b"open/y".into()));
}
