//! Tests that kill the process or fill the disk: everything acknowledged is still there afterwards.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use citius_raft::{Config, Error, Raft};

use crate::checking_machine::{CheckingMachine, command, open, small_limits};

const CHILD_DIR: &str = "CITIUS_RAFT_TEST_DIR";
const CLIENTS: u64 = 8;
const KILL_ROUNDS: u64 = 24;

/// Not a test by itself: the process that the other tests kill. Prints the state that it found as `had <client>
/// <serial>`, then `ack <client> <serial>` for each acknowledged command, or `failed <why>` when the log stops.
#[test]
fn child() {
    let Ok(dir) = std::env::var(CHILD_DIR) else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    // libtest has begun a line with the test's name; end it.
    print_line("");
    runtime.block_on(async {
        let config = Config { snapshot_log_bytes: 96 << 10, ..small_limits() };
        let raft = match Raft::open(&dir, config, CheckingMachine::default()).await {
            Ok(raft) => raft,
            Err(error) => return print_line(&format!("failed {error}")),
        };
        let found = raft.with_state(|machine| machine.clients.clone());
        for (client, serial) in &found {
            print_line(&format!("had {client} {serial}"));
        }
        print_line("ready");
        let mut callers = tokio::task::JoinSet::new();
        for client in 0..CLIENTS {
            let raft = raft.clone();
            let mut serial = found.get(&client).copied().unwrap_or(0);
            callers.spawn(async move {
                loop {
                    serial += 1;
                    match raft.propose(command(client, serial, (serial % 700) as usize)).await {
                        Ok(receipt) => {
                            assert_eq!(receipt.serial_before, serial - 1);
                            print_line(&format!("ack {client} {serial}"));
                        }
                        Err(Error::Failed { why, .. }) => break why,
                        Err(error) => panic!("{error}"),
                    }
                }
            });
        }
        while let Some(why) = callers.join_next().await {
            print_line(&format!("failed {}", why.unwrap()));
        }
        assert!(raft.read_lease().is_err());
        raft.shutdown().await;
    });
}

/// Prints one line in one write. So if the parent reads a whole line, the fact that it states happened before.
fn print_line(line: &str) {
    std::io::stdout().write_all(format!("{line}\n").as_bytes()).unwrap();
}

fn child_command(dir: &Path, wrapper: &[&str]) -> Command {
    let test = std::env::current_exe().unwrap();
    let mut command = match wrapper {
        [] => Command::new(test),
        [program, args @ ..] => {
            let mut command = Command::new(program);
            command.args(args).arg(test);
            command
        }
    };
    command.args(["--exact", "crash::child", "--nocapture", "--test-threads=1"]);
    command.env(CHILD_DIR, dir).stdout(Stdio::piped()).stderr(Stdio::null());
    command
}

/// The lines that a child printed.
#[derive(Default, Debug)]
struct ChildOutput {
    had: BTreeMap<u64, u64>,
    acknowledged: BTreeMap<u64, u64>,
    failed: Vec<String>,
    ready: bool,
}

impl ChildOutput {
    /// Reads until the child exits. Calls `on_ack` after each acknowledgement, with the number of them so far.
    fn read(child: &mut Child, mut on_ack: impl FnMut(&mut Child, u64)) -> ChildOutput {
        let mut output = ChildOutput::default();
        let mut acks = 0;
        let mut lines = BufReader::new(child.stdout.take().unwrap());
        let mut line = String::new();
        while lines.read_line(&mut line).unwrap() > 0 {
            // The kill cut this line off. Lines of libtest match nothing below.
            if !line.ends_with('\n') {
                break;
            }
            let words: Vec<&str> = line.trim_end().splitn(3, ' ').collect();
            let number = |at: usize| words[at].parse::<u64>().unwrap();
            match words[0] {
                "had" => drop(output.had.insert(number(1), number(2))),
                "ready" => output.ready = true,
                "failed" => output.failed.push(line.trim_end().to_string()),
                "ack" => {
                    output.acknowledged.insert(number(1), number(2));
                    acks += 1;
                    on_ack(child, acks);
                }
                _ => {}
            }
            line.clear();
        }
        output
    }
}

/// Kills a process with SIGKILL at varied moments, many times on one log, while the log rotates, takes snapshots and
/// purges. No acknowledged command is lost, none is applied twice, and none appears that was not proposed.
#[test]
fn sigkill_loses_no_acknowledged_command() {
    let dir = tempfile::tempdir().unwrap();
    let mut expected = BTreeMap::new();
    let mut total = 0;
    for round in 0..KILL_ROUNDS {
        let mut child = child_command(dir.path(), &[]).spawn().unwrap();
        // Spread over the first few hundred acknowledgements, and over the syncs between them.
        let kill_after = 1 + round * 37 % 600;
        let output = ChildOutput::read(&mut child, |child, acks| {
            if acks == kill_after {
                std::thread::sleep(Duration::from_micros(round * 131 % 2000));
                child.kill().unwrap();
            }
        });
        child.wait().unwrap();
        assert!(output.ready && output.failed.is_empty(), "round {round}: {output:?}");
        check(round, &expected, &output.had);
        expected = output.had;
        total += output.acknowledged.len();
        expected.extend(output.acknowledged);
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let raft = open(dir.path(), small_limits()).await;
        check(KILL_ROUNDS, &expected, &raft.with_state(|machine| machine.clients.clone()));
        assert!(raft.metrics().snapshot_next_index > 0, "no round took a snapshot");
        raft.shutdown().await;
    });
    assert!(total as u64 >= KILL_ROUNDS);
}

/// A client has at most one command in flight. So its state is its last acknowledged serial, or the next one.
fn check(round: u64, acknowledged: &BTreeMap<u64, u64>, found: &BTreeMap<u64, u64>) {
    for (client, serial) in acknowledged {
        let has = found.get(client).copied().unwrap_or(0);
        assert!(has == *serial || has == serial + 1, "round {round}: client {client} had {serial}, has {has}");
    }
    for (client, has) in found {
        let serial = acknowledged.get(client).copied().unwrap_or(0);
        assert!(*has <= serial + 1, "round {round}: client {client} had {serial}, has {has}");
    }
}

/// A file-size limit simulates a full disk: a write fails in the middle of a record. The log stops acknowledging and
/// says why. Without the limit it opens again with everything that was acknowledged.
#[test]
fn a_full_disk_stops_the_log() {
    let dir = tempfile::tempdir().unwrap();
    // The signal is ignored, so the write fails instead. ulimit counts blocks of 512 bytes or of 1 KiB; both limits are
    // below the size at which the log starts another file (32 KiB).
    let limit = "trap '' XFSZ; ulimit -f 20; exec \"$0\" \"$@\"";
    let mut child = child_command(dir.path(), &["sh", "-c", limit]).spawn().unwrap();
    let output = ChildOutput::read(&mut child, |_, _| ());
    assert!(child.wait().unwrap().success(), "{output:?}");
    assert!(output.ready && !output.acknowledged.is_empty(), "{output:?}");
    assert_eq!(output.failed.len() as u64, CLIENTS, "{output:?}");
    assert!(output.failed.iter().all(|why| why.contains("File too large")), "{output:?}");

    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let raft = open(dir.path(), small_limits()).await;
        check(0, &output.acknowledged, &raft.with_state(|machine| machine.clients.clone()));
        raft.shutdown().await;
    });
}
