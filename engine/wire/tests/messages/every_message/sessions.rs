//! Samples of a client's session: its leases, and the poll that renews its claims.

use super::Samples;
use citius_wire::*;

pub(super) fn samples(s: &mut Samples) {
    let session = SessionId(7);
    let operations = vec![
        Operation::Lease { path: "/a/b".into(), is_listing: true },
        Operation::Poll(Box::new(Poll {
            leases: Some(RecallPoll { session, acknowledged: 2, is_renewal: true }),
            claims: vec![
                Claim::Write(FileKey([2; 16])),
                Claim::Locks(ClientId([5; 16]), 3),
                Claim::Trees(WriteLeaseId { holder: ClientId([5; 16]), number: 4 }),
                Claim::Close("/a".into()),
                Claim::Hold(HoldId(7)),
            ],
            released: vec![HoldId(6)],
            can_wait: true,
            report: citius_wire::Report { stuck_queues: Some(vec![super::stuck_queue()]), ..Default::default() },
        })),
    ];
    let report = citius_wire::Report { hung_workers: vec![WorkerId(3)], ..Default::default() };
    let report = Operation::Poll(Box::new(Poll { report, ..Poll::default() }));
    s.ask("batch.hung-workers", &Batch { first: Serial(0), operations: vec![report] }, &[]);
    s.ask(
        "list.cached",
        &List {
            path: "/a".into(),
            after: String::new(),
            limit: 0,
            may_be_cached: true,
            begins_walk: false,
            is_ahead: false,
            freshness: None,
        },
        &[],
    );
    let walk = List {
        path: "/a".into(),
        after: String::new(),
        limit: 0,
        may_be_cached: true,
        begins_walk: true,
        is_ahead: false,
        freshness: None,
    };
    s.ask("list.walk", &walk, &[]);
    let set = Operation::MountSet {
        path: "/a".into(),
        options: vec![],
        unset: vec![],
        read_only: Some(true),
        sync_interval_ms: Some(-1),
    };
    s.ask("batch.mount-settings", &Batch { first: Serial(1), operations: vec![set] }, &[]);
    s.ask("load.speculative", &Load { capability: vec![7].into(), index: 0, reason: LoadReason::Speculative }, &[]);
    s.ask("batch.leases", &Batch { first: Serial(1), operations }, &[]);
    let results = vec![
        Ok(Outcome::Lease(Some(LeaseGrant {
            session,
            valid_ms: 30_000,
            listed_names: 7,
            may_hide_links: true,
            age_ms: None,
        }))),
        Ok(Outcome::Polled(Box::new(Polled {
            recalls: Some(Recalls { count: 3, directories: Some(vec!["/a".into()]) }),
            standings: vec![Standing::Held, Standing::Recalled, Standing::Ended(Failure::new(Status::Aborted, "late"))],
        }))),
    ];
    s.answer::<Batch>("batch.leases", Ok(BatchReply { results }), &[]);
}
