use super::super::Planner;
use super::super::credit::ALLOWANCE_BYTES;
use super::*;

const BYTES: u64 = 4 << 15;

/// The processes of a job, which take turns at reading files below `/top`, and the workers that they share.
struct Job {
    names: Vec<String>,
    planners: Vec<Planner>,
    memory_bytes: u64,
    /// The reads that begin at the same time.
    threads: usize,
    opens_whole: bool,
    cached: BTreeSet<String>,
    read: BTreeSet<String>,
    requested_files: usize,
    now: Instant,
}

impl Job {
    fn new(names: impl IntoIterator<Item = String>, processes: usize) -> Self {
        let planners = (0..processes).map(|_| Planner::default()).collect();
        let (names, (cached, read)) = (names.into_iter().collect(), Default::default());
        Self {
            names,
            planners,
            memory_bytes: 1 << 40,
            threads: 1,
            opens_whole: false,
            cached,
            read,
            requested_files: 0,
            now: Instant::now(),
        }
    }

    fn flat(count: usize) -> Self {
        Self::new((0..count).map(|number| format!("{number:06}")), 1)
    }

    fn tree(count: usize, directories: usize, processes: usize) -> Self {
        Self::new((0..count).map(|at| format!("{:04}/{at:05}", at * directories / count)), processes)
    }

    /// Returns the waits.
    fn read(&mut self, numbers: impl IntoIterator<Item = usize>) -> usize {
        let mut waits = 0;
        for (turn, number) in numbers.into_iter().enumerate() {
            let (planner, name) = (&self.planners[turn % self.planners.len()], &self.names[number]);
            let (has_waited, time) = (self.cached.insert(name.clone()), self.now..self.now + Duration::from_millis(1));
            self.now = if (turn + 1) % self.threads == 0 { time.end } else { time.start };
            self.read.insert(name.clone());
            waits += usize::from(has_waited);
            let mut stream = Stream::default();
            assert!(!self.opens_whole || planner.try_open_whole(&mut stream, BYTES), "an open lacks credit");
            let read = FileRead {
                path: &format!("/top/{name}"),
                file_bytes: BYTES,
                read_bytes: BYTES,
                has_waited,
                may_prefetch: true,
                time,
            };
            for task in planner.plan_files(&mut stream, read) {
                let below = |top: &str| format!("{top}/")["/top/".len()..].to_owned();
                match task {
                    FileTask::List(listing) => {
                        let prefix = below(&listing.top);
                        let names = self.names.iter().filter_map(|name| name.strip_prefix(&prefix));
                        let names = names.filter(|name| **name > *listing.after).take(listing.limit);
                        let files = Vec::from_iter(names.map(|name| (name.to_owned(), BYTES)));
                        let listed =
                            Listed { is_complete: files.len() < listing.limit, files, memory_bytes: self.memory_bytes };
                        planner.record_listing(&listing, listed, self.now);
                    }
                    FileTask::Load(top, names, _) => {
                        self.requested_files += names.len();
                        self.cached.extend(names.iter().map(|name| below(&top) + name));
                        names.iter().for_each(|_| planner.record_load(&top, false));
                    }
                }
            }
        }
        waits
    }

    fn unread(&self) -> Vec<&String> {
        self.cached.difference(&self.read).collect()
    }
}

fn shuffled(count: usize) -> Vec<usize> {
    let mut numbers = Vec::from_iter(0..count);
    numbers.sort_by_cached_key(|number| citius_wire::stable_hash("", &number.to_le_bytes()));
    numbers
}

#[test]
fn files_are_fetched_ahead_forward_backward_with_a_stride_and_for_several_cursors() {
    let orders: [Vec<usize>; 4] = [
        (0..3000).collect(),
        (0..3000).rev().collect(),
        (0..3000).step_by(7).collect(),
        (0..1000).flat_map(|at| [at, at + 1000, at + 2000]).collect(),
    ];
    for order in orders {
        let mut job = Job::flat(3000);
        let waits = job.read(order.clone());
        assert!(waits <= 20 && job.unread().len() <= 20, "{:?}: {waits} waits, {:?}", &order[..3], job.unread());
    }
}

#[test]
fn a_short_run_fetches_at_most_as_many_other_files_and_a_sample_none() {
    let mut job = Job::flat(100_000);
    assert!(job.read(500..520) <= 6 && (1..=20).contains(&job.unread().len()));
    let mut job = Job::flat(100_000);
    assert_eq!((job.read(shuffled(100_000).into_iter().take(300)), job.requested_files), (300, 0));
}

#[test]
fn a_shuffled_tree_stays_within_its_credit_however_many_directories_it_has() {
    for directories in [1, 10, 500, 3000] {
        let (mut job, mut waits) = (Job::tree(3000, directories, 1), 0);
        for part in shuffled(3000).chunks(100) {
            waits += job.read(part.iter().copied());
            assert!(job.cached.len() as u64 <= 3 * job.read.len() as u64 + ALLOWANCE_BYTES / BYTES);
        }
        assert!(waits <= 750, "{waits} waits in {directories} directories");
    }
}

