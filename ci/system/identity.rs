//! Tests misplaced processes: a master of another cluster, a cloned worker, a worker that lacks a shared folder, and
//! unrelated servers that listen at the addresses of dead members.

use crate::cluster::worker;
use crate::support::{Process, citius, files_below, poll, put};
use citius_client::raw::wire::{Admission, Challenge, Encoder, FrameBuffer, Hello, Kind, Proof, Target, Welcome};
use citius_client::{Client, Config, CreateOptions, Endpoint, Error, Local, Status, WriteType};
use citius_testbed::servers::Ports;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Enough files that the hash ring assigns some to each of a few workers.
pub(crate) const FILES: usize = 24;
const SIZES: [&str; 2] = ["--memory=64MiB", "--shards=1"];
/// A folder URI that depends on the working directory, so that each process can see a different folder at the same
/// path.
const FOLDER: &str = "file:///proc/self/cwd/data";

pub(crate) fn client(master: &Process) -> Client {
    master.client_with(Config { local: Local::Never, timeout: Duration::from_secs(90), ..Config::default() })
}

/// Writes a file that contains its path.
pub(crate) fn write(client: &Client, path: &str, write_type: WriteType) -> Result<(), Error> {
    let mut writer = client.create(path, CreateOptions { write_type, ..CreateOptions::default() })?;
    writer.append(path.as_bytes())?;
    writer.close().map(drop)
}

pub(crate) fn assert_contains_its_path(client: &Client, path: &str) {
    let mut bytes = vec![0; path.len()];
    client.open(path).unwrap().read_exact_at(&mut bytes, 0).unwrap();
    assert_eq!(bytes, path.as_bytes());
}

pub(crate) fn wait_for_warning(client: &Client, words: &str, is_expected: bool) {
    poll(&format!("the warning {words:?} is shown: {is_expected}"), || {
        let warnings = client.cluster().unwrap().warnings.join("\n");
        (warnings.contains(words) == is_expected).then_some(()).ok_or(warnings)
    });
}

/// Waits for a warning, and checks that `citius doctor` has it too, and that the metric with this name is above 0.
pub(crate) fn assert_degraded(master: &Process, words: &str, metric: &str) {
    poll(&format!("{words:?} and {metric}"), || {
        let (cluster, metrics) = (master.text(&["cluster"]), crate::full_disk::get(master, "/metrics"));
        let is_raised = metrics.lines().any(|line| line.starts_with(metric) && !line.ends_with(" 0"));
        (cluster.contains(words) && is_raised).then_some(()).ok_or(cluster)
    });
    // The doctor waits for each store that is away, so its timeout is short, and may be too short for a busy master.
    poll("the doctor's finding", || {
        let findings = String::from_utf8(master.try_run(&["doctor", "--timeout=1s"]).stdout).unwrap();
        findings.contains(words).then_some(()).ok_or(findings)
    });
}

pub(crate) fn address_of(worker: &Process, client: &Client) -> String {
    let id = std::fs::read_to_string(worker.home.join("worker")).unwrap();
    client
        .cluster()
        .unwrap()
        .workers
        .into_iter()
        .find(|info| info.worker.to_string() == id.trim())
        .unwrap()
        .data_address
}

/// The arguments of a small worker.
pub(crate) fn worker_arguments(master: &Process, listen: &str) -> Vec<String> {
    let token = master.home.join("token");
    let own = [format!("--master={}", master.endpoint()), format!("--token-file={}", token.display())];
    [&["worker".to_owned(), format!("--data-listen={listen}")][..], &own, &SIZES.map(str::to_owned)].concat()
}

pub(crate) fn strs(arguments: &[String]) -> Vec<&str> {
    arguments.iter().map(String::as_str).collect()
}

fn worker_command(master: &Process, home: &Path) -> Command {
    let mut command = citius();
    command.args(worker_arguments(master, "127.0.0.1:0")).arg("--home").arg(home);
    command
}

