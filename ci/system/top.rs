//! `citius top` in a pipe, and in tmux, which shows what a person would see.

use crate::support::{Process, citius, noise, poll, put};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use tempfile::TempDir;

/// Runs `top`, and then prints its exit code, but only if `top` has restored the terminal's modes.
const SCRIPT: &str = r#"echo earlier output; modes=$(stty -g)
    sh -c 'echo $$ >pid; exec "$@"' - "$0" top --interval 1s --home "$1" --timeout "$2"; code=$?
    [ "$modes" = "$(stty -g)" ] && echo "restored after exit $code"; exec sleep 300"#;

/// A tmux server of its own.
struct Terminal(TempDir);

impl Terminal {
    fn with_top(local: &Process, timeout: &str) -> Self {
        let terminal = Self(tempfile::tempdir().unwrap());
        let mut tmux = terminal.command(&["new-session", "-d", "-x", "80", "-y", "24", "sh", "-c", SCRIPT]);
        assert!(tmux.arg(citius().get_program()).arg(&local.home).arg(timeout).status().unwrap().success());
        terminal.wait_for("healthy");
        terminal
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut tmux = Command::new("tmux");
        tmux.args(["-f", "/dev/null", "-S"]).arg(self.0.path().join("socket")).args(arguments);
        tmux.current_dir(&self.0).env_remove("CITIUS_MASTER").env_remove("CITIUS_TOKEN_FILE");
        tmux
    }

    fn run(&self, arguments: &[&str]) -> String {
        let output = self.command(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn wait_for(&self, text: &str) -> String {
        poll(text, || {
            let screen = self.run(&["capture-pane", "-p"]);
            if screen.contains(text) { Ok(screen) } else { Err(screen) }
        })
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.command(&["kill-server"]).status();
    }
}

#[test]
fn the_screen_updates_and_scrolls_and_q_restores_it_while_the_master_hangs() {
    let local = Process::local(&[]);
    let data = tempfile::tempdir().unwrap();
    let terminal = Terminal::with_top(&local, "1h");
    local.run(&["mount", "add", "/added", &format!("file://{}", data.path().display())]);
    let screen = terminal.wait_for("/added");
    assert!(screen.starts_with("citius ") && screen.matches("of 512 MiB").count() == 1, "{screen}");

    local.signal("STOP");
    terminal.run(&["resize-window", "-y", "5"]);
    terminal.wait_for("0 files\n q  quit");
    terminal.run(&["send-keys", "-N", "30", "Down"]);
    assert!(!terminal.wait_for("/added").contains("healthy"));

    terminal.run(&["send-keys", "q"]);
    assert!(terminal.wait_for("restored after exit 0").starts_with("earlier output"));
}

#[test]
fn an_outage_is_shown_until_it_ends_and_sigterm_restores_the_terminal() {
    let local = Process::local(&[]);
    let terminal = Terminal::with_top(&local, "3s");
    local.signal("STOP");
    terminal.wait_for("no answer from the master");
    local.signal("CONT");
    terminal.wait_for("healthy");
    let pid = std::fs::read_to_string(terminal.0.path().join("pid")).unwrap();
    assert!(Command::new("kill").arg(pid.trim()).status().unwrap().success());
    terminal.wait_for("restored after exit 130");
}

#[test]
fn rates_in_a_pipe_add_up_to_the_bytes_written() {
    const BYTES: usize = 3 << 20;
    let local = Process::local(&[]);
    let source = tempfile::NamedTempFile::new().unwrap();
    let text = local.text(&["top", "--count", "2", "--interval", "1s"]);
    assert!(text.matches("healthy").count() == 2 && !text.contains('\x1b'), "{text}");

    let mut top = local.command(&["top", "--json", "--count", "30"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut samples = BufReader::new(top.stdout.take().unwrap()).lines().map(|line| {
        let update: Value = serde_json::from_str(&line.unwrap()).unwrap();
        ["time_ms", "written_bytes_per_s"].map(|field| update["sample"][field].as_f64().unwrap())
    });
    let [mut previous_ms, mut written] = samples.next().unwrap();
    put(source.path(), &noise(BYTES, 1));
    local.run(&["cp", &format!("file:{}", source.path().display()), "/f"]);
    while written.round() < BYTES as f64 {
        let [time_ms, rate] = samples.next().expect("the write was not reported");
        written += rate * (time_ms - previous_ms) / 1000.0;
        previous_ms = time_ms;
    }
    drop(samples);
    assert!(top.wait().unwrap().success(), "a closed pipe is a normal end");
    assert_eq!(written.round(), BYTES as f64);
}
