//! Tests of the cache of metadata, without a master.
#![allow(clippy::unwrap_used)]
use super::*;
use citius_wire::{Epoch, FileKey, MountId, Place, ReadType};

const GRANT: LeaseGrant =
    LeaseGrant { session: SessionId(1), valid_ms: 30_000, listed_names: 0, may_hide_links: false, age_ms: None };

fn usual(now: Instant) -> Need {
    Need::usual(citius_wire::Freshness::of(&Default::default()), now)
}

struct Rig {
    cache: MetadataCache,
    now: Instant,
}

impl Rig {
    /// Creates a cache with a live session and entries for `/a/x` and `/b/x`.
    fn new() -> Self {
        let mut rig = Self { cache: MetadataCache::new(8), now: Instant::now() };
        ["/a/x", "/b/x"].iter().for_each(|path| rig.fetch(path, GRANT));
        assert!(!rig.cache.start_polling(), "a client that reads each name once delays no writer");
        assert!(!rig.hits("/a/x") && !rig.hits("/b/x") && rig.cache.start_polling() && !rig.cache.start_polling());
        rig.poll(&[]);
        rig
    }

    fn look_up(&mut self, path: &str) -> Lookup {
        self.cache.look_up(Query::Stat, &NamespacePath::parse(path).unwrap(), usual(self.now))
    }

    fn hits(&mut self, path: &str) -> bool {
        matches!(self.look_up(path), Lookup::Hit(..))
    }

    fn ticket(&mut self, path: &str) -> Ticket {
        let Lookup::Miss(ticket) = self.look_up(path) else { panic!("{path} is no miss") };
        ticket
    }

    fn record(&mut self, path: &str, ticket: Ticket, grant: Option<LeaseGrant>) {
        let leased = grant.map(|grant| (grant, Answer::Missing(Error::new(Status::NotFound, path))));
        self.cache.record(Query::Stat, &NamespacePath::parse(path).unwrap(), ticket, leased);
    }

    fn fetch(&mut self, path: &str, grant: LeaseGrant) {
        let ticket = self.ticket(path);
        self.record(path, ticket, Some(grant));
    }

    fn poll(&mut self, recalled: &[&str]) {
        let (poll, _) = self.cache.next_poll(self.now).unwrap();
        let directories = Some(recalled.iter().map(ToString::to_string).collect());
        let recalls = Recalls { count: poll.acknowledged + recalled.len() as u64, directories };
        self.cache.on_recalls(poll, self.now..self.now, Some(recalls));
    }
}

fn opened(path: &NamespacePath) -> Opened {
    let info = FileInfo {
        path: path.to_string(),
        kind: EntryKind::File,
        length: 1,
        modified_ms: 0,
        version: FileKey([1; 16]),
        persistence: Persistence::Persisted,
        block_bytes: 1 << 20,
        mount: MountId(1),
        is_mount: false,
        attributes: None,
        has_acl: false,
        etag: None,
        own: Default::default(),
    };
    Opened {
        info,
        place: Place(0),
        epoch: Epoch(1),
        capability: Vec::new().into(),
        expires_ms: u64::MAX,
        read_type: ReadType::Cache,
        properties: Properties::default(),
        may_prefetch: false,
        is_read_only: false,
        may_be_outdated: false,
        is_in_bucket: false,
        hold: None,
    }
}

fn parse(path: &str) -> NamespacePath {
    NamespacePath::parse(path).unwrap()
}

impl Rig {
    /// Caches a listing of the files 0 to 999.
    fn list(&mut self, directory: &NamespacePath, unnameable: u64) {
        let ticket = Ticket { generation: self.cache.generation, asked_at: self.now };
        let entries = (0..1000).map(|number| FileInfo { path: number.to_string(), ..opened(directory).info }).collect();
        let listing = Answer::Listing(Arc::new(ListPage { entries, unnameable }));
        self.cache.record(Query::List, directory, ticket, Some((GRANT, listing)));
    }

