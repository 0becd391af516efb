//! Pins, quotas, read types and tiers, between master, workers and clients.

use crate::client::{Client, status};
use crate::http::page;
use crate::rig::{Rig, TOKEN, heartbeat, register};
use citius_wire::{
    Batch, CacheRule, CacheUsage, DeviceState, DeviceUsage, Heartbeat, Operation, Outcome, ReadType, RuleUsage, Serial,
    Status,
};
use std::fs;

fn pin(path: &str, is_pinned: bool) -> Operation {
    Operation::SetPinned { path: path.to_owned(), is_pinned }
}

fn quota(path: &str, bytes: u64) -> Operation {
    Operation::SetQuota { path: path.to_owned(), quota_bytes: Some(bytes) }
}

#[test]
fn rules_survive_a_crash_and_sum_the_use_of_live_workers() {
    let mut rig = Rig::new();
    let mut client = rig.client();
    let mkdir = Operation::Mkdir { path: "/d/e".into(), parents: true, attributes: None };
    assert!(client.batch(vec![mkdir, pin("/d", true), quota("/d", 100)]).iter().all(Result::is_ok));
    client.rename("/d", "/to", false).unwrap();
    rig.crash();
    rig.start(|_| {});

    let mut client = rig.client_as(2);
    let mount = client.stat("/to").unwrap().mount;
    for worker in [1, 2, 4] {
        let rules = register(&mut client, worker, 1).view.rules;
        assert_eq!(
            rules,
            [CacheRule { mount, path: "to".into(), is_pinned: true, quota_bytes: Some(100), pinned_by: None }]
        );
        let cache = CacheUsage {
            rules: vec![RuleUsage { mount, path: "to".into(), used_bytes: worker }],
            ..CacheUsage::default()
        };
        client.ask(&Heartbeat { cache, ..heartbeat(worker, 1) }).unwrap();
    }
    client.ask(&Heartbeat { leaving: true, ..heartbeat(2, 1) }).unwrap();
    let Ok(Outcome::CacheRules(rules)) = client.one(Operation::CacheRules) else { panic!("no rules") };
    assert_eq!((rules[0].path.as_str(), rules[0].used_bytes), ("/to", 5));
}

#[test]
fn only_setting_a_rule_needs_its_path_and_only_quotas_need_an_administrator() {
    let rig = Rig::new();
    let mut admin = rig.client();
    let mut user = Client::connect(rig.master().rpc_address(), &TOKEN.for_clients(), 2).unwrap();
    assert_eq!(status(user.done(pin("/f", true))), Status::NotFound);
    fs::write(rig.root().join("f"), "x").unwrap();
    assert_eq!(status(admin.done(quota("/f", 1))), Status::NotADirectory);
    user.done(pin("/f", true)).unwrap();
    fs::remove_file(rig.root().join("f")).unwrap();
    user.done(pin("/f", false)).unwrap();
    assert_eq!(
        status(user.ask(&Batch { first: Serial(99), operations: vec![quota("/", 1)] })),
        Status::PermissionDenied
    );
}

#[test]
fn every_delete_is_an_erasure_that_outlasts_the_master() {
    let mut rig = Rig::new();
    let mut client = rig.client();
    register(&mut client, 1, 1);
    for _ in 0..2 {
        fs::write(rig.root().join("f"), "x").unwrap();
        client.delete("/f", false).unwrap();
    }
    rig.restart();
    let mut client = rig.client();
    let mut count_after = |erased_until| {
        let reply = client.ask(&Heartbeat { erased_until, ..heartbeat(1, 1) }).unwrap();
        reply.erasures.map(|erasures| erasures.list.iter().filter(|erasure| erasure.path == "f").count())
    };
    assert_eq!([Some(0), Some(1), Some(2), None].map(&mut count_after), [Some(2), Some(1), None, None]);
}

#[test]
fn read_type_of_a_mount_reaches_readers_but_not_under_stores() {
    let rig = Rig::new();
    let mut client = rig.client();
    fs::write(rig.root().join("f"), "x").unwrap();
    let set = |value: &str| Operation::MountSet {
        path: "/".into(),
        options: vec![("read_type".into(), value.into())],
        unset: vec![],
        read_only: None,
        sync_interval_ms: None,
    };
    let Ok(Outcome::Mount(mount)) = client.one(set("NO_CACHE")) else { panic!("refused") };
    assert_eq!(mount.options, [("read_type".to_owned(), "no-cache".to_owned())]);
    assert_eq!(status(client.one(set("never"))), Status::InvalidArgument);
    assert_eq!(client.open("/f").unwrap().read_type, ReadType::NoCache);
    assert!(register(&mut client, 1, 1).view.mounts[0].options.is_empty());
    client
        .one(Operation::MountSet {
            path: "/".into(),
            options: vec![],
            unset: vec!["read_type".into()],
            read_only: None,
            sync_interval_ms: None,
        })
        .unwrap();
    assert_eq!(client.open("/f").unwrap().read_type, ReadType::Cache);
}

#[test]
fn tiers_sum_their_working_devices_and_failed_ones_are_reported() {
    let rig = Rig::new();
    let mut client = rig.client();
    register(&mut client, 1, 1);
    let device = |tier: &str, path: &str| DeviceUsage {
        tier: tier.into(),
        path: path.into(),
        capacity_bytes: 100,
        used_bytes: 30,
        ..DeviceUsage::default()
    };
    let failed = DeviceUsage { state: DeviceState::Failed("I/O error".into()), ..device("ssd", "/b") };
    let hung = DeviceUsage { state: DeviceState::Hung, ..device("ssd", "/c") };
    let devices = vec![device("ssd", "/a"), failed, hung, device("hdd", "/d")];
    client.ask(&Heartbeat { cache: CacheUsage { devices, ..CacheUsage::default() }, ..heartbeat(1, 1) }).unwrap();
    let metrics = page(&rig, "/metrics");
    for line in [
        r#"citius_tier_capacity_bytes{worker="0000000000000001",tier="mem"} 1073741824"#,
        r#"citius_tier_capacity_bytes{worker="0000000000000001",tier="ssd"} 200"#,
        r#"citius_tier_used_bytes{worker="0000000000000001",tier="ssd"} 60"#,
        r#"citius_tier_used_bytes{worker="0000000000000001",tier="hdd"} 30"#,
        r#"citius_device_failed{worker="0000000000000001",tier="ssd",device="/b"} 1"#,
        r#"citius_device_failed{worker="0000000000000001",tier="ssd",device="/c"} 0"#,
        r#"citius_device_hung{worker="0000000000000001",tier="ssd",device="/c"} 1"#,
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} in {metrics}");
    }
    let status = rig.master().warnings().concat();
    assert!(
        status.contains("/b (tier ssd) of the worker at 127.0.0.1:1 has failed and is not used: I/O error"),
        "{status}"
    );
}
