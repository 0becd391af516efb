//! Several members on real threads and files. Faults and timing are the simulator's subject (ci/simulator).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use citius_raft::{CallProgress, Config, Error, MESSAGE_BYTES_MAX, Raft, Transport};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tempfile::TempDir;

use crate::checking_machine::{CheckingMachine, command, fingerprint, open, small_limits, write};

type Log = Raft<CheckingMachine>;

/// The running members, and the links to them that are slow, by address.
#[derive(Default)]
struct Network(Mutex<BTreeMap<String, Log>>, Mutex<BTreeMap<String, Link>>);

/// A link that carries heartbeats and votes at once, but not entries.
#[derive(Clone, Copy)]
enum Link {
    /// A large message takes three times the first timeout.
    Slow,
    /// No entry arrives. To the leader, a disk that hangs looks the same.
    Stuck,
}

impl Transport for Network {
    fn call(&self, address: &str, request: Bytes, progress: CallProgress) -> BoxFuture<'static, io::Result<Bytes>> {
        assert!(request.len() <= MESSAGE_BYTES_MAX);
        let target = self.0.lock().get(address).cloned().ok_or(io::ErrorKind::ConnectionRefused);
        let link = self.1.lock().get(address).copied();
        Box::pin(async move {
            // The tenth byte is the kind of the request; 4 and 5 carry entries and snapshots.
            match link.filter(|_| matches!(request[9], 4 | 5)) {
                Some(Link::Slow) if request.len() > 10_000 => {
                    for _ in 0..30 {
                        tokio::time::sleep(Duration::from_millis(100)).await;
                        progress.report();
                    }
                }
                Some(Link::Stuck) => std::future::pending().await,
                _ => {}
            }
            target?.receive(request).await.map_err(io::Error::other)
        })
    }
}

struct Cluster {
    dir: TempDir,
    network: Arc<Network>,
}

impl Cluster {
    async fn of(names: &[&str]) -> Cluster {
        let cluster = Cluster { dir: tempfile::tempdir().unwrap(), network: Arc::default() };
        for name in names {
            cluster.join(name, name).await;
        }
        cluster
    }

    /// Starts the member whose files are under `name`. The founder is "a".
    async fn start(&self, name: &str, address: &str) -> Log {
        let config = Config {
            address: address.to_owned(),
            transport: Some(self.network.clone()),
            is_joining: name != "a",
            snapshot_log_bytes: 16 << 10,
            snapshot_piece_bytes: 50,
            ..small_limits()
        };
        let raft = open(&self.dir.path().join(name), config).await;
        self.network.0.lock().insert(address.to_owned(), raft.clone());
        raft
    }

    async fn join(&self, name: &str, address: &str) -> Log {
        let raft = self.start(name, address).await;
        eventually(async || self.leader().await.add_member(raft.id(), address.to_owned()).await.ok()).await;
        raft
    }

    async fn stop(&self, address: &str) -> Log {
        let raft = self.network.0.lock().remove(address).unwrap();
        raft.shutdown().await;
        raft
    }

    async fn leader(&self) -> Log {
        eventually(async || self.network.0.lock().values().find(|raft| raft.read_lease().is_ok()).cloned()).await
    }

    /// Commits a command, and waits until all running members have the same state.
    async fn replicate(&self, padding: usize) {
        eventually(async || self.leader().await.propose(command(9, 1, padding)).await.ok()).await;
        eventually(async || {
            let states: Vec<_> = self.network.0.lock().values().map(fingerprint).collect();
            states.iter().all(|state| *state == states[0]).then_some(())
        })
        .await;
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let members = std::mem::take(&mut *self.network.0.lock());
        std::thread::spawn(move || members.values().for_each(|raft| futures::executor::block_on(raft.shutdown())))
            .join()
            .unwrap();
    }
}

async fn eventually<T>(attempt: impl AsyncFn() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        if let Some(result) = attempt().await {
            return result;
        }
        assert!(Instant::now() < deadline, "it did not happen");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_newcomer_gets_a_snapshot_and_the_largest_entry() {
    let cluster = Cluster::of(&["a"]).await;
    let founder = cluster.leader().await;
    write(&founder, 1, 40, 1000).await;
    eventually(async || (founder.metrics().snapshot_bytes > 0).then_some(())).await;
    let newcomer = cluster.join("b", "b").await;
    cluster.replicate(0).await;
    cluster.stop("b").await;
    assert_eq!(cluster.start("b", "b").await.id(), newcomer.id());
    cluster.replicate((16 << 20) - 36).await;
}

#[tokio::test]
async fn every_member_can_stop_and_come_back_at_another_address() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    for name in ["a", "b", "c"] {
        cluster.stop(name).await;
        cluster.replicate(0).await;
        cluster.join(name, &format!("moved {name}")).await;
        cluster.replicate(0).await;
    }
    let members = cluster.leader().await.members();
    assert_eq!(members.iter().filter(|member| member.is_voter && member.address.starts_with("moved")).count(), 3);
}