    /// Opens files as a client does, with a master that has all listings. Returns its calls, and the names that it
    /// has sent ahead.
    fn read(size_max: usize, files: impl Iterator<Item = usize>) -> (usize, usize) {
        let mut rig = Self::new();
        (rig.cache.size_max, rig.cache.credit) = (size_max, 2 * size_max);
        let (mut calls, mut names) = (0, 0);
        for path in files.map(|number| parse(&format!("/{}/{}", number / 1000, number % 1000))) {
            let Lookup::Miss(ticket) = rig.cache.look_up(Query::Open, &path, usual(rig.now)) else { continue };
            match rig.cache.plan_ahead(Query::Open, &path, usual(rig.now)) {
                Ahead::Listing => {
                    rig.list(&path.parent().unwrap(), 0);
                    (calls, names) = (calls + 2, names + 1000);
                }
                Ahead::Opens(paths) => {
                    names += paths.len();
                    paths.iter().for_each(|path| rig.cache.record_ahead(path, ticket, opened(path)));
                }
            }
            calls += 1;
            let grant = LeaseGrant { listed_names: 1000, ..GRANT };
            rig.cache.record(Query::Open, &path, ticket, Some((grant, Answer::Opened(opened(&path).into()))));
        }
        (calls, names)
    }
}

#[test]
fn an_epoch_takes_few_calls_and_what_does_not_fit_wastes_little() {
    let shuffled = |count: usize| (0..count).map(move |at| at * 61_803 % count);
    assert!(Rig::read(128 << 10, shuffled(100_000)).0 <= 1500);
    assert_eq!(Rig::read(128 << 10, shuffled(100_000).take(10)), (10, 0));
    let (calls, names) = Rig::read(4000, shuffled(100_000));
    assert!(names <= 8000 + (CREDIT_PER_CALL + CREDIT_PER_USE) * calls, "{names} in {calls} calls");
}

#[test]
fn a_listing_answers_only_what_it_proves() {
    let mut rig = Rig::new();
    rig.cache.size_max = 10_000;
    rig.list(&parse("/c"), 0);
    assert!(!rig.hits("/c/7"), "the user may lack the right to search it");
    rig.fetch("/c/x", GRANT);
    assert!(rig.hits("/c/7") && rig.hits("/c/missing") && !rig.hits("/c/.citius-upload-1") && !rig.hits("/c/a\nb"));
    rig.cache.forget(&parse("/c/7"));
    assert!(!rig.hits("/c/7") && rig.hits("/c/8"));
    rig.cache.doubt_listed_files(&parse("/c"));
    assert!(!rig.hits("/c/8") && rig.hits("/c/missing"), "no program has asked for the listing");
    assert!(matches!(rig.cache.look_up(Query::List, &parse("/c"), usual(rig.now)), Lookup::Miss(_)));
    rig.list(&parse("/c"), 1);
    assert!(rig.hits("/c/7") && !rig.hits("/c/missing"), "the listing has left a name out");
    rig.fetch("/c/x", LeaseGrant { may_hide_links: true, ..GRANT });
    assert!(!rig.hits("/c/7"), "so short a file may be a link");
}

#[test]
fn a_file_that_was_opened_ahead_ends_with_the_lease_of_its_listing() {
    for is_recalled in [false, true] {
        let mut rig = Rig::new();
        rig.cache.size_max = 10_000;
        rig.list(&parse("/a"), 0);
        let path = parse("/a/7");
        let Lookup::Miss(ticket) = rig.cache.look_up(Query::Open, &path, usual(rig.now)) else {
            panic!("it is only listed")
        };
        rig.now += Duration::from_secs(29);
        rig.cache.record_ahead(&path, Ticket { asked_at: rig.now, ..ticket }, opened(&path));
        rig.cache.was_useful = true;
        rig.poll(&[]);
        assert!(matches!(rig.cache.look_up(Query::Open, &path, usual(rig.now)), Lookup::Hit(Answer::Opened(_), _)));
        rig.now += Duration::from_secs((!is_recalled).into());
        rig.cache.was_useful = true;
        rig.poll(if is_recalled { &["/a"] } else { &[] });
        assert!(matches!(rig.cache.look_up(Query::Open, &path, usual(rig.now)), Lookup::Miss(_)));
    }
}

