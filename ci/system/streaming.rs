//! Tests that a bucket gets the parts of a file while the file is still being written.

use crate::bucket::Prefix;
use crate::cluster::worker;
use crate::support::{Process, noise, poll};
use citius_client::raw::wire::{Epoch, Place, Ring};
use citius_client::{BlockingDraft, Config, CreateOptions, Local, OpenMode, SpoolSpace, Status, WriteType};
use std::io::Write as _;
use std::process::Stdio;

const MIB: usize = 1 << 20;

fn mount(prefix: &Prefix, master: &Process) {
    prefix.mount_through(prefix.endpoint(), master, "/data", &["--option=hedge=off"]);
}

fn local(prefix: &Prefix, memory: &str, environment: &[(&'static str, &'static str)]) -> Process {
    let local = Process::start_in(environment, &["local", "--listen=127.0.0.1:0", "--shards=2", "--memory", memory]);
    mount(prefix, &local);
    local
}

/// Waits until the bucket has acknowledged exactly this many MiB in all.
fn wait_for_uploaded(master: &Process, mib: usize) {
    poll(&format!("the bucket has {mib} MiB"), || match master.under_store("/data")["write_bytes"].as_u64() {
        Some(bytes) if bytes == (mib * MIB) as u64 => Ok(()),
        bytes => Err(format!("{bytes:?}")),
    });
}

fn wait_for_no_uploads(prefix: &Prefix) {
    poll("no upload is unfinished", || match prefix.uploads() {
        uploads if uploads.is_empty() => Ok(()),
        uploads => Err(format!("{uploads:?}")),
    });
}

#[test]
fn parts_reach_the_bucket_before_the_close() {
    let prefix = Prefix::new("stream-parts");
    let (local, content) = (local(&prefix, "512MiB", &[]), noise(40 * MIB, 1));
    let cases = [(Local::Always, WriteType::CacheThrough, 40 * MIB), (Local::Never, WriteType::Through, 100_003)];
    for (number, (route, write_type, piece_bytes)) in cases.into_iter().enumerate() {
        let client = local.client_with(Config { local: route, ..Config::default() });
        let path = format!("/data/{number}");
        let mut writer = client.create(&path, CreateOptions { write_type, ..CreateOptions::default() }).unwrap();
        content.chunks(piece_bytes).for_each(|piece| writer.append(piece).unwrap());
        wait_for_uploaded(&local, 40 * number + 32);
        assert!(!prefix.has(&number.to_string()));
        writer.close().unwrap();
        wait_for_uploaded(&local, 40 * number + 40);
        assert!(prefix.get(&number.to_string()).unwrap() == content);
    }
    assert_eq!(local.json(&["stat", "/data/0"])["cached_bytes"], content.len());
    assert!(local.run(&["cat", "/data/0"]) == content);
}

#[test]
fn cp_uploads_while_its_input_is_open() {
    let prefix = Prefix::new("stream-cp");
    let (local, content) = (local(&prefix, "128MiB", &[]), noise(14 * MIB, 2));
    let mut cp = local.command(&["cp", "file:/dev/stdin", "/data/f"]).stdin(Stdio::piped()).spawn().unwrap();
    cp.stdin.as_mut().unwrap().write_all(&content).unwrap();
    wait_for_uploaded(&local, 8);
    assert!(cp.wait().unwrap().success());
    assert!(prefix.get("f").unwrap() == content);
}

