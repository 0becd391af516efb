//! Guesses the name at a later rank of a listing from the names so far. A wrong guess only costs a request.
//!
//! Names are read as numbers ([`Numerals`]). Most large listings repeat themselves in these numbers: one *period* of
//! keys later, the name is greater by one *step*.
//!
//! ```text
//!  day=03/part-000 … day=03/part-699   day=04/part-000 … day=04/part-250 │ day=04/part-251 … day=05/part-000 …
//!  └──── period: 700 keys; step: one day ────┘                      seen │ guessed
//! ```
//! A period runs between two names at which an early character changes. Each candidate is tried on the names that are
//! known, and the coarsest one that fits is used. Counters and hashes fit with any period.

use std::collections::{BTreeSet, VecDeque};

use super::numerals::Numerals;

/// Of each block of this many names, only the one that differs earliest from its predecessor can bound a period.
const BLOCK_NAMES: usize = 32;
/// The number of character positions at which periods are looked for.
const LEVELS_MAX: usize = 8;
/// The number of names from which the numerals are learned.
const SAMPLES_MAX: usize = 200;
/// The number of guesses with which a period is tried.
const TRIALS: usize = 8;
/// The distance of split points if no period fits. One that falls at random wastes half a page, so there are fewer.
const IRREGULAR_STRIDE_PAGES: usize = 3;

/// The latest names of a listing, in ascending order. A name's *rank* is the number of names before it in the listing.
#[derive(Default)]
pub(super) struct History {
    names: VecDeque<String>,
    first_rank: usize,
    /// The best boundary of each block.
    boundaries: VecDeque<Boundary>,
}

#[derive(Clone, Copy)]
struct Boundary {
    rank: usize,
    /// The number of leading bytes that the name shares with its predecessor.
    shared_bytes: usize,
}

impl History {
    /// The rank of the next name.
    pub(super) fn end(&self) -> usize {
        self.first_rank + self.names.len()
    }

    pub(super) fn push(&mut self, name: &str) {
        let shared_bytes = self.names.back().map_or(0, |last| shared_bytes(last, name));
        let boundary = Boundary { rank: self.end(), shared_bytes };
        match self.boundaries.back_mut() {
            Some(best) if best.rank / BLOCK_NAMES == boundary.rank / BLOCK_NAMES => {
                if shared_bytes < best.shared_bytes {
                    *best = boundary;
                }
            }
            _ => self.boundaries.push_back(boundary),
        }
        self.names.push_back(name.to_owned());
    }

    /// Forgets all but the latest `count` names. Earlier forecasts must not be used afterwards.
    pub(super) fn keep_latest(&mut self, count: usize) {
        let excess = self.names.len().saturating_sub(count);
        self.names.drain(..excess);
        self.first_rank += excess;
        self.boundaries.retain(|boundary| boundary.rank >= self.first_rank);
    }

    fn name(&self, rank: usize) -> &str {
        &self.names[rank - self.first_rank]
    }

    fn rank_of(&self, name: &str) -> usize {
        self.first_rank + self.names.partition_point(|known| known.as_str() < name)
    }

    /// Pairs of ranks that may be one period apart, coarsest first.
    fn periods(&self, page_keys: usize) -> Vec<(usize, usize)> {
        let levels: BTreeSet<_> = self.boundaries.iter().map(|boundary| boundary.shared_bytes).collect();
        let mut periods = Vec::new();
        for level in levels.into_iter().take(LEVELS_MAX) {
            let boundaries = self.boundaries.iter().filter(|boundary| boundary.shared_bytes <= level);
            let ranks: Vec<_> = boundaries.map(|boundary| boundary.rank).collect();
            let Some(&to) = ranks.last() else { continue };
            // A long period evens out chance. A short one follows a recent change.
            for keys_min in [self.names.len() / 2, self.names.len() / 6, page_keys / 2] {
                let from = ranks.iter().rfind(|&&from| from + keys_min.max(1) <= to);
                periods.extend(from.map(|&from| (from, to)).filter(|period| !periods.contains(period)));
            }
        }
        periods
    }

