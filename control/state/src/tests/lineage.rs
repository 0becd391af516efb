//! Lineage records: the order of recovery, the replacement of lost files, and changes of their paths.

use super::*;
use citius_wire::{JobKind, LineageId, LineageInfo, LineageSpec, LineageState, OutputFile, RunPhase, RunReport, Tally};

fn change(change: LineageChange) -> Change {
    Change::Lineage(Box::new(change))
}

pub(super) fn record(inputs: &[&str], output: &str) -> Change {
    let inputs = inputs.iter().map(|&input| input.to_owned()).collect();
    let spec =
        LineageSpec { command: vec!["make".into()], inputs, outputs: vec![output.into()], ..LineageSpec::default() };
    change(LineageChange::Create(Box::new(spec)))
}

fn report(id: u64, run: u32, report: RunReport) -> Change {
    change(LineageChange::Report(LineageId(id), run, Box::new(report)))
}

fn starting() -> RunReport {
    RunReport::Starting { external_id: None, input_versions: Vec::new() }
}

fn written(key: FileKey, content: u8) -> RunReport {
    RunReport::Written { files: vec![OutputFile { key, length: 5, digest: [content; 32] }], log: String::new() }
}

/// For random histories: mostly the next step of a record, whose run claims all files as its outputs.
pub(super) fn any_change(state: &State, number: u8, [input, output]: [&str; 2]) -> Change {
    let records = state.lineage().page(&state.users, None, LineageId(0), 0);
    let Some(LineageInfo { id, run, .. }) = records.get(usize::from(number / 16) % records.len().max(1)) else {
        return record(&[input], output);
    };
    let files = state.tree().files_below(&path("/")).map(|file| OutputFile {
        key: file.key,
        length: file.length,
        digest: [0; 32],
    });
    match (number % 16, run.phase) {
        (0, _) => record(&[input], output),
        (1, _) => change(LineageChange::Remove(*id)),
        (2, _) => change(LineageChange::Recompute(*id)),
        (3, _) => change(LineageChange::Advance {
            wanted: vec![*id],
            checkpoints: state.lineage().next_checkpoints(u64::MAX, |_| false),
        }),
        (4, _) => report(id.0, run.number, RunReport::Failed { log: "no".into() }),
        (_, RunPhase::Ended) => report(id.0, run.number + 1, starting()),
        (_, RunPhase::Started) => {
            report(id.0, run.number, RunReport::Written { files: files.collect(), log: String::new() })
        }
        (_, RunPhase::Written) => report(id.0, run.number, RunReport::Published),
    }
}

impl Fixture {
    fn lineage(&self, id: u64) -> LineageInfo {
        self.state.lineage().info(LineageId(id), self.now_ms).unwrap()
    }

    fn change_name(&mut self, change: Change) {
        let (intent, _) = self.begun(change);
        self.finish(intent, Ok(()));
    }

    /// Does what a worker does with the job of a record, in 900 ms. Run 2 of record 3 writes the file with key 23.
    fn run_record(&mut self, id: u8) {
        let info = self.lineage(id.into());
        let task = self.state.jobs.get(info.job.unwrap()).unwrap().tasks[0].id;
        let run = info.run.number + 1;
        let file = key(10 * run as u8 + id);
        self.done(JobChange::Claim(task, WorkerId(1)).into());
        self.done(report(id.into(), run, starting()));
        self.now_ms += 900;
        self.file(file, "/.lineage-run-0/x");
        self.done(report(id.into(), run, written(file, id)));
        if run == 1 {
            self.change_name(rename("/.lineage-run-0/x", &info.spec.outputs[0], false));
            self.done(report(id.into(), run, RunReport::Published));
        }
        self.done(JobChange::Finish(task, Tally::default(), None).into());
    }

    fn make(&mut self, inputs: &[&str], output: &str) {
        let Reply::Lineage(id) = self.by(ALICE, record(inputs, output)).unwrap().reply else { panic!("no record") };
        self.run_record(id.0 as u8);
    }

    fn lose_and_read(&mut self, id: u64) {
        self.done(register(1, 2));
        self.done(change(LineageChange::Advance { wanted: vec![LineageId(id)], checkpoints: Vec::new() }));
    }
}

#[test]
fn diamond_recovers_in_order_and_runs_the_shared_ancestor_once() {
    let mut fixture = Fixture::new();
    for (inputs, output) in
        [(&[][..], "/a"), (&["/a"], "/d/b"), (&["/a"], "/d/c"), (&["/d"], "/e"), (&["/a"], "/unread")]
    {
        fixture.make(inputs, output);
    }
    assert_eq!(fixture.lineage(4).recovery_ms, Some(4 * (2 * 900 + 100)));
    assert_eq!(fixture.state.lineage().next_checkpoints(fixture.now_ms, |_| false), [LineageId(4)]);
    fixture.lose_and_read(4);
    for running in [&[1_u8][..], &[2, 3], &[3], &[4], &[]] {
        fixture.state = State::restore(&mut snapshot_of(&fixture.state).as_slice()).unwrap();
        let expected = running.iter().map(|id| JobKind::Recompute((*id).into()));
        assert!(fixture.state.jobs.active().map(|job| job.spec.kind).eq(expected), "{running:?}");
        running.iter().take(1).for_each(|id| fixture.run_record(*id));
    }
    assert_eq!((fixture.seen("/e"), fixture.lineage(5).state), (Seen::File(key(24)), LineageState::Lost));
    assert!(!fixture.state.lineage().is_due());
}

