//! Tests the promises of lineage about whole tables, needed inputs and room, when workers die.

use super::{Cluster, STORE};
use crate::support::{poll, put};
use citius_client::{CreateOptions, LineageSpec, LineageState, Persistence, Status, WriteType};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

const PARTS: u32 = 8;

impl Cluster {
    /// Each part of the table is its number, after the first part of the input, or after the file `0`.
    fn table(&self, input: &str, output: &str, marker_type: &str) -> LineageSpec {
        let first = if input == "0" { "{input}" } else { "{input}/part-1" };
        let script = format!(
            "mkdir o; $CITIUS cat {first} >first; for i in $(seq {PARTS}); do (cat first; echo $i) >o/part-$i; done
             $CITIUS -q cp -r --write-type must-cache ./o {{output}}
             $CITIUS -q cp --write-type {marker_type} file:/dev/stdin {{output}}/_SUCCESS </dev/null"
        );
        self.script(input, output, &script)
    }

    /// Kills the worker, and waits until the master knows of lost files in the directory.
    fn lose_part_of(&mut self, directory: &str, worker: usize) {
        self.workers[worker].kill();
        poll("a file is lost", || {
            let mut entries = self.client.list(directory).unwrap().flatten();
            entries.find(|entry| entry.persistence == Persistence::Lost).map(drop).ok_or_else(String::new)
        });
    }
}

/// Whether the store has the marker of the table of a pipeline's step, from 0. Panics if it lacks a part then.
fn is_marked(table: &Path, step: usize) -> bool {
    let has_marker = table.join("_SUCCESS").exists();
    for part in (1..=PARTS).take_while(|_| has_marker) {
        let stored = std::fs::read_to_string(table.join(format!("part-{part}"))).ok();
        assert_eq!(stored, Some(format!("source\n{}{part}\n", "1\n".repeat(step))), "{}", table.display());
    }
    has_marker
}

fn wait_for_marker(table: &Path, step: usize) {
    poll("the table is in the store", || if is_marked(table, step) { Ok(()) } else { Err(format!("{table:?}")) });
}

/// Regression: a checkpoint left out the files that were lost before it began, and stored `_SUCCESS` without them.
#[test]
fn checkpoint_recomputes_lost_parts_and_stores_the_marker_last() {
    let mut cluster = Cluster::start(1);
    cluster.create(&cluster.table("0", "table", "must-cache"));
    cluster.lose_memory();
    // The empty marker has survived. Nobody reads the parts.
    cluster.client.start_persist("/data/table/_SUCCESS").unwrap();
    wait_for_marker(&cluster.local("data/table"), 0);
}

#[test]
fn marker_that_is_written_through_takes_its_table_along() {
    let cluster = Cluster::start(1);
    cluster.create(&cluster.table("0", "table", "cache-through"));
    assert!(is_marked(&cluster.local("data/table"), 0));
}

/// Regression: deleting `1` succeeded at once, and `2` was then lost for good.
#[test]
fn input_stays_until_the_lost_output_that_needs_it_is_persisted() {
    let mut cluster = Cluster::start(1);
    for (input, output) in [("0", "1"), ("1", "2")] {
        cluster.create(&cluster.step(input, output));
    }
    cluster.lose_memory();
    cluster.hold();
    let refusal = cluster.master.fails(5, &["--timeout", "2s", "rm", "/data/1"]);
    assert!(refusal.contains("lineage record 2 needs /data/1"), "{refusal}");
    cluster.release();
    cluster.client.delete("/data/1", false).unwrap();
    assert_eq!(std::fs::read(cluster.local("data/2")).unwrap(), b"source\n1\n2\n");
}

#[test]
fn input_is_protected_under_its_other_names() {
    let cluster = Cluster::start(1);
    put(cluster.local("data/real/in"), b"in\n");
    std::os::unix::fs::symlink("real", cluster.local("data/link")).unwrap();
    assert_eq!(cluster.create(&cluster.step("link/in", "a")), LineageState::Persisted);
    assert_eq!(cluster.create(&cluster.step("real/in", "b")), LineageState::MemoryOnly);
    cluster.master.run(&["mount", "add", "/alias", cluster.local("data/real").to_str().unwrap()]);
    cluster.client.delete("/alias/in", false).unwrap();
    assert!(cluster.local("data/b").exists());

    put(cluster.local("data/real/in"), b"in\n");
    assert_eq!(cluster.create(&cluster.step("real/in", "d")), LineageState::MemoryOnly);
    cluster.client.delete("/data/link/in", false).unwrap();
    assert!(cluster.local("data/d").exists());

    put(cluster.local("data/real/other"), b"other\n");
    std::fs::create_dir_all(cluster.local("data/set/deep")).unwrap();
    std::os::unix::fs::symlink("../../real/other", cluster.local("data/set/deep/link")).unwrap();
    let of_link = cluster.script("set", "e", &format!("$CITIUS cat {{input}}/deep/link | {STORE}"));
    assert_eq!(cluster.create(&of_link), LineageState::Persisted);
    cluster.master.run(&["rm", "/data/link"]);
    assert!(cluster.local("data/real/other").exists());

    // A move between mounts is a job, which deletes its source in a way of its own.
    cluster.create(&cluster.step("0", "c"));
    cluster.master.run(&["mkdir", "/moved"]);
    cluster.master.run(&["mv", "/data/0", "/moved"]);
    assert!(cluster.local("data/c").exists());
}

