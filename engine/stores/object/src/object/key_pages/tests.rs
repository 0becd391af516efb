//! Runs the planner against a model of a store, on simulated time. Each case is named by its seed.

use super::planner::{Named, PAGES_AHEAD_MAX, PageStart, Planner, SEQUENTIAL_PAGES};

const PREFIX: &str = "lake7/é/";
/// The time of a request without jitter.
const LATENCY: usize = 100;

impl Named for &str {
    fn name(&self) -> Option<&str> {
        Some(self)
    }
}

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) as usize % limit
    }

    fn text(&mut self, alphabet: &[char], count: usize) -> String {
        (0..count).map(|_| alphabet[self.below(alphabet.len())]).collect()
    }
}

type Naming = fn(usize, &mut Random) -> String;

/// Kinds of names, with the most requests in a row that 200 pages of them may take.
const NAMINGS: [(&str, usize, Naming); 16] = [
    ("counter", 20, |n, _| format!("part-{n:08}.jpg")),
    ("counter without padding", 40, |n, _| format!("{n}.jpg")),
    ("hash", 20, |_, random| format!("{:012x}", random.below(1 << 48))),
    ("uuid", 20, |_, random| format!("{:08x}-{:04x}-4abc", random.below(1 << 32), random.below(1 << 16))),
    ("small directories", 20, |n, _| format!("{:05}/{n:08}.jpg", n / 100)),
    ("medium directories", 20, |n, _| format!("{:05}/part-{:04}", n / 730, n % 730)),
    ("large directories", 30, |n, _| format!("{:05}/{n:08}.jpg", n / 10_000)),
    ("directories only", 20, |n, _| format!("user{n:06}/x")),
    ("hours", 25, |n, _| format!("{}T{:02}-{:02}.gz", date(n / 240), n / 10 % 24, n % 10 * 6)),
    ("seconds", 20, |n, _| format!("{}T{:02}:{:02}:{:02}", date(n / 86_400), n / 3600 % 24, n / 60 % 60, n % 60)),
    ("hive", 20, |n, random| format!("dt={}/part-{:05}-{:08x}", date(n / 500), n % 500, random.below(1 << 32))),
    ("multi-byte", 20, |_, random| random.text(&['é', 'ж', 'я', '中', '文', '日', '\u{ffee}', '𐐀', '😀'], 9)),
    ("skewed", 60, |_, random| format!("{:012}", random.below(10_000).pow(3) + random.below(1000))),
    ("clustered", 120, |n, _| format!("{:x}-{n:06}", Random((n / 7000) as u64).below(1 << 20))),
    ("uneven directories", 80, |n, _| format!("{:04}/{n:06}", n.isqrt() / 3 + Random(n as u64 / 300).below(9))),
    ("around the slash", 60, |_, random| random.text(&['a', 'b', 'c', '0', '-', '.', '/', '!'], 9)),
];

