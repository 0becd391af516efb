//! Converts saved snapshots, and lets masters compare their logs. The files in `golden/` were written in the formats of
//! 0.1.0 and before, and cannot be written again. `ci/system/quick/golden.rs` upgrades whole homes.

use crate::home::Layout;
use crate::old_log::OldLog;
use crate::{Error, Start, Step, finish, old_state, peers, upgrade_master};
use citius_control::raft::host::EntryId;
use citius_control::raft::offline::Coverage;
use citius_control::state::State;
use citius_control::{Master, MasterConfig};
use citius_understore::Registry;
use citius_wire::{
    Account, Failure, JobId, MountId, NamespacePath, SharedLimit, Status, Time, Token, TokenId, TtlAction, UploadId,
    UploadName,
};
use std::net::SocketAddr;
use std::time::Duration;
use std::{fs, io};
use tokio::time::timeout;

const DATA: MountId = MountId(2);
const TOKEN: Token = Token([7; 32]);

fn path(text: &str) -> NamespacePath {
    NamespacePath::parse(text).unwrap()
}

fn convert(name: &str) -> Vec<u8> {
    let bytes = fs::read(format!("{}/src/golden/{name}.bin", env!("CARGO_MANIFEST_DIR"))).unwrap();
    let coverage = Coverage { last: EntryId::default(), time_ms: 0, members: Vec::new() };
    OldLog::new(old_state::State::restore(&mut &bytes[..]).unwrap(), coverage).for_recovery().snapshot
}

fn restore(name: &str) -> State {
    let state = State::restore(&mut &convert(name)[..]).unwrap();
    state.validate();
    state
}

#[test]
fn lasting_state_is_kept() {
    let state = restore("0.1.0-settled");
    for point in ["/", "/data", "/data-2", "/data/inner/most", "/deep/a", "/deep/er"] {
        assert_eq!(state.tree().mount_of(&path(point)).unwrap().path.as_str(), point);
    }
    assert!(state.mounts().get(DATA).unwrap().generation > 0);
    assert_eq!(Vec::from_iter(state.workers().iter().map(|worker| worker.member.disk_weight)), [0, 1]);
    assert_eq!(state.users().get("ada").unwrap().limits, [("pins".to_owned(), 5)]);
    assert_eq!(state.users().token(TokenId([1; 8]), 0).unwrap().user, "ada");

    let attributes = &state.entries().stored_entries(DATA, "")["f"].attributes;
    assert_eq!((attributes.mode, attributes.modified), (Some(0o600), Some(Time::from_ns(7_000_009))));
    assert_eq!(state.entries().extended_attributes(DATA, "f"), [("n".to_owned(), vec![1])]);
    assert_eq!(state.metadata().properties(&path("/data/d"), None, 0), [("n".to_owned(), "v".to_owned())]);
    assert!(state.metadata().stable_id(&path("/data/f")).is_some() && state.entries().unstored(DATA, "").is_some());
    assert!(state.entries().is_pinned(DATA, "f") && state.cache_rules().any(|rule| rule.quota_bytes == Some(1 << 40)));
    assert_eq!(state.metadata().ttl_action(&path("/data/f")), Some(TtlAction::Free));
    for limit in [SharedLimit::Attributes, SharedLimit::Pins, SharedLimit::Ttls, SharedLimit::Uploads] {
        assert_eq!(state.usage(limit).unwrap().1.of(Account::of("ada")), 1, "{limit:?}");
    }

    assert!(state.jobs().get(JobId(1)).unwrap().spec.is_everywhere);
    let errors = &state.jobs().get(JobId(2)).unwrap().tally.errors;
    assert_eq!(*errors, [Failure::new(Status::NotFound, "one"), Failure::new(Status::UnderStore, "two")]);
    assert_eq!(
        state.objects().upload(&UploadName { path: "/u".into(), id: UploadId([1; 16]) }).unwrap().sources.len(),
        1
    );
    assert_eq!(state.objects().access_keys().next().unwrap().secret.expose(), "secret");
}

