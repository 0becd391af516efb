//! Files and clusters after `kill -9`.

use crate::support::{Process, citius, noise, put};
use crate::{LENGTHS, local_with_folder, write};
use citius_client::WriteType::{AsyncThrough, CacheThrough, MustCache, Through};
use citius_client::{CreateOptions, LineageSpec, LineageState, Status};

#[test]
fn closed_files_survive_a_kill_and_an_open_one_never_appears() {
    let (mut local, data) = local_with_folder(&[]);
    let client = local.client();
    let mut open = client.create("/data/open", CreateOptions::default()).unwrap();
    open.append(&noise(3 << 20, 0)).unwrap();
    let mut closed = Vec::new();
    for write_type in [CacheThrough, Through, AsyncThrough] {
        for length in LENGTHS {
            let (name, bytes) = (format!("{write_type:?}-{length}"), noise(length, closed.len() as u64));
            write(&client, &format!("/data/{name}"), &bytes, write_type).unwrap();
            closed.push((name, bytes));
        }
    }
    local.kill();
    local.restart();

    let client = local.client();
    for (name, bytes) in closed {
        let path = format!("/data/{name}");
        assert!(client.read_file(&path).unwrap() == bytes, "{name}");
        client.persist(&path).unwrap();
        assert!(std::fs::read(data.path().join(&name)).unwrap() == bytes, "{name}");
    }
    assert_eq!(client.stat("/data/open").unwrap_err().status(), Status::NotFound);
}

#[test]
fn lineage_computes_a_lost_file_again() {
    let (mut local, data) = local_with_folder(&["--runner=local"]);
    put(data.path().join("input"), b"source\n");
    let runs = data.path().join("runs");
    let script = r#"echo run >>"$1"; "$0" cat {input} | "$0" cp --write-type must-cache file:/dev/stdin {output}"#;
    let program = citius().get_program().display().to_string();
    let spec = LineageSpec {
        command: ["sh", "-ec", script, &program, runs.to_str().unwrap()].map(String::from).into(),
        inputs: vec!["/data/input".to_owned()],
        outputs: vec!["/data/output".to_owned()],
        checkpoint_delay_ms: u64::MAX,
        ..LineageSpec::default()
    };
    assert_eq!(local.client().lineage_create(&spec).unwrap().state, LineageState::MemoryOnly);
    local.kill();
    local.restart();
    assert_eq!(local.text(&["cat", "/data/output"]), "source\n");
    assert_eq!(std::fs::read_to_string(runs).unwrap(), "run\nrun\n");
}

#[test]
fn another_master_takes_over_from_a_killed_leader() {
    let first = Process::start(&["master", "--listen=127.0.0.1:0"]);
    let (address, token) = (first.endpoint(), format!("--token-file={}/token", first.home.display()));
    let sizes = ["--data-listen=127.0.0.1:0", "--memory=128MiB", "--shards=1"];
    let _worker = Process::start(&[&["worker", "--master", &address, &token], &sizes[..]].concat());
    let join = || Process::start(&["master", "--listen=127.0.0.1:0", "--join", &address, &token]);
    let mut masters = [first, join(), join()];
    let client = masters[0].client();
    write(&client, "/before", b"before", MustCache).unwrap();

    let leader = client.masters().unwrap().into_iter().find(|master| master.is_leader).unwrap();
    masters.iter_mut().find(|master| master.endpoint() == leader.address).unwrap().kill();
    write(&client, "/after", b"after", CacheThrough).unwrap();
    assert_eq!(client.read_file("/before").unwrap(), b"before");
    assert_eq!(client.read_file("/after").unwrap(), b"after");
}
