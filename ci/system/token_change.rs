//! The procedure in docs/security.md that replaces the cluster's token.

use crate::async_through::{Store, assert_reads, write};
use crate::cluster::worker_with;
use crate::support::{Process, TIMEOUT, citius, files_below, noise, poll, put};
use citius_client::raw::wire::{Attach, ClientId, Credentials, Target};
use citius_client::raw::{Address, Connection, Deadline};
use citius_client::{Endpoint, Operation, Outcome, Status};
use citius_testbed::servers::Ports;
use std::path::PathBuf;

/// Shows a capability to the worker, with the token that the cluster has now.
fn attach(master: &Process, capability: &[u8]) -> Result<(), Status> {
    let address = master.client().cluster().unwrap().workers.remove(0).data_address;
    let token = Endpoint::from_home(&master.home).unwrap().token;
    let credentials = Credentials { token, client: ClientId([1; 16]), user: String::new(), target: Target::Shard(0) };
    let deadline = Deadline::after(TIMEOUT);
    let mut worker = Connection::connect(&Address::Tcp(address), &credentials, deadline).unwrap();
    worker.call(&Attach { capability: capability.into() }, deadline).map(drop).map_err(|fault| fault.status())
}

#[test]
fn a_new_token_ends_all_that_the_old_one_gave_and_keeps_files_users_and_caches() {
    let (store, dir, ports) = (Store::refusing(), tempfile::tempdir().unwrap(), Ports::<3>::take().unwrap());
    let file = |name: &str| dir.path().join(name).display().to_string();
    let addresses = [0, 1, 2].map(|number| format!("127.0.0.1:{}", ports[number]));
    put(file("token"), "1a".repeat(32).as_bytes());
    let start = |number: usize, flag: &str| {
        Process::start(&["master", "--listen", &addresses[number], "--token-file", &file("token"), flag])
    };
    let join = format!("--join={}", addresses[0]);
    let mut masters = [start(0, &store.mount()), start(1, &join), start(2, &join)];
    let mut worker = worker_with(&masters[0], None, &["--stop-timeout=0", &format!("--tier=ssd={}:1GiB", file("ssd"))]);
    let (master, bytes) = (&masters[0], noise(100_000, 1));
    write(&master.client(), "/data/pending", &bytes);
    put(file("folder/pinned"), &bytes);
    master.run(&["mount", "add", "/folder", &file("folder")]);
    master.run(&["pin", "/folder"]);
    let stored = poll("the pin is on disk", || {
        let is_block = |path: &PathBuf| path.metadata().is_ok_and(|found| found.len() > bytes.len() as u64);
        files_below(&dir.path().join("ssd")).into_iter().find(is_block).ok_or(String::new())
    });
    master.run(&["user", "add", "ada"]);
    put(file("old-ada"), &master.run(&["token", "add", "ada"]));
    for name in ["token", "client-token"] {
        std::fs::copy(master.home.join(name), file(&format!("old-{name}"))).unwrap();
    }
    let open = Operation::Open { path: "/folder/pinned".to_owned(), stale: None };
    let Ok(Outcome::Opened(opened)) = master.client().batch(vec![open]).remove(0) else { panic!("it is a file") };
    assert_eq!(attach(master, &opened.capability), Ok(()));
    let authority = master.run(&["tls", "ca"]);

    assert_eq!(worker.terminate(), Some(0));
    masters.iter_mut().for_each(|master| assert_eq!(master.terminate(), Some(0)));
    put(file("token"), "2b".repeat(32).as_bytes());
    std::thread::scope(|scope| masters.iter_mut().for_each(|master| drop(scope.spawn(|| master.restart()))));
    worker.restart();

    let master = &masters[0];
    let list_with = |token: &str| {
        citius()
            .args(["--master", &addresses.join(","), "--token-file", token, "ls", "/"])
            .output()
            .unwrap()
            .status
            .code()
    };
    assert_eq!(["old-token", "old-client-token", "old-ada"].map(|name| list_with(&file(name))), [Some(4); 3]);
    assert_eq!(attach(master, &opened.capability), Err(Status::CapabilityForged));
    assert_ne!(master.run(&["tls", "ca"]), authority);
    put(file("ada"), &master.run(&["token", "add", "ada"]));
    assert_eq!(
        [file("ada"), master.home.join("client-token").display().to_string()].map(|token| list_with(&token)),
        [Some(0); 2]
    );
    assert_reads(master, "/data/pending", &bytes);
    assert!(stored.exists(), "the disk tier has kept its block");
    store.accept();
    master.run(&["persist", "/data"]);
    store.assert_holds(&[("pending", &bytes)]);
}
