//! Exchanges (swaps) two paths. Under-stores cannot do that in one step, so an exchange is three renames through a
//! temporary name, called `aside`. None of them overwrites a file. The replicated state records which rename is next,
//! so that a new leader can continue.
//!
//! ```text
//!  first → aside ──▶ second → first ──▶ aside → second ──▶ done
//!       │ fails            │ fails
//!       ▼                  ▼
//!    refused  ◀──────  aside → first
//! ```
//! Invariant: both files have a name at every moment.

use crate::changes::intents::IntentId;
use crate::command::{Action, Caller, Reply};
use crate::{Intents, Sessions, State};
use citius_wire::{Failure, MountId, NamespacePath, Status};
use rkyv::{Archive, Deserialize, Serialize};

/// The prefix of the temporary name that the first file has during an exchange.
const ASIDE_PREFIX: &str = ".citius-exchange-";

/// A swap of two paths that is in progress. It consists of three renames through a temporary name.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Exchange {
    /// The id of the exchange. It comes from the counter that also numbers single under-store changes (intents).
    pub id: IntentId,
    /// The mount that contains both paths.
    pub mount: MountId,
    /// The paths that change places.
    pub paths: [String; 2],
    /// The temporary path of the first file during the exchange.
    pub aside: String,
    caller: Option<Caller>,
    step: Step,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
enum Step {
    SetAside,
    MoveSecond,
    MoveAside,
    /// Rolls back by renaming the first file to its original path, because renaming the second file failed with this
    /// error.
    PutBack(Failure),
}

/// A command that begins an exchange, or reports that one of its renames failed. Success needs no variant here, because
/// applying a rename's own log entry advances the exchange.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum ExchangeChange {
    /// Begins an exchange of these two paths, and returns its id as [`Reply::Intent`].
    Begin([String; 2]),
    /// Records that the current rename of the exchange has failed. Returns [`Reply::Done`].
    Refuse(IntentId, Failure),
}

impl Exchange {
    /// The source and the target of the exchange's next rename.
    pub fn next_rename(&self) -> [&str; 2] {
        let Self { paths: [first, second], aside, .. } = self;
        match self.step {
            Step::SetAside => [first, aside],
            Step::MoveSecond => [second, first],
            Step::MoveAside => [aside, second],
            Step::PutBack(_) => [aside, first],
        }
    }

    /// Whether the exchange has changed nothing so far.
    pub fn is_at_start(&self) -> bool {
        self.step == Step::SetAside
    }

    /// Whether the exchange can still be rolled back if its next rename is refused.
    pub fn can_be_undone(&self) -> bool {
        matches!(self.step, Step::SetAside | Step::MoveSecond)
    }

    /// Whether an action is the exchange's next rename.
    pub fn is_next(&self, action: &Action) -> bool {
        matches!(action, Action::Rename { from, to, .. } if [from, to] == self.next_rename())
    }
}

impl Intents {
    /// Returns the swaps of two paths that are in progress.
    pub fn exchanges(&self) -> impl Iterator<Item = &Exchange> {
        self.exchanges.values()
    }

    /// Looks up a swap of two paths that is in progress.
    pub fn exchange(&self, id: IntentId) -> Option<&Exchange> {
        self.exchanges.get(&id)
    }

    /// Advances the exchange, if any, whose next rename has just succeeded.
    pub(crate) fn advance_exchange(&mut self, sessions: &mut Sessions, action: &Action) {
        let Some(exchange) = self.exchanges.values_mut().find(|exchange| exchange.is_next(action)) else {
            return;
        };
        let id = exchange.id;
        match exchange.step.clone() {
            Step::SetAside => exchange.step = Step::MoveSecond,
            Step::MoveSecond => exchange.step = Step::MoveAside,
            Step::MoveAside => self.end_exchange(sessions, id, &Ok(())),
            Step::PutBack(failure) => self.end_exchange(sessions, id, &Err(failure)),
        }
    }

    fn refuse_exchange(&mut self, sessions: &mut Sessions, id: IntentId, failure: Failure) {
        let Some(exchange) = self.exchanges.get_mut(&id) else { return };
        match exchange.step {
            Step::SetAside => self.end_exchange(sessions, id, &Err(failure)),
            Step::MoveSecond => exchange.step = Step::PutBack(failure),
            Step::MoveAside | Step::PutBack(_) => {
                let Exchange { paths: [first, _], aside, .. } = exchange;
                let text = format!(
                    "the exchange has stopped halfway, and what was {first} is now {aside}: {}",
                    failure.message
                );
                self.end_exchange(sessions, id, &Err(Failure::new(Status::UnderStore, text)));
            }
        }
    }

    fn end_exchange(&mut self, sessions: &mut Sessions, id: IntentId, result: &Result<(), Failure>) {
        let caller = self.exchanges.remove(&id).and_then(|exchange| exchange.caller);
        sessions.answer_intent(caller, result);
    }
}

impl State {
    pub(crate) fn change_exchange(
        &mut self,
        change: &ExchangeChange,
        caller: Option<Caller>,
    ) -> Result<Reply, Failure> {
        match change {
            ExchangeChange::Begin(paths) => self.begin_exchange(paths, caller).map(Reply::Intent),
            ExchangeChange::Refuse(id, failure) => {
                self.intents.refuse_exchange(&mut self.sessions, *id, failure.clone());
                Ok(Reply::Done)
            }
        }
    }

    fn begin_exchange(&mut self, paths: &[String; 2], caller: Option<Caller>) -> Result<IntentId, Failure> {
        let first = NamespacePath::parse(&paths[0])?;
        let second = NamespacePath::parse(&paths[1])?;
        if first.is_under(&second) || second.is_under(&first) {
            let text = format!("cannot exchange {first} and {second}: one is the other, or is inside it");
            return Err(Failure::invalid(text));
        }
        self.tree().check_no_mount(&first, "exchange")?;
        self.tree().check_no_mount(&second, "exchange")?;
        let mount = self.tree().resolve(&first)?.mount.id;
        if self.tree().resolve(&second)?.mount.id != mount {
            return Err(Failure::new(Status::CrossMount, format!("{first} and {second} are in different mounts")));
        }
        // Earlier changes that the bucket has yet to apply must finish first, because they need the path locks that the
        // exchange holds.
        self.tree().check_tree_caught_up(&first)?;
        self.tree().check_tree_caught_up(&second)?;
        let directory = first.parent().unwrap_or_else(NamespacePath::root);
        let aside = directory.join(&format!("{ASIDE_PREFIX}{}", self.intents.next.0))?.into_string();
        let id = self.intents.next_id();
        let paths = [first.into_string(), second.into_string()];
        self.intents.exchanges.insert(id, Exchange { id, mount, paths, aside, caller, step: Step::SetAside });
        Ok(id)
    }
}
