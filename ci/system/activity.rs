//! `citius top` names who makes the calls, and each interface has histograms. `distant.rs` has the waits for a bucket.

use crate::access::interfaces::S3;
use crate::full_disk::get;
use crate::http_api::Api;
use crate::support::{Process, noise, poll, put};
use crate::users::Team;
use citius_client::{Config, Local};
use serde_json::Value;

/// The row of a table of `citius top --json` whose name contains `name`.
pub(crate) fn row(activity: &Value, table: &str, name: &str) -> Result<Value, String> {
    let mut rows = activity[table].as_array().unwrap().iter();
    rows.find(|row| row["name"].as_str().unwrap().contains(name)).cloned().ok_or_else(|| activity.to_string())
}

fn calls(local: &Process, interface: &str, call: &str) -> u64 {
    let series = format!("\ncitius_call_seconds_count{{interface=\"{interface}\",call=\"{call}\"}} ");
    let metrics = get(local, "/metrics");
    metrics.split_once(&series).map_or(0, |(_, rest)| rest.lines().next().unwrap().parse().unwrap())
}

#[test]
fn top_names_a_user_who_floods_and_users_see_only_their_own_calls() {
    let team = Team::start(&[]);
    put(team.folder.path().join("team/secret/f"), b"secret");
    put(team.folder.path().join("public/f"), b"public");
    let (ada, eve) = (team.client("ada"), team.client("eve"));
    let top = |flags: &[&str]| {
        ada.read_file("/data/team/secret/f").unwrap();
        // No server sees these, because they are answered under a lease.
        (0..20_000).for_each(|_| drop(eve.stat("/data/public/f").unwrap()));
        team.local.text(&[&["top", "--count=1", "--interval=1s"], flags].concat())
    };
    let first_row = |text: &str, title: &str| {
        let mut lines = text.lines().skip_while(|line| !(line.contains("calls/s") && line.ends_with(title)));
        lines.nth(1).unwrap_or_default().to_owned()
    };
    poll("the flood comes first in all tables", || {
        let text = top(&[]);
        let is_first =
            [("user", " eve"), ("client", " eve: "), ("mount", " /data"), ("directory", " eve: /data/public")]
                .map(|(title, name)| first_row(&text, title).contains(name));
        let client = format!("[{}]@", std::process::id());
        if is_first == [true; 4] && text.contains(&client) && text.contains("ada: /data/team/secret") {
            Ok(())
        } else {
            Err(text)
        }
    });

    let [of_ada, of_monitor] = ["ada", "mon"].map(|user| Api::of(&team.local).with_token(&team.token(user).to_hex()));
    let seen = poll("each sees their own", || {
        let (text, activity) = (top(&["--act-for=eve"]), of_ada.get("/activity"));
        assert!(!text.contains("ada") && !text.contains("secret") && !text.contains(" admin"), "{text}");
        assert_eq!(of_monitor.get("/activity")["mounts"], Value::Array(Vec::new()));
        if text.contains("eve: /data/public") { row(&activity, "mounts", "/data").map(|_| activity) } else { Err(text) }
    });
    assert!(!seen.to_string().contains("eve") && !seen.to_string().contains("public"), "{seen}");
    assert_eq!(seen["mounts"][0]["calls"], seen["users"][0]["calls"], "a mount's row has no calls of others");
}

#[test]
fn commands_that_end_at_once_share_a_row() {
    let team = Team::start(&[]);
    let api = Api::of(&team.local);
    poll("several commands are in one row", || {
        team.local.run(&["--act-for=bo", "ls", "/data/team"]);
        let activity = api.get("/activity");
        let clients = activity["clients"].as_array().unwrap();
        let is_shared = |row: &Value| {
            row["user"] == "bo"
                && row["name"].as_str().unwrap().starts_with("citius@")
                && row["calls"].as_u64() > Some(10)
        };
        if clients.iter().any(is_shared) { Ok(()) } else { Err(activity.to_string()) }
    });
}

#[test]
fn histograms_count_each_call_once_under_its_interface() {
    const READS: u64 = 100;
    let team = Team::start(&[]);
    put(team.folder.path().join("f"), &noise(4 << 20, 1));
    let clients = [("java", Local::Always), ("hadoop", Local::Never)].map(|(interface, local)| {
        let client = team.local.client_with(Config { interface, local, ..Config::default() });
        let file = client.open("/data/f").unwrap();
        file.read_at(&mut vec![0; 4 << 20], 0).unwrap();
        (1..READS).for_each(|number| file.read_exact_at(&mut [0; 100], number * 40_000).unwrap());
        crate::users::write(&client, &format!("/data/{interface}")).unwrap();
        client.rename(&format!("/data/{interface}"), "/data/moved", false).unwrap();
        client.delete("/data/moved", false).unwrap();
        assert_eq!(client.list("/data").unwrap().count(), 2);
        (interface, client.stats().maps)
    });
    assert_eq!(clients, [("java", 1), ("hadoop", 0)], "one of them reads mapped memory");
    let uncounted = team.local.client_with(Config { interface: "c", counts_calls: false, ..Config::default() });
    uncounted.read_file("/data/f").unwrap();
    uncounted.report_last_calls();
    assert_eq!(S3::of(&team).call(Some(&team.token("eve")), "- GET /data/f range:bytes=0-0").0, "ok");

    let kinds = ["read", "open", "create", "write", "close", "rename", "delete", "list"];
    poll("clients that are gone have made their last report", || {
        let found =
            ["java", "hadoop", "s3", "c"].map(|interface| kinds.map(|call| calls(&team.local, interface, call)));
        let of_library = [READS, 1, 1, 1, 1, 1, 1, 1];
        if found == [of_library, of_library, [1, 0, 0, 0, 0, 0, 0, 0], [0; 8]] {
            Ok(())
        } else {
            Err(format!("{found:?}"))
        }
    });
}

/// Any client can report a stuck queue, and the report names files.
#[test]
fn a_stuck_queue_concerns_only_its_user_and_superusers() {
    use citius_client::raw::wire::{Failure, Operation, Poll, Report, Status, StuckQueue};

    let team = Team::start(&[]);
    let (ada, bo) = (team.client("ada"), team.client("bo"));
    let stuck = StuckQueue { top: "/data/secret".into(), changes: 2, failure: Failure::new(Status::NoSpace, "full") };
    let report = Report { stuck_queues: Some(vec![stuck]), ..Report::default() };
    let told = |client: &citius_client::Client| {
        ada.batch(vec![Operation::Poll(Poll { report: report.clone(), ..Poll::default() }.into())]).remove(0).unwrap();
        let backlog = client.batch(vec![Operation::Backlog { path: "/data".into(), until_ms: 0 }]).remove(0).unwrap();
        let warnings = client.cluster().unwrap().warnings.concat();
        assert!(warnings.contains("write-back queue"), "{warnings}");
        [format!("{backlog:?}"), warnings].map(|text| text.contains("/data/secret"))
    };
    assert_eq!([&ada, &team.admin, &bo].map(told), [[true; 2], [true; 2], [false; 2]]);
    poll("the metric", || {
        told(&ada);
        let metrics = get(&team.local, "/metrics");
        metrics.contains("\ncitius_stuck_queue_changes 2\n").then_some(()).ok_or(metrics)
    });
}