fn date(day: usize) -> String {
    let (mut month, mut rest) = (0, day % 365);
    for days in [31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30] {
        if rest < days {
            break;
        }
        (month, rest) = (month + 1, rest - days);
    }
    format!("{}-{:02}-{:02}", 2020 + day / 365, month + 1, rest + 1)
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Quirk {
    None,
    /// Some pages are short or empty.
    ShortPages,
    /// Sorts `a/` before `a-b`, as SeaweedFS does.
    NameOrder,
    IgnoresStart,
    /// Begins some keys after the start key.
    StartsLate,
    /// Lists nothing after a key that does not exist.
    NeedsExistingStart,
    RefusesStart,
}

struct Store {
    /// The keys and common prefixes, in the store's order.
    names: Vec<String>,
    is_delimited: bool,
    page_keys: usize,
    quirk: Quirk,
    jitter: usize,
    random: Random,
}

#[derive(Debug)]
struct Cost {
    requests: usize,
    in_a_row: usize,
}

impl Store {
    fn new(naming: Naming, count: usize, is_delimited: bool, quirk: Quirk, seed: u64) -> Self {
        let mut random = Random(seed);
        let mut name = |number| {
            let name = naming(number, &mut random);
            let end = name.find('/').filter(|_| is_delimited).map_or(name.len(), |slash| slash + 1);
            format!("{PREFIX}{}", &name[..end])
        };
        let mut names: Vec<_> = (0..count).map(&mut name).collect();
        names.sort_unstable();
        names.dedup();
        if quirk == Quirk::NameOrder {
            names.sort_by_cached_key(|name| name.replace('/', "\0"));
        }
        Self { names, is_delimited, page_keys: 1000, quirk, jitter: 0, random }
    }

    fn page(&self, start: &PageStart, random: &mut Random) -> Option<(Vec<&str>, Option<String>)> {
        let from = match start {
            PageStart::Origin => 0,
            PageStart::Token(token) => token.parse().unwrap(),
            PageStart::After(key) => {
                assert!(!self.is_delimited || !key.strip_prefix(PREFIX).unwrap().contains('/'), "{key}");
                let from = self.names.partition_point(|name| name <= key);
                match self.quirk {
                    Quirk::None | Quirk::ShortPages => from,
                    Quirk::NameOrder => self.names.partition_point(|n| n.replace('/', "\0") <= key.replace('/', "\0")),
                    Quirk::IgnoresStart => 0,
                    Quirk::StartsLate => self.names.len().min(from + random.below(self.page_keys)),
                    Quirk::NeedsExistingStart => self.names.binary_search(key).map_or(self.names.len(), |_| from),
                    Quirk::RefusesStart => return None,
                }
            }
        };
        let is_short = self.quirk == Quirk::ShortPages && random.below(5) == 0;
        let count = if is_short { random.below(2) * random.below(self.page_keys) } else { self.page_keys };
        let to = self.names.len().min(from + count);
        let mut keys: Vec<_> = self.names[from..to].iter().map(String::as_str).collect();
        if self.is_delimited {
            keys.sort_unstable();
        }
        Some((keys, (to < self.names.len() || is_short).then(|| to.to_string())))
    }

    /// Reads until the listing ends or has returned `keys_max` keys, and compares the keys with the store's.
    fn list(&self, keys_max: usize, case: &str) -> Cost {
        let mut planner = Planner::new(PREFIX, "", self.is_delimited);
        let mut random = Random(self.random.0);
        let (mut listed, mut in_flight, mut now, mut requests) = (Vec::new(), Vec::new(), 0, 0);
        while listed.len() < keys_max {
            for (id, start) in planner.requests() {
                requests += 1;
                in_flight.push((now + LATENCY + random.below(self.jitter + 1), id, start));
            }
            assert!(in_flight.len() <= planner.pages_ahead() && planner.pages_ahead() <= PAGES_AHEAD_MAX + 1, "{case}");
            if let Some(page) = planner.take_page() {
                listed.extend(page.keys);
                if page.is_last {
                    assert_eq!(listed.len(), self.names.len(), "{case}");
                    break;
                }
                continue;
            }
            let first = (0..in_flight.len()).min_by_key(|&index| in_flight[index].0).expect(case);
            let (time, id, start) = in_flight.remove(first);
            now = time;
            match self.page(&start, &mut random) {
                Some((keys, token)) => planner.answer(id, keys, token),
                None => assert!(!planner.fail(id), "{case}"),
            }
        }
        let mut expected: Vec<_> = self.names[..listed.len()].iter().map(String::as_str).collect();
        if self.quirk == Quirk::NameOrder && self.is_delimited {
            listed.sort_unstable();
            expected.sort_unstable();
        }
        assert!(listed == expected, "{case}");
        Cost { requests, in_a_row: now.div_ceil(LATENCY) }
    }
}

#[test]
fn every_key_is_listed_once_and_in_order_whatever_the_store_makes_of_a_start_key() {
    use Quirk::*;
    let quirks = [None, ShortPages, NameOrder, IgnoresStart, StartsLate, NeedsExistingStart, RefusesStart];
    for seed in 0..2 * quirks.len() * NAMINGS.len() {
        let mut random = Random(seed as u64);
        let ((name, _, naming), quirk) = (NAMINGS[seed % NAMINGS.len()], quirks[seed / NAMINGS.len() % quirks.len()]);
        let is_delimited = (seed / NAMINGS.len() / quirks.len()).is_multiple_of(2);
        let page_keys = [1, 2, 7, 20, 50][random.below(5)];
        let store = Store::new(naming, random.below(40 * page_keys), is_delimited, quirk, seed as u64);
        let store = Store { page_keys, jitter: random.below(2) * 5 * LATENCY, ..store };
        let case = format!("seed {seed}: {name}, {quirk:?}");
        let (cost, pages) = (store.list(usize::MAX, &case), store.names.len().div_ceil(page_keys).max(1));
        if quirk != ShortPages {
            assert!(2 * cost.requests <= 3 * pages + 4, "{case}: {cost:?} for {pages} pages");
            assert!(store.jitter > 0 || cost.in_a_row <= pages, "{case}: {cost:?} for {pages} pages");
        }
    }
}

#[test]
fn large_listings_take_few_requests_in_a_row() {
    for (name, in_a_row_max, naming) in NAMINGS {
        let store = Store::new(naming, 200_000, name == "directories only", Quirk::None, 1);
        let (cost, pages) = (store.list(usize::MAX, name), store.names.len().div_ceil(store.page_keys));
        eprintln!("{name}: {cost:?} for {pages} pages");
        assert!(2 * cost.requests <= 3 * pages && cost.in_a_row <= in_a_row_max, "{name}: {cost:?} for {pages} pages");
    }
}

#[test]
fn a_caller_that_stops_early_wastes_at_most_half_of_what_it_read() {
    let store = Store { page_keys: 100, ..Store::new(NAMINGS[0].2, 10_000, true, Quirk::None, 1) };
    for pages in 1..60 {
        let cost = store.list(pages * store.page_keys, "counter");
        let requests_max = if pages <= SEQUENTIAL_PAGES { pages } else { (pages + 1) * 3 / 2 };
        assert!(cost.requests <= requests_max, "{cost:?} for {pages} pages");
    }
}
