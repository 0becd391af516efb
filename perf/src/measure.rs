//! Runs the rounds of a ratio and computes medians.

use anyhow::Result;

/// One side of a ratio. Set up once, then measured in each round.
pub(crate) trait Side {
    /// Runs one round with the offsets that `seed` gives. Returns the result in the ratio's unit.
    fn round(&mut self, seed: u64) -> Result<f64>;

    /// CPU seconds of the last round, of everything that works for the client, not counting the store. `None` if they
    /// are not meaningful.
    fn cpu_seconds(&self) -> Option<f64> {
        None
    }
}

/// A side with a known result.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Constant(pub(crate) f64);

impl Side for Constant {
    fn round(&mut self, _seed: u64) -> Result<f64> {
        Ok(self.0)
    }
}

/// Medians of both sides.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Medians {
    /// Median of Citius, if it was measured.
    pub(crate) citius: Option<f64>,
    /// Median of the baseline.
    pub(crate) baseline: f64,
    /// Median CPU seconds of a round: of Citius and of the baseline.
    pub(crate) cpu_seconds: Option<(f64, f64)>,
}

/// Measures both sides in alternating rounds, after one round each that does not count. The side that goes first
/// changes with each round, so that neither always follows the other. Each round has its own offsets, which both sides
/// use.
pub(crate) fn interleave(
    rounds: u32,
    seed: u64,
    mut citius: Option<&mut dyn Side>,
    baseline: &mut dyn Side,
) -> Result<Medians> {
    let mut of_citius = Vec::new();
    let mut of_baseline = Vec::new();
    let mut cpu_of_citius = Vec::new();
    let mut cpu_of_baseline = Vec::new();
    for round in 0..=rounds {
        let seed = seed.wrapping_add(u64::from(round));
        let mut values = (None, 0.0);
        for turn in 0..2 {
            if (turn + round) % 2 == 0 {
                values.1 = baseline.round(seed)?;
            } else if let Some(side) = citius.as_deref_mut() {
                values.0 = Some(side.round(seed)?);
            }
        }
        if round > 0 {
            of_citius.extend(values.0);
            of_baseline.push(values.1);
            cpu_of_citius.extend(citius.as_deref().and_then(Side::cpu_seconds));
            cpu_of_baseline.extend(baseline.cpu_seconds());
        }
    }
    let are_watched = !cpu_of_citius.is_empty() && !cpu_of_baseline.is_empty();
    Ok(Medians {
        citius: citius.is_some().then(|| median(&mut of_citius)),
        baseline: median(&mut of_baseline),
        cpu_seconds: are_watched.then(|| (median(&mut cpu_of_citius), median(&mut cpu_of_baseline))),
    })
}

/// The middle value, or the mean of the two middle values.
///
/// # Panics
/// If `values` is empty.
pub(crate) fn median(values: &mut [f64]) -> f64 {
    assert!(!values.is_empty(), "no values to take the median of");
    values.sort_unstable_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.len() % 2 == 1 { values[middle] } else { f64::midpoint(values[middle - 1], values[middle]) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    struct Scripted<'a> {
        name: char,
        log: &'a RefCell<Vec<(char, u64)>>,
        values: Vec<f64>,
        cpu_seconds: Option<f64>,
    }

    impl Side for Scripted<'_> {
        fn round(&mut self, seed: u64) -> Result<f64> {
            self.log.borrow_mut().push((self.name, seed));
            Ok(self.values.remove(0))
        }

        fn cpu_seconds(&self) -> Option<f64> {
            self.cpu_seconds
        }
    }

    #[test]
    fn rounds_alternate_share_a_seed_and_skip_the_first() {
        let log = RefCell::default();
        let mut citius = Scripted { name: 'c', log: &log, values: vec![1e9, 5.0, 1.0, 3.0], cpu_seconds: Some(2.0) };
        let mut baseline =
            Scripted { name: 'b', log: &log, values: vec![1e9, 20.0, 10.0, 90.0], cpu_seconds: Some(4.0) };
        let medians = interleave(3, 7, Some(&mut citius), &mut baseline).unwrap();
        assert_eq!(medians, Medians { citius: Some(3.0), baseline: 20.0, cpu_seconds: Some((2.0, 4.0)) });
        let expected = [('b', 7), ('c', 7), ('c', 8), ('b', 8), ('b', 9), ('c', 9), ('c', 10), ('b', 10)];
        assert_eq!(log.into_inner(), expected);
    }

    #[test]
    fn reports_nothing_for_citius_if_only_the_baseline_ran() {
        let log = RefCell::default();
        let mut baseline = Scripted { name: 'b', log: &log, values: vec![0.0, 2.0], cpu_seconds: Some(1.0) };
        let alone = Medians { citius: None, baseline: 2.0, cpu_seconds: None };
        assert_eq!(interleave(1, 0, None, &mut baseline).unwrap(), alone);
    }

    #[test]
    fn median_of_odd_and_even_counts() {
        assert_eq!(median(&mut [3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(&mut [4.0, 1.0, 2.0, 3.0]), 2.5);
        assert_eq!(median(&mut [1.0]), 1.0);
    }
}
