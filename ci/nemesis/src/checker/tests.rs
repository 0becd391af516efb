//! Tests that the checker finds each kind of violation, and accepts a nearly identical history that is valid.

use std::ops::Range;

use citius_client::WriteType::{self, AsyncThrough, CacheThrough, MustCache};

use super::{Kind, check};
use crate::history::Operation::{self, *};
use crate::history::Outcome::{self, Done, Exists, Listed, Missing, Saw};
use crate::history::Seen::{Absent, File, Lost, WrongBytes};
use crate::history::{Call, Condition, ContentId, History, Name, SUCCESS};

type Line = (Range<u64>, Operation, Outcome);

fn verdict_on(renames_by_copy: bool, lines: &[Line]) -> Option<Kind> {
    let call = |(time, operation, outcome): Line| Call {
        client: "c1",
        operation,
        outcome,
        began_us: time.start,
        ended_us: time.end,
    };
    let calls = lines.iter().cloned().map(call).collect();
    check(&History { directory: String::new(), renames_by_copy, calls }, 0).err().map(|violation| violation.kind)
}

fn verdict(lines: &[Line]) -> Option<Kind> {
    verdict_on(false, lines)
}

fn create(name: Name, content: ContentId, write_type: WriteType) -> Operation {
    Write { name, content, write_type, overwrite: false }
}

fn overwrite(name: Name, content: ContentId) -> Operation {
    Write { name, content, write_type: CacheThrough, overwrite: true }
}

fn put(content: ContentId, condition: Condition) -> Operation {
    Put { name: 0, content, condition, is_multipart: false }
}

fn unknown() -> Outcome {
    Outcome::Unknown("no answer".into())
}

#[test]
fn an_acknowledged_file_that_is_missing_or_older_in_the_store_is_lost() {
    let ends_with = |seen| {
        verdict(&[
            (0..1, create(0, 1, AsyncThrough), Done),
            (2..3, overwrite(0, 2), Done),
            (8..9, FinalRead(0), Saw(File(2))),
            (10..11, FinalStoreRead(0), Saw(seen)),
        ])
    };
    assert_eq!(ends_with(File(2)), None);
    assert_eq!(ends_with(File(1)), Some(Kind::Lost));
    assert_eq!(ends_with(Absent), Some(Kind::Lost));
}

#[test]
fn a_recursive_delete_takes_no_file_that_was_written_after_it() {
    let after = |deleted| {
        verdict(&[
            (0..1, overwrite(0, 1), Done),
            (2..3, DeleteTree, deleted),
            (4..5, overwrite(1, 2), Done),
            (8..9, FinalRead(1), Saw(Absent)),
        ])
    };
    assert_eq!(after(Done), Some(Kind::Lost));
    assert_eq!(after(unknown()), None, "its request may have arrived late");
}

#[test]
fn only_a_must_cache_file_may_be_lost_and_never_silently() {
    let ends_with =
        |write_type, seen| verdict(&[(0..1, create(0, 1, write_type), Done), (2..3, FinalRead(0), Saw(seen))]);
    for lost in [Lost(Some(1)), Lost(None)] {
        assert_eq!(ends_with(MustCache, lost), None);
        assert_eq!(ends_with(AsyncThrough, lost), Some(Kind::Lost));
    }
    assert_eq!(ends_with(MustCache, Absent), Some(Kind::Lost));
}

#[test]
fn a_deleted_or_refused_file_that_is_there_is_resurrected() {
    let is_there = (8..9, FinalStoreRead(0), Saw(File(1)));
    let after = |deleted| verdict(&[(0..1, overwrite(0, 1), Done), (2..3, Delete(0), deleted), is_there.clone()]);
    assert_eq!(after(Done), Some(Kind::Resurrected));
    assert_eq!(after(unknown()), None);
    let refused = (0..1, overwrite(0, 1), Outcome::Refused("busy".into()));
    assert_eq!(verdict(&[refused, is_there]), Some(Kind::Resurrected));
}

#[test]
fn an_unknown_write_may_appear_late_but_not_after_the_next_change() {
    let write = (0..1, overwrite(0, 1), unknown());
    let appears = (8..9, FinalRead(0), Saw(File(1)));
    assert_eq!(verdict(&[write.clone(), (2..3, Stat(0), Saw(Absent)), appears.clone()]), None);
    assert_eq!(verdict(&[write.clone(), (8..9, FinalRead(0), Saw(Absent))]), None);
    assert_eq!(verdict(&[write.clone(), (2..3, overwrite(0, 2), Done), appears.clone()]), Some(Kind::Lost));
    assert_eq!(verdict(&[write, (2..3, Delete(0), Done), appears]), Some(Kind::Resurrected));
}

#[test]
fn bytes_that_nobody_wrote_are_wrong() {
    for seen in [WrongBytes, File(9)] {
        assert_eq!(verdict(&[(0..1, overwrite(0, 1), Done), (2..3, Read(0), Saw(seen))]), Some(Kind::WrongBytes));
    }
}

#[test]
fn a_name_has_one_winner() {
    let first = (0..9, create(0, 1, CacheThrough), Done);
    let by_create = |outcome| verdict(&[first.clone(), (1..8, create(0, 2, AsyncThrough), outcome)]);
    assert_eq!(by_create(Exists), None);
    assert_eq!(by_create(Done), Some(Kind::TwoWinners));
    for renames_by_copy in [false, true] {
        let commit = (3..8, Rename { from: 1, to: 0, overwrite: false }, Done);
        let lines = [first.clone(), (1..2, create(1, 2, MustCache), Done), commit];
        assert_eq!(verdict_on(renames_by_copy, &lines), Some(Kind::TwoWinners));
    }
}