#[test]
fn a_tree_leaves_the_opens_of_a_posix_mount_their_credit() {
    let mut job = Job { opens_whole: true, ..Job::tree(3000, 10, 1) };
    assert!(job.read(shuffled(3000)) <= 750);
}

#[test]
fn opens_stop_reading_whole_files_until_one_is_used() {
    let (planner, now) = (Planner::default(), Instant::now());
    let mut streams = Vec::from_iter((0..100).map(|_| Stream::default()));
    let whole = streams.iter_mut().map(|stream| planner.try_open_whole(stream, 1 << 20));
    assert_eq!(whole.filter(|is_whole| *is_whole).count(), 8);
    assert!(planner.try_open_whole(&mut Stream::default(), 32 << 10), "one grain is no guess");
    let read = FileRead {
        path: "/f",
        file_bytes: 1 << 20,
        read_bytes: 1 << 20,
        has_waited: true,
        may_prefetch: false,
        time: now..now,
    };
    planner.plan_files(&mut streams[0], read);
    assert_eq!((0..100).filter(|_| planner.try_open_whole(&mut Stream::default(), 1 << 20)).count(), 3);
}

#[test]
fn the_processes_of_a_job_request_different_files() {
    let mut job = Job::tree(8000, 80, 8);
    let waits = job.read(shuffled(8000));
    assert!(waits <= 2000 && job.requested_files <= 8400, "{waits} waits, {} requested", job.requested_files);
}

#[test]
fn one_client_for_many_readers_begins_no_sooner_than_each_of_them_would() {
    let mut job = Job { threads: 8, ..Job::tree(20_000, 200, 1) };
    let order = shuffled(20_000);
    job.read(order[..500].iter().copied());
    let early_files = job.requested_files;
    job.read(order[500..1000].iter().copied());
    assert!(early_files <= 50 && job.requested_files >= 1000, "{early_files}, then {}", job.requested_files);
}

#[test]
fn a_walk_of_small_directories_goes_on_into_the_next_ones() {
    assert!(Job::tree(2000, 500, 1).read(0..2000) <= 500);
}

#[test]
fn a_walk_of_large_directories_does_not_begin_anew_in_each() {
    let mut job = Job::tree(30_000, 300, 1);
    assert_eq!([0..100, 100..200].map(|directory| job.read(directory)), [6, 2]);
    assert!(job.unread().is_empty());
}

#[test]
fn a_table_that_nobody_reads_is_not_fetched_in_whatever_order_the_others_are() {
    let small = (0..20).map(|table| format!("a/dimension-{table:02}/data/0"));
    let orders = (0..40).map(|file| format!("a/orders/data/{file:02}"));
    let payroll = (0..100).map(|day| format!("a/payroll/day={day:02}/0"));
    let names = small.chain(orders).chain(payroll).chain(["b/0".to_owned()]);
    for order in [(0..60).collect(), (12..60).collect(), (0..60).rev().collect(), shuffled(60)] {
        let mut job = Job::new(names.clone(), 1);
        job.read([160].into_iter().chain(order));
        assert!(job.requested_files > 0 && !job.unread().iter().any(|name| name.contains("payroll")));
    }
}

#[test]
fn a_shuffled_directory_that_does_not_fit_is_left_to_the_eviction_policy() {
    let mut job = Job { memory_bytes: 2500 * BYTES, ..Job::flat(5000) };
    assert!(job.read(shuffled(5000)) >= 4700);
}

#[test]
fn a_second_pass_is_fetched_ahead_only_if_the_files_were_evicted() {
    let mut job = Job::flat(300);
    let (waits, requested_files) = (job.read(0..300), job.requested_files);
    assert_eq!((job.read(0..300), job.requested_files), (0, requested_files));
    job.cached.clear();
    assert!(job.read(0..300) <= 2 * waits + 1);
}

#[test]
fn a_client_has_one_allowance_for_its_files_and_its_trees() {
    let mut job = Job::flat(3000);
    let at = Conditions {
        file_bytes: 1 << 30,
        block_bytes: 64 << 20,
        blocks_ahead: 3,
        memory_bytes: 1 << 40,
        is_behind_kernel: false,
        may_prefetch: true,
        has_waited: true,
    };
    let mut fetched_bytes = 0;
    for mut stream in (0..20).map(|_| Stream::default()) {
        let plan = |mib: u64| {
            job.planners[0].plan(&mut stream, &(mib << 20..(mib + 1) << 20), Outlook::Unknown, &at, || job.now)
        };
        fetched_bytes += (0..8).map(plan).map(|plan| plan.advance.end).max().unwrap();
    }
    job.read(shuffled(3000).into_iter().take(100));
    let left_bytes = 3 * (20 * (8 << 20) + 100 * BYTES) + ALLOWANCE_BYTES - fetched_bytes;
    assert!(job.requested_files > 0 && job.cached.len() as u64 * BYTES <= left_bytes && left_bytes < 400 * BYTES);
}
