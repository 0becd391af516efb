//! A sample of every message, and a decoder for frames of any kind.
//!
//! The tests in the parent folder and the fuzz target share this module, so a message added here is covered by all of
//! them.

mod access;
mod files;
mod jobs;
mod lineage;
mod objects;
mod posix;
mod sessions;
mod shards;
mod users;
mod workers;

use citius_wire::*;
use files::{attributes, directory_info, file_info};

/// Decodes a header as the message that its kind and flags announce. The result may be an error; the check is that
/// decoding ends without a panic, and that a validated header can be deserialized.
pub(crate) fn decode(head: &Head<'_>) -> Result<(), FrameError> {
    fn message<T: Message>(head: &Head<'_>) -> Result<(), FrameError> {
        head.access::<T>()?;
        // Deserializing validated bytes always succeeds.
        head.read::<T>().map(drop)
    }
    fn either<R: Request>(head: &Head<'_>) -> Result<(), FrameError> {
        let flags = head.prelude.flags;
        if flags.has(Flags::REPLY) {
            head.miss();
            // Clients call `read_reply`; it must agree with `read`.
            let plain = if flags.has(Flags::FAILED) { message::<Failure>(head) } else { message::<R::Reply>(head) };
            let reply = head.read_reply::<R>();
            if flags.has(Flags::FAILED) || plain.is_err() {
                assert!(reply.is_err());
            } else {
                assert!(reply.is_ok());
            }
            plain
        } else {
            message::<R>(head)
        }
    }
    match head.prelude.kind {
        Kind::Hello => either::<Hello>(head),
        Kind::SignIn => either::<SignIn>(head),
        Kind::Proof => either::<Proof>(head),
        Kind::Batch => either::<Batch>(head),
        Kind::List => either::<List>(head),
        Kind::Register => either::<Register>(head),
        Kind::Heartbeat => either::<Heartbeat>(head),
        Kind::Attach => either::<Attach>(head),
        Kind::Detach => either::<Detach>(head),
        Kind::Read => either::<Read>(head),
        Kind::Write => either::<Write>(head),
        Kind::Seal => either::<Seal>(head),
        Kind::Stage => either::<Stage>(head),
        Kind::Publish => either::<Publish>(head),
        Kind::Patch => either::<Patch>(head),
        Kind::Put => either::<Put>(head),
        Kind::Get => either::<Get>(head),
        Kind::Free => either::<Free>(head),
        Kind::Resident => either::<Resident>(head),
        Kind::Map => either::<Map>(head),
        Kind::MapFile => either::<MapFile>(head),
        Kind::JoinFiles => either::<JoinFiles>(head),
        Kind::FindSource => either::<FindSource>(head),
        Kind::ReadAhead => either::<ReadAhead>(head),
        Kind::MapWrite => either::<MapWrite>(head),
        Kind::Counters => either::<CountersRequest>(head),
        Kind::Staged => either::<Staged>(head),
        Kind::Commit => either::<Commit>(head),
        Kind::Describe => either::<citius_wire::Describe>(head),
        Kind::Load => either::<Load>(head),
        Kind::StageCopy => either::<StageCopy>(head),
        Kind::StageParts => either::<citius_wire::StageParts>(head),
        Kind::PassPart => either::<citius_wire::PassPart>(head),
        Kind::TakeParts => either::<citius_wire::TakeParts>(head),
        Kind::Reopen => either::<citius_wire::Reopen>(head),
        Kind::Restage => either::<citius_wire::Restage>(head),
        Kind::Recall => either::<Recall>(head),
        kind @ Kind::Unknown(_) => Err(FrameError::Archive(kind)),
    }
}

/// The name of a sample, and its frame with payload.
pub(crate) type Sample = (String, Vec<u8>);

/// Collects samples, and checks that each survives decoding and encoding.
struct Samples {
    encoder: Encoder,
    all: Vec<Sample>,
}

impl Samples {
    fn ask<R: Request>(&mut self, name: &str, request: &R, payload: &[u8]) {
        let mut frame = Vec::new();
        self.encoder.request(&mut frame, 7, request, payload.len());
        frame.extend_from_slice(payload);
        self.add(&format!("{name}.ask"), frame, |head, encoder, out| {
            encoder.request(out, 7, &head.read::<R>().unwrap(), payload.len());
        });
    }

