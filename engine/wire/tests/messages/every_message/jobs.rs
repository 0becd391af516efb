//! A sample of every operation on jobs, and of every outcome.

use citius_wire::*;

const TASK: TaskId = TaskId { job: JobId(7), number: 2 };
const TTL: Ttl = Ttl { duration_ms: 86_400_000, action: TtlAction::Delete };

fn spec() -> JobSpec {
    JobSpec {
        is_everywhere: false,
        targets: vec!["/b".into()],
        write_type: Some(WriteType::Through),
        read_type: Some(ReadType::CachePromote),
        ttl: Some(TTL),
        ability: Some("local".into()),
        ..JobSpec::new(JobKind::Copy, vec!["/a".into()])
    }
}

fn share() -> Share {
    Share { until: Some(Cursor { root: 1, names: vec!["d".into(), "f".into()] }), files: 3, bytes: 4 }
}

fn tally() -> Tally {
    let errors = vec![Failure::new(Status::NotFound, "gone")];
    let warnings = vec!["skipped".into()];
    Tally { files: 1, bytes: 2, failed: 3, pinned: 4, is_cut_short: true, errors, warnings, log: "started".into() }
}

pub(super) fn batch() -> Batch {
    let versions = Some((FileKey([1; 16]), FileKey([2; 16])));
    let operations = [
        JobOperation::Submit(spec().into()),
        JobOperation::Get { job: TASK.job, wait_ms: 200 },
        JobOperation::List(TASK.job),
        JobOperation::Cancel(TASK.job),
        JobOperation::SetTtl("/a".into(), Some(TTL)),
        JobOperation::ListTtls(Some("/a".into())),
        JobOperation::Poll { worker: WorkerId(1), abilities: vec!["local".into()] },
        JobOperation::Claim(TASK, WorkerId(1)),
        JobOperation::Split(TASK, share()),
        JobOperation::Progress(TASK, tally().into()),
        JobOperation::Finish { task: TASK, tally: tally().into(), retry_reason: Some("no answer".into()) },
        JobOperation::DeleteMoved(Moved { root: "/a".into(), from: "/a/f".into(), to: "/b/f".into(), versions }.into()),
        JobOperation::DeleteExpired("/a".into()),
    ];
    Batch { first: Serial(41), operations: operations.map(Operation::from).into() }
}

pub(super) fn reply() -> BatchReply {
    let job = JobInfo {
        id: TASK.job,
        kind: JobKind::Recompute(5),
        state: JobState::Cancelled,
        paths: spec().paths,
        targets: spec().targets,
        path_count: 1,
        submitted_ms: 2,
        ended_ms: Some(3),
        found_files: 4,
        found_bytes: 5,
        is_listed: true,
        tally: tally(),
        task_count: 6,
        retries: 7,
        retry_reason: Some("no answer".into()),
        workers: vec![WorkerId(1)],
        lacks_worker: false,
    };
    let task = TaskSpec { after: share().until, share: Some(share()), is_cleanup: true, retries: 1 };
    let outcomes = [
        JobOutcome::Submitted(TASK.job),
        JobOutcome::Job(job.clone().into()),
        JobOutcome::Jobs(vec![job]),
        JobOutcome::Ttls(vec![TtlInfo { path: "/a".into(), expires_ms: 9, action: TtlAction::Free }]),
        JobOutcome::Offer(Some(TaskOffer { owner: None, id: TASK, job: spec() }.into())),
        JobOutcome::Claimed(task.into()),
        JobOutcome::ShouldStop(true),
    ];
    BatchReply { results: outcomes.map(|outcome| Ok(Outcome::Job(outcome.into()))).into() }
}
