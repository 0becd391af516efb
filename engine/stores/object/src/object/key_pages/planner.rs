//! Decides which pages of a listing to request, and joins the answers. It does no I/O and reads no clock.
//!
//! A *range* is a chain of pages. The first one, the *head*, begins where the caller asked. The others begin after
//! guessed split points. A range stops once it has passed the next split point, and then takes over that range.
//!
//! ```text
//!  head   a b c d e
//!  next         d e f g h      joined: a b c d e f g h, continued with the token of `next`
//! ```
//! # No key is lost or repeated
//! The caller gets keys only from the head, and only the head can end the listing or fail it. A range is taken over
//! only if it begins with exactly the keys that the range before it ends with, and goes on with greater ones. So the
//! store itself has shown that no key lies between them, whatever it has made of the split point. Any other range is
//! dropped, and the one before it goes on with its own token. An answer out of byte order, or from before its split
//! point, ends all guessing.
//!
//! # Cost
//! A request that the caller does not wait for is sent only while all requests so far number under 1.5 times the
//! pages that the caller has asked for. This bounds the cost of wrong guesses and of a caller that stops early.

use std::collections::VecDeque;

use super::forecast::{Forecast, History};

/// This many pages are requested only when the caller waits for them. A directory's third page of entries may need the
/// fourth page of keys.
pub(super) const SEQUENTIAL_PAGES: usize = 4;
/// The most pages that are in flight or buffered, besides the one that the caller waits for.
pub(super) const PAGES_AHEAD_MAX: usize = 48;
/// Reading ahead stops at this many requests for 100 pages. Up to 150 are left for pages that the caller waits for.
const REQUESTS_PERCENT_MAX: usize = 148;
/// The number of pages whose names are kept for guessing.
const HISTORY_PAGES_MAX: usize = 48;

/// A key or common prefix.
pub(super) trait Named {
    /// `None` if the name is not known exactly.
    fn name(&self) -> Option<&str>;
}

/// Names a range in a request and its answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RangeId(usize);

/// Where a requested page starts.
#[derive(Debug)]
pub(super) enum PageStart {
    /// Where the caller asked.
    Origin,
    After(String),
    Token(String),
}

/// Consecutive keys for the caller.
pub(in crate::object) struct KeyPage<K> {
    pub keys: Vec<K>,
    pub is_last: bool,
}

enum Progress {
    Idle(PageStart),
    /// Holds the length of the chain of requests that ends with this one.
    Requested(usize),
    Ended,
}

struct Range<K> {
    id: RangeId,
    /// The split point, without the listing's prefix, like all names here.
    after: String,
    keys: VecDeque<K>,
    /// The names of the latest page that had any.
    tail: Vec<String>,
    progress: Progress,
    /// The ranks that the current forecast gives to `after` and to the end of `tail`, once they were needed.
    after_rank: Option<usize>,
    last_rank: Option<usize>,
}

/// The state of one listing.
pub(super) struct Planner<K> {
    prefix: String,
    is_delimited: bool,
    can_split: bool,
    /// In key order, and never empty.
    ranges: Vec<Range<K>>,
    /// Whether the head has an answer that the caller has not taken, which may be an empty one.
    has_page: bool,
    history: History,
    forecast: Option<Forecast>,
    /// The size of the largest answer. Stores may send fewer keys than they are asked for.
    page_keys: usize,
    keys_taken: usize,
    requests_sent: usize,
    requests_in_flight: usize,
    /// The longest chain of answered requests, of which each was sent after the answer to the one before it.
    requests_in_a_row: usize,
}

impl<K: Named> Planner<K> {
    /// Plans the listing of the keys that begin with `prefix` and follow the key `after`, which may be empty.
    pub(super) fn new(prefix: &str, after: &str, is_delimited: bool) -> Self {
        let after = after.strip_prefix(prefix).unwrap_or_default().to_owned();
        Self {
            prefix: prefix.to_owned(),
            is_delimited,
            can_split: true,
            ranges: vec![Range::new(RangeId(0), after, Progress::Idle(PageStart::Origin))],
            has_page: false,
            history: History::default(),
            forecast: None,
            page_keys: 1,
            keys_taken: 0,
            requests_sent: 0,
            requests_in_flight: 0,
            requests_in_a_row: 0,
        }
    }

    /// Only follows the head's tokens from now on.
    pub(super) fn stop_splitting(&mut self) {
        self.can_split = false;
        self.ranges.truncate(1);
        (self.history, self.forecast) = (History::default(), None);
    }

    /// Whether pages may be requested before the caller waits for them.
    pub(super) fn is_reading_ahead(&self) -> bool {
        self.can_split && self.keys_taken >= SEQUENTIAL_PAGES * self.page_keys
    }

