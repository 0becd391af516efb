//! Joins this master to a cluster, or tells the cluster its new address. Both wait until the cluster has a leader,
//! because machines start in any order.

use std::time::{Duration, Instant};

use citius_wire::{
    Batch, Failure, KnownMasters, MasterInfo, MastersOperation, MastersOutcome, Operation, Outcome, Serial, Status,
    Target, Token,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::{MEMBERS_POLL_INTERVAL, Member, transport};
use crate::cluster::masters;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// How often the reason for waiting is logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Before founding a cluster, a master sends the first of these messages to its peers. A peer that has no Raft log yet,
/// and so cannot do the usual handshake, replies with the second.
const ARE_YOU_NEW: [u8; 16] = *b"citius: are new?";
const I_AM_NEW: [u8; 16] = *b"citius: am new.\n";
const QUESTIONS_MAX: usize = 64;

/// Asks a cluster for the URI of its root mount. Returns `None` unless the root is a folder in the first master's home
/// (state) directory.
pub(crate) async fn home_root_of(masters: &str, token: &Token) -> Result<Option<String>, Failure> {
    Ok(list(&mut KnownMasters::new(masters), token).await?.1)
}

/// Returns true once all these masters have said that they have no log, or false if one belongs to a cluster. It keeps
/// waiting for a silent master, which may have the only log.
pub(crate) async fn are_all_new(masters: &[&str], token: &Token) -> bool {
    let mut reported = Instant::now();
    loop {
        let answers = futures::future::join_all(masters.iter().map(|address| is_new(address, token))).await;
        if answers.contains(&Some(false)) {
            return false;
        }
        let Some(silent) = answers.iter().position(Option::is_none) else { return true };
        if reported.elapsed() >= REPORT_INTERVAL {
            tracing::warn!("waiting for the master at {}, which may hold a cluster already", masters[silent]);
            reported = Instant::now();
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Asks a master whether it has no log yet. Returns `None` if it does not answer.
async fn is_new(address: &str, token: &Token) -> Option<bool> {
    let is_silence = |failure: Failure| matches!(failure.status, Status::Unavailable | Status::TimedOut);
    if !transport::connect(address, token, Target::Master).await.is_err_and(is_silence) {
        return Some(false);
    }
    let ask = async {
        let mut stream = TcpStream::connect(address).await.ok()?;
        stream.write_all(&ARE_YOU_NEW).await.ok()?;
        (stream.read_u128().await.ok()?.to_be_bytes() == I_AM_NEW).then_some(true)
    };
    timeout(LIST_TIMEOUT, ask).await.ok()?
}

/// Tells masters that want to found a cluster that this master has no log, and closes other connections. Never returns.
pub(crate) async fn answer_as_new<T>(listener: &TcpListener) -> T {
    let answer = |mut stream: TcpStream| async move {
        stream.read_u128().await.ok().filter(|question| question.to_be_bytes() == ARE_YOU_NEW)?;
        stream.write_all(&I_AM_NEW).await.ok()
    };
    let mut questions = tokio::task::JoinSet::new();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(questions.spawn(timeout(LIST_TIMEOUT, answer(stream)))),
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
        if questions.len() == QUESTIONS_MAX {
            questions.join_next().await;
        }
    }
}

async fn list(known: &mut KnownMasters, token: &Token) -> Result<(Vec<MasterInfo>, Option<String>), Failure> {
    let outcome = ask_leader(known, token, Operation::Masters(Box::new(MastersOperation::List))).await?;
    let Outcome::Masters(outcome) = outcome else { return Err(unexpected_reply()) };
    let MastersOutcome::List { masters, home_root, .. } = *outcome else { return Err(unexpected_reply()) };
    Ok((masters, home_root))
}

impl Member {
    /// Makes sure that this master is a voter at `address`. `seeds` are the masters named by `--join`. Without them, a
    /// master that is not a member fails instead of joining.
    ///
    /// Only the leader knows for sure whether this master was removed, but the election of a leader may need this
    /// master's vote. So if no leader answers, this relies on the local log and returns false. The caller must then run
    /// [`Member::confirm_membership`].
    pub(crate) async fn join(&self, seeds: Option<&str>, address: &str) -> Result<bool, Failure> {
        if self.is_alone() {
            return Ok(true);
        }
        let mut known = self.known_masters(seeds, address);
        let current = timeout(LIST_TIMEOUT, list(&mut known, &self.config.token)).await.ok().and_then(Result::ok);
        let is_confirmed = current.is_some();
        let masters = current.map_or_else(|| masters::infos(&self.raft), |(masters, _)| masters);
        Ok(self.join_unless_voter(&masters, &mut known, seeds, address).await? || is_confirmed)
    }

    /// Waits for a leader, and joins if the leader does not list this master. Returns as soon as a Raft heartbeat
    /// arrives, because only members get heartbeats. It does not keep checking, so a master that is removed later does
    /// not rejoin.
    pub(crate) async fn confirm_membership(&self, seeds: Option<&str>, address: &str) {
        let mut known = self.known_masters(seeds, address);
        loop {
            let heartbeat = async {
                while self.raft.leader().is_none() {
                    sleep(MEMBERS_POLL_INTERVAL).await;
                }
            };
            let listed = tokio::select! {
                () = heartbeat => return,
                listed = list(&mut known, &self.config.token) => listed,
            };
            let joined = match listed {
                Ok((masters, _)) => self.join_unless_voter(&masters, &mut known, seeds, address).await,
                Err(failure) => Err(failure),
            };
            let Err(failure) = joined else { return };
            tracing::error!("cannot join the cluster: {failure}");
            sleep(REPORT_INTERVAL).await;
        }
    }

    fn known_masters(&self, seeds: Option<&str>, address: &str) -> KnownMasters {
        let logged = self.master_addresses();
        // This master's own address is included, because it may be elected meanwhile.
        let all: Vec<&str> = seeds.into_iter().chain(logged.iter().map(String::as_str)).chain([address]).collect();
        KnownMasters::new(&all.join(","))
    }

    /// Joins the cluster unless this master is already a voter at `address`. Returns whether it had to join.
    async fn join_unless_voter(
        &self,
        masters: &[MasterInfo],
        known: &mut KnownMasters,
        seeds: Option<&str>,
        address: &str,
    ) -> Result<bool, Failure> {
        let id = self.raft.id();
        match masters.iter().find(|master| master.id == id) {
            Some(own) if own.is_voter && own.address == address => return Ok(false),
            None if seeds.is_none() => {
                let message = "this master was removed, or never finished joining: start it with --join HOST:PORT";
                return Err(Failure::invalid(message));
            }
            _ => {}
        }
        let cluster = self.raft.with_state(|machine| machine.state.identity().cluster());
        let join = MastersOperation::Join { id, address: address.to_owned(), cluster };
        ask_leader(known, &self.config.token, Operation::Masters(Box::new(join))).await?;
        // Waits for one round of heartbeats, so that the workers know this master before it may replace the leader.
        let has_workers = self.raft.with_state(|machine| !machine.state.workers().ring().members.is_empty());
        let heartbeat = Duration::from_millis(if has_workers { self.config.heartbeat_ms.into() } else { 0 });
        sleep(heartbeat + 2 * MEMBERS_POLL_INTERVAL).await;
        Ok(true)
    }
}

/// Repeats an operation until the leader has accepted or refused it.
async fn ask_leader(known: &mut KnownMasters, token: &Token, operation: Operation) -> Result<Outcome, Failure> {
    let batch = Batch { first: Serial(0), operations: vec![operation] };
    let mut reported = Instant::now();
    loop {
        let address = known.addresses()[0].clone();
        let silent = |_| Failure::new(Status::Unavailable, format!("{address} does not answer"));
        known.demote(&address);
        let attempt = async {
            let mut channel = transport::connect(&address, token, Target::Master).await?;
            known.learn(&address, channel.welcome_payload())?;
            let reply = timeout(REPLY_TIMEOUT, channel.call(&batch)).await.map_err(silent)?;
            let mut reply = reply.map_err(|fault| fault.into_failure(&address))?;
            reply.results.pop().ok_or_else(unexpected_reply)?
        };
        match attempt.await {
            Err(failure) if failure.status.is_retryable() => {
                if reported.elapsed() >= REPORT_INTERVAL {
                    tracing::warn!("waiting to join the cluster: {failure}");
                    reported = Instant::now();
                }
                sleep(RETRY_INTERVAL).await;
            }
            Err(failure) if failure.status == Status::Protocol => return Err(unexpected_reply()),
            result => return result,
        }
    }
}

fn unexpected_reply() -> Failure {
    Failure::new(
        Status::Protocol,
        "the address is not that of a master that takes members: check it, and that it runs the same release",
    )
}