    fn numerals(&self) -> Numerals {
        // An odd distance does not fall into step with decimal or binary counters.
        let spread = self.names.iter().step_by((self.names.len() / SAMPLES_MAX) | 1);
        // Later characters hardly tell names apart.
        let width = self.boundaries.iter().map(|boundary| boundary.shared_bytes).max().unwrap_or(0) + 4;
        Numerals::learn(&Vec::from_iter(spread.chain(self.names.back()).map(String::as_str)), width)
    }
}

/// The continuation of a [`History`].
pub(super) struct Forecast {
    numerals: Numerals,
    period_keys: usize,
    /// The difference of each digit over one period.
    step: Vec<i64>,
    /// The end of the history when this was made.
    pub(super) first_rank: usize,
    /// The distance in ranks that split points should have.
    pub(super) stride_keys: usize,
}

impl Forecast {
    /// Returns `None` if the history is too short.
    pub(super) fn new(history: &History, page_keys: usize) -> Option<Self> {
        // A little less than a page, so that each page reaches into the next one.
        let stride_keys = page_keys - page_keys.div_ceil(10).min(page_keys - 1);
        let numerals = history.numerals();
        let mut forecast = Self { numerals, period_keys: 0, step: Vec::new(), first_rank: history.end(), stride_keys };
        let periods = history.periods(page_keys);
        for &period in &periods {
            forecast.set_period(history, period);
            if forecast.hits(history, page_keys) >= TRIALS - 1 {
                return Some(forecast);
            }
        }
        forecast.set_period(history, *periods.first()?);
        forecast.stride_keys = IRREGULAR_STRIDE_PAGES * page_keys;
        Some(forecast)
    }

    /// The name expected at `rank`, which is at least `first_rank`. `None` if the numerals have no such name.
    pub(super) fn name_at(&self, history: &History, rank: usize) -> Option<String> {
        let periods = rank.checked_sub(self.first_rank)? / self.period_keys + 1;
        self.numerals.add(history.name(rank - periods * self.period_keys), &self.step, periods)
    }

    /// The rank expected for `name`, at most `rank_max`.
    pub(super) fn rank_of(&self, history: &History, name: &str, rank_max: usize) -> usize {
        if name <= history.name(self.first_rank - 1) {
            return history.rank_of(name);
        }
        let (mut low, mut high) = (self.first_rank, rank_max);
        while low < high {
            let middle = low.midpoint(high);
            if self.name_at(history, middle).is_some_and(|guess| guess.as_str() < name) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    fn set_period(&mut self, history: &History, (from, to): (usize, usize)) {
        self.step = self.numerals.difference(history.name(from), history.name(to));
        self.period_keys = to - from;
    }

    /// Counts the trials in which two neighbouring split points would have had most of one page between them.
    fn hits(&self, history: &History, page_keys: usize) -> usize {
        let Some(room) = history.names.len().checked_sub(self.period_keys + self.stride_keys + 1) else { return 0 };
        let landing = |rank| Some(history.rank_of(&self.numerals.add(history.name(rank), &self.step, 1)?));
        let is_hit = |trial: &usize| {
            let rank = history.first_rank + room * trial / (TRIALS - 1);
            let ranks = landing(rank).zip(landing(rank + self.stride_keys));
            ranks.is_some_and(|(from, to)| (page_keys * 2 / 3..=page_keys).contains(&to.saturating_sub(from)))
        };
        (0..TRIALS).filter(is_hit).count()
    }
}

fn shared_bytes(a: &str, b: &str) -> usize {
    let (a, b) = (a.as_bytes(), b.as_bytes());
    let mut count = 0;
    while count < a.len() && count < b.len() && a[count] == b[count] {
        count += 1;
    }
    count
}
