//! Generates the result tables of docs/faults.md from the recorded runs.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};

use crate::checker::Kind;
use crate::record::{Counts, Record, Times};

const RECORDS: &str = "ci/record/nemesis.jsonl";
const PAGE: &str = "docs/faults.md";
const BEGIN: &str = "<!-- Generated from ci/record/nemesis.jsonl. -->\n";
const END: &str = "<!-- End of the generated part. -->\n";

const VIOLATIONS: [(Kind, &str, &str); 12] = [
    (Kind::Lost, "lost", "an acknowledged file, line, row or commit is missing, damaged or replaced by an older one"),
    (Kind::Resurrected, "resurrected", "a file is there that was deleted, renamed or refused"),
    (Kind::WrongBytes, "wrong bytes", "a file has a length or a byte that no write had"),
    (
        Kind::WrongAttributes,
        "wrong attributes",
        "a private file is open, or a file lacks the time of its write; checked since 2026-12-30",
    ),
    (Kind::TwoWinners, "two winners", "two changes were acknowledged that exclude each other"),
    (Kind::StaleRead, "stale read", "an answer fits no order of the calls, although the final state does"),
    (
        Kind::OutOfOrder,
        "out of order",
        "`_SUCCESS` reached the under-store before the output, or a line is before an earlier one",
    ),
    (Kind::Repeated, "repeated", "a line that was appended once is there twice"),
    (
        Kind::NeedlessError,
        "needless error",
        "a program got an error although only the servers of mounts were disturbed",
    ),
    (Kind::Crash, "crash", "a master, a worker or a mount panicked or ended by itself"),
    (
        Kind::NoRecovery,
        "no recovery",
        "a process did not stop, a system call did not return, or the cluster did not work again",
    ),
    (Kind::Undecided, "undecided", "a history had too many possible orders to check"),
];

/// The combined statistics of several runs, displayed as Markdown tables.
pub struct Scoreboard {
    runs: Vec<Record>,
}

impl Scoreboard {
    /// The scoreboard of these runs.
    pub fn of(runs: Vec<Record>) -> Self {
        Self { runs }
    }

    /// Appends a run to `ci/record/nemesis.jsonl` in `repository`, and regenerates docs/faults.md.
    ///
    /// # Errors
    /// If either file cannot be read, parsed or written.
    pub fn add(repository: &Path, run: &Record) -> Result<()> {
        let mut records = File::options().create(true).append(true).open(repository.join(RECORDS))?;
        writeln!(records, "{}", serde_json::to_string(run)?)?;
        Ok(fs::write(repository.join(PAGE), Self::page(repository)?)?)
    }

    /// Returns the expected text of docs/faults.md: its existing prose, with the tables regenerated from the recorded
    /// runs.
    ///
    /// # Errors
    /// If either file cannot be read or parsed.
    pub fn page(repository: &Path) -> Result<String> {
        let read = |path| fs::read_to_string(repository.join(path)).with_context(|| format!("cannot read {path}"));
        let runs = read(RECORDS)?.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        let page = read(PAGE)?;
        let (before, rest) = page.split_once(BEGIN).with_context(|| format!("{PAGE} lacks the line {BEGIN}"))?;
        let (_, after) = rest.split_once(END).with_context(|| format!("{PAGE} lacks the line {END}"))?;
        Ok(format!("{before}{BEGIN}\n{}\n{END}{after}", Self::of(runs)))
    }

    fn sum(&self, figure: impl Fn(&Record) -> u64) -> String {
        grouped(self.runs.iter().map(figure).sum())
    }

