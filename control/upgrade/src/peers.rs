//! Finds the master whose log is converted.
//!
//! The logs of several masters can end differently, and none knows which of its last entries are committed. If each
//! converted its own, they would have different states under the same entry. So only the newest log is converted, by
//! the order in which Raft elects leaders. It has every committed entry.
//!
//! Each master asks all others, on their usual addresses, until one of two things happens: all have answered and its
//! own log is the newest, or one of them runs as a master of this release. A stopped log does not change, so only one
//! master can find the former. Nothing is stored, so any of them may restart.
//!
//! ```text
//!  question: | "citius: old log?" | nonce (16) | MAC (32) |
//!  answer:   | term u64 | index u64 | member id u64 | MAC of the question and these (32) |      big endian
//! ```

use crate::Error;
use citius_control::raft::host::EntryId;
use citius_rpc::{Address, Deadline, Dialer, Tokio};
use citius_wire::{ClientId, Target, Token};
use futures::future::join_all;
use futures::stream::{self, StreamExt};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

const QUESTION: [u8; 16] = *b"citius: old log?";
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How often the reason for waiting is logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const QUESTIONS_MAX: usize = 64;

/// The last entry of a log, and the id of its master, which decides between equal logs.
pub(crate) type Rank = (EntryId, u64);

/// Returns true if this master must convert its log, and false once another one has done so.
pub(crate) async fn has_newest_log(
    listen: SocketAddr,
    token: &Token,
    others: &[&str],
    own: Rank,
) -> Result<bool, Error> {
    let listener = TcpListener::bind(listen).await.map_err(|error| Error::Listen(listen, error))?;
    let key = blake3::derive_key("citius upgrade of a log of 0.1.0", &token.0);
    let questions = stream::repeat(()).then(|()| listener.accept());
    let answering = questions.for_each_concurrent(QUESTIONS_MAX, |accepted| async move {
        match accepted {
            Ok((stream, _)) => drop(timeout(ANSWER_TIMEOUT, answer(stream, &key, own)).await),
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
    });
    tokio::select! {
        is_newest = compare(token, &key, others, own) => Ok(is_newest),
        () = answering => unreachable!("the stream of questions has no end"),
    }
}

async fn compare(token: &Token, key: &[u8; 32], others: &[&str], own: Rank) -> bool {
    let mut reported = Instant::now();
    loop {
        let ranks = join_all(others.iter().map(|address| timeout(ANSWER_TIMEOUT, ask(address, key)))).await;
        let ranks = Vec::from_iter(ranks.into_iter().map(|rank| rank.ok().flatten()));
        if ranks.iter().all(|rank| rank.is_some_and(|rank| rank < own)) {
            return true;
        }
        let silent = others.iter().zip(&ranks).filter(|(_, rank)| rank.is_none());
        let silent = Vec::from_iter(silent.map(|(address, _)| *address));
        if join_all(silent.iter().map(|address| is_upgraded(address, token))).await.contains(&true) {
            return false;
        }
        if !silent.is_empty() && reported.elapsed() >= REPORT_INTERVAL {
            tracing::warn!(
                "the upgrade from 0.1.0 needs all masters: start this release at {} too. If a master is lost for \
                 good, stop the others and run `citius masters recover`",
                silent.join(" and ")
            );
            reported = Instant::now();
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Whether a master of this release, with this cluster's token, runs at the address.
async fn is_upgraded(address: &str, token: &Token) -> bool {
    let (dialer, address) = (Dialer::new(&Tokio, token.clone(), ClientId([0; 16])), Address::Tcp(address.to_owned()));
    dialer.connect(&address, Target::Master, Deadline::on(&Tokio, ANSWER_TIMEOUT)).await.is_ok()
}

async fn ask(address: &str, key: &[u8; 32]) -> Option<Rank> {
    let mut nonce = [0; 16];
    getrandom::fill(&mut nonce).ok()?;
    let question = [QUESTION, nonce].concat();
    let mut stream = TcpStream::connect(address).await.ok()?;
    send(&mut stream, key, &[], &question).await?;
    let answer: [u8; 24] = receive(&mut stream, key, &question).await?;
    let &[term, index, id] = answer.as_chunks().0 else { return None };
    let [term, index, id] = [term, index, id].map(u64::from_be_bytes);
    Some((EntryId { term, index }, id))
}

async fn answer(mut stream: TcpStream, key: &[u8; 32], (last, id): Rank) -> Option<()> {
    let question: [u8; 32] = receive(&mut stream, key, &[]).await?;
    send(&mut stream, key, &question, [last.term, last.index, id].map(u64::to_be_bytes).as_flattened()).await
}

/// Sends a message with a MAC that also covers the message `before` it.
async fn send(stream: &mut TcpStream, key: &[u8; 32], before: &[u8], message: &[u8]) -> Option<()> {
    let mac = blake3::keyed_hash(key, &[before, message].concat());
    stream.write_all(&[message, mac.as_bytes()].concat()).await.ok()
}

async fn receive<const BYTES: usize>(stream: &mut TcpStream, key: &[u8; 32], before: &[u8]) -> Option<[u8; BYTES]> {
    let (mut message, mut mac) = ([0; BYTES], [0; 32]);
    stream.read_exact(&mut message).await.ok()?;
    stream.read_exact(&mut mac).await.ok()?;
    (blake3::keyed_hash(key, &[before, &message].concat()) == mac).then_some(message)
}