    fn answer<R: Request>(&mut self, name: &str, reply: Result<R::Reply, Failure>, payload: &[u8]) {
        let mut frame = Vec::new();
        match reply {
            Ok(reply) => self.encoder.encode(&mut frame, R::KIND, Flags::REPLY, 7, &reply, payload.len()),
            Err(failure) => self.encoder.failure(&mut frame, R::KIND, 7, &failure),
        }
        frame.extend_from_slice(payload);
        self.add(&format!("{name}.answer"), frame, |head, encoder, out| match head.read_reply::<R>() {
            Ok(reply) => encoder.encode(out, R::KIND, Flags::REPLY, 7, &reply, payload.len()),
            Err(failure) => encoder.failure(out, R::KIND, 7, &failure),
        });
    }

    /// Adds a frame, after checking that decoding and encoding it again gives the same bytes. Bytes are compared,
    /// because not every message implements `PartialEq`.
    fn add(&mut self, name: &str, frame: Vec<u8>, encode_again: impl Fn(&Head<'_>, &mut Encoder, &mut Vec<u8>)) {
        let mut buffer = received(&frame);
        let (head, payload) = buffer.next_frame().unwrap().unwrap();
        let mut second = Vec::new();
        encode_again(&head, &mut Encoder::default(), &mut second);
        second.extend_from_slice(payload);
        assert_eq!(second, frame, "{name}");
        self.all.push((name.to_owned(), frame));
    }
}

/// Returns a buffer that has received `bytes`.
pub(crate) fn received(bytes: &[u8]) -> FrameBuffer {
    let mut buffer = FrameBuffer::new(64);
    let mut rest = bytes;
    while !rest.is_empty() {
        let spare = buffer.spare();
        let count = spare.len().min(rest.len());
        spare[..count].copy_from_slice(&rest[..count]);
        buffer.filled(count);
        rest = &rest[count..];
    }
    buffer
}

/// A sample of every message, with every variant of its enums.
pub(crate) fn samples() -> Vec<Sample> {
    let mut s = Samples { encoder: Encoder::default(), all: Vec::new() };
    master_samples(&mut s);
    shards::samples(&mut s);
    s.all
}

fn master_samples(s: &mut Samples) {
    let file = FileKey(*b"0123456789abcdef");

    s.ask("hello", &hello(), &[]);
    for (name, target) in [
        ("hello.master", Target::Master),
        ("hello.log", Target::Log),
        ("hello.retirement", Target::Retirement { master: 5 }),
    ] {
        s.ask(name, &Hello { target, ..hello() }, &[]);
    }
    s.answer::<Hello>("hello", Ok(Challenge { nonce: [0x5e; 32], reached_at: None }), &[]);
    s.ask("proof", &Proof { mac: [0xc3; 32] }, &[]);
    let welcome = Welcome { worker: WorkerId(2), epoch: Epoch(9), shards: 3, release: "0.1.0".into() };
    s.answer::<Proof>("proof", Ok(Admission { mac: [0x3c; 32], welcome }), &[]);
    s.ask("batch", &Batch { first: Serial(41), operations: operations() }, &[]);
    s.answer::<Batch>("batch", Ok(BatchReply { results: outcomes().into_iter().map(Ok).collect() }), &[]);
    s.answer::<Batch>(
        "batch.failures",
        Ok(BatchReply {
            results: vec![
                Err(Failure::new(Status::NotFound, "/nothing is not there")),
                Ok(Outcome::Done),
                Err(Failure::wrong_epoch(ring())),
            ],
        }),
        &[],
    );
    s.ask("batch.access", &access::batch(), &[]);
    s.answer::<Batch>("batch.access", Ok(access::reply()), &[]);
    s.ask("batch.jobs", &jobs::batch(), &[]);
    s.answer::<Batch>("batch.jobs", Ok(jobs::reply()), &[]);
    members_and_writers(s);
    pending_changes(s);
    sessions::samples(s);
    posix::samples(s);
    objects::samples(s);
    objects::headers(s);
    let operations = vec![
        Operation::WallClock { worker: WorkerId(1), time_ms: NOW_MS },
        Operation::WaitReason { path: "/a".into() },
    ];
    s.ask("batch.waits", &Batch { first: Serial(1), operations }, &[]);
    files::samples(s);
    workers::samples(s);
    users::samples(s);
    s.ask("batch.lineage", &lineage::batch(), &[]);
    s.answer::<Batch>("batch.lineage", Ok(lineage::reply()), &[]);
    s.ask(
        "list",
        &List {
            path: "/data".into(),
            after: "a b".into(),
            limit: 10,
            may_be_cached: false,
            begins_walk: false,
            is_ahead: false,
            freshness: None,
        },
        &[],
    );
    s.answer::<List>("list", Ok(ListPage { entries: vec![file_info(), directory_info()], unnameable: 1 }), &[]);
    s.ask("register", &Register { member: member(1), backing: "hugetlb".into(), memory_bytes: 1 << 30 }, &[]);
    s.answer::<Register>(
        "register",
        Ok(Registered { view: view(), heartbeat_ms: 1_000, now_ms: NOW_MS, last_erasure: 5 }),
        &[],
    );
    let heartbeat = Heartbeat {
        worker: WorkerId(1),
        incarnation: Incarnation(5),
        view_version: 4,
        task_done: 2,
        counters: counters(),
        cache: cache_usage(),
        traffic: vec![traffic()],
        dirty: vec![file],
        journaled: vec![FileKey([2; 16])],
        leaving: true,
        scratch_excess_bytes: 0,
        erased_until: None,
    };
    s.ask("heartbeat", &heartbeat, &[]);
    let cache = CacheUsage { prediction: Prediction { read_bytes: 2, missed_bytes: [1; 6] }, ..cache_usage() };
    s.ask("heartbeat.prediction", &Heartbeat { cache, ..heartbeat }, &[]);
    s.answer::<Heartbeat>(
        "heartbeat",
        Ok(HeartbeatReply {
            renamed: Vec::new(),
            has_backlog: true,
            view: Some(Box::new(view())),
            tasks: vec![
                Task { number: 3, work: Work::Rekey { from: file, to: FileKey([1; 16]) } },
                Task { number: 4, work: Work::Drop { file } },
            ],
            now_ms: NOW_MS,
            inventory: 0,
            erasures: None,
        }),
        &[],
    );
    s.answer::<Heartbeat>(
        "heartbeat.nothing",
        Ok(HeartbeatReply {
            view: None,
            tasks: vec![],
            renamed: Vec::new(),
            has_backlog: false,
            now_ms: NOW_MS,
            inventory: 0,
            erasures: None,
        }),
        &[],
    );
}

pub(crate) fn hello() -> Hello {
    let nonce = core::array::from_fn(|i| i as u8);
    Hello { nonce, client: ClientId([0xc1; 16]), user: "ada".into(), target: Target::Shard(2), login: Login::default() }
}

pub(crate) fn read() -> Read {
    Read { handle: Handle(3), length: 4096, offset: 0x0102_0304_0506_0708, mode: ReadMode::Cache }
}

pub(crate) fn read_reply() -> ReadReply {
    ReadReply { offset: 8192, crcs: Box::new([0x1111_2222, 0x3333_4444, 0x5555_6666]) }
}

pub(crate) fn batch() -> Batch {
    Batch {
        first: Serial(41),
        operations: vec![
            Operation::Stat { path: "/data/a b/ü".into() },
            Operation::Create {
                path: "/data/new".into(),
                overwrite: true,
                parents: false,
                write_type: WriteType::MustCache,
                block_bytes: 2 << 20,
                terms: None,
                claiming: Default::default(),
            },
            Operation::MountList,
        ],
    }
}

pub(crate) fn key() -> MacKey {
    MacKey([0x5a; 32])
}

pub(crate) fn capability() -> Vec<u8> {
    claims(Origin::UnderStore { token: b"\"etag-1\"".to_vec(), is_checked: true }).sign(&key())
}

const NOW_MS: u64 = 1_800_000_000_000;

fn claims(origin: Origin) -> Claims {
    Claims {
        file: FileKey(*b"0123456789abcdef"),
        place: Place(77),
        mount: MountId(1),
        path: "a b/ü".into(),
        origin,
        length: 5,
        block_bytes: 64 << 20,
        access: Access::Read,
        user: "me".into(),
        expires_ms: 1_900_000_000_000,
    }
}

fn member(worker: u64) -> Member {
    Member {
        worker: WorkerId(worker),
        incarnation: Incarnation(5),
        data_address: "127.0.0.1:7002".into(),
        socket_path: "/run/citius/1".into(),
        host: "host-1".into(),
        shards: 3,
        weight: 1 << 30,
        disk_weight: 0,
        zone: String::new(),
    }
}

fn ring() -> Ring {
    Ring { epoch: Epoch(9), members: vec![member(1), member(2)] }
}

fn view() -> ClusterView {
    let mount = MountSecret {
        mount: MountId(1),
        uri: "s3://bucket".into(),
        options: vec![("aws_region".into(), "x".into())],
        read_only: true,
        generation: 4,
    };
    let rules = vec![CacheRule {
        mount: MountId(1),
        path: "a b".into(),
        is_pinned: true,
        quota_bytes: Some(1 << 40),
        pinned_by: None,
    }];
    let keys = vec![key(), MacKey([1; 32])];
    ClusterView {
        version: 5,
        ring: ring(),
        mounts: vec![mount],
        keys,
        rules,
        exceptional_users: Vec::new(),
        digest: None,
    }
}

fn cache_usage() -> CacheUsage {
    let device = DeviceUsage {
        tier: "ssd".into(),
        path: "/nvme0".into(),
        capacity_bytes: 1 << 40,
        used_bytes: 1 << 30,
        blocks: 16,
        read_bytes: 5,
        written_bytes: 6,
        state: DeviceState::Failed("I/O error".into()),
    };
    CacheUsage {
        devices: vec![device],
        rules: vec![RuleUsage { mount: MountId(1), path: "a b".into(), used_bytes: 7 }],
        prediction: Prediction::default(),
    }
}

fn counters() -> Counters {
    Counters { hits: 3, misses: 1, fetched_bytes: 1 << 33, ..Counters::default() }
}

fn traffic() -> MountTraffic {
    let latency = Latency { buckets: vec![0, 0, 2], sum_us: 900 };
    MountTraffic {
        mount: MountId(1),
        read_requests: 2,
        read_bytes: 65_536,
        other_requests: 1,
        write_bytes: 5,
        retries: 3,
        failures: [0, 1, 0, 2, 0, 0],
        latencies: std::array::from_fn(|_| latency.clone()),
        concurrency_limit: 64,
        breaker: BreakerState::Open,
        breaker_reason: "connection refused".into(),
        ..MountTraffic::default()
    }
}

fn mount_info() -> MountInfo {
    MountInfo {
        mount: MountId(1),
        path: "/data".into(),
        uri: "s3://bucket".into(),
        options: vec![("aws_secret_access_key".into(), "***".into())],
        read_only: false,
        sync_interval_ms: -1,
        traffic: Box::new(traffic()),
        attributed_paths: 0,
        holds_back: false,
        is_default_root: false,
        failure: None,
        inherits_permissions: false,
        scratch: None,
        degraded_reason: None,
    }
}

fn members_and_writers(s: &mut Samples) {
    let address = || "node2:7700".to_owned();
    let path = || "/data/a".to_owned();
    let join = MastersOperation::Join { id: 7, address: address(), cluster: Some(ClusterId([3; 16])) };
    let asked = [MastersOperation::List, MastersOperation::Digest, join, MastersOperation::Remove { id: 7 }];
    let operations =
        asked.into_iter().map(Box::new).map(Operation::Masters).chain([Operation::Writers { path: path() }]);
    s.ask("batch.members", &Batch { first: Serial(1), operations: operations.collect() }, &[]);

    let master = MasterInfo {
        id: 7,
        address: address(),
        is_leader: false,
        is_voter: true,
        lag_entries: Some(2),
        is_reachable: None,
    };
    let writer = WriterInfo {
        path: path(),
        client: ClientId([4; 16]),
        address: Some("::1".into()),
        write_type: WriteType::Through,
        started_ms: NOW_MS,
        is_publishing: true,
    };
    let outcomes = [
        Outcome::Masters(Box::new(MastersOutcome::List {
            masters: vec![master.clone()],
            home_root: Some(path()),
            log_format: 8,
        })),
        Outcome::Masters(Box::new(MastersOutcome::Digest(StateDigest { applied_index: 9, hash: [5; 32] }))),
        Outcome::Writers(vec![writer]),
    ];
    s.answer::<Batch>("batch.members", Ok(BatchReply { results: outcomes.map(Ok).into() }), &[]);
    health_and_backups(s, master);
}

fn health_and_backups(s: &mut Samples, info: MasterInfo) {
    let targets = || vec![ProbeTarget::Mount(MountId(2)), ProbeTarget::Worker("node4:7701".into())];
    let asked = [
        MastersOperation::Health,
        MastersOperation::Probe(targets()),
        MastersOperation::Backup { id: 7, offset: 8 },
        MastersOperation::FinishRecovery,
    ];
    let operations = asked.map(Box::new).map(Operation::Masters).into();
    s.ask("batch.masters", &Batch { first: Serial(1), operations }, &[]);
    let outcomes = [
        MastersOutcome::Health(vec![MasterHealth { info, is_lagging: true, log_error: Some("full".into()) }]),
        MastersOutcome::Unreached(targets()),
        MastersOutcome::Backup { total_bytes: 9, bytes: vec![1] },
    ];
    let results = outcomes.map(|outcome| Ok(Outcome::Masters(Box::new(outcome)))).into();
    s.answer::<Batch>("batch.masters", Ok(BatchReply { results }), &[]);
}

fn backlog() -> BacklogInfo {
    let failure = Some(Failure::new(Status::UnderStore, "refused"));
    let stuck_queue = Some(stuck_queue().into());
    BacklogInfo {
        files: 2,
        bytes: 3,
        bytes_max: 4,
        oldest_age_ms: 5,
        failing_files: 1,
        failure,
        now_ms: NOW_MS,
        stuck_queue,
    }
}

fn stuck_queue() -> StuckQueue {
    StuckQueue { top: "/a".into(), changes: 3, failure: Failure::new(Status::NoSpace, "full") }
}

fn cluster_info() -> ClusterInfo {
    ClusterInfo {
        reads: citius_wire::ReadTotals::default(),
        interfaces: Vec::new(),
        cluster: ClusterId([4; 16]),
        release: "0.1.0".into(),
        epoch: Epoch(9),
        view_version: 5,
        rpc_address: "127.0.0.1:7001".into(),
        http_address: "127.0.0.1:7003".into(),
        uptime_ms: 12,
        applied_index: 34,
        backlog: backlog(),
        inodes: 56,
        workers: vec![WorkerInfo {
            worker: WorkerId(1),
            incarnation: Incarnation(5),
            data_address: "127.0.0.1:7002".into(),
            shards: 3,
            backing: "thp".into(),
            live: true,
            seen_ms_ago: 10,
            devices: cache_usage().devices,
            view_version: 4,
            counters: counters(),
        }],
        mounts: vec![mount_info()],
        warnings: vec!["no hugepages".into()],
        prediction: Prediction::default(),
    }
}

/// A sample of every operation.
pub(crate) fn operations() -> Vec<Operation> {
    let file = FileKey([6; 16]);
    let path = || "/data/a b/ü".to_owned();
    vec![
        Operation::Stat { path: path() },
        Operation::Open { path: path(), stale: None },
        Operation::Open { path: path(), stale: Some(FileKey([7; 16])) },
        Operation::Create {
            path: path(),
            overwrite: true,
            parents: false,
            write_type: WriteType::CacheThrough,
            block_bytes: 0,
            terms: None,
            claiming: Default::default(),
        },
        Operation::SetAttributes { path: path(), attributes: attributes() },
        Operation::SetPinned { path: path(), is_pinned: true },
        Operation::SetQuota { path: path(), quota_bytes: Some(1 << 40) },
        Operation::CacheRules,
        Operation::Persist { path: path() },
        Operation::Backlog { path: path(), until_ms: NOW_MS },
        Operation::PersistedKey { file },
        Operation::PersistReport(Box::new(PersistReport {
            worker: WorkerId(1),
            incarnation: Incarnation(5),
            running: vec![file],
            failed: vec![(FileKey([2; 16]), Failure::new(Status::UnderStore, "refused"))],
        })),
        Operation::Complete { file, length: 5, attributes: None, after: None },
        Operation::Abort { file },
        Operation::Mkdir { path: path(), parents: true, attributes: None },
        Operation::Delete { path: path(), recursive: true },
        Operation::Rename { from: path(), to: "/data/c".into(), overwrite: false },
        Operation::MountAdd {
            path: "/data".into(),
            uri: "s3://bucket".into(),
            options: vec![("aws_region".into(), "x".into())],
            read_only: false,
            sync_interval_ms: Some(-1),
            permissions: None,
        },
        Operation::MountRemove { path: "/data".into(), force: false },
        Operation::MountList,
        Operation::Cluster,
        Operation::Ring { epoch: Epoch(0) },
        Operation::StageStarted { file, record: b"upload-1".to_vec() },
        Operation::PublishIntent {
            file,
            length: 5,
            record: vec![],
            worker: WorkerId(1),
            incarnation: Incarnation(5),
            attributes: None,
            staged_attributes: None,
        },
        Operation::PublishDone { file, token: b"etag".to_vec() },
        Operation::PublishFailed { file },
        Operation::MountCheck { path: "/data".into(), may_write: true },
        Operation::MountSet {
            path: "/data".into(),
            options: vec![("aws_region".into(), "y".into())],
            unset: vec!["aws_endpoint".into()],
            read_only: None,
            sync_interval_ms: None,
        },
    ]
}

fn checkup() -> MountCheckup {
    MountCheckup {
        uri: "s3://bucket".into(),
        steps: vec![CheckedStep {
            name: "keys".into(),
            result: StepResult::Failed,
            words: "refused".into(),
            status: Some(Status::PermissionDenied),
            took_us: 1200,
        }],
        abilities: vec![CheckedAbility { name: "rename".into(), answer: "in one step".into(), is_seen: true }],
    }
}

/// A sample of every outcome.
pub(crate) fn outcomes() -> Vec<Outcome> {
    vec![
        Outcome::Done,
        Outcome::Info(file_info()),
        Outcome::Opened(Box::new(Opened {
            may_prefetch: false,
            is_read_only: false,
            may_be_outdated: false,
            is_in_bucket: false,
            properties: Vec::new(),
            info: file_info(),
            place: Place(77),
            epoch: Epoch(9),
            capability: capability().into(),
            expires_ms: 1_900_000_000_000,
            read_type: ReadType::CachePromote,
            hold: None,
        })),
        Outcome::Created(Box::new(Created {
            copies_within: None,
            is_tentative: false,
            part_bytes: 0,
            is_upload_overdue: false,
            file: FileKey([6; 16]),
            place: Place(77),
            epoch: Epoch(9),
            block_bytes: 64 << 20,
            write_type: WriteType::Through,
            capability: capability().into(),
            lease_ms: 60_000,
            is_new_file: false,
            metadata: None,
        })),
        Outcome::Mount(Box::new(mount_info())),
        Outcome::Mounts(vec![mount_info(), mount_info()]),
        Outcome::Cluster(Box::new(cluster_info())),
        Outcome::Ring(Box::new(ring())),
        Outcome::Intent { replaces: Some(b"etag".to_vec()) },
        Outcome::Intent { replaces: None },
        Outcome::Persisted { file: FileKey([6; 16]) },
        Outcome::Checkup(Box::new(checkup())),
        Outcome::Backlog(Box::new(backlog())),
        Outcome::PersistOrders(Box::new(PersistOrders {
            start: vec![PersistJob {
                attempt: FileKey([2; 16]),
                source: claims(Origin::Backlog { epoch: Epoch(9) }),
                replaces: Some(b"etag".to_vec()),
            }],
            cancel: vec![FileKey([3; 16])],
        })),
        Outcome::CacheRules(vec![CacheRuleInfo {
            mount: MountId(1),
            path: "/data/a b".into(),
            is_pinned: true,
            quota_bytes: None,
            used_bytes: 7,
        }]),
        Outcome::Progressing,
    ]
}

fn pending_changes(s: &mut Samples) {
    let path = || "/data/a".to_owned();
    let operations = vec![
        NameChange::Mkdir(path(), Some(attributes())).with(WriteType::AsyncThrough),
        NameChange::Delete(path()).with(WriteType::MustCache),
        NameChange::DeleteSeen(path(), Some(FileKey([2; 16]))).with(WriteType::AsyncThrough),
        NameChange::Rename(path(), "/data/b".into(), true).with(WriteType::CacheThrough),
        Operation::Complete { file: FileKey([3; 16]), length: 5, attributes: None, after: Some(FileKey([2; 16])) },
        Operation::ListBacklog { path: path() },
        Operation::RecordConflict { path: path(), name: "b".into() },
        Operation::Discard { path: path() },
    ];
    s.ask("batch.pending", &Batch { first: Serial(1), operations }, &[]);
    let refusal = Failure::new(Status::PermissionDenied, "refused");
    let changes = [(PendingKind::Upload(5), Some(refusal)), (PendingKind::Mkdir, None), (PendingKind::Delete, None)];
    let changes = changes.map(|(kind, failure)| PendingInfo { path: path(), kind, age_ms: 250, failure });
    s.answer::<Batch>("batch.pending", Ok(BatchReply { results: vec![Ok(Outcome::Pending(changes.into()))] }), &[]);
}
