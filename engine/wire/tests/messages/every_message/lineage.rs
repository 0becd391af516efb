//! A sample of every operation on lineage records, and of every state.

use citius_wire::*;

const ID: LineageId = LineageId(7);
const FILE: FileKey = FileKey([3; 16]);

fn spec() -> LineageSpec {
    LineageSpec {
        command: vec!["sort".into(), "{input}".into()],
        environment: vec![("LANG".into(), "C".into())],
        inputs: vec!["/a".into()],
        outputs: vec!["/b".into()],
        runner: "yarn".into(),
        is_deterministic: true,
        recovery_bound_ms: 1,
        time_limit_ms: 2,
        checkpoint_delay_ms: 3,
    }
}

pub(super) fn batch() -> Batch {
    use LineageOperation::*;
    let reports = [
        RunReport::Starting { external_id: Some("tag".into()), input_versions: vec![Some(FILE)] },
        RunReport::Written { files: vec![OutputFile { key: FILE, length: 5, digest: [9; 32] }], log: "done".into() },
        RunReport::Published,
        RunReport::Failed { log: "no".into() },
    ];
    let operations = [Create(spec().into()), Get(ID), List(ID), Remove(ID), Recompute(ID)].into_iter();
    let operations = operations.chain(reports.map(|report| Report(ID, 2, report.into())));
    Batch { first: Serial(1), operations: operations.map(|operation| Operation::Lineage(operation.into())).collect() }
}

pub(super) fn reply() -> BatchReply {
    use LineageState::*;
    let states = [Running, Checkpointing, MemoryOnly, Persisted, Lost, Recomputing, Failed, Obsolete];
    let phases = [RunPhase::Ended, RunPhase::Started, RunPhase::Written].into_iter().cycle();
    let records = phases.zip(states).map(|(phase, state)| LineageInfo {
        id: ID,
        spec: spec(),
        state,
        failure: Some(Failure::new(Status::Aborted, "no")),
        parents: vec![LineageId(6)],
        input_versions: vec![Some(FILE)],
        changed_input: Some("/a".into()),
        files: 4,
        bytes: 5,
        lost_files: 1,
        run_ms: 8,
        recovery_ms: Some(9),
        run: RunInfo { number: 2, phase, started_ms: 10, external_id: Some("tag".into()), log: "done".into() },
        job: Some(JobId(11)),
        now_ms: 12,
    });
    BatchReply { results: vec![Ok(Outcome::Lineage(records.collect()))] }
}
