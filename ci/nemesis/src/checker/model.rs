//! A sequential model of the consistency guarantees. Each client call becomes atomic steps on one directory's files.
//!
//! - An acknowledged change takes effect at one instant during its call. A refused change never takes effect.
//! - A change with an unknown outcome may take effect at any later time, since its request may still be in flight.
//! - As an exception, a write with an unknown outcome cannot take effect after the next acknowledged change of the same
//!   file, which waits for that write or aborts it. An S3 PUT still can, because it may be queued in the endpoint.
//! - `rm -r` and listings are atomic for each name, not for the directory.
//! - A rename in an object store is a copy and a delete. In between, readers may see both names, and changes wait.
//! - A delete may succeed although no file exists, because it may have aborted a write in progress.

use super::may_be_lost;
use crate::history::{Call, Condition, ContentId, History, NAMES, Name, Operation, Outcome, Seen};

pub(super) type Files = [Option<ContentId>; NAMES.len()];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) files: Files,
    /// For each file name, the unfinished rename that has locked the name as its source or target. The rename is
    /// identified by its index in the history's calls. It has copied the file, but has not yet deleted the source.
    locks: [Option<usize>; NAMES.len()],
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Effect {
    Write {
        name: Name,
        content: ContentId,
        overwrite: bool,
    },
    Put {
        name: Name,
        content: ContentId,
        condition: Condition,
    },
    Delete {
        name: Name,
    },
    Rename {
        from: Name,
        to: Name,
        overwrite: bool,
    },
    Copy {
        from: Name,
        to: Name,
        overwrite: bool,
    },
    /// The second step of a rename by copy, which deletes the source. An abandoned rename keeps its source.
    EndCopy {
        from: Name,
        to: Name,
        keeps_source: bool,
    },
    Expect {
        name: Name,
        expected: Expected,
    },
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Expected {
    Exactly(Option<ContentId>),
    AnyFile,
    /// The file is missing, or has any content but this one.
    Not(ContentId),
    /// The file has one of a set of contents, given as a bitmask of content ids.
    OneOf(u128),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    /// The index in the history of the call to which this step belongs.
    pub(super) call: usize,
    pub(super) effect: Effect,
    pub(super) began_us: u64,
    pub(super) ended_us: u64,
    /// Whether the outcome is unknown, so that the step may be left out or come after the end of its call.
    pub(super) is_optional: bool,
}

impl Step {
    /// The state after this step, if the step is possible.
    pub(super) fn apply(&self, mut state: State) -> Option<State> {
        let State { files, locks } = &mut state;
        let can_set = |name: Name, overwrite: bool| locks[name].is_none() && (overwrite || files[name].is_none());
        let can_move =
            |from: Name, to, overwrite| files[from].is_some() && can_set(from, true) && can_set(to, overwrite);
        match self.effect {
            Effect::Write { name, content, overwrite } if can_set(name, overwrite) => files[name] = Some(content),
            Effect::Put { name, content, condition } if holds(condition, files[name]) => files[name] = Some(content),
            Effect::Delete { name } if can_set(name, true) => files[name] = None,
            Effect::Rename { from, to, overwrite } if can_move(from, to, overwrite) => files[to] = files[from].take(),
            Effect::Copy { from, to, overwrite } if can_move(from, to, overwrite) => {
                files[to] = files[from];
                (locks[from], locks[to]) = (Some(self.call), Some(self.call));
            }
            Effect::EndCopy { from, to, keeps_source } if locks[from] == Some(self.call) => {
                files[from] = files[from].filter(|_| keeps_source);
                (locks[from], locks[to]) = (None, None);
            }
            Effect::Expect { name, expected } if expected.matches(files[name]) => {}
            _ => return None,
        }
        Some(state)
    }

    /// Whether the step `other` can no longer take effect once this step has. That is the case if `other` is a write
    /// with an unknown outcome, and this step is a later, acknowledged change of the same file.
    pub(super) fn fences(&self, other: &Self) -> bool {
        let Effect::Write { name: written, .. } = other.effect else { return false };
        let changed = match self.effect {
            Effect::Write { name, .. } | Effect::Put { name, .. } | Effect::Delete { name } => name,
            Effect::Rename { to, .. } | Effect::Copy { to, .. } => to,
            Effect::EndCopy { .. } | Effect::Expect { .. } => return false,
        };
        changed == written && !self.is_optional && self.began_us > other.ended_us
    }
}

impl Expected {
    fn matches(self, file: Option<ContentId>) -> bool {
        match self {
            Self::Exactly(expected) => file == expected,
            Self::AnyFile => file.is_some(),
            Self::Not(content) => file != Some(content),
            Self::OneOf(contents) => file.is_some_and(|id| contents >> id & 1 == 1),
        }
    }
}

fn holds(condition: Condition, file: Option<ContentId>) -> bool {
    match condition {
        Condition::None => true,
        Condition::Absent => file.is_none(),
        Condition::Is(content) => file == Some(content),
    }
}

/// Converts the calls that pass `is_included` into model steps, sorted by start time.
pub(super) fn steps(history: &History, is_included: &dyn Fn(&Call) -> bool) -> Vec<Step> {
    let mut steps = Vec::new();
    for (index, call) in history.calls.iter().enumerate().filter(|(_, call)| is_included(call)) {
        let began_us = call.began_us;
        let ended_us = call.ended_us;
        let is_optional = matches!(call.outcome, Outcome::Unknown(_));
        let step = |effect| Step { call: index, effect, began_us, ended_us, is_optional };
        steps.extend(effects(history, call).into_iter().map(step));
    }
    steps.sort_by_key(|step| step.began_us);
    steps
}

fn effects(history: &History, call: &Call) -> Vec<Effect> {
    let expect = |name, expected| Effect::Expect { name, expected };
    let absent = |name| expect(name, Expected::Exactly(None));
    let saw = |name, seen| match seen {
        Seen::Absent => absent(name),
        Seen::File(id) | Seen::Lost(Some(id)) => expect(name, Expected::Exactly(Some(id))),
        Seen::Lost(None) => {
            let losable = (0..u128::BITS as ContentId).filter(|id| may_be_lost(history, *id));
            expect(name, Expected::OneOf(losable.map(|id| 1 << id).sum()))
        }
        Seen::WrongBytes | Seen::WrongAttributes => expect(name, Expected::OneOf(0)),
    };
    let names = 0..NAMES.len();
    match (call.operation, &call.outcome) {
        (Operation::Write { name, content, overwrite, .. }, Outcome::Done | Outcome::Unknown(_)) => {
            vec![Effect::Write { name, content, overwrite }]
        }
        (Operation::Rename { from, to, overwrite }, Outcome::Done | Outcome::Unknown(_)) if history.renames_by_copy => {
            let end = |keeps_source| Effect::EndCopy { from, to, keeps_source };
            let mut effects = vec![Effect::Copy { from, to, overwrite }, end(false)];
            effects.extend((call.outcome != Outcome::Done).then(|| end(true)));
            effects
        }
        (Operation::Rename { from, to, overwrite }, Outcome::Done | Outcome::Unknown(_)) => {
            vec![Effect::Rename { from, to, overwrite }]
        }
        (Operation::Put { name, content, condition, .. }, Outcome::Done | Outcome::Unknown(_)) => {
            vec![Effect::Put { name, content, condition }]
        }
        (Operation::Delete(name) | Operation::DeleteObject(name), Outcome::Done | Outcome::Unknown(_)) => {
            vec![Effect::Delete { name }]
        }
        (Operation::DeleteTree, Outcome::Done | Outcome::Unknown(_)) => {
            names.map(|name| Effect::Delete { name }).collect()
        }
        (Operation::Put { name, condition: Condition::Is(content), .. }, Outcome::Exists) => {
            vec![expect(name, Expected::Not(content))]
        }
        (
            Operation::Write { name, .. } | Operation::Put { name, .. } | Operation::Rename { to: name, .. },
            Outcome::Exists,
        ) => {
            vec![expect(name, Expected::AnyFile)]
        }
        (
            Operation::Delete(name) | Operation::Put { name, .. } | Operation::Rename { from: name, .. },
            Outcome::Missing,
        ) => vec![absent(name)],
        (Operation::DeleteTree, Outcome::Missing) => names.map(absent).collect(),
        (
            Operation::Read(name)
            | Operation::Stat(name)
            | Operation::Get(name)
            | Operation::Head(name)
            | Operation::FinalRead(name)
            | Operation::FinalStoreRead(name),
            Outcome::Saw(seen),
        ) => vec![saw(name, *seen)],
        (Operation::List, Outcome::Listed(seen)) => names.map(|name| saw(name, seen[name])).collect(),
        _ => Vec::new(),
    }
}