#[tokio::test]
async fn a_leader_without_a_quorum_ends_its_term() {
    let cluster = Cluster::of(&["a", "b"]).await;
    let leader = cluster.leader().await;
    let fenced = leader.for_term(leader.metrics().term);
    let follower = if leader.id() == 1 { "b" } else { "a" };
    cluster.stop(follower).await;
    assert!(matches!(fenced.propose(command(1, 1, 0)).await, Err(Error::Uncertain | Error::NotLeader { .. })));
    assert_eq!(*leader.leadership().borrow(), None);
    cluster.start(follower, follower).await;
    cluster.replicate(0).await;
    assert!(matches!(fenced.read_lease(), Err(Error::NotLeader { .. })));
    assert!(matches!(fenced.propose(command(1, 2, 0)).await, Err(Error::NotLeader { .. })));
}

#[tokio::test]
async fn the_founder_can_be_removed_but_not_the_last_voter() {
    let cluster = Cluster::of(&["a", "b"]).await;
    eventually(async || {
        let leader = cluster.leader().await;
        drop(leader.remove_member(1).await);
        (leader.id() != 1 && leader.members().len() == 1).then_some(())
    })
    .await;
    cluster.stop("b").await;
    let last = cluster.start("b", "moved").await;
    assert_eq!(last.leader().as_deref(), Some("moved"));
    for id in [1, last.id()] {
        assert!(matches!(last.remove_member(id).await, Err(Error::Membership { is_temporary: false, .. })));
    }
    assert!(matches!(last.receive(Bytes::from_static(b"?")).await, Err(Error::InvalidMessage { .. })));
}

/// A message once had a second, whatever its progress, so that it was sent again for ever.
#[tokio::test]
async fn a_follower_catches_up_over_a_slow_link() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    cluster.network.1.lock().extend(["a", "b", "c"].map(|name| (name.to_owned(), Link::Slow)));
    cluster.replicate(12_000).await;
}

/// Otherwise each snapshot could be too old when it has crossed a slow link.
#[tokio::test]
async fn the_log_is_kept_for_a_follower_that_answers_but_not_without_limit() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    let leader = cluster.leader().await;
    let stuck = leader.members().into_iter().find(|member| !member.is_leader).unwrap();
    cluster.network.1.lock().insert(stuck.address, Link::Stuck);
    let log_bytes = async |entries| {
        for _ in 0..entries {
            eventually(async || cluster.leader().await.propose(command(9, 1, 2000)).await.ok()).await;
        }
        leader.metrics().log_bytes
    };
    assert!(log_bytes(55).await > 110_000);
    log_bytes(200).await;
    // The log is cut in the background, after a snapshot. Each look adds an entry, as a running cluster does.
    eventually(async || (log_bytes(1).await < 300_000).then_some(())).await;
}

/// The removal was once logged, and then nothing could be committed any more.
#[tokio::test]
async fn a_follower_that_gets_no_entries_lags_and_is_no_part_of_a_quorum() {
    let cluster = Cluster::of(&["a", "b", "c"]).await;
    cluster.replicate(0).await;
    let leader = cluster.leader().await;
    let followers: Vec<_> = leader.members().into_iter().filter(|member| !member.is_leader).collect();
    let stuck = &followers[0];
    let other = &followers[1];
    cluster.network.1.lock().insert(stuck.address.clone(), Link::Stuck);
    assert!(cluster.leader().await.remove_member(other.id).await.is_err());
    assert_eq!(leader.members().len(), 3);

    let follower = cluster.network.0.lock()[&stuck.address].clone();
    let lagging = async || {
        let members = cluster.leader().await.members().into_iter();
        members.filter(|member| member.is_lagging).map(|member| member.id).collect::<Vec<_>>()
    };
    eventually(async || (lagging().await == [stuck.id] && follower.is_lagging()).then_some(())).await;
    cluster.network.1.lock().clear();
    eventually(async || (lagging().await.is_empty() && !follower.is_lagging()).then_some(())).await;
    eventually(async || cluster.leader().await.remove_member(other.id).await.ok()).await;
}