#[test]
fn lost_file_is_replaced_only_by_the_latest_run_and_the_same_digest() {
    let mut fixture = Fixture::new();
    fixture.make(&[], "/a");
    fixture.lose_and_read(1);
    fixture.done(report(1, 2, starting()));
    fixture.done(report(1, 3, starting()));
    fixture.file(key(99), "/new");
    assert_eq!(fixture.refused(report(1, 2, written(key(99), 1))), Status::Aborted);
    assert_eq!(fixture.refused(report(1, 3, written(key(99), 2))), Status::Corrupt);
    let (intent, _) = fixture.begun(rename("/a", "/b", false));
    assert_eq!(fixture.refused(report(1, 3, written(key(99), 1))), Status::Unavailable);
    fixture.finish(intent, Ok(()));
    fixture.done(report(1, 3, written(key(99), 1)));
    assert_eq!((fixture.seen("/b"), fixture.seen("/new")), (Seen::File(key(99)), Seen::None));
}

#[test]
fn output_that_is_lost_during_its_checkpoint_needs_no_reader() {
    let mut fixture = Fixture::new();
    fixture.make(&[], "/a");
    let advance = |checkpoints| change(LineageChange::Advance { wanted: Vec::new(), checkpoints });
    fixture.done(advance(vec![LineageId(1)]));
    fixture.done(register(1, 2));
    assert!(fixture.state.lineage().is_due());
    fixture.done(advance(Vec::new()));
    fixture.run_record(1);
    assert!(fixture.state.backlog().get(key(21)).is_some() && !fixture.state.lineage().is_due());
}

#[test]
fn checkpoint_recomputes_what_was_lost_before_it_began() {
    let mut fixture = Fixture::new();
    fixture.make(&[], "/a");
    fixture.done(register(1, 2));
    let checkpoints = fixture.state.lineage().next_checkpoints(fixture.now_ms, |_| false);
    assert_eq!(checkpoints, [LineageId(1)]);
    fixture.done(change(LineageChange::Advance { wanted: Vec::new(), checkpoints }));
    fixture.run_record(1);
    assert!(fixture.state.backlog().get(key(21)).is_some());
}

#[test]
fn record_that_cannot_recover_holds_back_no_checkpoint_and_keeps_its_inputs() {
    let mut fixture = Fixture::new();
    fixture.make(&["/in"], "/a");
    fixture.make(&["/a"], "/b");
    fixture.done(change(LineageChange::Advance { wanted: Vec::new(), checkpoints: vec![LineageId(2)] }));
    fixture.lose_and_read(2);
    fixture.done(JobChange::Cancel(fixture.lineage(1).job.unwrap()).into());
    fixture.make(&[], "/c");
    assert_eq!(fixture.state.lineage().next_checkpoints(fixture.now_ms, |_| false), [LineageId(3)]);
    for path in ["/in", "/a"] {
        assert!(fixture.dependants(&delete(path, false))[0].has_failed);
        assert_eq!(fixture.dependants(&rename("/restored", path, true)), []);
    }
}

#[test]
fn changes_of_an_input_wait_unless_they_delete_its_outputs_too() {
    let mut fixture = Fixture::new();
    fixture.make(&["/p/in"], "/p/out");
    let waits = |change: Change| !fixture.dependants(&change).is_empty();
    assert!(waits(delete("/p/in", true)) && waits(delete("/p/in/x", false)));
    assert!(waits(rename("/p", "/q", false)) && waits(rename("/x", "/p/in/x", false)));
    assert!(!waits(delete("/p", true)) && !waits(delete("/p/out", true)) && !waits(rename("/p/out", "/q", false)));
    assert!(!waits(delete("/p/in/.lineage-run-2", true)) && !waits(delete("/p/in2", true)));
}

#[test]
fn cycle_of_paths_is_no_cycle_of_records() {
    let mut fixture = Fixture::new();
    fixture.make(&["/x"], "/y");
    fixture.make(&["/y"], "/x");
    assert_eq!([1, 2].map(|id| fixture.lineage(id).state), [LineageState::Checkpointing; 2]);
    fixture.lose_and_read(2);
    assert!(fixture.lineage(2).failure.unwrap().message.contains("needs /x"));
    assert_eq!(fixture.state.jobs.active().count(), 0);
}

#[test]
fn changes_at_above_and_below_an_input_end_the_protection() {
    for (changed, is_change) in [("/p/in", true), ("/p", true), ("/p/in/x", true), ("/p/in2", false), ("/p/i", false)] {
        for step in
            [Some(delete(changed, true)), Some(rename(changed, "/z", false)), Some(rename("/z", changed, true)), None]
        {
            let mut fixture = Fixture::new();
            fixture.make(&["/p/in"], "/out");
            match step {
                Some(step) => fixture.change_name(step),
                None => fixture.file(key(99), changed),
            }
            assert_eq!(fixture.lineage(1).changed_input.is_some(), is_change, "{changed}");
            assert_eq!(fixture.state.lineage().next_checkpoints(0, |_| false).len(), usize::from(is_change));
        }
    }
}

#[test]
fn full_table_drops_only_records_that_protect_nothing() {
    let mut fixture = Fixture::new();
    fixture.make(&[], "/kept");
    let mut apply = |change| fixture.state.apply(&Command { caller: None, change }, fixture.now_ms).unwrap();
    for job in 2..=LINEAGE_RECORDS_MAX as u64 + 1 {
        apply(record(&[], "/cancelled"));
        apply(JobChange::Cancel(citius_wire::JobId(job)).into());
    }
    fixture.state.validate();
    assert_eq!([1, 2, 3].map(|id| fixture.state.lineage().info(LineageId(id), 0).is_ok()), [true, false, true]);
}

impl Fixture {
    fn dependants(&self, change: &Change) -> Vec<crate::Dependant> {
        self.state
            .lineage()
            .paths_at_stake(change)
            .iter()
            .flat_map(|(path, fate)| self.state.lineage().dependants(path, *fate))
            .collect()
    }
}
