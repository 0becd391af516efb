//! Keeps pages of docs/ true. With `CITIUS_WRITE_DOCS=1`, the generated ones are written instead of compared.

use crate::bucket::Prefix;
use crate::full_disk::get;
use crate::support::{Process, citius, poll};
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The generated part of the page of metrics begins with this line, and ends with the page.
const METRICS_TABLE_HEAD: &str = "| name | type | meaning |\n";

fn path_of(page: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(page)
}

fn read(page: &str) -> String {
    std::fs::read_to_string(path_of(page)).unwrap()
}

fn stdout_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn assert_current(page: &str, generated: &str) {
    if std::env::var_os("CITIUS_WRITE_DOCS").is_some() {
        std::fs::write(path_of(page), generated).unwrap();
    }
    assert!(read(page) == generated, "docs/{page} is stale: run `CITIUS_WRITE_DOCS=1 cargo test --test system docs::`");
}

#[test]
fn reference_of_commands_is_current() {
    assert_current("reference/commands.md", &stdout_of(citius().args(["man", "--markdown"])));
}

#[test]
fn reference_of_metrics_is_current() {
    // The labels of a metric are visible only once it has a series. Some metrics have one only if there is a user, a
    // disk tier or a certain kind of mount, so create those.
    let bucket = Prefix::new("reference");
    let device = tempfile::tempdir().unwrap();
    let local = Process::local(&["--tier", &format!("ssd={}:256MiB", device.path().display())]);
    bucket.mount_through(bucket.endpoint(), &local, "/data", &[]);
    local.run(&["ls", "/data"]);
    local.run(&["mount", "add", "/kv", "scratch:", "--size=1MiB"]);
    local.run(&["user", "add", "ada"]);
    local.run(&["token", "add", "ada"]);
    let page = read("reference/metrics.md");
    let (prose, _) = page.split_once(METRICS_TABLE_HEAD).unwrap();
    let table = poll("a series of each metric", || metrics_table(&get(&local, "/metrics")));
    assert_current("reference/metrics.md", &format!("{prose}{table}"));
}

/// Turns the Prometheus text format into a table. Fails with the name of a metric that has no series.
fn metrics_table(exposition: &str) -> Result<String, String> {
    let mut table = format!("{METRICS_TABLE_HEAD}|---|---|---|\n");
    for family in exposition.split("# HELP ").skip(1) {
        let mut lines = family.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let (_, kind) = lines.next().unwrap().rsplit_once(' ').unwrap();
        let pairs = lines.next().ok_or(name)?.split(['{', ',']).filter_map(|pair| pair.split_once("=\""));
        let labels: Vec<_> = pairs.map(|(label, _)| label).filter(|label| *label != "le").collect();
        let labels = if labels.is_empty() { String::new() } else { format!("{{{}}}", labels.join(",")) };
        writeln!(table, "| `{name}{labels}` | {kind} | {help} |").unwrap();
    }
    Ok(table)
}

#[test]
fn first_steps_print_what_the_page_shows() {
    let page = read("quick-start.md");
    let folder = tempfile::tempdir().unwrap();
    let program = citius();
    let blocks = page.split("```console").skip(1).map(|rest| rest.split_once("\n```").unwrap().0);
    let mut local = None;
    for step in blocks.flat_map(|block| block.split("\n$ ").skip(1)) {
        let (line, shown) = step.split_once('\n').unwrap_or((step, ""));
        if let Some(mount) = line.strip_prefix("citius local --mount ") {
            local = Some(Process::local(&["--mount", &mount.replace("=.", &format!("={}", folder.path().display()))]));
            continue;
        }
        let mut shell = Command::new("bash");
        shell.args(["-o", "pipefail", "-c", &format!("citius() {{ \"$0\" \"$@\"; }}; {line}")]);
        shell.arg(program.get_program()).current_dir(&folder).env_clear();
        shell.envs(local.as_ref().map(|local| ("CITIUS_HOME", &local.home)));
        assert_eq!(stdout_of(&mut shell).trim_end(), shown, "{line}");
    }
    assert!(local.is_some(), "the page starts no cluster");
}

/// `ffi/java/test` runs the examples of the guide.
#[test]
fn spark_example_of_the_readme_is_from_the_guide() {
    let (readme, guide) = (read("../README.md"), read("hadoop.md"));
    let (_, example) = readme.split_once("with your own job:\n").unwrap();
    let (example, _) = example.split_once("```").unwrap();
    assert!(example.contains("spark-submit"));
    for line in example.lines() {
        assert!(guide.lines().any(|tested| tested == line), "{line}");
    }
}

#[test]
fn recommended_commands_and_options_exist() {
    for page in ["comparison.md", "operations.md", "../control/deploy/monitoring/alerts.yml"] {
        let text = read(page);
        let lines: Vec<_> = text.split('`').filter_map(|span| span.strip_prefix("citius ")).collect();
        assert!(!lines.is_empty(), "{page}");
        for line in lines {
            let command = line.split(' ').take_while(|word| word.bytes().all(|byte| byte.is_ascii_lowercase()));
            let help = stdout_of(citius().args(command).arg("--help"));
            for option in line.split(' ').filter(|word| word.starts_with("--")) {
                assert!(help.split_whitespace().any(|word| word == option), "{page}: citius {line}");
            }
        }
    }
}
