//! Masters that run but cannot do their part: cut off from an under-store, behind a slow link, with a full disk, or
//! removed.

use crate::full_disk::limit_files;
use crate::support::{Process, citius, poll};
use citius_testbed::servers::Ports;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Starts one more master in the working directory `dir`. A write past the file size limit fails instead of killing it.
fn add_master(masters: &mut Vec<Process>, dir: &Path, flags: &[&str]) {
    let script = format!("#!/bin/sh\ntrap '' XFSZ\ncd {dir:?} && exec {:?} \"$@\"\n", citius().get_program());
    // Let a shell write the script. If this process wrote it, another test's child could inherit the descriptor and
    // make the script's exec fail with `ETXTBSY`.
    let write = ["-c", "printf %s \"$0\" >citius && chmod +x citius", &script];
    assert!(Command::new("sh").args(write).current_dir(dir).status().unwrap().success());
    // A connection through `start_link` would get TLS, whose handshake is no small message.
    let mut arguments = vec!["master".to_owned(), "--tls=off".to_owned()];
    arguments.extend(
        if flags.is_empty() { &["--listen", "127.0.0.1:0"] } else { flags }.iter().map(|flag| flag.to_string()),
    );
    if let Some(first) = masters.first() {
        arguments.push(format!("--join={}", first.endpoint()));
        arguments.push(format!("--token-file={}", first.home.join("token").display()));
    }
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    masters.push(Process::start_program(dir.join("citius").to_str(), &arguments));
}

fn start(count: usize) -> (Vec<Process>, [tempfile::TempDir; 3]) {
    let mut masters = Vec::new();
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    dirs[..count].iter().for_each(|dir| add_master(&mut masters, dir.path(), &[]));
    (masters, dirs)
}

fn leader(masters: &[Process]) -> usize {
    poll("a leader", || {
        let leader =
            masters[0].client().masters().unwrap().into_iter().find(|master| master.is_leader).ok_or("none")?;
        masters.iter().position(|master| master.endpoint() == leader.address).ok_or(leader.address)
    })
}

/// Waits until `citius masters ls` shows this role.
fn wait_for_role(through: &Process, address: &str, role: &str) {
    poll(role, || {
        let listed = through.text(&["masters", "ls"]);
        let has_role = |line: &str| line.split_whitespace().skip(1).take(2).eq([address, role]);
        listed.lines().any(has_role).then_some(()).ok_or(listed.clone())
    });
}

fn wait_for_warning(through: &Process, words: &str) {
    poll(words, || {
        let warnings = through.client().cluster().unwrap().warnings.concat();
        warnings.contains(words).then_some(()).ok_or(warnings)
    });
}

fn wait_for_readiness(master: &Process, words: &str) {
    let log = master.log();
    let address = log.rsplit_once("   http://").unwrap().1.lines().next().unwrap();
    poll(words, || {
        let mut stream = TcpStream::connect(address).unwrap();
        let mut response = String::new();
        write!(stream, "GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
        stream.read_to_string(&mut response).unwrap();
        response.contains(words).then_some(()).ok_or(response)
    });
}

/// Each master reaches the local-folder under-stores through symlinks in its own working directory, so the test can cut
/// off one master at a time.
#[test]
fn a_leader_hands_over_only_to_a_master_that_reaches_more() {
    let (masters, dirs) = start(3);
    let folder = tempfile::tempdir().unwrap();
    let link = |master: usize, name: &str| dirs[master].path().join(name);
    for name in ["a", "b"] {
        (0..3).for_each(|master| symlink(folder.path(), link(master, name)).unwrap());
        masters[0].run(&["mount", "add", &format!("/{name}"), &format!("file:///proc/self/cwd/{name}")]);
    }
    let first = leader(&masters);
    let client = masters[0].client();
    (0..3).for_each(|master| std::fs::remove_file(link(master, if master == first { "a" } else { "b" })).unwrap());
    wait_for_warning(&masters[0], "The leader stays");
    assert!(masters.iter().all(|master| !master.log().contains("handing over")));

    let best = (first + 2) % 3;
    symlink(folder.path(), link(best, "b")).unwrap();
    poll("the handover", || {
        Some(leader(&masters)).filter(|leader| *leader == best).ok_or("another master leads".to_owned())
    });
    ["/a/x", "/b/y"].iter().for_each(|path| client.mkdir(path, false).unwrap());
}

/// Starts a throttling proxy, and returns its address. Messages under 1 KiB pass at once. Larger ones pass at `rate`
/// bytes per second, or close the connection if the rate is 0.
pub(crate) fn start_link(to: String, rate: &Arc<AtomicU64>) -> String {
    fn forward(mut from: TcpStream, mut to: TcpStream, rate: &AtomicU64) {
        let mut buffer = [0; 8192];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            let bytes_per_second = if count < 1024 { u64::MAX } else { rate.load(Relaxed) };
            let Some(micros) = (count as u64 * 1_000_000).checked_div(bytes_per_second) else { break };
            std::thread::sleep(Duration::from_micros(micros));
            if to.write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        drop((from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both)));
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let rate = Arc::clone(rate);
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(&to) else { continue };
            for (from, to) in [(near.try_clone().unwrap(), far.try_clone().unwrap()), (far, near)] {
                let rate = Arc::clone(&rate);
                to.set_nodelay(true).unwrap();
                std::thread::spawn(move || forward(from, to, &rate));
            }
        }
    });
    address
}

