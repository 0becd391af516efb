//! Several masters: their membership, and how clients and workers find the leader.
//!
//! A master sends a [`LeaderHint`] as the payload of its [`Welcome`](crate::Welcome), and closes all connections when
//! leader or members change. So a connection is either to the leader or about to break, and no request needs to know
//! about leaders.
//!
//! The hint also names the cluster. A process stays with the first one that it meets: an address at which anything else
//! answers later is unreachable.

use crate::ids::{ClusterId, MountId};
use crate::status::{Failure, Status};
use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};

/// The most masters of a cluster. Every further one slows down each change.
pub const MASTERS_MAX: usize = 9;
/// The longest `HOST:PORT` of a master.
pub const ADDRESS_BYTES_MAX: usize = 260;
/// With several masters: how long one may be silent before the others are asked who leads.
pub const LEADER_PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// An operation on the masters. All are idempotent. Followers answer `List`, `Digest` and `Probe`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum MastersOperation {
    /// Returns [`MastersOutcome::List`].
    List,
    /// Hashes the state of the master that is asked. Returns [`MastersOutcome::Digest`].
    Digest,
    /// Adds a master, or changes its address. Returns [`MastersOutcome::List`] once it votes.
    Join {
        /// The id in its home.
        id: u64,
        /// `HOST:PORT` at which others reach it.
        address: String,
        /// The cluster of its state, if it has one.
        cluster: Option<ClusterId>,
    },
    /// Removes a master. Returns [`MastersOutcome::List`].
    Remove {
        /// Its id.
        id: u64,
    },
    /// Returns [`MastersOutcome::Health`].
    Health,
    /// Has a follower try to reach under-stores and workers. Returns [`MastersOutcome::Unreached`].
    Probe(Vec<ProbeTarget>),
    /// Reads a backup of the state, which is taken when its first piece is requested. Returns
    /// [`MastersOutcome::Backup`].
    Backup {
        /// A random number that the reader has chosen for this backup.
        id: u64,
        /// The start of the piece.
        offset: u64,
    },
    /// Lets workers and masters delete the data that a recovered state does not know. Returns [`MastersOutcome::List`].
    FinishRecovery,
}

/// A service that a leader must reach.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeTarget {
    /// The under-store of a mount.
    Mount(MountId),
    /// The worker with this data address.
    Worker(String),
}

/// The result of a [`MastersOperation`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum MastersOutcome {
    /// The members.
    List {
        /// All masters, by id.
        masters: Vec<MasterInfo>,
        /// The URI of the root, if that is a folder in the home of the first master.
        home_root: Option<String>,
        /// The newest format of the log that the answering master knows.
        log_format: u32,
    },
    /// The state of one master.
    Digest(StateDigest),
    /// All masters, by id.
    Health(Vec<MasterHealth>),
    /// The targets of a probe that did not answer.
    Unreached(Vec<ProbeTarget>),
    /// A piece of a backup. It contains the secrets of mounts.
    Backup {
        /// The size of the whole backup.
        total_bytes: u64,
        /// The bytes from the requested offset on.
        bytes: Vec<u8>,
    },
}

/// A master, and whether it keeps up with the log. Only the leader knows.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MasterHealth {
    /// The master.
    pub info: MasterInfo,
    /// Whether it lacks entries that the leader has had for five seconds.
    pub is_lagging: bool,
    /// The error that has stopped its log.
    pub log_error: Option<String>,
}

/// A master, as another one sees it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MasterInfo {
    /// Its id.
    pub id: u64,
    /// `HOST:PORT` of its metadata RPC.
    pub address: String,
    /// Whether it leads.
    pub is_leader: bool,
    /// Whether it votes. A new master does so when it has caught up.
    pub is_voter: bool,
    /// The entries of the log that it lacks. Only the leader knows.
    pub lag_entries: Option<u64>,
    /// Whether it has answered lately. Only the leader knows.
    pub is_reachable: Option<bool>,
}

/// Masters that have applied the same entries have the same hash.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateDigest {
    /// Number of applied log entries.
    pub applied_index: u64,
    /// BLAKE3 of a snapshot.
    pub hash: [u8; 32],
}

/// A master's knowledge of its cluster. As a payload it is four lines: role, leader, all masters with commas, and
/// cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    /// Whether the sender serves requests.
    pub is_leader: bool,
    /// The last leader that it knew of.
    pub leader: Option<String>,
    /// The addresses of all masters.
    pub masters: Vec<String>,
    /// The cluster. Followers do not name it.
    pub cluster: Option<ClusterId>,
}

