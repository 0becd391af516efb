//! Prints the statistics of a run. ci/nemesis/README.md explains them.

use std::fmt;

use crate::record::{Counts, Record, Times};

/// The statistics of a run, displayed as Markdown tables.
pub struct Scoreboard<'a>(pub &'a Record);

impl fmt::Display for Scoreboard<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Record { violations, operations, names_compared, reported_lost, faults, .. } = self.0;
        writeln!(f, "| fault | times | stall, median | longest | recovery, median | longest |")?;
        writeln!(f, "|---|--:|--:|--:|--:|--:|")?;
        for (kind, Times { stall_ms, recovery_ms }) in faults {
            let [stall, recovery] = [stall_ms.clone(), recovery_ms.clone()].map(median_and_max);
            writeln!(f, "| {} | {} | {stall} | {recovery} |", kind.label(), stall_ms.len())?;
        }
        writeln!(f, "\n| operation | acknowledged | refused | unknown |\n|---|--:|--:|--:|")?;
        for (label, Counts { acknowledged, refused, unknown }) in operations {
            writeln!(f, "| {label} | {acknowledged} | {refused} | {unknown} |")?;
        }
        writeln!(
            f,
            "\n{names_compared} names were compared with the under-stores. Citius reported {reported_lost} files as \
             lost, which is a violation unless they are `must-cache` files."
        )?;
        let injected: usize = faults.values().map(|times| times.recovery_ms.len()).sum();
        let acknowledged: u64 = operations.values().map(|counts| counts.acknowledged).sum();
        let violated: u64 = violations.values().sum();
        writeln!(f, "{injected} faults, {acknowledged} acknowledged operations, {violated} violations.")?;
        violations.iter().try_for_each(|(kind, count)| writeln!(f, "- {kind:?}: {count}"))
    }
}

fn median_and_max(mut times_ms: Vec<u64>) -> String {
    times_ms.sort_unstable();
    let cell = |time_ms: Option<&u64>| time_ms.map_or_else(String::new, |ms| format!("{:.1} s", *ms as f64 / 1e3));
    format!("{} | {}", cell(times_ms.get(times_ms.len() / 2)), cell(times_ms.last()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{checker, faults};

    #[test]
    fn shows_the_totals_and_each_kind_of_violation() {
        let times = Times { stall_ms: vec![9000, 100, 1200], recovery_ms: vec![300; 3] };
        let record = Record {
            violations: [(checker::Kind::Lost, 2)].into(),
            operations: [("read".to_owned(), Counts { acknowledged: 600, refused: 1, unknown: 0 })].into(),
            faults: [(faults::Kind::MasterKilled, times)].into(),
            ..Record::default()
        };
        let text = Scoreboard(&record).to_string();
        for expected in [
            "3 faults, 600 acknowledged operations, 2 violations",
            "- Lost: 2",
            "| a master is killed | 3 | 1.2 s | 9.0 s | 0.3 s | 0.3 s |",
            "| read | 600 | 1 | 0 |",
        ] {
            assert!(text.contains(expected), "{expected} is not in {text}");
        }
    }
}
