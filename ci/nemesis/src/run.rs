//! Performs one run: starts the cluster, runs the workload under faults, reads all files back, and checks the
//! histories.
#![allow(clippy::print_stdout)]

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};

use crate::checker::{self, Kind, Violation};
use crate::cluster::{Cluster, Host, wait_until};
use crate::faults::{self, Fault, Faults, RECOVERY_TIMEOUT};
use crate::history::History;
use crate::interface::Interface;
use crate::random::Random;
use crate::record::Record;
use crate::workload::{self, Directory, Workload};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// The time from the start of an `UploadsHeldUp` fault until TCP has certainly retransmitted the requests that it
/// dropped.
const RETRANSMISSION_TIME: Duration = Duration::from_secs(90);
/// The maximum number of violations of each kind that are printed. All are saved in the folder of the run.
const PRINTED_MAX: u64 = 5;
/// If the workload uses FUSE mounts, then in the first `1 / CALM_DIVISOR` of a run, faults hit only FUSE servers, and
/// not the cluster.
const CALM_DIVISOR: u32 = 3;

/// The parameters of a run. The run lasts until `seconds`, `faults` and `operations` have all been reached.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// The citius binary to test
    #[arg(long, env = "CITIUS_BIN", value_name = "FILE")]
    citius: PathBuf,
    /// The binary of SeaweedFS, as ci/servers/install unpacks it
    #[arg(long, value_name = "FILE")]
    weed: PathBuf,
    /// The interfaces that the workload uses, with commas between them
    #[arg(long, value_delimiter = ',', default_value = "clients,mounts,endpoints", value_name = "LIST")]
    through: Vec<Interface>,
    /// Inject faults only into FUSE servers, and treat every error that a program sees as a violation
    #[arg(long)]
    calm: bool,
    /// The seed of all choices [default: from the clock]
    #[arg(long)]
    seed: Option<u64>,
    /// Inject faults for at least this many seconds
    #[arg(long, default_value_t = 210)]
    seconds: u64,
    /// Inject at least this many faults
    #[arg(long, default_value_t = 10)]
    faults: usize,
    /// Go on until at least this many operations are acknowledged
    #[arg(long, default_value_t = 1000)]
    operations: u64,
    /// The folder for the logs and histories of a failed run; they go into a subfolder named after the seed
    #[arg(long, default_value = "target/nemesis", value_name = "DIR")]
    out: PathBuf,
}

/// Performs one run, and prints its progress and violations. The process must be in its own Linux namespaces.
///
/// # Errors
/// If the harness itself fails. Violations are not errors; they are counted in the returned record.
pub fn run(options: &Options) -> Result<Record> {
    let has_mounts = options.through.contains(&Interface::Mounts);
    ensure!(has_mounts || !options.calm, "--calm needs `mounts` in --through");
    let now = SystemTime::now();
    let seed = options.seed.unwrap_or(now.duration_since(SystemTime::UNIX_EPOCH)?.as_secs());
    let mut record = Record { seed, ..Record::default() };
    let folder = std::path::absolute(options.out.join(seed.to_string()))?;
    if folder.exists() {
        fs::remove_dir_all(&folder)?;
    }
    fs::create_dir_all(&folder)?;
    println!(
        "seed {seed}; times count from {}; logs are in {}",
        humantime::format_rfc3339_millis(now),
        folder.display()
    );
    let find = |path: &Path| path.canonicalize().with_context(|| format!("cannot find {}", path.display()));
    let mut random = Random::new(seed);
    let cluster = Cluster::start(&find(&options.citius)?, &find(&options.weed)?, &folder, &mut random)?;

    let faults = Faults::new(&options.through);
    let workload = Workload::connect(&cluster, &options.through, &faults.cues, random.fork())?;
    let disturbed = disturb(options, &cluster, &workload, &faults, &mut random);
    let directories = workload.directories.into_inner();
    let mut ended = faults.ended.into_inner();
    let mut violations = faults.violations.into_inner();
    ended.sort_by_key(|fault| fault.began);
    fs::write(folder.join("faults.txt"), ended.iter().map(describe).collect::<String>())?;
    let audited =
        disturbed.and_then(|()| settle(&cluster, &ended)).and_then(|()| workload::audit(&cluster, &directories));
    let histories: Vec<History> = directories.iter().map(Directory::history).collect();
    fs::write(folder.join("histories.txt"), histories.iter().map(History::to_string).collect::<String>())?;
    violations.extend(crashes(&cluster)?);
    audited.with_context(|| format!("the run with seed {seed} ended early, after these violations: {violations:?}"))?;

    println!("{} pages of the scratch directory were compared", workload.scratch.loads.load(Ordering::Relaxed));
    violations.extend(workload.scratch.audit(&cluster));
    for (summary, found) in
        [workload.pipelines.audit(&cluster)?, workload.fallback.audit(), workload.freshness.audit()?]
    {
        println!("{summary}");
        violations.extend(found);
    }
    let first_of_cluster = ended.iter().find(|fault| !fault.kind.is_of_mount());
    let calm_until_us = first_of_cluster.map_or(u64::MAX, |fault| fault.began.as_micros() as u64);
    violations.extend(histories.iter().filter_map(|history| {
        let Violation { kind, evidence } = checker::check(history, calm_until_us).err()?;
        Some(Violation { kind, evidence: format!("{}: {}\n{history}", history.directory, evidence.trim_start()) })
    }));
    record.count(&histories, &ended);
    report(&violations, &mut record, &folder)?;
    Ok(record)
}