    /// Returns the requests to send now. Call it only while the caller asks for a page.
    pub(super) fn requests(&mut self) -> Vec<(RangeId, PageStart)> {
        let mut requests = Vec::new();
        if !self.has_page {
            self.drop_late_ranges();
        }
        if !self.has_page {
            requests.extend(self.continue_range(0));
        }
        if self.can_read_ahead() {
            self.update_forecast();
        }
        // The nearest pages come first, because the caller must read them to allow more requests.
        let mut index = 0;
        while index < self.ranges.len() && self.can_read_ahead() && self.is_near(index) {
            requests.extend(self.continue_range(index));
            if self.can_read_ahead()
                && let Some(range) = self.range_after(index)
            {
                self.ranges.insert(index + 1, range);
            }
            index += 1;
        }
        requests
    }

    /// Takes the answer to a request: its keys, and the token of the next page.
    pub(super) fn answer(&mut self, id: RangeId, keys: Vec<K>, token: Option<String>) {
        self.requests_in_flight -= 1;
        let Some(index) = self.ranges.iter().position(|range| range.id == id) else { return };
        self.page_keys = self.page_keys.max(keys.len());
        if let Progress::Requested(in_a_row) = self.ranges[index].progress {
            self.requests_in_a_row = self.requests_in_a_row.max(in_a_row);
        }
        // Most listings have one page, and need no copy of their names.
        let is_over = index == 0 && token.is_none();
        if self.can_split && !is_over {
            match self.ascending_names(&self.ranges[index], &keys) {
                Some(names) if names.is_empty() => {}
                Some(names) => (self.ranges[index].tail, self.ranges[index].last_rank) = (names, None),
                None => self.stop_splitting(),
            }
        }
        let Some(range) = self.ranges.get_mut(index) else { return };
        range.progress = token.map_or(Progress::Ended, |token| Progress::Idle(PageStart::Token(token)));
        self.append(index, keys);
        self.join_ranges();
    }

    /// Takes the failure of a request, and returns whether the listing fails with it. A store may refuse a split point
    /// or so many requests, so other failures only end the guessing.
    pub(super) fn fail(&mut self, id: RangeId) -> bool {
        self.requests_in_flight -= 1;
        self.stop_splitting();
        self.ranges[0].id == id
    }

    /// The next page, if it has arrived. Without splitting, pages are the store's own.
    pub(super) fn take_page(&mut self) -> Option<KeyPage<K>> {
        if !self.has_page {
            return None;
        }
        let head = &mut self.ranges[0];
        let keys: Vec<_> = head.keys.drain(..self.page_keys.min(head.keys.len())).collect();
        self.keys_taken += keys.len();
        self.has_page = !head.keys.is_empty();
        Some(KeyPage { keys, is_last: !self.has_page && matches!(head.progress, Progress::Ended) })
    }

    /// The pages that are in flight or buffered.
    pub(super) fn pages_ahead(&self) -> usize {
        let keys: usize = self.ranges.iter().map(|range| range.keys.len()).sum();
        self.requests_in_flight + keys.div_ceil(self.page_keys)
    }

    fn can_read_ahead(&self) -> bool {
        let keys_asked = self.keys_taken + self.page_keys;
        self.is_reading_ahead()
            && 100 * (self.requests_sent + 1) * self.page_keys <= REQUESTS_PERCENT_MAX * keys_asked
            && self.pages_ahead() < PAGES_AHEAD_MAX
    }

    /// The names of `keys`, if they continue `range` in byte order.
    fn ascending_names(&self, range: &Range<K>, keys: &[K]) -> Option<Vec<String>> {
        let names = keys.iter().map(|key| Some(key.name()?.strip_prefix(&self.prefix)?.to_owned()));
        let names: Vec<_> = names.collect::<Option<_>>()?;
        // The marker of the listed directory has the empty name.
        let follows = range.last().is_empty() || names.first().is_none_or(|first| first.as_str() > range.last());
        (follows && names.is_sorted_by(|a, b| a < b)).then_some(names)
    }

    fn append(&mut self, index: usize, keys: Vec<K>) {
        self.has_page |= index == 0;
        let range = &mut self.ranges[index];
        if index == 0 && self.can_split && !matches!(range.progress, Progress::Ended) {
            keys.iter().filter_map(Named::name).for_each(|name| self.history.push(&name[self.prefix.len()..]));
        }
        range.keys.extend(keys);
        if index == 0 && self.forecast.as_ref().is_none_or(|old| self.history.end() >= old.first_rank + self.page_keys)
        {
            self.forecast = None;
            self.history.keep_latest(HISTORY_PAGES_MAX * self.page_keys);
        }
    }

    fn has_passed_next(&self, index: usize) -> bool {
        self.ranges.get(index + 1).is_some_and(|next| next.after.as_str() < self.ranges[index].last())
    }

    /// Drops the ranges that the head waits for, if that wait could make it slower than a plain listing.
    fn drop_late_ranges(&mut self) {
        while self.has_passed_next(0)
            && let Progress::Requested(in_a_row) = self.ranges[1].progress
            && in_a_row > self.requests_in_a_row
            && in_a_row * self.page_keys > self.keys_taken
        {
            self.ranges.remove(1);
            self.join_ranges();
        }
    }