/// Regression: a follower behind a slow link was sent the same megabyte for ever, and counted as healthy.
#[test]
fn a_lagging_follower_is_shown_and_catches_up_over_a_slow_link() {
    let (mut masters, dirs) = start(2);
    let ports = Ports::<1>::take().unwrap();
    let listen = format!("127.0.0.1:{}", ports[0]);
    let rate = Arc::new(AtomicU64::new(u64::MAX));
    let slow = start_link(listen.clone(), &rate);
    add_master(&mut masters, dirs[2].path(), &["--listen", &listen, "--advertise", &slow]);
    wait_for_readiness(&masters[2], "200 OK");

    rate.store(0, Relaxed);
    let client = masters[0].client();
    let deep = format!("/{:0240}", 0).repeat(14);
    client.mkdir(&deep, true).unwrap();
    let mkdir = |number: usize| client.mkdir(&format!("{deep}/{number}"), false).unwrap();
    // Use several threads for speed, because concurrent changes share the syncs of the log.
    std::thread::scope(|scope| {
        for first in 0..20 {
            scope.spawn(move || (first..300).step_by(20).for_each(mkdir));
        }
    });
    wait_for_role(&masters[0], &slow, "lagging");
    wait_for_warning(&masters[0], &format!("{slow} lags"));
    wait_for_readiness(&masters[2], "lags behind");
    let refusal = masters[0].fails(2, &["masters", "rm", &masters[1].endpoint()]);
    assert!(refusal.contains(&format!("no quorum without {slow}")), "{refusal}");

    rate.store(200_000, Relaxed);
    wait_for_role(&masters[0], &slow, "follower");
    wait_for_readiness(&masters[2], "200 OK");
}

#[test]
fn a_follower_that_cannot_write_is_shown_and_is_no_part_of_a_quorum() {
    let (masters, _dirs) = start(3);
    let first = leader(&masters);
    let [leader, full, other] = [0, 1, 2].map(|offset| &masters[(first + offset) % 3]);
    poll("its address is logged", || full.log().contains("Next commands").then_some(()).ok_or(full.log()));
    limit_files(full, "1");
    leader.run(&["mkdir", "/more"]);
    wait_for_role(leader, &full.endpoint(), "failed");
    wait_for_warning(leader, &format!("{} has stopped: cannot", full.endpoint()));
    wait_for_readiness(full, "503");
    assert!(leader.fails(2, &["masters", "rm", &other.endpoint()]).contains("no quorum"));
    leader.run(&["masters", "rm", &full.endpoint()]);
}

/// Regression: a removed master asked the others about its membership only in its first two seconds, and then trusted
/// its own log for ever.
#[test]
fn a_removed_master_joins_again_when_the_others_come_back() {
    let (mut masters, _dirs) = start(3);
    let address = masters[2].endpoint();
    masters[2].kill();
    masters[0].run(&["masters", "rm", &address]);
    masters[..2].iter().for_each(|master| master.signal("STOP"));
    masters[2].restart();
    masters[..2].iter().for_each(|master| master.signal("CONT"));
    let client = masters[0].client();
    poll("three voters", || {
        let listed = client.masters().unwrap();
        (listed.iter().filter(|master| master.is_voter).count() == 3).then_some(()).ok_or(format!("{listed:?}"))
    });
}
