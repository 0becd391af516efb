//! Tests lineage: files that are lost with a worker are recomputed, and read the same as before. Each command appends
//! the name of its output to the file `runs`, so that the tests can count how often it ran.

mod recovery;

use crate::http_api::Api;
use crate::support::{Process, TIMEOUT, citius, noise, poll, put};
use citius_client::{Client, Config, LineageId, LineageSpec, LineageState, Persistence, Status};
use citius_testbed::servers::Ports;
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

/// Writes standard input to the output.
const STORE: &str = "$CITIUS cp --write-type must-cache file:/dev/stdin {output}";
/// Waits while the file `hold` exists.
const HOLD: &str = "while [ -e $FOLDER/hold ]; do sleep 0.05; done";

/// A master with a folder at /data, which has the file `0`, and workers that run commands.
struct Cluster {
    workers: Vec<Process>,
    master: Process,
    client: Client,
    folder: tempfile::TempDir,
    _ports: Ports<1>,
}

impl Cluster {
    fn start(workers: usize) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let ports = Ports::<1>::take().unwrap();
        put(folder.path().join("data/0"), b"source\n");
        let mount = format!("/data={}/data", folder.path().display());
        let listen = format!("127.0.0.1:{}", ports[0]);
        let master =
            Process::start(&["master", "--listen", &listen, "--http-listen", "127.0.0.1:0", "--mount", &mount]);
        let client = master.client_with(Config { timeout: 2 * TIMEOUT, ..Config::default() });
        let mut cluster = Self { workers: Vec::new(), master, client, folder, _ports: ports };
        (0..workers).for_each(|_| cluster.add_worker("local"));
        cluster
    }

    fn add_worker(&mut self, runner: &str) {
        self.add_worker_with(runner, "256MiB");
    }

    fn add_worker_with(&mut self, runner: &str, memory: &str) {
        let endpoint = self.master.endpoint();
        let token = self.master.home.join("token").display().to_string();
        let reach = ["worker", "--master", &endpoint, "--token-file", &token, "--runner", runner];
        let flags = ["--data-listen", "127.0.0.1:0", "--memory", memory, "--shards", "1"];
        let path = format!("{}:{}", self.local("bin").display(), std::env::var("PATH").unwrap());
        let environment = [("AWS_SECRET_ACCESS_KEY", "hunter2"), ("PATH", &*path.leak())];
        self.workers.push(Process::start_in(&environment, &[&reach[..], &flags].concat()));
    }

    fn local(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Returns a lineage record for a shell script that reads /data/INPUT and writes /data/OUTPUT. The output is never
    /// persisted in the background.
    fn script(&self, input: &str, output: &str, script: &str) -> LineageSpec {
        let variables = [
            ("CITIUS", citius().get_program().display().to_string()),
            ("FOLDER", self.local("").display().to_string()),
        ];
        let script = format!("echo {output} >>$FOLDER/runs; {script}");
        LineageSpec {
            command: ["bash", "-eo", "pipefail", "-c", &script].map(String::from).into(),
            environment: variables.map(|(name, value)| (name.to_owned(), value)).into(),
            inputs: vec![format!("/data/{input}")],
            outputs: vec![format!("/data/{output}")],
            checkpoint_delay_ms: u64::MAX,
            ..LineageSpec::default()
        }
    }

    /// Appends the name of the output to the content of the input.
    fn step(&self, input: &str, output: &str) -> LineageSpec {
        self.script(input, output, &format!("{HOLD}; ($CITIUS cat {{input}}; echo {output}) | {STORE}"))
    }

    fn create(&self, spec: &LineageSpec) -> LineageState {
        let record = self.client.lineage_create(spec).unwrap();
        assert_eq!(record.job, None, "a kill after this call must find no job to repeat");
        record.state
    }

    /// Waits until the jobs of finished runs have ended. Readers get a recomputed output a moment before its job ends.
    /// If a test killed a worker in that moment, the master would start a recovery that no reader has asked for, before
    /// it knows all the lost files.
    fn wait_for_job_ends(&self) {
        poll("the jobs of finished runs end", || {
            let records = self.client.lineages().unwrap();
            let open = records.iter().find(|record| record.state == LineageState::MemoryOnly && record.job.is_some());
            open.map_or(Ok(()), |record| Err(format!("record {}", record.id)))
        });
    }

    /// The names of the commands that have started since the last call.
    fn take_runs(&self) -> Vec<String> {
        let runs = std::fs::read_to_string(self.local("runs")).unwrap_or_default();
        put(self.local("runs"), b"");
        runs.lines().map(String::from).collect()
    }

    fn wait_for_text(&self, name: &str) -> String {
        poll(name, || {
            std::fs::read_to_string(self.local(name)).ok().filter(|text| text.ends_with('\n')).ok_or_else(String::new)
        })
    }

    fn hold(&self) {
        self.take_runs();
        put(self.local("hold"), b"");
    }

    fn release(&self) {
        std::fs::remove_file(self.local("hold")).unwrap();
    }

    fn lose_memory(&mut self) {
        self.wait_for_job_ends();
        self.workers.iter_mut().for_each(Process::kill);
        self.workers.iter_mut().for_each(Process::restart);
    }

    fn cat(&self, name: &str) -> String {
        self.master.text(&["cat", &format!("/data/{name}")])
    }

    fn persistence(&self, name: &str) -> Persistence {
        self.client.stat(&format!("/data/{name}")).unwrap().persistence
    }

    fn wait_for_names(&self, expected: &[&str]) {
        poll("only outputs are left", || {
            let names: Vec<String> = self.client.list("/data").unwrap().map(|entry| entry.unwrap().path).collect();
            if names == expected { Ok(()) } else { Err(names.join(" ")) }
        });
    }
}