#[test]
fn pending_changes_are_kept_and_open_writes_are_aborted() {
    assert_eq!(restore("0.1.0-unpersisted-file").tree().files_below(&path("/")).count(), 1);
    assert_eq!(restore("0.1.0-intent").intents().iter().count(), 1);
    assert_eq!(restore("0.1.0-deferred-mkdir").pending().deferred_count(), 1);
    assert_eq!(restore("0.1.0-open-write").files().being_written().count(), 0);
}

#[test]
fn snapshots_of_version_7_give_the_same_state_as_version_8() {
    assert!(restore("snapshot-7").tree().files_below(&path("/")).count() > 0);
    assert!(convert("snapshot-7") == convert("snapshot-8"));
    let state = restore("snapshot-7-entries");
    assert!(state.entries().is_pinned(DATA, "d/f") && state.metadata().stable_id(&path("/data/d/f")).is_some());
    assert_eq!(state.metadata().ttl_action(&path("/data/d/f")), Some(TtlAction::Free));
}

/// Returns addresses at which nothing listens.
fn free_addresses<const COUNT: usize>() -> [SocketAddr; COUNT] {
    [(); COUNT].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap()).map(|bound| bound.local_addr().unwrap())
}

/// Lets masters with these logs and tokens compare them, until one decides. Returns its number and its decision.
async fn first_decision(masters: &[((u64, u64), Token)]) -> (usize, bool) {
    let addresses = free_addresses::<3>();
    let comparisons = masters.iter().enumerate().map(|(own, ((term, index), token))| {
        Box::pin(async move {
            let others = addresses.iter().filter(|address| **address != addresses[own]);
            let others = Vec::from_iter(others.map(ToString::to_string));
            let others = Vec::from_iter(others.iter().map(String::as_str));
            let rank = (EntryId { term: *term, index: *index }, own as u64);
            peers::has_newest_log(addresses[own], token, &others, rank).await.unwrap()
        })
    });
    let (decision, own, _) = futures::future::select_all(comparisons).await;
    (own, decision)
}

#[tokio::test]
async fn only_the_newest_log_is_converted() {
    for (logs, newest) in [([(3, 9), (3, 10), (3, 8)], 1), ([(4, 5), (3, 99), (3, 4)], 0), ([(3, 9); 3], 2)] {
        assert_eq!(first_decision(&logs.map(|last| (last, TOKEN))).await, (newest, true), "{logs:?}");
    }
}

#[tokio::test]
async fn no_log_is_converted_while_a_master_is_missing() {
    let masters = [((3, 9), TOKEN), ((3, 8), TOKEN), ((3, 7), Token([8; 32]))];
    for running in [&masters[..2], &masters] {
        assert!(timeout(Duration::from_secs(1), first_decision(running)).await.is_err());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_log_is_converted_once_a_master_of_this_release_runs() {
    let home = tempfile::tempdir().unwrap();
    let master = Master::start(MasterConfig::new(home.path(), TOKEN).without_worker()).await.unwrap();
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let (address, rank) = (master.rpc_address().to_string(), (EntryId { term: 9, index: 9 }, 1));
    assert!(!peers::has_newest_log(any_port, &TOKEN, &[&address], rank).await.unwrap());
    master.shutdown().await;
}

#[tokio::test]
async fn a_master_that_gives_up_its_log_keeps_it_until_it_has_joined() {
    for last in [Step::Written, Step::Completed, Step::Exchanged] {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join("raft")).unwrap();
        fs::write(home.path().join("raft/format"), "citius-master 1\n").unwrap();
        let layout = Layout::of(home.path());
        layout.clear_work().unwrap();
        let interrupt = |step| if step == last { Err(Error::Invalid(io::Error::other("ended"))) } else { Ok(()) };
        layout.empty(Some("first:1"), &interrupt).unwrap_err();
        assert_eq!(layout.has_old_log().unwrap(), last != Step::Exchanged);
        if last == Step::Exchanged {
            let start = || upgrade_master(home.path(), free_addresses::<1>()[0], &TOKEN, Registry::new(&[]));
            assert_eq!(start().await.unwrap(), Start::Joining("first:1".to_owned()));
            assert_eq!(fs::read_to_string(home.path().join("upgrade/new/format")).unwrap(), "citius-master 1\n");
            finish(home.path()).unwrap();
            assert_eq!(start().await.unwrap(), Start::AsConfigured);
        }
    }
}
