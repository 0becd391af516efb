//! The log on disk against a model, with torn writes and with damage.

#![allow(clippy::unwrap_used)]
use std::fs;
use std::path::PathBuf;

use proptest::prelude::*;

use super::recovery::SECTOR_BYTES;
use super::*;

fn chunks(dir: &Path) -> Chunks {
    Chunks { dir: dir.join("log"), full_bytes: 0 }
}

fn open(dir: &Path) -> Result<WalLog, Error> {
    WalLog::open(dir, &Config::default(), Arc::new(FirstError::default()))
}

fn record(index: u64) -> Record {
    Record { id: EntryId { term: 2, index }, payload: vec![index as u8; 1 + index as usize * 3].into() }
}

/// Runs one write and waits for its fsync.
fn write_durably(log: &mut WalLog, write: impl FnOnce(&mut WalLog, DoneCallback) -> io::Result<()>) {
    let (sender, receiver) = mpsc::channel();
    write(log, Box::new(move |result| sender.send(result).unwrap())).unwrap();
    receiver.recv().unwrap().unwrap();
}

fn append(log: &mut WalLog, indices: Range<u64>) {
    write_durably(log, |log, done| log.append(&mut indices.map(record), done));
}

const VOTE: StoredVote = StoredVote { term: 2, elected: true, member: 1 };

/// The log's files once had mode 0644, so a copy of the home gave the secrets of its mounts to every user.
#[test]
fn log_files_are_readable_by_their_owner_only() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    let config = Config { chunk_bytes: 64 << 10, ..Config::default() };
    let mut log = WalLog::open(dir.path(), &config, Arc::new(FirstError::default())).unwrap();
    let big = |index| Record { id: EntryId { term: 2, index }, payload: vec![7; 40 << 10].into() };
    let modes = || {
        let files = fs::read_dir(dir.path().join("log")).unwrap().map(|entry| entry.unwrap());
        let is_private = |file: &fs::DirEntry| file.metadata().unwrap().permissions().mode() & 0o077 == 0;
        let (private, readable): (Vec<_>, Vec<_>) = files.partition(is_private);
        (private.len(), readable.len())
    };
    assert_eq!(modes().1, 0);
    for index in 0..40 {
        write_durably(&mut log, |log, done| log.append(&mut std::iter::once(big(index)), done));
    }
    let (private, readable) = modes();
    assert!(private > 10 && readable == 0, "{private} private, {readable} readable");
}

/// Creates a log with a vote and ten entries, the first three purged, all acknowledged. Returns the entries left.
fn acknowledged(dir: &Path) -> Vec<Record> {
    let mut log = open(dir).unwrap();
    write_durably(&mut log, |log, done| log.save_vote(VOTE, done));
    append(&mut log, 0..1);
    append(&mut log, 1..7);
    write_durably(&mut log, |log, done| log.purge(record(2).id, done));
    append(&mut log, 7..10);
    log.read(0..u64::MAX).unwrap()
}

fn only_chunk(dir: &Path) -> PathBuf {
    assert_eq!(chunks(dir).list().unwrap(), [0]);
    chunks(dir).path(0)
}