impl LeaderHint {
    /// The payload. A leader that is alone names no address, because the one that reached it is the best.
    pub fn encode(&self) -> Vec<u8> {
        let cluster = self.cluster.map(|cluster| cluster.to_string()).unwrap_or_default();
        if self.is_leader && self.masters.len() <= 1 {
            return format!("leader\n\n\n{cluster}").into_bytes();
        }
        let role = if self.is_leader { "leader" } else { "follower" };
        let leader = self.leader.as_deref().unwrap_or_default();
        let masters = self.masters.join(",");
        format!("{role}\n{leader}\n{masters}\n{cluster}").into_bytes()
    }

    /// Reads a payload, and ignores all that it does not understand.
    pub fn decode(payload: &[u8]) -> Self {
        let mut lines = core::str::from_utf8(payload).unwrap_or_default().lines();
        let is_leader = lines.next() != Some("follower");
        let mut addresses =
            || lines.next().unwrap_or_default().split(',').filter(|text| is_address(text)).map(str::to_owned);
        let leader = addresses().next();
        let masters = addresses().take(MASTERS_MAX).collect();
        let cluster = lines.next().and_then(ClusterId::from_hex);
        Self { is_leader, leader, masters, cluster }
    }
}

/// Whether text has the form `HOST:PORT`.
pub fn is_address(text: &str) -> bool {
    let is_host = |host: &str| !host.is_empty() && !host.contains(|c: char| c == ',' || c.is_whitespace());
    text.len() <= ADDRESS_BYTES_MAX
        && text
            .rsplit_once(':')
            .is_some_and(|(host, port)| is_host(host) && port.parse::<u16>().is_ok_and(|port| port > 0))
}

/// The masters that a process knows, the most likely leader first. It is never empty.
#[derive(Clone, Debug)]
pub struct KnownMasters {
    /// The configured addresses. They are never forgotten: they may be names that outlive every member.
    seeds: Vec<String>,
    order: Vec<String>,
    /// The only cluster whose leader is followed, once it is known.
    cluster: Option<ClusterId>,
    /// Whether a master has accepted the token.
    is_admitted: bool,
    has_met_leader: bool,
    /// The leader, as the last follower has said.
    named_leader: Option<String>,
}

impl KnownMasters {
    /// Takes `HOST:PORT`, or several with commas between them.
    pub fn new(list: &str) -> Self {
        let seeds: Vec<String> = list.split(',').map(str::to_owned).collect();
        Self {
            order: seeds.clone(),
            seeds,
            cluster: None,
            is_admitted: false,
            has_met_leader: false,
            named_leader: None,
        }
    }

    /// Follows only this cluster, instead of the first one that answers.
    #[must_use]
    pub fn of_cluster(self, cluster: Option<ClusterId>) -> Self {
        Self { cluster, ..self }
    }

    /// Adds the masters that an earlier process has learnt of. Unlike the configured ones, they can be forgotten.
    #[must_use]
    pub fn with_learnt(mut self, learnt: &[String]) -> Self {
        self.order.extend(learnt.iter().filter(|address| !self.seeds.contains(address)).cloned());
        self
    }

    /// The cluster that is followed, if it is known.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// Whether a master has accepted the token. From then on, a server that refuses it or speaks another protocol is a
    /// stranger at the address of a dead master, and no mistake of the user.
    pub fn is_admitted(&self) -> bool {
        self.is_admitted
    }

    /// Whether a refusal from this address outweighs the welcomes so far. Only the leader checks users and revocations.
    pub fn can_refuse(&self, address: &str) -> bool {
        !self.has_met_leader && self.named_leader.as_deref() == Some(address)
    }

    /// Whether to use a standby, given the payload of its welcome. A process that no master has ever answered may only
    /// have a wrong address, so it needs the standby to have lost the leader too.
    pub fn accepts_standby(&self, payload: &[u8]) -> bool {
        let LeaderHint { leader, cluster, .. } = LeaderHint::decode(payload);
        (self.cluster.is_none() || self.cluster == cluster) && (self.is_admitted || leader.is_none())
    }

    /// All addresses, in the order in which to try them.
    pub fn addresses(&self) -> &[String] {
        &self.order
    }