#[test]
fn change_through_a_link_during_the_first_run_persists_the_outputs() {
    let cluster = Cluster::start(1);
    put(cluster.local("data/real/in"), b"in\n");
    std::os::unix::fs::symlink("real", cluster.local("data/link")).unwrap();
    let script = format!("$CITIUS cat {{input}} | {STORE}; $CITIUS rm /data/link/in");
    assert_eq!(cluster.create(&cluster.script("real/in", "a", &script)), LineageState::Persisted);
}

#[test]
fn write_that_began_before_the_record_waits_at_its_close() {
    let cluster = Cluster::start(1);
    for (output, write_type) in [("a", WriteType::CacheThrough), ("b", WriteType::AsyncThrough)] {
        let options = CreateOptions { overwrite: true, write_type, ..CreateOptions::default() };
        let mut writer = cluster.client.create("/data/0", options).unwrap();
        writer.append(b"source\n").unwrap();
        cluster.create(&cluster.step("0", output));
        writer.close().unwrap();
        assert!(cluster.local("data").join(output).exists());
    }
}

/// Regression: the rerun wrote all files beside the survivors, which could not be evicted.
#[test]
fn rerun_fits_where_its_outputs_fit() {
    let mut cluster = Cluster::start(0);
    (0..2).for_each(|_| cluster.add_worker_with("local", "128MiB"));
    let script = "mkdir o; for i in $(seq 28); do echo $i >o/$i; done; truncate -s 4M o/*
        $CITIUS -q cp -r --jobs 1 --write-type must-cache ./o {output}";
    cluster.create(&cluster.script("0", "out", script));
    cluster.lose_part_of("/data/out", 1);
    cluster.master.run(&["lineage", "recompute", "/data/out"]);
    assert!((1..=28).all(|name| cluster.cat(&format!("out/{name}")).starts_with(&format!("{name}\n"))));
}

#[test]
fn reader_is_told_why_a_file_cannot_be_recomputed() {
    let mut cluster = Cluster::start(1);
    cluster.create(&cluster.script("0", "out/1", &format!("test ! -e $FOLDER/broken; echo 1 | {STORE}")));
    cluster.add_worker("other:local");
    cluster.lose_part_of("/data/out", 0);
    let failure = |cluster: &Cluster| cluster.client.read_files(&["/data/out/1"]).remove(0).unwrap_err();
    let error = failure(&cluster);
    assert!(error.status() == Status::DataLost && error.message().contains("the runner local"), "{error}");

    // The first worker is still away, and might return. That was all that the reader was told.
    put(cluster.local("broken"), b"");
    cluster.add_worker("local");
    let error = failure(&cluster);
    assert!(error.status() == Status::DataLost && error.message().contains("exited with code 1"), "{error}");
    assert!(cluster.master.fails(1, &["rm", "/data/0"]).contains("citius lineage recompute 1"));

    // The list of pending files and the log advised to delete the file.
    cluster.client.start_persist("/data/out").unwrap();
    poll("the list and the log have the reason", || {
        let log = cluster.master.log();
        let warning = log.lines().find(|line| line.contains("cannot persist a file yet")).unwrap_or_default();
        let shown = [&cluster.master.text(&["backlog", "ls"]), warning];
        shown.iter().all(|text| text.contains("citius lineage recompute 1")).then_some(()).ok_or(format!("{shown:?}"))
    });
}

#[test]
fn tables_in_the_store_are_whole_whenever_workers_die() {
    let kills = if std::env::var_os("CITIUS_FULL_SIZE").is_some() { 100 } else { 6 };
    let seed = u64::from(std::time::UNIX_EPOCH.elapsed().unwrap().subsec_nanos());
    println!("seed {seed}");
    let mut random = crate::support::noise(8 * (kills + 1), seed).into_iter();
    let mut below = |limit: u64| u64::from(random.next().unwrap()) * limit / 256;
    let mut cluster = Cluster::start(2);
    // The first round has no kill, and shows how long a pipeline takes.
    let mut pipeline_ms = None;
    for round in 0..=kills {
        let names = [0, 1, 2].map(|step| format!("round-{round}/table-{step}"));
        let specs = [("0", &names[0]), (&names[0], &names[1]), (&names[1], &names[2])].map(|(input, output)| {
            let checkpoint_delay_ms = below(2) * below(pipeline_ms.unwrap_or(0));
            LineageSpec { checkpoint_delay_ms, ..cluster.table(input, output, "must-cache") }
        });
        let tables = names.map(|name| cluster.local("data").join(name));
        let (started, is_over) = (Instant::now(), AtomicBool::new(false));
        std::thread::scope(|scope| {
            let client = &cluster.client;
            scope.spawn(|| {
                while !is_over.load(Relaxed) {
                    tables.iter().zip(0..).for_each(|(table, step)| _ = is_marked(table, step));
                    std::thread::sleep(Duration::from_millis(2));
                }
            });
            let pipeline = scope.spawn(|| {
                specs.iter().for_each(|spec| drop(client.lineage_create(spec).unwrap()));
                tables.iter().zip(0..).for_each(|(table, step)| wait_for_marker(table, step));
            });
            if let Some(pipeline_ms) = pipeline_ms {
                std::thread::sleep(Duration::from_millis(below(pipeline_ms)));
                let worker = &mut cluster.workers[below(2) as usize];
                worker.kill();
                worker.restart();
            }
            let ended = pipeline.join();
            is_over.store(true, Relaxed);
            ended.unwrap();
        });
        pipeline_ms.get_or_insert(started.elapsed().as_millis() as u64);
        assert_eq!(cluster.cat(&format!("round-{round}/table-2/part-{PARTS}")), format!("source\n1\n1\n{PARTS}\n"));
    }
}