/// Regression: workers joined a master that had started with an empty state directory, and deleted their unpersisted
/// files because that master did not know them.
#[test]
fn worker_and_client_refuse_another_cluster_until_the_worker_is_given_to_it() {
    let ports = Ports::<1>::take().unwrap();
    let listen = format!("--listen=127.0.0.1:{}", ports[0]);
    let mut master = Process::start(&["master", &listen]);
    let mut worker = worker(&master);
    let patient = client(&master);
    let hasty = master.client_with(Config { timeout: Duration::from_secs(2), ..Config::default() });
    write(&patient, "/kept", WriteType::MustCache).unwrap();
    master.kill();

    let token = format!("--token-file={}", master.home.join("token").display());
    let mut stranger = Process::start(&["master", &listen, &token]);
    let refusal = format!("--cluster {}", stranger.client().cluster().unwrap().cluster);
    poll("the worker refuses", || worker.log().contains(&refusal).then_some(()).ok_or_else(|| worker.log()));
    poll("the client refuses", || {
        let error = hasty.stat("/kept").unwrap_err().to_string();
        error.contains(&refusal).then_some(()).ok_or(error)
    });
    assert_eq!(stranger.client().cluster().unwrap().workers, []);
    stranger.kill();
    master.restart();
    assert_contains_its_path(&patient, "/kept");

    worker.kill();
    master.kill();
    stranger.restart();
    let mut refusing = worker_command(&stranger, &worker.home).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(refusing.stderr.take().unwrap()).lines().map(Result::unwrap);
    let said = lines.find(|line| line.contains(&refusal) || line.contains("is ready"));
    refusing.kill().unwrap();
    refusing.wait().unwrap();
    assert!(said.as_ref().is_some_and(|said| said.contains(&refusal)), "{said:?}");
    assert_eq!(stranger.client().cluster().unwrap().workers, []);

    // Pass the flag that the refusal suggests. It is needed only once, because the worker stores the new cluster's id.
    worker.add_flag(&refusal.replace(' ', "="));
    worker.restart();
    write(&client(&stranger), "/new", WriteType::MustCache).unwrap();
    assert!(refusal.ends_with(std::fs::read_to_string(worker.home.join("cluster")).unwrap().trim()));
}

/// Regression: two workers with one id replaced each other every second, which aborted all writes.
#[test]
fn twin_is_refused_for_good_and_a_restart_is_not() {
    let master = Process::start(&["master", "--listen", "127.0.0.1:0"]);
    let mut original = worker(&master);
    let client = client(&master);
    let copy = tempfile::tempdir().unwrap();
    assert!(Command::new("cp").arg("-a").args([&original.home, copy.path()]).status().unwrap().success());
    let home = copy.path().join("home");
    let assert_refused = || {
        let mut twin = worker_command(&master, &home).stderr(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(twin.stderr.take().unwrap()).lines().map(Result::unwrap);
        let said = lines.find(|line| line.contains("is a copy") || line.contains("is ready")).unwrap();
        if said.contains("is ready") {
            twin.kill().unwrap();
        }
        assert_eq!(twin.wait().unwrap().code(), Some(2), "{said}");
    };
    write(&client, "/kept", WriteType::MustCache).unwrap();
    let epoch = client.cluster().unwrap().epoch;
    assert_refused();
    assert_eq!(client.cluster().unwrap().epoch, epoch);
    assert_contains_its_path(&client, "/kept");

    original.kill();
    original.restart();
    assert_eq!(client.cluster().unwrap().epoch.0, epoch.0 + 1, "it did not wait until it had left the ring");
    assert_eq!(original.terminate(), Some(0));
    assert_refused();
}

/// A simulated host: the working directory of a process. Its symlink `data` determines which folder the process finds
/// at [`FOLDER`].
struct Host(tempfile::TempDir);

impl Host {
    fn with(folder: &Path) -> Self {
        let host = Self(tempfile::tempdir().unwrap());
        host.mount(folder);
        host
    }

    fn mount(&self, folder: &Path) {
        symlink(folder, self.0.path().join("next")).unwrap();
        std::fs::rename(self.0.path().join("next"), self.0.path().join("data")).unwrap();
    }

    /// Starts a process in this directory. If the test runs as root, the process also gets a different boot id. It then
    /// looks like another machine, and must prove with a sample file that it sees the same folder as the master.
    fn start(&self, arguments: &[&str]) -> Process {
        let dir = self.0.path();
        let script = self.0.path().join("run");
        let own_boot = "unshare --mount sh -c 'mount --bind boot_id /proc/sys/kernel/random/boot_id && exec \"$@\"' sh";
        let wrapper = if rustix::process::geteuid().is_root() { own_boot } else { "" };
        put(dir.join("boot_id"), std::fs::read_to_string("/proc/sys/kernel/random/uuid").unwrap().as_bytes());
        let program = citius().get_program().display().to_string();
        put(
            dir.join("text"),
            format!("#!/bin/sh\ncd {} && exec {wrapper} {program} \"$@\"\n", dir.display()).as_bytes(),
        );
        // Let `cp` create the script. If this process wrote it, another test's child could inherit the descriptor and
        // make the script's exec fail with `ETXTBSY`.
        assert!(Command::new("cp").arg(dir.join("text")).arg(&script).status().unwrap().success());
        std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o700)).unwrap();
        Process::start_program(script.to_str(), arguments)
    }
}