#[test]
fn the_last_block_is_uploaded_early_from_another_worker() {
    let (prefix, master) = (Prefix::new("stream-peer"), Process::start(&["master", "--listen=127.0.0.1:0"]));
    let _workers = [worker(&master), worker(&master)];
    mount(&prefix, &master);
    let client = master.client_with(Config { local: Local::Never, ..Config::default() });
    let mut members: Vec<_> = client.workers().unwrap().into_iter().map(|status| status.member).collect();
    members.sort_by_key(|member| member.worker);
    let (ring, mount) = (Ring { epoch: Epoch(0), members }, client.stat("/data").unwrap().mount);
    let owner = |name: &str, index| ring.owner(Place::of_path(mount, name), index).unwrap().member;
    let name = (0..100).map(|number| number.to_string()).find(|name| owner(name, 0) != owner(name, 1)).unwrap();

    let content = noise(83 * MIB, 3);
    let mut writer = client.create(&format!("/data/{name}"), CreateOptions::default()).unwrap();
    writer.append(&content).unwrap();
    wait_for_uploaded(&master, 80);
    writer.close().unwrap();
    assert!(prefix.get(&name).unwrap() == content);
    poll("the second block has crossed the network once", || {
        let workers = client.cluster().unwrap().workers;
        let bytes: u64 = workers.iter().map(|worker| worker.counters.peer_read_bytes).sum();
        if bytes == 19 * MIB as u64 { Ok(()) } else { Err(bytes.to_string()) }
    });
}

#[test]
fn a_part_that_is_damaged_in_memory_is_not_uploaded() {
    let prefix = Prefix::new("stream-damaged");
    let local = local(&prefix, "128MiB", &[("CITIUS_FAULT", "flip:2")]);
    let (client, content) = (local.client(), noise(20 * MIB, 4));
    let mut writer = client.create("/data/f", CreateOptions::default()).unwrap();
    writer.append(&content[..10 * MIB]).unwrap();
    wait_for_uploaded(&local, 8);
    writer.append(&content[10 * MIB..]).unwrap();
    poll("the second part is damaged", || local.log().contains("flips a bit").then_some(()).ok_or_else(String::new));
    let error = writer.close().unwrap_err();
    assert!(error.status() == Status::Corrupt && error.to_string().contains("damaged in memory"), "{error}");
    wait_for_no_uploads(&prefix);
    assert!(!prefix.has("f"));
}

#[test]
fn a_dropped_writer_leaves_no_parts() {
    let prefix = Prefix::new("stream-dropped");
    let local = local(&prefix, "128MiB", &[]);
    let mut writer = local.client().create("/data/f", CreateOptions::default()).unwrap();
    writer.append(&noise(10 * MIB, 5)).unwrap();
    wait_for_uploaded(&local, 8);
    assert_eq!(prefix.uploads(), ["f"]);
    drop(writer);
    wait_for_no_uploads(&prefix);
    assert!(!prefix.has("f"));
}

#[test]
fn a_draft_survives_the_death_of_the_worker_that_has_uploaded_its_parts() {
    let (prefix, master) = (Prefix::new("stream-death"), Process::start(&["master", "--listen=127.0.0.1:0"]));
    let mut worker = worker(&master);
    mount(&prefix, &master);
    let (client, content) = (master.client(), noise(30 * MIB, 6));
    let options = CreateOptions::default();
    let mut draft =
        BlockingDraft::open(&client, "/data/f", OpenMode::Create, options, SpoolSpace::temporary()).unwrap();
    draft.write(&content[..20 * MIB], None).unwrap();
    wait_for_uploaded(&master, 16);
    worker.kill();
    worker.restart();
    draft.write(&content[20 * MIB..], None).unwrap();
    draft.publish().unwrap();
    assert!(prefix.get("f").unwrap() == content && client.read_file("/data/f").unwrap() == content);
    wait_for_no_uploads(&prefix);
}

/// One program leaves each file open just after its first part, so the worker must spill blocks that it has shared.
#[test]
fn idle_writers_with_uploaded_parts_give_their_memory_back() {
    let prefix = Prefix::new("stream-idle");
    let (local, content) = (local(&prefix, "32MiB", &[]), noise(10 * MIB, 7));
    let client = local.client();
    let open = |number: usize| {
        let mut writer = client.create(&format!("/data/{number}"), CreateOptions::default()).unwrap();
        writer.append(&content[number..]).unwrap();
        writer
    };
    let first = open(0);
    wait_for_uploaded(&local, 8);
    let writers: Vec<_> = [first].into_iter().chain((1..6).map(open)).collect();
    writers.into_iter().rev().for_each(|writer| drop(writer.close().unwrap()));
    assert!((0..6).all(|number| prefix.get(&number.to_string()).unwrap() == content[number..]));
}