    fn continue_range(&mut self, index: usize) -> Option<(RangeId, PageStart)> {
        if self.has_passed_next(index) {
            return None;
        }
        let range = &mut self.ranges[index];
        match std::mem::replace(&mut range.progress, Progress::Requested(self.requests_in_a_row + 1)) {
            Progress::Idle(start) => {
                self.requests_sent += 1;
                self.requests_in_flight += 1;
                Some((range.id, start))
            }
            other => {
                range.progress = other;
                None
            }
        }
    }

    /// Lets each range that has passed a split point take over the next range, or drop it.
    fn join_ranges(&mut self) {
        let mut index = 0;
        while index + 1 < self.ranges.len() {
            let (range, next) = (&self.ranges[index], &self.ranges[index + 1]);
            let is_awaited = next.keys.is_empty() && matches!(next.progress, Progress::Requested(_));
            match range.progress {
                Progress::Ended => self.ranges.truncate(index + 1),
                Progress::Idle(_) if self.has_passed_next(index) && !is_awaited => self.join_next(index),
                _ => index += 1,
            }
        }
    }

    fn join_next(&mut self, index: usize) {
        let mut next = self.ranges.remove(index + 1);
        let range = &mut self.ranges[index];
        let names = next.keys.iter().filter_map(Named::name).map(|name| &name[self.prefix.len()..]);
        let overlap: Vec<_> = names.take_while(|name| *name <= range.last()).collect();
        let count = overlap.len();
        if count == 0 || count == next.keys.len() || range.tail[range.tail.len().saturating_sub(count)..] != overlap {
            return;
        }
        (range.id, range.progress, range.tail, range.last_rank) = (next.id, next.progress, next.tail, next.last_rank);
        self.append(index, next.keys.drain(count..).collect());
    }

    fn update_forecast(&mut self) {
        if self.forecast.is_none() {
            self.forecast = Forecast::new(&self.history, self.page_keys);
            self.ranges.iter_mut().for_each(|range| (range.after_rank, range.last_rank) = (None, None));
        }
    }

    /// The rank from which keys are too far ahead to request them yet.
    fn horizon(&self, forecast: &Forecast) -> usize {
        forecast.first_rank + PAGES_AHEAD_MAX * self.page_keys
    }

    fn is_near(&mut self, index: usize) -> bool {
        let rank = self.last_rank(index);
        index == 0 || rank.zip(self.forecast.as_ref()).is_some_and(|(rank, forecast)| rank < self.horizon(forecast))
    }

    fn after_rank(&mut self, index: usize) -> Option<usize> {
        let forecast = self.forecast.as_ref()?;
        let horizon = self.horizon(forecast);
        let Range { after, after_rank, .. } = &mut self.ranges[index];
        Some(*after_rank.get_or_insert_with(|| forecast.rank_of(&self.history, after, horizon)))
    }

    fn last_rank(&mut self, index: usize) -> Option<usize> {
        let forecast = self.forecast.as_ref()?;
        let horizon = self.horizon(forecast);
        let Range { tail, last_rank, .. } = &mut self.ranges[index];
        let Some(last) = tail.last() else { return self.after_rank(index) };
        Some(*last_rank.get_or_insert_with(|| forecast.rank_of(&self.history, last, horizon)))
    }

    /// A new range that begins about where the requested page of the range at `index` ends, if there is room for one.
    fn range_after(&mut self, index: usize) -> Option<Range<K>> {
        if !matches!(self.ranges[index].progress, Progress::Requested(_)) {
            return None;
        }
        let stride_keys = self.forecast.as_ref()?.stride_keys;
        let rank = self.last_rank(index)? + stride_keys;
        if index + 1 < self.ranges.len() && self.after_rank(index + 1)? < rank + stride_keys / 2 {
            return None;
        }
        let forecast = self.forecast.as_ref().filter(|forecast| rank < self.horizon(forecast))?;
        let mut after = forecast.name_at(&self.history, rank)?;
        if self.is_delimited {
            // Stores disagree on whether they list a common prefix when the start key lies inside it.
            after.truncate(after.find('/').unwrap_or(after.len()));
        }
        let is_between = self.ranges[index].last() < after.as_str()
            && self.ranges.get(index + 1).is_none_or(|next| after < next.after);
        let progress = Progress::Idle(PageStart::After(format!("{}{after}", self.prefix)));
        // The range is requested before another one is made, so its id is unique.
        is_between.then(|| Range { after_rank: Some(rank), ..Range::new(RangeId(self.requests_sent), after, progress) })
    }
}

impl<K> Range<K> {
    fn new(id: RangeId, after: String, progress: Progress) -> Self {
        Self { id, after, keys: VecDeque::new(), tail: Vec::new(), progress, after_rank: None, last_rank: None }
    }

    /// The name after which the next page begins.
    fn last(&self) -> &str {
        self.tail.last().unwrap_or(&self.after)
    }
}
