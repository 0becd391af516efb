//! Counts the requests in a row for which calls on a cold bucket wait.

use crate::bucket::Prefix;
use crate::distant::{asking_the_store, proxy};
use crate::support::Process;
use citius_client::{Config, CreateOptions};
use citius_understore::ATTRIBUTES_TREE;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// Requests that are sent together arrive within this time, also on a busy machine.
const DISTANCE: Duration = Duration::from_millis(300);

/// Does something in the directory of a case.
type Call<'a> = &'a dyn Fn(&str);

/// A bucket at `/data`, whose directories `case-0` and so on have the objects `tree/a/one` and `tree/a/two`.
struct Far {
    local: Process,
    requests: Receiver<(Instant, String)>,
    _prefix: Prefix,
}

impl Far {
    fn new(name: &str, cases: usize) -> Self {
        let (prefix, (sender, requests)) = (Prefix::new(name), channel());
        let local = Process::start(&["local", "--listen=127.0.0.1:0", "--memory=256MiB", "--shards=1"]);
        prefix.put_all(
            (0..cases).flat_map(|case| ["one", "two"].map(|name| (format!("case-{case}/tree/a/{name}"), vec![1]))),
        );
        let endpoint = proxy(prefix.endpoint(), move |line| {
            if line.contains("case-") && !line.contains(ATTRIBUTES_TREE) {
                drop(sender.send((Instant::now(), line.to_owned())));
                std::thread::sleep(DISTANCE);
            }
        });
        prefix.mount_through(&endpoint, &local, "/data", &[]);
        // With its first changes, Citius finds out which conditions the store checks.
        let client = local.client();
        client.mkdir("/data/warm/up", true).unwrap();
        client.write_file("/data/warm/up/file", b"x", CreateOptions::default()).unwrap();
        client.delete("/data/warm/up/file", false).unwrap();
        Self { local, requests, _prefix: prefix }
    }

    /// Returns the longest chain of requests for a case during `call`, and all those requests.
    fn in_a_row(&self, case: usize, call: impl FnOnce(&str)) -> (usize, Vec<String>) {
        call(&format!("/data/case-{case}"));
        let own = self.requests.try_iter().filter(|(_, line)| line.contains(&format!("case-{case}")));
        let (mut times, lines): (Vec<_>, Vec<_>) = own.unzip();
        times.sort();
        times.dedup_by(|later, first| *later < *first + DISTANCE);
        (times.len(), lines)
    }
}

#[test]
fn calls_send_together_the_requests_that_do_not_depend_on_each_other() {
    let bucket = Far::new("round-trips", 7);
    let (library, command) = (bucket.local.client(), bucket.local.client_with(asking_the_store("")));
    let write = |client: &citius_client::Client, path: String| {
        client.write_file(&path, b"new", CreateOptions::default()).unwrap();
    };
    let write_tree = |top: &str| {
        ["new", "new/a"].iter().for_each(|name| library.mkdir(&format!("{top}/{name}"), true).unwrap());
        write(&library, format!("{top}/new/a/file"));
    };
    let calls: [(_, _, Call<'_>); _] = [
        ("stat a directory", 1, &|top| drop(library.stat(&format!("{top}/tree")).unwrap())),
        ("stat a file", 1, &|top| drop(library.stat(&format!("{top}/tree/a/one")).unwrap())),
        ("write a file", 2, &|top| write(&library, format!("{top}/tree/a/new"))),
        ("write a file, asking the store", 2, &|top| write(&command, format!("{top}/tree/a/new"))),
        ("write a tree", 6, &write_tree),
        ("delete a file", 4, &|top| library.delete(&format!("{top}/tree/a/one"), false).unwrap()),
        ("delete a tree", 7, &|top| library.delete(&format!("{top}/tree"), true).unwrap()),
    ];
    let mut slow = Vec::new();
    for (case, (name, most, call)) in calls.into_iter().enumerate() {
        let (count, lines) = bucket.in_a_row(case, call);
        println!("{name}: {count} {lines:#?}");
        slow.extend((count > most).then(|| format!("{name} waits {count} times: {lines:#?}")));
    }
    assert!(slow.is_empty(), "{}", slow.join("\n"));
}

/// Each process of a job makes the job's output directory. They once waited for two requests each, one after the other.
#[test]
fn clients_that_make_the_same_directory_share_the_requests() {
    let bucket = Far::new("round-trips-crowd", 2);
    for (case, config) in [Config::default(), asking_the_store("")].into_iter().enumerate() {
        let clients = Vec::from_iter((0..30).map(|_| bucket.local.client_with(config.clone())));
        for name in ["tree", "new"] {
            let (count, lines) = bucket.in_a_row(case, |top| {
                std::thread::scope(|scope| {
                    for client in &clients {
                        scope.spawn(move || client.mkdir(&format!("{top}/{name}"), true).unwrap());
                    }
                });
            });
            assert!(count <= 8, "{name}: {lines:#?}");
        }
    }
}