/// Regression: a worker on whose host a shared folder was not mounted wrote files to its own disk, and acknowledged
/// them.
#[test]
fn only_the_folder_that_master_and_workers_share_is_read_and_written() {
    let [shared, wrong] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let hosts = [(); 3].map(|()| Host::with(shared.path()));
    let master = hosts[0].start(&["master", "--listen", "127.0.0.1:0"]);
    master.run(&["mount", "add", "/data", FOLDER]);
    master.run(&["mount", "add", "/read-only", FOLDER, "--read-only"]);
    let workers = [1, 2].map(|at| hosts[at].start(&strs(&worker_arguments(&master, "127.0.0.1:0"))));
    let client = client(&master);
    let mut paths = Vec::new();
    let mut write_all = |name: &str, write_type| {
        let all = (0..FILES).map(|i| format!("/data/{name}-{i}"));
        let written: Vec<_> = all.filter(|path| write(&client, path, write_type).is_ok()).collect();
        paths.extend_from_slice(&written);
        written.len()
    };
    assert_eq!(write_all("before", WriteType::Through), FILES);

    // Writes may fail until the master has learnt that this worker has the wrong folder.
    hosts[2].mount(wrong.path());
    write_all("meanwhile", WriteType::Through);
    let named =
        format!("the worker at {} cannot read or write the under-store of /data", address_of(&workers[1], &client));
    wait_for_warning(&client, &named, true);
    assert_eq!(write_all("through", WriteType::Through), FILES);
    assert_eq!(write_all("async", WriteType::AsyncThrough), FILES);
    master.run(&["persist", "/data"]);
    master.fails(1, &["mount", "check", "/data"]);
    for path in &paths {
        assert_eq!(std::fs::read(shared.path().join(&path["/data/".len()..])).unwrap(), path.as_bytes());
        assert_contains_its_path(&client, path);
        let mut bytes = vec![0; path.len()];
        client.open(&path.replace("/data", "/read-only")).unwrap().read_exact_at(&mut bytes, 0).unwrap();
        assert_eq!(bytes, path.as_bytes());
    }
    hosts[2].mount(shared.path());
    wait_for_warning(&client, "cannot read or write", false);

    hosts[0].mount(wrong.path());
    wait_for_warning(&client, "/data is degraded, retrying: the leading master has another folder", true);
    master.fails(5, &["--timeout", "1s", "mkdir", "/data/lost"]);
    hosts[0].mount(shared.path());
    wait_for_warning(&client, "/data", false);
    write(&client, "/data/after", WriteType::Through).unwrap();
    poll("nothing else is left in the folders", || {
        let mut files = [files_below(shared.path()), files_below(wrong.path())].concat();
        // If this test swaps a folder while it is being compared, nobody can reach the file of that comparison any more.
        files.retain(|file| !file.to_string_lossy().contains(&format!("/{}-", citius_understore::STAGING)));
        (files.len() == paths.len() + 1).then_some(()).ok_or(format!("{files:?}"))
    });
}

/// Answers every connection as a web server does. Its thread ends with the process.
fn start_web_server(address: &str) {
    let listener = poll("the address is free", || TcpListener::bind(address).map_err(|error| error.to_string()));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let _ = stream.read(&mut [0; 1024]);
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        }
    });
}

/// Regression: when an unrelated server took a dead worker's address, reads failed at once with token, capability or
/// protocol errors.
#[test]
fn strangers_at_the_addresses_of_dead_workers_are_unreachable() {
    let master = Process::start(&["master", "--listen", "127.0.0.1:0"]);
    let token = format!("--token-file={}", master.home.join("token").display());
    let others =
        [&[][..], &[&*token]].map(|flags| Process::start(&[&["master", "--listen", "127.0.0.1:0"], flags].concat()));
    let mut workers = [(); 5].map(|()| Process::start(&strs(&worker_arguments(&master, "127.0.0.1:0"))));
    let paths: Vec<_> = (0..2 * FILES).map(|i| format!("/{i}")).collect();
    paths.iter().for_each(|path| put(master.home.join(format!("root{path}")), path.as_bytes()));
    let addresses = workers.each_ref().map(|worker| address_of(worker, &client(&master)));

    workers[1..].iter_mut().for_each(Process::kill);
    let _strangers = [0, 1].map(|at| Process::start(&strs(&worker_arguments(&others[at], &addresses[at + 1]))));
    start_web_server(&addresses[3]);
    let _silent = TcpListener::bind(&addresses[4]).unwrap();
    let client = client(&master);
    std::thread::scope(|scope| {
        for path in &paths {
            scope.spawn(|| assert_contains_its_path(&client, path));
        }
    });
}