/// Opens a log with this content. Either everything acknowledged is there (true), or opening fails and leaves the
/// file unchanged (false).
fn holds_or_refuses(dir: &Path, bytes: &[u8], acknowledged: &[Record]) -> bool {
    let chunk = only_chunk(dir);
    fs::write(&chunk, bytes).unwrap();
    match open(dir) {
        Ok(log) => {
            assert_eq!(log.read(0..u64::MAX).unwrap(), acknowledged);
            assert_eq!(log.vote(), Some(VOTE));
            true
        }
        Err(Error::Corrupt { .. }) => {
            assert!(fs::read(&chunk).unwrap() == bytes, "a failed open changes nothing");
            false
        }
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn reopened_log_has_same_content() {
    let dir = tempfile::tempdir().unwrap();
    let records = acknowledged(dir.path());
    assert_eq!(records, (3..10).map(record).collect::<Vec<_>>());
    for _ in 0..3 {
        let log = open(dir.path()).unwrap();
        assert_eq!(log.read(0..u64::MAX).unwrap(), records);
        assert_eq!(log.read(5..7).unwrap(), records[2..4]);
        assert_eq!(log.bounds(), Bounds { purged: Some(record(2).id), last: Some(record(9).id) });
        assert_eq!(log.vote(), Some(VOTE));
    }
}

/// Flips every single bit of an acknowledged log: each flip is noticed before anything is dropped.
///
/// Without the second copy of the length, a flip that makes a record seem longer than the file would drop that
/// record and all later ones, unless the mark notices.
#[test]
fn a_flipped_bit_never_drops_acknowledged_entries() {
    let dir = tempfile::tempdir().unwrap();
    let records = acknowledged(dir.path());
    let whole = fs::read(only_chunk(dir.path())).unwrap();
    let mark = fs::read(dir.path().join("mark")).unwrap();
    for bit in 0..whole.len() * 8 {
        let mut bytes = whole.clone();
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert!(!holds_or_refuses(dir.path(), &bytes, &records), "bit {bit} went unnoticed");
        assert_eq!(fs::read(dir.path().join("mark")).unwrap(), mark);
    }
    assert!(holds_or_refuses(dir.path(), &whole, &records));
}

/// A tail that was never acknowledged may be cut at any byte; an acknowledged one may not.
#[test]
fn a_torn_tail_is_dropped_only_beyond_the_mark() {
    let dir = tempfile::tempdir().unwrap();
    let before = acknowledged(dir.path());
    let chunk = only_chunk(dir.path());
    let mark = dir.path().join("mark");
    let acknowledged_bytes = fs::metadata(&chunk).unwrap().len() as usize;
    let acknowledged_mark = fs::read(&mark).unwrap();
    append(&mut open(dir.path()).unwrap(), 10..11);
    let whole = fs::read(&chunk).unwrap();
    let later_mark = fs::read(&mark).unwrap();
    assert!(whole.len() > acknowledged_bytes + 30);
    for cut in 0..whole.len() {
        fs::write(&mark, &later_mark).unwrap();
        assert!(!holds_or_refuses(dir.path(), &whole[..cut], &before), "cut at {cut}, acknowledged");
        fs::write(&mark, &acknowledged_mark).unwrap();
        let opened = holds_or_refuses(dir.path(), &whole[..cut], &before);
        assert_eq!(opened, cut >= acknowledged_bytes, "cut at {cut}, not acknowledged");
    }
    // A lost write-back leaves zeros instead of data. The same rule applies.
    let mut zeroed = whole;
    zeroed[acknowledged_bytes..].fill(0);
    fs::write(&mark, &later_mark).unwrap();
    assert!(!holds_or_refuses(dir.path(), &zeroed, &before));
    fs::write(&mark, &acknowledged_mark).unwrap();
    assert!(holds_or_refuses(dir.path(), &zeroed, &before));
}

/// A new leader's truncation lowers the end of the log, and the mark with it.
#[test]
fn truncated_entries_stay_truncated() {
    let dir = tempfile::tempdir().unwrap();
    acknowledged(dir.path());
    let mut log = open(dir.path()).unwrap();
    write_durably(&mut log, |log, done| log.truncate_after(Some(record(7).id), done));
    drop(log);
    let log = open(dir.path()).unwrap();
    assert_eq!(log.bounds().last, Some(record(7).id));
    assert_eq!(log.read(0..u64::MAX).unwrap().len(), 5);
}

/// Small files rotate, wholly purged files are removed, and the remaining ones open.
#[test]
fn purged_files_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config { chunk_bytes: 4 << 10, cache_bytes: 1, ..Config::default() };
    let first_error = Arc::new(FirstError::default());
    let mut log = WalLog::open(dir.path(), &config, first_error.clone()).unwrap();
    for index in 0..200 {
        append(&mut log, index..index + 1);
    }
    let bytes_before = log.stats().bytes_on_disk;
    write_durably(&mut log, |log, done| log.purge(record(190).id, done));
    append(&mut log, 200..201);
    assert!(log.stats().bytes_on_disk < bytes_before / 4, "{:?}", log.stats());
    drop(log);
    assert!(chunks(dir.path()).list().unwrap()[0] > 0);
    let log = WalLog::open(dir.path(), &config, first_error).unwrap();
    assert_eq!(log.read(0..u64::MAX).unwrap(), (191..201).map(record).collect::<Vec<_>>());
}

/// A power failure leaves any subset of the sectors of a write. An intact record behind a torn one must not come back
/// when the gap is filled.
#[test]
fn any_sectors_of_the_last_write_may_be_missing() {
    let dir = tempfile::tempdir().unwrap();
    let before = acknowledged(dir.path());
    let chunk = only_chunk(dir.path());
    let mark = dir.path().join("mark");
    let old_bytes = fs::read(&chunk).unwrap().len();
    let old_mark = fs::read(&mark).unwrap();
    let mut log = open(dir.path()).unwrap();
    append(&mut log, 10..32);
    let whole = fs::read(&chunk).unwrap();
    let sectors = (log.end as usize).div_ceil(SECTOR_BYTES);
    assert!(whole.len() > sectors * SECTOR_BYTES, "zeros are written ahead");
    drop(log);
    for missing in 1..1 << sectors {
        let mut bytes = whole.clone();
        (old_bytes..sectors * SECTOR_BYTES)
            .filter(|at| (missing >> (at / SECTOR_BYTES)) & 1 == 1)
            .for_each(|at| bytes[at] = 0);
        fs::write(&chunk, bytes).unwrap();
        fs::write(&mark, &old_mark).unwrap();
        let log = open(dir.path()).unwrap();
        let next = index_after(log.bounds().last);
        assert!(next >= 10 && log.read(0..u64::MAX).unwrap().into_iter().eq((3..next).map(record)), "{missing:b}");
        assert_eq!(fs::metadata(&chunk).unwrap().len(), log.end);
    }
    // The mark may be old after a power failure, so damage beyond it is refused too.
    let mut bytes = whole;
    bytes[old_bytes + 30] ^= 1;
    assert!(!holds_or_refuses(dir.path(), &bytes, &before));
}

#[test]
fn a_crash_while_a_file_is_created_loses_nothing() {
    for content in [&[][..], &[0; 4096], &[0, 0, 0, 5, 1]] {
        let dir = tempfile::tempdir().unwrap();
        let records = acknowledged(dir.path());
        let end = fs::metadata(only_chunk(dir.path())).unwrap().len();
        fs::write(chunks(dir.path()).path(end), content).unwrap();
        assert_eq!(open(dir.path()).unwrap().read(0..u64::MAX).unwrap(), records);
        assert_eq!(chunks(dir.path()).list().unwrap(), [0]);
    }
}

/// After a power failure the mark may name entries whose truncation is no longer in any file.
#[test]
fn a_mark_from_before_the_first_file_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    acknowledged(dir.path());
    let old_mark = fs::read(dir.path().join("mark")).unwrap();
    let mut log = WalLog::open(dir.path(), &Config { chunk_bytes: 1, ..Config::default() }, Arc::default()).unwrap();
    write_durably(&mut log, |log, done| log.truncate_after(Some(record(2).id), done));
    append(&mut log, 3..4);
    drop(log);
    fs::write(dir.path().join("mark"), old_mark).unwrap();
    assert_eq!(open(dir.path()).unwrap().read(0..u64::MAX).unwrap(), [record(3)]);
}

