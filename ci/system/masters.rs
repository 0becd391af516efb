//! Several masters: failover under load, changes of members, upgrades, and the playground.

use crate::support::{Process, TIMEOUT, citius, noise, poll, put};
use citius_client::raw::wire::LEADER_PROBE_INTERVAL;
use citius_client::{Client, Config, CreateOptions, Endpoint, Error, Status, WriteType};
use citius_testbed::servers::Ports;
use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Instant;

const CLIENTS: usize = 8;
/// How often the leader is killed, unless `CITIUS_LEADER_KILLS` is set.
const KILLS_DEFAULT: usize = 6;
const MASTER: [&str; 3] = ["master", "--listen", "127.0.0.1:0"];

pub(crate) struct Cluster {
    pub(crate) masters: Vec<Process>,
    workers: Vec<Process>,
    token_file: String,
}

impl Cluster {
    fn of(first: Process) -> Self {
        Self { token_file: first.home.join("token").display().to_string(), masters: vec![first], workers: Vec::new() }
    }

    /// Three masters, and a worker that was told only of the first.
    pub(crate) fn start() -> Self {
        let mut cluster = Self::of(Process::start(&MASTER));
        cluster.add_worker(None);
        cluster.add_master(0);
        cluster.add_master(1);
        cluster
    }

    fn add_master(&mut self, through: usize) {
        let flags = ["--join", &self.masters[through].endpoint(), "--token-file", &self.token_file];
        self.masters.push(Process::start(&[&MASTER[..], &flags].concat()));
    }

    fn add_worker(&mut self, program: Option<&str>) {
        let flags = ["worker", "--master", &self.masters[0].endpoint(), "--token-file", &self.token_file];
        let sizes = ["--data-listen=127.0.0.1:0", "--memory=1GiB", "--shards=1"];
        self.workers.push(Process::start_program(program, &[&flags[..], &sizes].concat()));
    }

    pub(crate) fn leader(&self, client: &Client) -> usize {
        poll("a leader", || {
            let leader = client.masters().unwrap().into_iter().find(|master| master.is_leader).ok_or("none")?;
            let has_address =
                |master: &Process| Endpoint::from_home(&master.home).is_ok_and(|at| at.master == leader.address);
            self.masters.iter().position(has_address).ok_or(leader.address.clone())
        })
    }

    /// Runs `disturb` while clients work, and then checks that exactly their acknowledged operations have happened.
    fn under_load(&mut self, write_types: &[WriteType], disturb: impl FnOnce(&mut Self, &Load)) {
        let load = Load::default();
        let observer = self.masters[0].client();
        std::thread::scope(|scope| {
            for id in 0..CLIENTS {
                let load = &load;
                let client = self.masters[0].client();
                observer.mkdir(&format!("/{id}"), false).unwrap();
                scope.spawn(move || load.run(&client, id, write_types[id % write_types.len()]));
            }
            let _stop = StopOnDrop(&load.is_stopped);
            load.wait_for_progress();
            disturb(self, &load);
            load.wait_for_progress();
        });
        println!("{} rounds of 5 changes", load.rounds.iter().map(|rounds| rounds.load(Relaxed)).sum::<u64>());
    }
}

#[derive(Default)]
struct Load {
    is_stopped: AtomicBool,
    rounds: [AtomicU64; CLIENTS],
}

struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

impl Load {
    /// Runs one client's workload, which detects repeated and lost changes. A change that is applied twice fails. A
    /// change that is lost makes a later change or the final check fail.
    fn run(&self, client: &Client, id: usize, write_type: WriteType) {
        let mut names = BTreeSet::new();
        while !self.is_stopped.load(Relaxed) {
            let name = names.len().to_string();
            let dir = format!("/{id}/work");
            let path = format!("/{id}/{name}");
            client.mkdir(&dir, false).unwrap();
            write(client, &format!("{dir}/new"), path.as_bytes(), write_type).unwrap();
            client.rename(&format!("{dir}/new"), &path, false).unwrap();
            client.delete(&dir, false).unwrap();
            names.insert(name);
            self.rounds[id].fetch_add(1, Relaxed);
        }
        assert_eq!(
            client.list(&format!("/{id}")).unwrap().map(|entry| entry.unwrap().path).collect::<BTreeSet<_>>(),
            names
        );
        for path in names.iter().map(|name| format!("/{id}/{name}")) {
            assert_eq!(read(client, &path), path.as_bytes());
        }
    }