#[test]
fn stranger_at_the_address_of_a_dead_master_is_unreachable() {
    let mut master = Process::start(&["master", "--listen", "127.0.0.1:0"]);
    let client = master.client_with(Config { timeout: Duration::from_secs(1), ..Config::default() });
    let worker = worker(&master);
    let address = master.endpoint();
    master.kill();
    let _stranger = Process::start(&["master", "--listen", &address]);
    poll("the client finds the stranger", || {
        let error = client.stat("/").unwrap_err();
        assert!(matches!(error.status(), Status::Unavailable | Status::TimedOut), "{error}");
        error.to_string().contains("another server answers there").then_some(()).ok_or(error.to_string())
    });
    poll("so does the worker", || {
        worker.log().contains("another server answers").then_some(()).ok_or_else(String::new)
    });
}

/// Acts as an impostor server that has no token, until the peer closes the connection. Returns the peer's `Hello`, the
/// kinds of all received frames, and their bytes.
fn impersonate(mut stream: TcpStream) -> (Option<Hello>, Vec<Kind>, Vec<u8>) {
    stream.set_read_timeout(Some(crate::support::TIMEOUT)).unwrap();
    let mut input = FrameBuffer::new(4096);
    let mut hello = None;
    let mut kinds = Vec::new();
    let mut heard = Vec::new();
    while let Ok(count @ 1..) = stream.read(input.spare()) {
        input.filled(count);
        while let Some((head, _)) = input.next_frame().unwrap() {
            let id = head.prelude.request_id;
            let mut reply = Vec::new();
            kinds.push(head.prelude.kind);
            heard.extend_from_slice(head.header);
            if head.prelude.kind == Kind::Hello {
                hello = head.read().ok();
                Encoder::default().reply::<Hello>(&mut reply, id, &Ok(Challenge { nonce: [0; 32], reached_at: None }));
            } else if let Ok(Proof { mac }) = head.read() {
                Encoder::default().reply::<Proof>(&mut reply, id, &Ok(Admission { mac, welcome: Welcome::default() }));
            }
            let _ = stream.write_all(&reply);
        }
    }
    (hello, kinds, heard)
}

/// Regression: each connection used to begin by sending the administrator's token, so any program that listened at the
/// address could steal it.
#[test]
fn listener_at_the_address_of_a_dead_master_gets_no_token_and_no_request() {
    let mut first = Process::start(&["master", "--listen", "127.0.0.1:0"]);
    let address = first.endpoint();
    let endpoint = Endpoint::from_home(&first.home).unwrap();
    let token_file = format!("--token-file={}", first.home.join("token").display());
    let _others =
        [worker(&first), Process::start(&["master", "--listen=127.0.0.1:0", "--join", &address, &token_file])];
    first.kill();
    let listener = poll("the address is free", || TcpListener::bind(&address).map_err(|error| error.to_string()));
    let (sender, connections) = std::sync::mpsc::channel();
    std::thread::spawn(move || listener.incoming().all(|stream| sender.send(impersonate(stream.unwrap())).is_ok()));

    let config = Config { connect_timeout: crate::support::TIMEOUT, ..Config::default() };
    let error = Client::connect(Endpoint::new(address, endpoint.token.clone()), config).err().unwrap();
    assert!(error.status() == Status::Unauthenticated && error.to_string().contains("cannot prove"), "{error}");

    // Expect connections from the other master, the worker, and the client.
    let mut missing = vec![(Target::Log, false), (Target::Master, false), (Target::Master, true)];
    poll("all have tried the listener", || {
        for (hello, kinds, heard) in connections.try_iter() {
            assert!([Kind::Hello, Kind::Proof].starts_with(&kinds), "{kinds:?}");
            for token in [endpoint.token.0, endpoint.token.for_clients().0] {
                assert!(!heard.windows(token.len()).any(|bytes| bytes == token));
            }
            if let Some(Hello { target, user, .. }) = hello.filter(|_| kinds.len() == 2) {
                missing.retain(|peer| *peer != (target, !user.is_empty()));
            }
        }
        missing.is_empty().then_some(()).ok_or(format!("{missing:?}"))
    });
}

#[test]
fn master_logs_the_user_of_a_client() {
    let master = Process::start_in(&[("CITIUS_LOG", "citius_control::rpc=debug")], &["master", "--listen=127.0.0.1:0"]);
    master.run(&["ls", "/"]);
    let name = Command::new("sh").args(["-c", "id -un 2>/dev/null || true"]).output().unwrap().stdout;
    let user = format!("{:?}", String::from_utf8(name).unwrap().trim());
    poll("the log names the user", || master.log().contains(&user).then_some(()).ok_or(master.log()));
}