    fn write_violations(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "**{} faults, {} acknowledged operations.**", self.sum(faults), self.sum(acknowledged))?;
        writeln!(f, "\n| violation | found | meaning |\n|---|--:|---|")?;
        for (kind, name, meaning) in VIOLATIONS {
            writeln!(
                f,
                "| {name} | {} | {meaning} |",
                self.sum(|run| run.violations.get(&kind).copied().unwrap_or(0))
            )?;
        }
        let compared = self.sum(|run| run.names_compared);
        let lost = self.sum(|run| run.reported_lost);
        writeln!(
            f,
            "\nAt the end, {compared} names were compared with the under-stores. Citius reported {lost} files as lost,"
        )?;
        writeln!(f, "which is a violation unless they are `must-cache` files.")
    }

    fn write_faults(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut by_kind = BTreeMap::<_, Times>::new();
        for (kind, times) in self.runs.iter().flat_map(|run| &run.faults) {
            let sum = by_kind.entry(kind).or_default();
            sum.stall_ms.extend(&times.stall_ms);
            sum.recovery_ms.extend(&times.recovery_ms);
        }
        writeln!(
            f,
            "\n| fault | times | stall, median | longest | recovery, median | longest |\n|---|--:|--:|--:|--:|--:|"
        )?;
        for (kind, Times { stall_ms, recovery_ms }) in by_kind {
            let count = stall_ms.len();
            writeln!(
                f,
                "| {} | {count} | {} | {} |",
                kind.label(),
                median_and_max(stall_ms),
                median_and_max(recovery_ms)
            )?;
        }
        Ok(())
    }

    fn write_operations(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let labels: std::collections::BTreeSet<_> = self.runs.iter().flat_map(|run| run.operations.keys()).collect();
        writeln!(f, "\n| operation | acknowledged | refused | unknown |\n|---|--:|--:|--:|")?;
        for label in labels {
            let sum = |count: fn(&Counts) -> u64| self.sum(|run| run.operations.get(label).map_or(0, count));
            let cells = [sum(|counts| counts.acknowledged), sum(|counts| counts.refused), sum(|counts| counts.unknown)];
            writeln!(f, "| {label} | {} |", cells.join(" | "))?;
        }
        Ok(())
    }

    fn write_runs(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "\n| run | commit | through | seed | seconds | cores | faults | acknowledged | violations |")?;
        writeln!(f, "|---|---|---|--:|--:|--:|--:|--:|--:|")?;
        for run in &self.runs {
            let Record { date, commit, seed, seconds, cores, .. } = run;
            let figures = [faults(run), acknowledged(run), run.violations.values().sum()].map(grouped).join(" | ");
            let through = run.interfaces.iter().map(|interface| interface.name()).collect::<Vec<_>>().join(", ");
            writeln!(f, "| {date} | {commit} | {through} | {seed} | {seconds} | {cores} | {figures} |")?;
        }
        Ok(())
    }
}

impl fmt::Display for Scoreboard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.runs.is_empty() {
            return writeln!(f, "No run is recorded.");
        }
        self.write_violations(f)?;
        self.write_faults(f)?;
        self.write_operations(f)?;
        self.write_runs(f)
    }
}

fn faults(run: &Record) -> u64 {
    run.faults.values().map(|times| times.recovery_ms.len() as u64).sum()
}

fn acknowledged(run: &Record) -> u64 {
    run.operations.values().map(|counts| counts.acknowledged).sum()
}

fn median_and_max(mut times_ms: Vec<u64>) -> String {
    times_ms.sort_unstable();
    let cell = |time_ms: Option<&u64>| time_ms.map_or_else(String::new, |ms| format!("{:.1} s", *ms as f64 / 1e3));
    format!("{} | {}", cell(times_ms.get(times_ms.len() / 2)), cell(times_ms.last()))
}

fn grouped(number: u64) -> String {
    if number < 1000 { number.to_string() } else { format!("{},{:03}", grouped(number / 1000), number % 1000) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_add_up_and_a_violation_of_any_of_them_shows() {
        let run = |violations: &str, recovery_ms: &str| {
            let line = format!(
                r#"{{"date": "", "commit": "", "seed": 1, "seconds": 1, "cores": 2, "names_compared": 0, "reported_lost": 0,
                    "violations": {{{violations}}}, "operations": {{"read": {{"acknowledged": 600, "refused": 1, "unknown": 0}}}},
                    "faults": {{"master_killed": {{"stall_ms": [{recovery_ms}], "recovery_ms": [{recovery_ms}]}}}}}}"#
            );
            serde_json::from_str::<Record>(&line).unwrap()
        };
        let text = Scoreboard::of(vec![run("", "9000, 100"), run(r#""lost": 2"#, "1200")]).to_string();
        for expected in [
            "3 faults, 1,200 acknowledged",
            "| lost | 2 |",
            "| resurrected | 0 |",
            "| a master is killed | 3 | 1.2 s | 9.0 s | 1.2 s | 9.0 s |",
            "| read | 1,200 | 2 | 0 |",
        ] {
            assert!(text.contains(expected), "{expected} is not in {text}");
        }
    }
}
