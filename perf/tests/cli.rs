//! Tests of the program as users run it: its output, and that the server of a baseline ends with its parent.

#![allow(clippy::unwrap_used)]

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};

fn program() -> Command {
    Command::new(env!("CARGO_BIN_EXE_citius-perf"))
}

/// The first core that this process may use.
fn core() -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:")).unwrap().trim();
    list.split([',', '-']).next().unwrap().to_owned()
}

#[test]
fn reports_nothing_for_citius_with_baselines_only() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("rows.json");
    let output = program()
        .args(["ratios", "--baselines", "--only", "shm.read.4k", "--working-set", "2097152", "--json"])
        .arg(&file)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(String::from_utf8(output.stdout).unwrap().contains("shm.read.4k.p50"));
    let rows: serde_json::Value = serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    let row = rows.as_array().unwrap();
    assert_eq!(row.len(), 1);
    assert!(row[0]["citius"].is_null() && row[0]["ratio"].is_null() && row[0]["met"].is_null());
    assert!(row[0]["baseline"].as_f64().unwrap() > 0.0 && row[0]["rounds"] == 5);
}

#[test]
fn rejects_invalid_arguments_and_lists_valid_ones() {
    let stderr = |arguments: &[&str]| {
        let output = program().args(["ratios", "--baselines"]).args(arguments).output().unwrap();
        assert!(!output.status.success(), "{arguments:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    assert!(stderr(&["--only", "nothing"]).contains("tcp.read.4k.d1.p50"));
    assert!(stderr(&["--rounds", "4"]).contains("5.."));
    assert!(stderr(&["--working-set", "4096"]).contains("multiple of 2097152"));
}

#[test]
fn a_baseline_server_ends_with_its_standard_input() {
    let mut server = program()
        .args(["serve", "--core", &core(), "tcp", "--bytes", "2097152", "--pages", "small"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut line = String::new();
    BufReader::new(server.stdout.take().unwrap()).read_line(&mut line).unwrap();
    let mut stream = TcpStream::connect(("127.0.0.1", line.trim().parse().unwrap())).unwrap();
    // The request: offset 0, length 4,096, id 7.
    stream.write_all(&[&[0; 8][..], &4096_u32.to_le_bytes(), &7_u64.to_le_bytes()].concat()).unwrap();
    let mut reply = vec![0; 12 + 4096];
    stream.read_exact(&mut reply).unwrap();
    assert_eq!(reply[..12], [&4096_u32.to_le_bytes()[..], &7_u64.to_le_bytes()].concat());
    assert!(reply[12..].iter().any(|&byte| byte != 0), "a working set is not zeros");

    drop(server.stdin.take());
    assert!(server.wait().unwrap().success());
    assert!(matches!(stream.read(&mut [0]), Ok(0) | Err(_)), "the connection is gone with it");
}

#[test]
fn no_policy_beats_the_optimum_and_every_curve_is_plotted() {
    let plot = tempfile::NamedTempFile::new().unwrap();
    let output = program().args(["policies", "--blocks", "100", "--svg"]).arg(plot.path()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    let rows: Vec<&str> = text.lines().filter(|line| line.starts_with('|')).skip(2).collect();
    let values = |row: &str| row.split('|').filter_map(|cell| cell.trim().parse().ok()).collect::<Vec<f64>>();
    for trace in rows.split_inclusive(|row| row.contains("optimum")) {
        let best = values(trace.last().unwrap());
        assert!(best[0] > 0.0, "{text}");
        assert!(trace.iter().all(|row| values(row).iter().zip(&best).all(|(hits, best)| hits <= best)), "{text}");
    }
    assert_eq!(std::fs::read_to_string(plot.path()).unwrap().matches("<polyline").count(), rows.len());
}