#[test]
fn a_record_out_of_order_stops_the_log_and_is_not_written() {
    let older_vote = WalRecord::Vote(StoredVote { term: 1, ..VOTE });
    for wrong in [older_vote, WalRecord::Entry(record(9)), WalRecord::Entry(record(11)), WalRecord::TruncateAfter(None)]
    {
        let dir = tempfile::tempdir().unwrap();
        let records = acknowledged(dir.path());
        let mut log = open(dir.path()).unwrap();
        assert!(log.write([wrong], Box::new(drop)).is_err() && log.save_vote(VOTE, Box::new(drop)).is_err());
        drop(log);
        assert_eq!(open(dir.path()).unwrap().read(0..u64::MAX).unwrap(), records);
    }
}

#[derive(Clone, Debug)]
enum Step {
    Append(u64),
    /// A vote in a new term, whose leader drops up to this many entries.
    Truncate(usize),
    /// If there are fewer entries, a snapshot replaces them.
    Purge(usize),
    Restart,
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        5 => (0..6_u64).prop_map(Step::Append),
        1 => (0..9_usize).prop_map(Step::Truncate),
        1 => (1..12_usize).prop_map(Step::Purge),
        1 => Just(Step::Restart),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// No step waits for the flusher, so reads race with writes, new files and removals.
    #[test]
    fn matches_a_vector(steps in prop::collection::vec(any_step(), 1..60), cache_bytes in 0..600_usize) {
        let dir = tempfile::tempdir().unwrap();
        let config = Config { chunk_bytes: 500, cache_bytes, ..Config::default() };
        let open = || WalLog::open(dir.path(), &config, Arc::default()).unwrap();
        let mut log = open();
        let mut model = Vec::<Record>::new();
        let mut purged = None;
        let mut vote = VOTE;
        let last = |model: &[Record], purged| model.last().map(|record| record.id).or(purged);
        log.save_vote(vote, Box::new(drop)).unwrap();
        for step in steps.into_iter().chain([Step::Restart]) {
            let term = vote.term;
            let next = index_after(last(&model, purged));
            match step {
                Step::Append(count) => {
                    let mut new = (next..next + count).map(|index| Record { id: EntryId { term, index }, ..record(index) });
                    model.extend(new.clone());
                    log.append(&mut new, Box::new(drop)).unwrap();
                }
                Step::Truncate(count) => {
                    vote.term += 1;
                    model.truncate(model.len().saturating_sub(count));
                    log.save_vote(vote, Box::new(drop)).unwrap();
                    log.truncate_after(last(&model, purged), Box::new(drop)).unwrap();
                }
                Step::Purge(count) => {
                    let upto = model.get(count - 1).map_or(EntryId { term, index: next + 2 }, |record| record.id);
                    model.retain(|record| record.id > upto);
                    purged = Some(upto);
                    log.purge(upto, Box::new(drop)).unwrap();
                }
                Step::Restart => {
                    drop(log);
                    log = open();
                }
            }
            prop_assert_eq!(&log.read(0..u64::MAX).unwrap(), &model);
            prop_assert_eq!((log.vote(), log.bounds()), (Some(vote), Bounds { purged, last: last(&model, purged) }));
        }
    }