#[test]
fn an_idle_client_stops_polling_and_keeps_what_was_not_recalled() {
    let mut rig = Rig::new();
    rig.now += SESSION_TERM;
    assert!(!rig.cache.next_poll(rig.now).unwrap().0.is_renewal, "it listens while the master may wait for it");
    rig.now += SESSION_TERM;
    assert_eq!(rig.cache.next_poll(rig.now), None);
    assert!(!rig.hits("/b/x") && !rig.cache.start_polling(), "rare lookups are cheaper without a session");
    assert!(!rig.hits("/b/x") && rig.cache.start_polling());
    rig.poll(&["/a"]);
    assert!(!rig.hits("/a/x") && rig.hits("/b/x"));
}

#[test]
fn a_late_reply_renews_from_the_time_of_its_request() {
    let mut rig = Rig::new();
    assert!(rig.hits("/a/x"));
    let sent = rig.now;
    let (poll, _) = rig.cache.next_poll(rig.now).unwrap();
    rig.now += SESSION_TERM;
    rig.cache.on_recalls(poll, sent..rig.now, Some(Recalls { count: 0, directories: Some(Vec::new()) }));
    assert!(!rig.hits("/a/x"));
}

#[test]
fn an_answer_that_its_recall_has_overtaken_is_not_cached() {
    let mut rig = Rig::new();
    let ticket = rig.ticket("/c/x");
    rig.poll(&["/c"]);
    rig.record("/c/x", ticket, Some(GRANT));
    assert!(!rig.hits("/c/x"));
}

#[test]
fn another_session_ends_all_leases() {
    let mut rig = Rig::new();
    rig.fetch("/c/x", LeaseGrant { session: SessionId(2), ..GRANT });
    assert!(!rig.hits("/c/x"), "the new session is not live yet");
    rig.poll(&[]);
    assert!(rig.hits("/c/x") && !rig.hits("/a/x"));
}

#[test]
fn answers_and_refusals_expire() {
    let mut rig = Rig::new();
    let ticket = rig.ticket("/c/x");
    rig.record("/c/x", ticket, None);
    rig.fetch("/a/y", LeaseGrant { valid_ms: 1000, ..GRANT });
    assert!(rig.hits("/a/y") && matches!(rig.look_up("/c/y"), Lookup::Uncacheable));
    rig.now += REFUSAL_INTERVAL;
    rig.poll(&[]);
    assert!(rig.hits("/a/x") && !rig.hits("/a/y") && matches!(rig.look_up("/c/y"), Lookup::Miss(_)));
}

#[test]
fn a_grant_that_only_tells_an_age_leaves_the_session_and_caches_nothing() {
    let (mut rig, path) = (Rig::new(), parse("/c"));
    let grant = LeaseGrant { session: SessionId(0), valid_ms: 0, age_ms: Some(600), ..GRANT };
    rig.fetch("/c/x", grant);
    let ticket = rig.ticket("/c/x");
    assert!(rig.cache.watch_directory(&path, ticket, grant).is_none() && rig.hits("/a/x"));
    assert_eq!(rig.cache.take_unused_lease(&path, usual(rig.now)).map(|(_, grant)| grant), Some(grant));
    let age_after = |ms| Term::new(grant, ticket).age(rig.now + Duration::from_millis(ms));
    let ages =
        [0, 450, 5_000].map(age_after).map(|age| (age.spent().as_millis(), age.of_scan().map(|age| age.as_millis())));
    assert_eq!(ages, [(600, None), (1_050, None), (0, Some(5_600))]);
}

#[test]
fn the_size_is_bounded() {
    let mut rig = Rig::new();
    for number in 0..50 {
        rig.fetch(&format!("/{}/{number}", number / 3), GRANT);
        let size: usize = rig.cache.directories.values().map(|directory| 1 + directory.names.len()).sum();
        assert!(size == rig.cache.size && size <= 8, "{size}");
    }
}

#[test]
fn an_answer_of_an_automatic_mount_serves_only_the_calls_for_which_it_is_fresh_enough() {
    let mut rig = Rig::new();
    rig.fetch("/a/y", LeaseGrant { age_ms: Some(1_500), ..GRANT });
    let scan = Need::of_background(rig.now);
    let needs = [usual(rig.now), scan, Need { trusts_missing: false, ..scan }];
    let mut hits =
        |path| needs.map(|need| matches!(rig.cache.look_up(Query::Stat, &parse(path), need), Lookup::Hit(..)));
    assert_eq!(hits("/a/y"), [false, true, false]);
    assert_eq!(hits("/a/x"), [true; 3], "a sync interval that a user has set decides alone");
}