    /// The next master to try in a search for the leader, which asks each one once.
    pub fn next(&self, tried: &[String]) -> Option<String> {
        self.order.iter().find(|address| !tried.contains(address)).cloned()
    }

    /// Records that a master did not answer, or does not lead.
    pub fn demote(&mut self, address: &str) {
        self.order.sort_by_key(|known| known == address);
    }

    /// Records the payload of a master's welcome.
    ///
    /// # Errors
    /// `NotLeader` if that master does not lead. The message is for the case that no other does. `Unavailable` if it
    /// leads another cluster.
    pub fn learn(&mut self, from: &str, payload: &[u8]) -> Result<(), Failure> {
        let LeaderHint { is_leader, leader, masters, cluster, .. } = LeaderHint::decode(payload);
        if let Some((own, other)) = self.cluster.zip(cluster).filter(|(own, other)| own != other) {
            self.demote(from);
            let message = format!(
                "the master at {from} leads cluster {other}, but this process belongs to cluster {own}: start that master \
                 with its old home. To change clusters, connect a client again, or start a worker with --cluster {other}"
            );
            return Err(Failure::new(Status::Unavailable, message));
        }
        (self.cluster, self.is_admitted) = (self.cluster.or(cluster), true);
        self.has_met_leader |= is_leader;
        self.named_leader.clone_from(&leader);
        // A follower may have missed changes, so only the leader makes a member forgotten.
        if is_leader {
            self.order.retain(|known| known == from || self.seeds.contains(known));
        }
        for address in masters {
            if !self.order.contains(&address) && self.order.len() < self.seeds.len() + 2 * MASTERS_MAX {
                self.order.push(address);
            }
        }
        self.demote(from);
        let first = if is_leader { Some(from) } else { leader.as_deref() };
        self.order.sort_by_key(|known| Some(known.as_str()) != first);
        if is_leader {
            return Ok(());
        }
        let all = self.order.join(", ");
        let message =
            format!("found no leader among the masters {all}: more than half of them must run and reach each other");
        Err(Failure::new(Status::NotLeader, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_have_a_stable_form() {
        let masters = vec!["a:1".into(), "[::1]:2".into()];
        let hint = LeaderHint { is_leader: false, leader: None, masters, cluster: None };
        assert_eq!(hint.encode(), b"follower\n\na:1,[::1]:2\n");
        assert_eq!(LeaderHint::decode(b"follower\n\na:1,nonsense,[::1]:2\n\nlater additions"), hint);
        assert_eq!(LeaderHint::decode(b"follower\n\na:1,[::1]:2"), hint);
    }

    #[test]
    fn leader_of_another_cluster_is_unavailable_and_teaches_nothing() {
        let leader = |cluster, masters: &[&str]| {
            let masters = masters.iter().map(|&address| address.to_owned()).collect();
            LeaderHint { is_leader: true, leader: None, masters, cluster: Some(ClusterId([cluster; 16])) }.encode()
        };
        assert_eq!(leader(0x11, &["b:1"]), [&b"leader\n\n\n"[..], &[b'1'; 32]].concat());
        let mut known = KnownMasters::new("a:1");
        known.learn("a:1", &leader(1, &["a:1", "b:1"])).unwrap();
        assert_eq!(known.learn("a:1", &leader(2, &["a:1", "x:1"])).unwrap_err().status, Status::Unavailable);
        assert_eq!(known.addresses(), ["b:1", "a:1"]);
        known.learn("b:1", b"follower").unwrap_err();
        assert_eq!(known.cluster(), Some(ClusterId([1; 16])), "a follower does not make it forgotten");
    }

    #[test]
    fn followers_with_a_stale_hint_do_not_hide_the_leader() {
        let mut known = KnownMasters::new("b:1");
        let mut tried = Vec::new();
        while let Some(address) = known.next(&tried) {
            match address.as_str() {
                "dead:1" => known.demote(&address),
                "e:1" => known.learn(&address, b"leader\ne:1\nc:1,e:1,f:1").unwrap(),
                "f:1" => break,
                _ => drop(known.learn(&address, b"follower\ndead:1\nb:1,c:1,dead:1,e:1").unwrap_err()),
            }
            tried.push(address);
        }
        assert_eq!(tried, ["b:1", "dead:1", "c:1", "e:1"]);
        assert_eq!(known.addresses(), ["e:1", "b:1", "c:1", "f:1"], "the removed master is forgotten, the seed is not");
    }
}