    #[test]
    fn only_checksummed_bytes_decode(kind in 0..7_u8, fields in prop::collection::vec(prop_oneof![0..2_u8, Just(0xff)], 0..90)) {
        prop_assert!(WalRecord::decode(&mut [&[0, 0, 0, kind], &fields[..]].concat().into()).is_err());
    }
}

/// The format must not change, because existing logs use it.
#[test]
fn golden_records() {
    let id = record(7).id;
    let earlier = record(1).id;
    let [one, two, seven] = [1, 2, 7].map(u64::to_be_bytes);
    let vote = [&two[..], &[1], &one].concat();
    let checkpoint = WalRecord::Checkpoint(Some(VOTE), Bounds { purged: Some(earlier), last: Some(id) });
    let samples: [(WalRecord, &[&[u8]]); _] = [
        (WalRecord::Vote(VOTE), &[&[0; 4], &vote]),
        (WalRecord::Entry(record(1)), &[&[0, 0, 0, 1], &two, &one, &[0, 0, 0, 4, 0xff, 0xff, 0xff, 0xfb], &[1; 4]]),
        (WalRecord::TruncateAfter(Some(id)), &[&[0, 0, 0, 3, 1], &two, &seven]),
        (WalRecord::Purge(id), &[&[0, 0, 0, 4], &two, &seven]),
        (checkpoint, &[&[0, 0, 0, 5, 1, 1], &vote, &[1], &two, &seven, &[0, 1], &two, &one, &[0]]),
    ];
    for (record, parts) in samples {
        let mut golden = parts.concat();
        let mut bytes = Vec::new();
        golden.extend(u64::from(crc32fast::hash(&golden)).to_be_bytes());
        record.encode(&mut bytes);
        assert_eq!(bytes, golden);
        assert_eq!(WalRecord::decode(&mut golden.into()), Ok(record));
    }
    assert!(chunks(Path::new("")).path(16_777_301).ends_with("r-00_000_000_000_016_777_301.wal"));
}
