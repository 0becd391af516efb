//! Programs race to create a sequence of names, with `O_EXCL`, `link` or `mkdir`. Only one may win each name.
//!
//! A successful exclusive open has won the name. Only a cluster fault can take the name away again, and the file's
//! close must then fail.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use citius_mount::OpenFlags;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustix::io::Errno;

use super::{Files, Result, Workload, any_host, pause};
use crate::Violation;
use crate::executor::{chance, event, fail, now_us, random};

pub(super) const DIRECTORY: &str = "claims";
/// The path of the file to which the `link` calls create new links. The file's content is this same string.
pub(super) const SOURCE: &str = "source";

pub(super) struct Claims {
    is_calm: bool,
    /// The current round of the race. In each round, the programs compete to create a name that is the round's number.
    round: AtomicU64,
    /// For each claimed path, the content that the winner wrote, or `None` for a directory.
    winners: Mutex<BTreeMap<String, Option<String>>>,
}

impl Claims {
    pub(super) fn new(is_calm: bool) -> Claims {
        Claims { is_calm, round: AtomicU64::new(0), winners: Mutex::default() }
    }

    async fn compete(&self) -> Result<()> {
        let round = self.round.load(Ordering::Relaxed);
        let path = format!("{DIRECTORY}/{round}");
        let result = match random(0..5) {
            0 => any_host().link(SOURCE, &path).await.map(|()| self.win(&path, Some(SOURCE.to_owned()))),
            1 => any_host().mkdir(&path).await.map(|()| self.win(&path, None)),
            _ => self.create(&path).await,
        };
        // Start the next round, with a new name. A program that got `EEXIST` normally leaves that to the winner. But
        // the winner's call can create the name and still fail, so a loser sometimes starts the next round too.
        if result != Err(Errno::EXIST) || chance(10) {
            self.round.fetch_max(round + 1, Ordering::Relaxed);
        }
        if result == Err(Errno::EXIST) { Ok(()) } else { result }
    }

    async fn create(&self, path: &str) -> Result<()> {
        let flags = OpenFlags { can_write: true, is_exclusive: true, ..OpenFlags::default() };
        let file = any_host().open_or_create(path, flags).await?;
        let content = now_us().to_string();
        if self.is_calm {
            self.win(path, Some(content.clone()));
        }
        pause().await;
        let written = file.write(Some(0), content.clone()).await;
        pause().await;
        file.close().await.and(written)?;
        if !self.is_calm {
            self.win(path, Some(content));
        }
        Ok(())
    }

    fn win(&self, path: &str, content: Option<String>) {
        event("name claimed", format_args!("{path} with {content:?}"));
        if self.winners.lock().insert(path.to_owned(), content).is_some() {
            fail(Violation::TwoWinners(path.to_owned()));
        }
    }
}

impl Workload for Claims {
    fn programs(&self) -> usize {
        2
    }

    fn run(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.compete())
    }

    fn check(&self, stored: &Files) -> std::result::Result<(), Violation> {
        let winners = self.winners.lock();
        if let Some((path, content)) = winners.iter().find(|(path, content)| stored.get(*path) != content.as_ref()) {
            return Err(Violation::DataLost(format!("{path} has {:?} instead of {content:?}", stored.get(path))));
        }
        match stored.keys().find(|path| self.is_calm && path.starts_with(DIRECTORY) && !winners.contains_key(*path)) {
            Some(path) => Err(Violation::WrongAnswer(format!("{path} exists, but all its creators were refused"))),
            None => Ok(()),
        }
    }
}