#[test]
fn a_file_is_renamed_once() {
    let both = |second| {
        let rename = |to, outcome| (2..9, Rename { from: 0, to, overwrite: true }, outcome);
        verdict_on(true, &[(0..1, overwrite(0, 1), Done), rename(1, Done), rename(2, second)])
    };
    assert_eq!(both(Missing), None);
    assert_eq!(both(Done), Some(Kind::TwoWinners));
}

#[test]
fn a_read_that_goes_back_in_time_is_stale() {
    let reads = |first, second| {
        verdict(&[
            (0..1, overwrite(0, 1), Done),
            (2..9, overwrite(0, 2), Done),
            (3..4, Stat(0), Saw(first)),
            (5..6, List, Listed([second, Absent, Absent, Absent])),
            (10..11, FinalRead(0), Saw(File(2))),
        ])
    };
    assert_eq!(reads(File(1), File(2)), None);
    assert_eq!(reads(File(2), File(1)), Some(Kind::StaleRead));
    assert_eq!(reads(File(1), Absent), Some(Kind::StaleRead));
}

#[test]
fn only_a_rename_by_copy_shows_both_names_and_none_shows_neither() {
    let during_rename = |renames_by_copy, outcome, first: (Name, _), second: (Name, _)| {
        let lines = [
            (0..1, overwrite(0, 1), Done),
            (2..9, Rename { from: 0, to: 1, overwrite: false }, outcome),
            (3..4, Stat(first.0), Saw(first.1)),
            (5..6, Stat(second.0), Saw(second.1)),
        ];
        verdict_on(renames_by_copy, &lines)
    };
    assert_eq!(during_rename(true, Done, (1, File(1)), (0, File(1))), None);
    assert_eq!(during_rename(false, Done, (1, File(1)), (0, File(1))), Some(Kind::StaleRead));
    assert_eq!(during_rename(true, unknown(), (0, Absent), (1, Absent)), Some(Kind::StaleRead));
}

#[test]
fn the_marker_of_success_reaches_the_store_last() {
    let part_is = |seen| {
        verdict(&[
            (0..1, create(0, 1, AsyncThrough), Done),
            (2..3, create(SUCCESS, 2, AsyncThrough), Done),
            (4..5, StoreRead(SUCCESS), Saw(File(2))),
            (6..7, StoreRead(0), Saw(seen)),
        ])
    };
    assert_eq!(part_is(File(1)), None);
    assert_eq!(part_is(Absent), Some(Kind::OutOfOrder));
}

#[test]
fn a_conflict_with_another_program_keeps_both_files() {
    let ends_with = |at_name, elsewhere| {
        verdict(&[
            (0..1, create(0, 1, AsyncThrough), Done),
            (2..3, StoreCreate { name: 0, content: 2 }, Done),
            (8..9, FinalStoreRead(0), Saw(at_name)),
            (8..9, FinalReadOfOther, Saw(elsewhere)),
        ])
    };
    assert_eq!(ends_with(File(2), File(1)), None);
    assert_eq!(ends_with(File(1), Absent), Some(Kind::Lost));
    assert_eq!(ends_with(File(2), Absent), Some(Kind::Lost));
}

#[test]
fn of_two_puts_with_the_same_condition_one_wins() {
    let creates =
        |second| verdict(&[(0..3, put(1, Condition::Absent), Done), (1..2, put(2, Condition::Absent), second)]);
    assert_eq!(creates(Exists), None);
    assert_eq!(creates(Done), Some(Kind::TwoWinners));
    let replacements = |second| {
        verdict(&[
            (0..1, put(1, Condition::None), Done),
            (2..5, put(2, Condition::Is(1)), Done),
            (3..4, put(3, Condition::Is(1)), second),
        ])
    };
    assert_eq!(replacements(Exists), None);
    assert_eq!(replacements(Done), Some(Kind::TwoWinners));
}

#[test]
fn a_condition_that_holds_is_not_refused_and_a_refused_put_has_no_effect() {
    let after_put = |lines: &[Line]| verdict(&[&[(0..1, put(1, Condition::None), Done)], lines].concat());
    assert_eq!(after_put(&[(2..3, put(2, Condition::Is(1)), Exists)]), Some(Kind::StaleRead));
    assert_eq!(after_put(&[(2..3, put(2, Condition::Is(1)), Missing)]), Some(Kind::StaleRead));
    assert_eq!(after_put(&[(2..3, DeleteObject(0), Done), (4..5, put(2, Condition::Is(1)), Missing)]), None);
    let refused = (2..3, put(2, Condition::Absent), Exists);
    assert_eq!(after_put(&[refused.clone(), (4..5, Head(0), Saw(File(1)))]), None);
    assert_eq!(after_put(&[refused, (4..5, Get(0), Saw(File(2)))]), Some(Kind::StaleRead));
}

#[test]
fn an_unknown_put_may_arrive_after_a_later_one_but_only_if_its_condition_holds() {
    let ends_with_first = |condition| {
        verdict(&[
            (0..1, put(1, condition), unknown()),
            (2..3, put(2, Condition::None), Done),
            (8..9, FinalRead(0), Saw(File(1))),
        ])
    };
    assert_eq!(ends_with_first(Condition::None), None);
    assert_eq!(ends_with_first(Condition::Absent), Some(Kind::Lost));
}