    fn wait_for_progress(&self) {
        let before = self.rounds.each_ref().map(|rounds| rounds.load(Relaxed));
        for (id, before) in before.into_iter().enumerate() {
            poll("progress", || (self.rounds[id].load(Relaxed) > before).then_some(()).ok_or(format!("client {id}")));
        }
    }
}

pub(crate) fn write(client: &Client, path: &str, bytes: &[u8], write_type: WriteType) -> Result<(), Error> {
    let mut writer = client.create(path, CreateOptions { write_type, ..CreateOptions::default() })?;
    writer.append(bytes)?;
    writer.close().map(drop)
}

pub(crate) fn read(client: &Client, path: &str) -> Vec<u8> {
    let file = client.open(path).unwrap();
    let mut bytes = vec![0; file.len() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

#[test]
fn killing_the_leader_under_load_loses_and_repeats_nothing() {
    let kills = std::env::var("CITIUS_LEADER_KILLS").map_or(KILLS_DEFAULT, |count| count.parse().unwrap());
    let mut cluster = Cluster::start();
    let mut outages_ms = Vec::new();
    let client = cluster.masters[0].client();
    cluster.under_load(&WriteType::ALL, |cluster, load| {
        for kill in 0..kills {
            let leader = cluster.leader(&client);
            let killed = Instant::now();
            cluster.masters[leader].kill();
            client.mkdir(&format!("/after-{kill}"), false).unwrap();
            outages_ms.push(killed.elapsed().as_millis());
            cluster.masters[leader].restart();
            load.wait_for_progress();
        }
    });
    cluster.masters[0].run(&["persist", "/"]);
    assert_eq!(cluster.masters[0].json(&["masters", "verify"])["masters"], 3);
    outages_ms.sort_unstable();
    println!("milliseconds from each kill to the next change: {outages_ms:?}");
}

/// A suspended process closes no connection, like a machine without power.
#[test]
fn clients_and_workers_leave_a_leader_that_hangs() {
    let cluster = Cluster::start();
    let [client, lister, latecomer] = [0, 1, 2].map(|master| cluster.masters[master].client());
    write(&client, "/memory", b"only here", WriteType::MustCache).unwrap();
    let hung = &cluster.masters[cluster.leader(&client)];
    hung.signal("STOP");
    client.rename("/memory", "/renamed", false).unwrap();
    assert_eq!(lister.list("/").unwrap().next().unwrap().unwrap().path, "renamed");
    write(&client, "/stored", b"through the worker", WriteType::CacheThrough).unwrap();
    poll("a warning", || {
        let warnings = client.cluster().unwrap().warnings.concat();
        warnings.contains(&format!("{} does not answer", hung.endpoint())).then_some(()).ok_or(warnings)
    });
    hung.signal("CONT");
    assert_eq!(latecomer.stat("/memory").unwrap_err().status(), Status::NotFound, "the old leader must not answer");
    assert_eq!(read(&latecomer, "/renamed"), b"only here");
}

#[test]
fn a_new_client_waits_for_a_slow_master_after_a_dead_one() {
    let master = Process::start(&MASTER);
    let mut endpoint = Endpoint::from_home(&master.home).unwrap();
    endpoint.master.insert_str(0, "127.0.0.1:1,");
    master.signal("STOP");
    let connecting =
        std::thread::spawn(|| Client::connect(endpoint, Config { connect_timeout: TIMEOUT, ..Config::default() }));
    std::thread::sleep(2 * LEADER_PROBE_INTERVAL);
    master.signal("CONT");
    connecting.join().unwrap().unwrap().stat("/").unwrap();
}

#[test]
fn the_next_leader_runs_a_job_of_the_dead_one() {
    let mut cluster = Cluster::start();
    let client = cluster.masters[0].client();
    let bytes = noise(1 << 20, 1);
    write(&client, "/from", &bytes, WriteType::Through).unwrap();
    cluster.workers[0].signal("STOP");
    let job = cluster.masters[0].text(&["cp", "--detach", "/from", "/to"]);
    let leader = cluster.leader(&client);
    cluster.masters[leader].kill();
    cluster.workers[0].signal("CONT");
    cluster.masters[(leader + 1) % 3].run(&["job", "watch", job.trim()]);
    assert!(read(&client, "/to") == bytes);
}

#[test]
fn all_masters_are_replaced_while_clients_work() {
    let mut cluster = Cluster::start();
    cluster.under_load(&[WriteType::CacheThrough, WriteType::MustCache], |cluster, load| {
        for old in 0..3 {
            cluster.add_master(old);
            let address = cluster.masters[old].endpoint();
            if old == 1 {
                cluster.masters[old].kill();
            }
            cluster.masters[3].run(&["masters", "rm", &address]);
            load.wait_for_progress();
        }
        assert_eq!([0, 2].map(|old| cluster.masters[old].terminate()), [Some(0); 2]);
    });
    assert_eq!(cluster.masters[5].json(&["masters", "verify"])["masters"], 3);
}

#[test]
fn a_minority_refuses_requests_and_the_cluster_restarts_in_any_order() {
    let mut cluster = Cluster::start();
    cluster.masters[0].run(&["mkdir", "/kept"]);
    cluster.masters.iter_mut().for_each(Process::kill);
    cluster.masters[2].restart();
    let error = cluster.masters[2].fails(5, &["ls", "/", "--timeout", "3s"]);
    assert!(error.contains("more than half"), "{error}");
    cluster.masters[1].restart();
    assert_eq!(cluster.masters[2].text(&["ls", "/"]), "kept/\n");

    // The first master comes back at another port.
    std::fs::remove_file(cluster.masters[0].home.join("raft/listen")).unwrap();
    cluster.masters[0].restart();
    cluster.masters[1].kill();
    cluster.masters[0].run(&["rm", "-r", "/kept"]);
}

/// Regression: a starting worker exited after 30 s without a leader, so the data in its journal was unavailable.
#[test]
fn a_starting_worker_waits_for_a_leader_as_long_as_it_takes() {
    let mut cluster = Cluster::start();
    cluster.workers[0].kill();
    cluster.masters.iter_mut().for_each(Process::kill);
    let Cluster { masters, workers, .. } = &mut cluster;
    masters[0].restart();
    std::thread::scope(|scope| {
        scope.spawn(|| workers[0].restart());
        std::thread::sleep(std::time::Duration::from_secs(33));
        masters[1].restart();
    });
    write(&masters[0].client(), "/file", b"content", WriteType::MustCache).unwrap();
}

/// Regression: this failure had the same status and exit code as a failure of the under-store.
#[test]
fn closing_a_file_without_a_master_fails_and_leaves_the_path_free() {
    let ports = Ports::<1>::take().unwrap();
    let mut cluster = Cluster::of(Process::start(&["master", "--listen", &format!("127.0.0.1:{}", ports[0])]));
    cluster.add_worker(None);
    let client = cluster.masters[0].client();
    let mut writer = client.create("/file", CreateOptions::default()).unwrap();
    writer.append(b"first").unwrap();
    cluster.masters[0].kill();
    let error = writer.close().unwrap_err();
    assert_eq!(error.status(), Status::TimedOut, "{error}");
    assert!(error.to_string().starts_with("/file: no master has confirmed the write within"), "{error}");

    cluster.masters[0].restart();
    let client = cluster.masters[0].client();
    // This write does not overwrite, so it would fail if the failed close had published the file.
    poll("the path is free", || {
        write(&client, "/file", b"second", WriteType::Through).map_err(|error| error.to_string())
    });
    assert_eq!(read(&client, "/file"), b"second");
}

/// Regression: a removed master reported that it was ready, although it was not a member. Also, a master whose state
/// was wiped started a new cluster, and clients used that cluster.
#[test]
fn a_removed_master_joins_again_and_a_wiped_one_serves_nothing() {
    let mut cluster = Cluster::start();
    let all: Vec<String> = cluster.masters.iter().map(Process::endpoint).collect();
    cluster.masters[2].kill();
    poll("a silent master", || {
        let masters = cluster.masters[0].client().masters().unwrap();
        masters.iter().any(|master| master.is_reachable == Some(false)).then_some(()).ok_or(format!("{masters:?}"))
    });
    assert!(
        cluster.masters[0].fails(2, &["masters", "rm", &all[1]]).contains(&format!("no quorum without {}", all[2]))
    );
    cluster.masters[0].run(&["masters", "rm", &all[2]]);
    cluster.masters[0].run(&["mkdir", "/kept"]);
    cluster.masters[2].restart();
    assert_eq!(cluster.masters[2].json(&["masters", "verify"])["masters"], 3);

    cluster.masters[0].kill();
    let mut tokenless = Process::start(&["master", "--listen", &all[0]]);
    poll("the warning", || tokenless.log().contains("expects a member here").then_some(()).ok_or(tokenless.log()));
    tokenless.kill();
    let wiped = Process::start(&["master", "--listen", &all[0], "--token-file", &cluster.token_file]);
    poll("the refusal", || wiped.log().contains("nothing is served").then_some(()).ok_or(wiped.log()));
    assert_eq!(wiped.text(&["ls", "/", "--master", &all.join(",")]), "kept/\n");
}

#[test]
fn mistakes_in_joining_and_removing_are_refused() {
    let mut cluster = Cluster::of(Process::start(&MASTER));
    let first = cluster.masters[0].endpoint();
    let mut other = Process::start(&MASTER);
    cluster.masters[0].fails(2, &["masters", "rm", &first]);
    cluster.masters[0].fails(3, &["masters", "rm", "nowhere:1"]);
    cluster.add_master(0);
    let client_token = cluster.token_file.replace("/token", "/client-token");
    cluster.masters[0].fails(4, &["masters", "rm", &first, "--token-file", &client_token]);
    other.kill();
    let other_token = other.home.join("token").display().to_string();
    let second = cluster.masters[1].endpoint();
    for (flags, home, expected) in [
        (&[][..], None, "--token-file"),
        (&["--token-file", &other_token], None, "token is not valid"),
        (&["--token-file", &client_token], None, "client token"),
        (&["--token-file", &cluster.token_file, "--advertise", &second], None, "another master has the address"),
        (&[], Some(&other.home), "a cluster of its own"),
    ] {
        let empty = tempfile::tempdir().unwrap();
        let home = home.cloned().unwrap_or(empty.path().join("home"));
        let output =
            citius().args(MASTER).args(["--join", &first]).args(flags).arg("--home").arg(home).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(expected), "{flags:?}: {error}");
    }
    assert_eq!(cluster.masters[0].client().masters().unwrap().len(), 2);
}

/// `ci/test upgrade` builds the previous release and names it in `CITIUS_PREVIOUS_BIN`. Otherwise this is a rolling
/// restart.
#[test]
fn a_cluster_is_upgraded_process_by_process() {
    let previous = std::env::var("CITIUS_PREVIOUS_BIN").ok();
    let mut cluster = Cluster::of(Process::start_program(previous.as_deref(), &MASTER));
    (0..2).for_each(|_| cluster.add_worker(previous.as_deref()));
    let client = cluster.masters[0].client();
    let bytes = noise(5 << 20, 1);
    for write_type in WriteType::ALL {
        write(&client, &format!("/{}", write_type.name()), &bytes, write_type).unwrap();
    }
    let check = || WriteType::ALL.iter().for_each(|kind| assert!(read(&client, &format!("/{}", kind.name())) == bytes));
    let upgrade = |process: &mut Process| {
        assert_eq!(process.terminate(), Some(0));
        process.program = None;
        process.restart();
        check();
    };
    let address = cluster.masters[0].endpoint();
    cluster.masters[0].set_flag("--listen", &address);
    cluster.under_load(&WriteType::ALL, |cluster, _| upgrade(&mut cluster.masters[0]));
    // The command line of the previous release, with the new master.
    let mut old = previous.as_ref().map_or_else(citius, std::process::Command::new);
    assert!(
        old.args(["persist", "/", "--master", &address, "--token-file", &cluster.token_file])
            .status()
            .unwrap()
            .success()
    );
    cluster.workers.iter_mut().for_each(upgrade);

    (0..CLIENTS).for_each(|id| client.delete(&format!("/{id}"), true).unwrap());
    cluster.under_load(&WriteType::ALL, |cluster, load| {
        (0..2).for_each(|_| cluster.add_master(0));
        for master in &mut cluster.masters {
            load.wait_for_progress();
            upgrade(master);
        }
    });
    cluster.masters[0].run(&["masters", "verify"]);
}

/// An upgrade must keep the rights of a mounted folder's files, without writing to the folder.
#[test]
fn an_upgrade_keeps_rights_and_changes_nothing_in_a_folder() {
    let folder = tempfile::tempdir().unwrap();
    put(folder.path().join("d/private"), b"secret");
    put(folder.path().join("d/shared"), b"text");
    let mount = format!("--mount=/data={}", folder.path().display());
    let previous = std::env::var("CITIUS_PREVIOUS_BIN").ok();
    let arguments = ["local", "--listen=127.0.0.1:0", "--memory=64MiB", "--shards=1", &mount];
    let mut local = Process::start_program(previous.as_deref(), &arguments);
    local.run(&["chmod", "600", "/data/d/private"]);
    local.run(&["setfacl", "-m", "user:ada:rw,other::-", "/data/d/shared"]);
    local.run(&["setfacl", "-m", "group:staff:rx,default:user:ada:r", "/data/d"]);
    let names = ["d", "d/private", "d/shared"];
    let observe = |local: &Process| {
        names.map(|name| {
            let rights = local.text(&["getfacl", &format!("/data/{name}")]);
            let own = std::fs::metadata(folder.path().join(name)).unwrap();
            (rights, own.mode(), own.ctime(), own.ctime_nsec())
        })
    };
    let before = observe(&local);
    assert!(before[2].0.contains("user:ada:rw-"), "{before:?}");
    assert_eq!(local.terminate(), Some(0));
    local.program = None;
    local.restart();
    local.run(&["ls", "-l", "/data/d"]);
    assert_eq!(local.text(&["cat", "/data/d/private"]), "secret");
    assert_eq!(observe(&local), before);
}

#[test]
fn the_playground_survives_a_kill_and_a_restart_and_leaves_no_process() {
    let folder = tempfile::tempdir().unwrap();
    let mut playground = Process::start(&["playground", "--memory", "64MiB"]);
    playground.run(&["mount", "add", "/added", folder.path().to_str().unwrap()]);
    let status = playground.json(&["cluster"]);
    assert_eq!(["masters", "workers"].map(|list| status[list].as_array().unwrap().len()), [3, 2]);
    let homes = ["master-1", "master-2", "master-3", "worker-1", "worker-2"]
        .map(|name| playground.home.join("playground").join(name));
    let first = std::fs::read_to_string(homes[0].join("lock")).unwrap();
    assert!(std::process::Command::new("kill").args(["-KILL", first.trim()]).status().unwrap().success());
    playground.run(&["mkdir", "/d"]);
    write(&playground.client(), "/d/a", b"kept", WriteType::CacheThrough).unwrap();
    poll("the restart", || playground.log().contains("master-1 is back").then_some(()).ok_or(String::new()));
    assert_eq!(playground.terminate(), Some(0));

    playground.restart();
    assert_eq!(playground.text(&["cat", "/d/a"]), "kept");
    poll("the banner", || playground.log().contains("  mount   /added -> ").then_some(()).ok_or(playground.log()));
    playground.kill();
    for home in homes {
        let lock = std::fs::File::open(home.join("lock")).unwrap();
        poll("the end of the children", || lock.try_lock().map_err(|error| error.to_string()));
    }
}
