//! A sample of every operation on users, tokens and ACLs.

use super::{Samples, hello};
use citius_wire::*;

const ID: TokenId = TokenId([5; 8]);

pub(super) fn samples(s: &mut Samples) {
    s.ask("batch.users", &batch(), &[]);
    s.answer::<Batch>("batch.users", Ok(reply()), &[]);
    s.ask("hello.user", &Hello { login: login(), ..hello() }, &[]);
    let login = Login { forwarded_for: Some([10, 0, 0, 7].into()), ..Login::default() };
    s.ask("hello.sign_in", &Hello { login, target: Target::SignIn, ..hello() }, &[]);
    let consistency = citius_wire::Consistency { asks_store: true, immutable: "*.parquet".parse().unwrap() };
    s.ask("hello.consistency", &Hello { login: Login { consistency, ..Login::default() }, ..hello() }, &[]);
    s.ask("sign_in", &SignIn::IdToken("a.b.c".into()), &[]);
    s.ask("sign_in.account", &SignIn::Account { name: "ada".into(), host: "node1".into() }, &[]);
    shares(s);
    activity(s);
    s.ask("sign_in.rejected", &SignIn::Rejected, &[]);
    s.answer::<SignIn>("sign_in", Ok(SignedIn { token: "digits".into(), lifetime_ms: 7, masters: "m:1".into() }), &[]);
}

fn shares(s: &mut Samples) {
    let upload = UploadName { path: "/a".into(), id: UploadId([3; 16]) };
    let operations = vec![
        AccessOperation::Usage(Some("ada".into())).into(),
        AccessOperation::CheckNames("/a".into(), vec![AclTag::User("bo".into())]).into(),
        AccessOperation::SetUser(User { limits: vec![("jobs".into(), 7)], ..User::new("ada", UserRole::Writer) })
            .into(),
        Operation::Object(
            ObjectOperation::Change(ObjectChange::AddSource(upload, Permissions::closed().into())).into(),
        ),
    ];
    s.ask("batch.shares", &Batch { first: Serial(1), operations }, &[]);
    let uses = vec![LimitUse { user: "ada".into(), limit: "jobs".into(), used: 1, allowance: 2, size: 3 }];
    s.answer::<Batch>(
        "batch.shares",
        Ok(BatchReply { results: vec![Ok(Outcome::Access(AccessOutcome::Usage(uses).into()))] }),
        &[],
    );
    s.ask("sign_in.unreported", &SignIn::Unreported(7), &[]);
}

fn activity(s: &mut Samples) {
    let latency = Latency { buckets: vec![0, 1], sum_us: 200 };
    let waits = Waits { master_us: 1, worker_us: 2, store_us: 3 };
    let activity = Activity { latency: latency.clone(), waits, read_bytes: 6, missed_bytes: 5, written_bytes: 4 };
    let latencies = vec![Latency::default(), latency];
    let directories = vec![("/a".into(), activity.clone())];
    let report = ActivityReport { client: "python3[7]@node".into(), directories, latencies: latencies.clone() };
    let traffic =
        InterfaceTraffic { latencies, read_bytes: 3, reread_bytes: 2, ..InterfaceTraffic::none(Interface::S3) };
    let report =
        citius_wire::Report { activity: Some(report.into()), traffic: Some(traffic.into()), ..Default::default() };
    let operations =
        vec![Operation::Poll(Box::new(Poll { report, ..Poll::default() })), AccessOperation::Activity.into()];
    s.ask("batch.activity", &Batch { first: Serial(1), operations }, &[]);
    let directories = vec![ActivityRow { name: "/a".into(), user: Some("ada".into()), activity }];
    let info = AccessOutcome::Activity(Box::new(ActivityInfo { interval_ms: 9, directories, ..Default::default() }));
    s.answer::<Batch>("batch.activity", Ok(BatchReply { results: vec![Ok(Outcome::Access(info.into()))] }), &[]);

    let mut frame = Vec::new();
    s.encoder.note_miss(Miss { bytes: 4096, wait_us: 20_000 });
    s.encoder.reply::<Read>(&mut frame, 7, &Ok(super::read_reply()));
    s.add("read.miss.answer", frame, |head, encoder, out| {
        assert_eq!(head.access::<ReadReply>().unwrap().crcs.len(), 3, "as a client of an older release reads it");
        encoder.note_miss(head.miss());
        encoder.reply::<Read>(out, 7, &head.read_reply::<Read>());
    });
}

fn login() -> Login {
    Login { token: Some(ID), acts_for: Some("bo".into()), interface: "python".into(), ..Login::default() }
}

fn acl() -> Acl {
    "u::rw,u:bo:r,g::r,g:ml:w,m::rw,o::-".parse().expect("it is valid")
}

fn batch() -> Batch {
    use AccessOperation::*;
    let user = || User { groups: vec!["ml".into()], can_impersonate: true, ..User::new("ada", UserRole::Writer) };
    let access = AclEdit { strip: true, remove: vec![AclTag::Mask], set: acl().0 };
    let operations = [
        WhoAmI,
        Users("ada".into()),
        AddUser(user()),
        SetUser(user()),
        RemoveUser("ada".into()),
        Tokens(Some(ID)),
        IssueToken { user: "ada".into(), note: "laptop".into(), lifetime_ms: Some(7) },
        RevokeToken(ID),
        Permissions("/a".into()),
        ChangeAcl("/a".into(), AclChange { access, default: AclEdit::default() }),
    ];
    Batch { first: Serial(1), operations: operations.map(Operation::from).into() }
}

fn reply() -> BatchReply {
    let outcomes = [
        AccessOutcome::Users(UserRole::ALL.map(|role| User::new("ada", role)).into()),
        AccessOutcome::Tokens(vec![TokenInfo {
            id: ID,
            user: "ada".into(),
            note: "laptop".into(),
            expires_ms: Some(7),
        }]),
        AccessOutcome::Issued("digits".into()),
        AccessOutcome::Permissions(Permissions {
            owner: Some("ada".into()),
            group: None,
            flags: STICKY,
            access: acl(),
            default: acl(),
        }),
    ];
    BatchReply { results: outcomes.map(|outcome| Ok(Outcome::Access(outcome.into()))).into() }
}