/// Runs the workload under faults, until the run is long enough.
fn disturb(
    options: &Options,
    cluster: &Cluster,
    workload: &Workload<'_>,
    faults: &Faults,
    random: &mut Random,
) -> Result<()> {
    let are_faults_over = AtomicBool::new(false);
    let is_work_over = AtomicBool::new(false);
    let mut for_workload = random.fork();
    let mut for_faults = random.fork();
    let began = cluster.now();
    let progress = || (faults.ended.lock().len(), workload.acknowledged.load(Ordering::Relaxed));
    let has_reached = |divisor: u32| {
        let (faults, operations) = progress();
        cluster.now() - began >= Duration::from_secs(options.seconds) / divisor
            && faults >= options.faults / divisor as usize
            && operations >= options.operations / u64::from(divisor)
    };
    let is_stuck = || cluster.now() > workload.last_served() + RECOVERY_TIMEOUT;
    thread::scope(|scope| {
        let clients = scope.spawn(|| workload.run(&mut for_workload, &is_work_over));
        let injector = scope.spawn(|| faults.run(cluster, &mut for_faults, &are_faults_over));
        while wait_until(PROGRESS_INTERVAL, || {
            if !options.calm && has_reached(CALM_DIVISOR) {
                faults.end_calm();
            }
            has_reached(1) || is_stuck() || injector.is_finished() || clients.is_finished()
        })
        .is_err()
        {
            let (faults, operations) = progress();
            println!("{:5} s: {faults} faults, {operations} acknowledged operations", cluster.now().as_secs());
        }
        are_faults_over.store(true, Ordering::Relaxed);
        let injected = injector.join();
        let was_stuck = is_stuck();
        let healed = cluster.now();
        if wait_until(RECOVERY_TIMEOUT, || workload.last_served() > healed).is_err() || was_stuck {
            let evidence = format!(
                "an under-store or an interface persisted no file for {RECOVERY_TIMEOUT:?}, around {healed:.0?}"
            );
            faults.violations.lock().push(Violation { kind: Kind::NoRecovery, evidence });
        }
        is_work_over.store(true, Ordering::Relaxed);
        ensure!(clients.join().is_ok(), "a client panicked");
        injected.ok().context("a fault panicked")?
    })
}

/// Waits until the requests that faults have delayed have reached the store, and the background uploads have finished
/// or are stuck.
fn settle(cluster: &Cluster, faults: &[Fault]) -> Result<()> {
    println!("{:5} s: all faults have ended; waiting for the backlog", cluster.now().as_secs());
    if let Some(last) = faults.iter().rfind(|fault| fault.kind == faults::Kind::UploadsHeldUp) {
        thread::sleep((last.began + RETRANSMISSION_TIME).saturating_sub(cluster.now()));
    }
    workload::await_backlog(cluster)?;
    println!("{:5} s: reading all files", cluster.now().as_secs());
    Ok(())
}

/// Returns a violation for each process that has exited on its own, and for panics found in the logs.
fn crashes(cluster: &Cluster) -> Result<Vec<Violation>> {
    let mut evidence = Vec::new();
    for server in cluster.servers() {
        evidence.extend(server.exit_status().map(|status| format!("{} ended by itself with {status}", server.host)));
        evidence.extend(panics(server.host, &server.log)?);
    }
    for fuse in cluster.fuses() {
        evidence.extend(fuse.take_crash());
        evidence.extend(panics(fuse.host, &fuse.log)?);
    }
    Ok(evidence.into_iter().map(|evidence| Violation { kind: Kind::Crash, evidence }).collect())
}

fn panics(host: Host, log: &Path) -> Result<Vec<String>> {
    let log = fs::read(log)?;
    let log = String::from_utf8_lossy(&log);
    Ok(log.lines().filter(|line| line.contains("panicked at")).map(|line| format!("{host}: {line}")).collect())
}

/// Counts and prints the violations. Removes the folder of a run that has none.
fn report(violations: &[Violation], record: &mut Record, folder: &Path) -> Result<()> {
    if violations.is_empty() {
        return Ok(fs::remove_dir_all(folder)?);
    }
    let mut text = String::new();
    for Violation { kind, evidence } in violations {
        let count = record.violations.entry(*kind).or_default();
        *count += 1;
        if *count <= PRINTED_MAX {
            println!("{kind:?}: {}", evidence.lines().next().unwrap_or_default());
        }
        text += &format!("{kind:?}: {evidence}\n");
    }
    let file = folder.join("violations.txt");
    println!("seed {}: {} violations; their histories are in {}", record.seed, violations.len(), file.display());
    Ok(fs::write(file, text)?)
}

fn describe(fault: &Fault) -> String {
    let [began, ended, rejoined] = [fault.began, fault.ended, fault.rejoined].map(|time| time.as_secs_f64());
    format!("{began:9.3} {ended:9.3} {rejoined:9.3} {}: {}\n", fault.kind.label(), fault.detail)
}
