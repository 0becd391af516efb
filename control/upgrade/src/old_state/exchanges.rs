//! Exchanges (swaps) two paths.

use crate::old_state::command::{Action, Caller, Reply};
use crate::old_state::intents::IntentId;
use crate::old_state::{ATTRIBUTES_FORMAT, State};
use citius_wire::{Failure, MountId, NamespacePath, Status};
use rkyv::{Archive, Deserialize, Serialize};

const ASIDE_PREFIX: &str = ".citius-exchange-";

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Exchange {
    pub(crate) id: IntentId,
    pub(crate) mount: MountId,
    pub(crate) paths: [String; 2],
    pub(crate) aside: String,
    caller: Option<Caller>,
    step: Step,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
enum Step {
    SetAside,
    MoveSecond,
    MoveAside,
    PutBack(Failure),
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum ExchangeChange {
    Begin([String; 2]),
    Refuse(IntentId, Failure),
}

impl Exchange {
    pub(crate) fn next_rename(&self) -> [&str; 2] {
        let Self { paths: [first, second], aside, .. } = self;
        match self.step {
            Step::SetAside => [first, aside],
            Step::MoveSecond => [second, first],
            Step::MoveAside => [aside, second],
            Step::PutBack(_) => [aside, first],
        }
    }

    pub(crate) fn is_next(&self, action: &Action) -> bool {
        matches!(action, Action::Rename { from, to, .. } if [from, to] == self.next_rename())
    }
}

impl State {
    pub(crate) fn exchanges(&self) -> impl Iterator<Item = &Exchange> {
        self.intents.exchanges.values()
    }

    pub(crate) fn change_exchange(
        &mut self,
        change: &ExchangeChange,
        caller: Option<Caller>,
    ) -> Result<Reply, Failure> {
        match change {
            ExchangeChange::Begin(paths) => self.begin_exchange(paths, caller).map(Reply::Intent),
            ExchangeChange::Refuse(id, failure) => {
                self.refuse_exchange(*id, failure.clone());
                Ok(Reply::Done)
            }
        }
    }

    pub(crate) fn advance_exchange(&mut self, action: &Action) {
        let Some(exchange) = self.intents.exchanges.values_mut().find(|exchange| exchange.is_next(action)) else {
            return;
        };
        let id = exchange.id;
        match exchange.step.clone() {
            Step::SetAside => exchange.step = Step::MoveSecond,
            Step::MoveSecond => exchange.step = Step::MoveAside,
            Step::MoveAside => self.end_exchange(id, &Ok(())),
            Step::PutBack(failure) => self.end_exchange(id, &Err(failure)),
        }
    }

    fn begin_exchange(&mut self, paths: &[String; 2], caller: Option<Caller>) -> Result<IntentId, Failure> {
        let first = NamespacePath::parse(&paths[0])?;
        let second = NamespacePath::parse(&paths[1])?;
        if self.log_format < ATTRIBUTES_FORMAT {
            return Err(Failure::new(Status::Unsupported, "paths can be exchanged once all masters are upgraded"));
        }
        if first.is_under(&second) || second.is_under(&first) {
            let text = format!("cannot exchange {first} and {second}: one is the other, or is inside it");
            return Err(Failure::new(Status::InvalidArgument, text));
        }
        self.check_no_mount(&first, "exchange")?;
        self.check_no_mount(&second, "exchange")?;
        let mount = self.resolve(&first)?.mount.id;
        if self.resolve(&second)?.mount.id != mount {
            return Err(Failure::new(Status::CrossMount, format!("{first} and {second} are in different mounts")));
        }
        // Earlier changes that the bucket has yet to apply must finish first, because they need the path locks that the
        // exchange holds.
        self.check_tree_caught_up(&first)?;
        self.check_tree_caught_up(&second)?;
        let directory = first.parent().unwrap_or_else(NamespacePath::root);
        let aside = directory.join(&format!("{ASIDE_PREFIX}{}", self.intents.next.0))?.into_string();
        let id = self.intents.next_id();
        let paths = [first.into_string(), second.into_string()];
        self.intents.exchanges.insert(id, Exchange { id, mount, paths, aside, caller, step: Step::SetAside });
        Ok(id)
    }

    fn refuse_exchange(&mut self, id: IntentId, failure: Failure) {
        let Some(exchange) = self.intents.exchanges.get_mut(&id) else { return };
        match exchange.step {
            Step::SetAside => self.end_exchange(id, &Err(failure)),
            Step::MoveSecond => exchange.step = Step::PutBack(failure),
            Step::MoveAside | Step::PutBack(_) => {
                let Exchange { paths: [first, _], aside, .. } = exchange;
                let text = format!(
                    "the exchange has stopped halfway, and what was {first} is now {aside}: {}",
                    failure.message
                );
                self.end_exchange(id, &Err(Failure::new(Status::UnderStore, text)));
            }
        }
    }

    fn end_exchange(&mut self, id: IntentId, result: &Result<(), Failure>) {
        let caller = self.intents.exchanges.remove(&id).and_then(|exchange| exchange.caller);
        self.answer_intent(caller, result);
    }
}