fn numbers(range: std::ops::RangeInclusive<u32>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

fn wait_for_exit(pid: &str) {
    poll("the process ends", || match std::fs::read_to_string(format!("/proc/{}/stat", pid.trim())) {
        Ok(stat) if !stat.contains(") Z ") => Err(stat),
        _ => Ok(()),
    });
}

#[test]
fn chain_of_20_recomputes_exactly_what_is_lost() {
    let mut cluster = Cluster::start(2);
    put(cluster.local("data/0"), &noise(200_000, 1));
    let expected = [noise(200_000, 1), (numbers(1..=20).join("\n") + "\n").into_bytes()].concat();
    for pair in numbers(0..=20).windows(2) {
        assert_eq!(cluster.create(&cluster.step(&pair[0], &pair[1])), LineageState::MemoryOnly);
    }
    assert_eq!(cluster.take_runs(), numbers(1..=20));

    cluster.lose_memory();
    let readers = [(); 3]
        .map(|()| cluster.client.clone())
        .map(|client| std::thread::spawn(move || client.read_files(&["/data/20"])));
    for reader in readers {
        assert!(reader.join().unwrap().remove(0).unwrap() == expected);
    }
    assert_eq!(cluster.take_runs(), numbers(1..=20), "in order, and once for all readers");

    cluster.client.persist("/data/12").unwrap();
    cluster.lose_memory();
    assert!(cluster.master.run(&["cat", "/data/20"]) == expected);
    assert_eq!(cluster.take_runs(), numbers(13..=20), "only from the checkpoint on");
    assert_eq!(cluster.persistence("11"), Persistence::Lost);
}

#[test]
fn the_next_leader_finishes_a_recovery() {
    let mut cluster = Cluster::start(1);
    let first = cluster.master.endpoint();
    let token = cluster.master.home.join("token").display().to_string();
    let join =
        ["master", "--listen=127.0.0.1:0", "--http-listen=127.0.0.1:0", "--join", &first, "--token-file", &token];
    let others = [(); 2].map(|()| Process::start(&join));
    for pair in numbers(0..=3).windows(2) {
        cluster.create(&cluster.step(&pair[0], &pair[1]));
    }
    cluster.hold();
    cluster.lose_memory();
    let client = others[0].client_with(Config { timeout: 2 * TIMEOUT, ..Config::default() });
    let reader = std::thread::spawn(move || client.read_files(&["/data/3"]).remove(0));
    assert_eq!(cluster.wait_for_text("runs"), "1\n");
    cluster.master.kill();
    cluster.release();
    assert_eq!(reader.join().unwrap().unwrap(), b"source\n1\n2\n3\n");
    assert_eq!(cluster.take_runs(), numbers(1..=3));
}

#[test]
fn reader_goes_on_when_the_worker_dies_in_the_middle_of_a_file() {
    let mut cluster = Cluster::start(1);
    cluster.create(&cluster.step("0", "1"));
    cluster.add_worker("local");
    let client = cluster.master.client_with(Config { map: false, timeout: TIMEOUT, ..Config::default() });
    let file = client.open("/data/1").unwrap();
    let mut bytes = [0; 9];
    file.read_exact_at(&mut bytes[..4], 0).unwrap();
    cluster.workers[0].kill();
    std::thread::scope(|scope| {
        // This read starts before the master has noticed that the worker is dead.
        scope.spawn(|| assert_eq!(cluster.cat("1"), "source\n1\n"));
        file.read_exact_at(&mut bytes[4..], 4).unwrap();
    });
    assert_eq!(&bytes, b"source\n1\n");
    assert_eq!(cluster.take_runs(), ["1", "1"]);
}

#[test]
fn outputs_are_persisted_when_lineage_cannot_protect_them_and_else_in_the_background() {
    let cluster = Cluster::start(1);
    assert_eq!(cluster.create(&cluster.step("0", "1")), LineageState::MemoryOnly);
    let recovery_bound_ms = cluster.client.lineage(LineageId(1)).unwrap().recovery_ms.unwrap();
    cluster.create(&LineageSpec { recovery_bound_ms, ..cluster.step("1", "bound") });
    assert!(cluster.local("data/bound").exists());
    cluster.create(&LineageSpec { is_deterministic: false, ..cluster.step("1", "random") });
    assert!(cluster.local("data/random").exists());
    cluster.master.run(&["cp", "--write-type", "must-cache", "/data/0", "/data/plain"]);
    assert_eq!(cluster.create(&cluster.step("plain", "unprotected")), LineageState::Persisted);

    cluster.create(&LineageSpec { checkpoint_delay_ms: 0, ..cluster.step("1", "leaf") });
    assert_eq!(cluster.wait_for_text("data/leaf"), "source\n1\nleaf\n");
    cluster.create(&cluster.step("1", "removed"));
    cluster.master.run(&["lineage", "rm", "/data/removed"]);
    assert!(cluster.local("data/removed").exists(), "the record has protected it until then");
    assert_eq!(cluster.persistence("1"), Persistence::MemoryOnly);
    cluster.client.delete("/data/0", false).unwrap();
    assert_eq!(std::fs::read(cluster.local("data/1")).unwrap(), b"source\n1\n", "the delete has waited for it");
}

/// Regression: `lineage rm` silently removed the record that was needed to recompute a lost output. Also, `persist`
/// advised to delete such an output.
#[test]
fn lost_outputs_keep_their_record_and_can_be_persisted() {
    let mut cluster = Cluster::start(1);
    cluster.create(&cluster.step("0", "1"));
    // The sleep delays the recomputation, so that an attempt to persist the lost file fails before it ends.
    cluster.create(&cluster.script("1", "2", &format!("sleep 2; $CITIUS cat {{input}} | {STORE}")));
    cluster.create(&cluster.step("1", "3"));
    cluster.lose_memory();
    assert!(cluster.master.fails(1, &["lineage", "rm", "3"]).contains("citius lineage recompute 3"));
    cluster.master.run(&["persist", "/data/2"]);
    assert_eq!(std::fs::read(cluster.local("data/2")).unwrap(), b"source\n1\n");
    cluster.master.run(&["rm", "/data/3"]);
    cluster.master.run(&["lineage", "rm", "2", "3"]);
}

#[test]
fn other_bytes_never_replace_a_lost_file() {
    let mut cluster = Cluster::start(1);
    cluster.create(&cluster.step("0", "1"));
    cluster.create(&cluster.step("1", "2"));
    cluster.create(&cluster.script("0", "clock", &format!("date +%N | {STORE}")));
    cluster.lose_memory();
    cluster.take_runs();
    assert!(cluster.master.fails(6, &["cat", "/data/clock"]).contains("not deterministic"));
    put(cluster.local("data/0"), b"SOURCE\n");
    for _ in 0..2 {
        assert!(cluster.master.fails(6, &["cat", "/data/2"]).contains("its input /data/0 has changed"));
    }
    assert_eq!(cluster.take_runs(), ["clock", "1"], "readers do not repeat a failed run");
    std::fs::remove_file(cluster.local("data/0")).unwrap();
    assert!(cluster.master.fails(3, &["lineage", "recompute", "2"]).contains("/data/0 no longer exists"));

    put(cluster.local("data/0"), b"source\n");
    cluster.master.run(&["lineage", "recompute", "/data/2"]);
    assert_eq!(cluster.take_runs(), ["1", "2"]);
    assert_eq!(cluster.cat("2"), "source\n1\n2\n");
    cluster.wait_for_names(&["0", "1", "2", "clock"]);
}

#[test]
fn recovery_follows_renames_and_respects_deletes_and_overwrites() {
    let mut cluster = Cluster::start(1);
    // Like Spark, this script gives its output files different names in each run.
    let script = format!("{HOLD}; $CITIUS mkdir {{output}}; for part in a b c; do echo $part | {STORE}/$part-$$; done");
    cluster.create(&cluster.script("0", "parts", &script));
    cluster.client.rename("/data/parts", "/data/moved", false).unwrap();
    let parts: Vec<_> = cluster
        .client
        .list("/data/moved")
        .unwrap()
        .map(|entry| format!("/data/moved/{}", entry.unwrap().path))
        .collect();
    cluster.lose_memory();
    cluster.hold();
    assert!(
        cluster
            .master
            .fails(5, &["--timeout", "5s", "cat", &parts[0]])
            .contains("is being recomputed, which takes about")
    );
    cluster.wait_for_text("runs");
    cluster.client.rename(&parts[0], "/data/a", false).unwrap();
    cluster.client.delete(&parts[1], false).unwrap();
    cluster.master.run(&["cp", "--force", "/data/0", &parts[2]]);
    cluster.release();
    assert_eq!(cluster.master.text(&["cat", "/data/a", &parts[2]]), "a\nsource\n");
    assert_eq!(cluster.client.list("/data/moved").unwrap().count(), 1);
    cluster.wait_for_names(&["0", "a", "moved"]);
}

#[test]
fn failed_commands_leave_a_bounded_log_and_no_outputs_or_processes() {
    let cluster = Cluster::start(1);
    let failure = |spec: LineageSpec| cluster.client.lineage_create(&spec).unwrap_err().to_string();
    let noisy = format!("echo half | {STORE}; seq 200000; echo the end >&2; exit 3");
    assert!(failure(cluster.script("0", "1", &noisy)).contains("exited with code 3"));
    let log = cluster.client.lineage(LineageId(1)).unwrap().run.log;
    assert!(log.len() == 8192 && log.ends_with("200000\nthe end\n"), "{log}");
    assert!(failure(cluster.script("0", "1", "true")).contains("wrote nothing"));
    assert!(
        failure(LineageSpec { time_limit_ms: 200, ..cluster.script("0", "1", "sleep 600") }).contains("time limit")
    );

    let stubborn = cluster.script("0", "1", "trap '' TERM; sleep 600 & echo $! >$FOLDER/pid; wait");
    let record = cluster.client.lineage_submit(&stubborn).unwrap();
    let pid = cluster.wait_for_text("pid");
    cluster.client.cancel_job(record.job.unwrap()).unwrap();
    assert!(cluster.client.lineage_wait(record.id).unwrap_err().message().contains("cancelled"));
    wait_for_exit(&pid);
    cluster.wait_for_names(&["0"]);
}

#[test]
fn run_outlives_the_master_but_not_its_worker() {
    let mut cluster = Cluster::start(1);
    cluster.hold();
    let spec = cluster.script("0", "1", &format!("echo done | {STORE}; echo $$ >$FOLDER/pid; {HOLD}"));
    let id = cluster.client.lineage_submit(&spec).unwrap().id;
    let pid = cluster.wait_for_text("pid");
    std::fs::remove_file(cluster.local("pid")).unwrap();
    cluster.lose_memory();
    wait_for_exit(&pid);
    cluster.wait_for_text("pid");
    assert_eq!(cluster.client.stat("/data/1").unwrap_err().status(), Status::NotFound);
    cluster.master.kill();
    cluster.master.restart();
    cluster.release();
    cluster.client.lineage_wait(id).unwrap();
    assert_eq!(cluster.cat("1"), "done\n");
    assert_eq!(cluster.take_runs(), ["1", "1"]);
    cluster.wait_for_names(&["0", "1"]);
}

/// Submits more commands than a worker can run at once. Each command waits for a copy job of its own, and for a lost
/// input that another job must recompute. Those jobs must still get to run.
#[test]
fn waiting_commands_leave_room_for_the_jobs_that_they_wait_for() {
    let mut cluster = Cluster::start(1);
    cluster.create(&cluster.step("0", "1"));
    cluster.hold();
    let script = "[ ! -e $FOLDER/hold ] || sleep 600; $CITIUS cp {input} {output}";
    let submit = |output: &String| cluster.client.lineage_submit(&cluster.script("1", output, script)).unwrap().id;
    let records: Vec<_> = numbers(2..=18).iter().map(submit).collect();
    cluster.workers[0].kill();
    cluster.release();
    cluster.workers[0].restart();
    for id in records {
        assert_eq!(cluster.client.lineage_wait(id).unwrap().bytes, 9);
    }
}

#[test]
fn commands_need_a_runner_and_get_neither_a_shell_nor_secrets() {
    let refusal = Process::local(&[]).fails(1, &["lineage", "create", "--output", "/x", "--", "true"]);
    assert!(refusal.contains("--runner local"), "{refusal}");
    let cluster = Cluster::start(1);
    cluster.create(&cluster.script("0", "seen", &format!("(env; cat $CITIUS_TOKEN_FILE) | {STORE}")));
    let seen = cluster.cat("seen");
    let has = |token| seen.contains(std::fs::read_to_string(cluster.master.home.join(token)).unwrap().trim());
    assert!(
        has("client-token") && !has("token") && !seen.contains("hunter2") && seen.contains("CITIUS_INPUT=/data/0\n")
    );
    let echoed = cluster
        .master
        .fails(1, &["lineage", "create", "-i", "/data/0", "-o", "/data/x", "--", "echo", "$HOME;{{input}}{x}"]);
    assert!(echoed.starts_with("| $HOME;{/data/0}{x}\n"), "{echoed}");
}

#[test]
fn names_never_become_code() {
    let mut cluster = Cluster::start(1);
    let name = "it's $(touch $FOLDER); b";
    put(cluster.local("data").join(name), b"odd\n");
    let refusal = cluster.client.lineage_create(&cluster.step(name, "1")).unwrap_err();
    assert!(refusal.to_string().contains(r#""$CITIUS_INPUT""#), "{refusal}");
    cluster.create(&cluster.script(name, "1", &format!(r#"$CITIUS cat "$CITIUS_INPUT" | {STORE}"#)));

    // The script has `{output}` without quotes.
    let renamed = format!("{name} 2");
    cluster.master.run(&["mv", "/data/1", &format!("/data/{renamed}")]);
    cluster.lose_memory();
    assert_eq!(cluster.cat(&renamed), "odd\n");
}

#[test]
fn yarn_gets_no_path_that_it_would_expand() {
    let mut cluster = Cluster::start(0);
    put(cluster.local("bin/yarn"), b"#!/bin/sh\n");
    std::fs::set_permissions(cluster.local("bin/yarn"), PermissionsExt::from_mode(0o755)).unwrap();
    cluster.add_worker("spark-yarn");
    let said =
        cluster.master.fails(1, &["lineage", "create", "--runner", "spark-yarn", "-o", "/data/$(a)", "--", "job.jar"]);
    assert!(said.contains("as code"), "{said}");
}

#[test]
fn command_line_and_api_manage_the_same_records() {
    let cluster = Cluster::start(1);
    let master = &cluster.master;
    let api = Api::of(&cluster.master);
    let program = citius().get_program().display().to_string();
    let copy = |from, to| ["lineage", "create", "--input", from, "--output", to, "--", &program, "cp", from, to];
    assert_eq!(master.text(&copy("/data/0", "/data/new/1")), "1\n");
    assert!(master.fails(1, &copy("/data/new/1", "/data/0")).contains("already exists"));
    assert!(master.fails(2, &copy("/data", "/data/2")).contains("overlaps"));
    master.fails(3, &copy("/data/none", "/data/2"));
    assert!(
        master
            .fails(2, &["lineage", "create", "-i", "/data/0", "-o", "/x", "--", "cat", "{input2}"])
            .contains("{input2}")
    );
    assert!(master.text(&["lineage", "show", "/data/new/1"]).contains(" cp {input} {output}\n"));

    let body =
        json!({ "command": [program, "cp", "{input}/1", "{output}"], "inputs": ["/data/new"], "outputs": ["/data/2"] });
    assert_eq!(api.expect(200, "POST /lineage", &body)["parents"], json!([1]));
    assert_eq!(master.json(&["lineage", "recompute", "2"])["state"], "persisted");
    api.expect(204, "POST /lineage/recompute", &json!({ "id": 2 }));
    api.expect(204, "DELETE /lineage?id=1", &Value::Null);
    api.expect(404, "GET /lineage/record?id=1", &Value::Null);
    assert_eq!((&api.get("/lineage")[0]["runs"], &master.json(&["lineage", "ls"])["id"]), (&json!(1), &json!(2)));
    assert_eq!(cluster.cat("2"), "source\n");
}

/// Scripts stand in for `spark-submit` and `yarn`. control/deploy/tests has tests on a real YARN and Kubernetes.
#[test]
fn next_worker_attaches_to_an_application_and_does_not_submit_it_again() {
    let mut cluster = Cluster::start(0);
    let submit = "echo \"$@\" >>runs; echo UNDEFINED >state";
    let list =
        r#"! grep -qs "tags=$6 " runs || printf 'application_1_1\tx\tSPARK\tme\tq\tANY\t%s\t0\tN/A\n' "$(cat state)""#;
    for (name, script) in [("bin/spark-submit", submit), ("bin/yarn", list)] {
        put(cluster.local(name), format!("#!/bin/sh\ncd {}\n{script}\n", cluster.local("").display()).as_bytes());
        std::fs::set_permissions(cluster.local(name), PermissionsExt::from_mode(0o755)).unwrap();
    }
    cluster.add_worker("big:spark-yarn");
    cluster
        .master
        .run(&["lineage", "create", "--detach", "--runner", "big", "-o", "/data/1", "--", "job.jar", "{output}"]);
    cluster.wait_for_text("state");
    cluster.lose_memory();
    let arguments = cluster.wait_for_text("runs");
    cluster.master.run(&["cp", "/data/0", arguments.split_whitespace().last().unwrap()]);
    put(cluster.local("next"), b"SUCCEEDED");
    std::fs::rename(cluster.local("next"), cluster.local("state")).unwrap();
    let run = cluster.client.lineage_wait(LineageId(1)).unwrap().run;
    assert!(arguments.contains(&run.external_id.unwrap()));
    assert_eq!((run.number, cluster.take_runs().len(), &*cluster.cat("1")), (1, 1, "source\n"));
}

#[test]
fn a_wait_that_loses_the_master_says_that_the_work_goes_on() {
    let cluster = Cluster::start(1);
    let id = cluster.client.lineage_submit(&cluster.step("0", "1")).unwrap().id;
    let impatient =
        cluster.master.client_with(Config { timeout: std::time::Duration::from_secs(3), ..Config::default() });
    cluster.master.signal("STOP");
    let error = impatient.lineage_wait(id).unwrap_err();
    cluster.master.signal("CONT");
    assert!(error.message().contains("goes on when the cluster is back"), "{error}");
}
