//! A state machine that detects lost, repeated and reordered commands.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use citius_raft::{Config, Machine, Position, Raft, SnapshotWriter};

/// A command is `client u64, serial u64`, then any bytes. The serials of a client must come as 1, 2, 3 and so on. The
/// reply has the position of the command and the previous serial of the client.
#[derive(Default)]
pub(crate) struct CheckingMachine {
    pub(crate) clients: BTreeMap<u64, u64>,
    /// A hash over all commands and their positions. Machines with equal digests applied equal logs.
    pub(crate) digest: u64,
    pub(crate) applied: u64,
    last: Option<Position>,
    pub(crate) fail_snapshots: Arc<AtomicBool>,
    /// Whether it accepts [`NEWER`] like any other command.
    is_newer: bool,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Receipt {
    pub(crate) at: Position,
    pub(crate) serial_before: u64,
}

pub(crate) fn command(client: u64, serial: u64, padding: usize) -> Vec<u8> {
    let mut bytes = [client.to_le_bytes(), serial.to_le_bytes()].concat();
    bytes.resize(16 + padding, serial as u8);
    bytes
}

/// A command that makes the machine panic.
pub(crate) const POISON: &[u8] = b"poison";
/// A command that only a machine of a newer release understands.
pub(crate) const NEWER: &[u8] = b"of a newer release";

impl CheckingMachine {
    /// A machine of the release that wrote [`NEWER`].
    pub(crate) fn newer() -> Self {
        Self { is_newer: true, ..Self::default() }
    }
}

impl Machine for CheckingMachine {
    type Reply = Receipt;

    fn apply(&mut self, at: Position, command: &[u8]) -> io::Result<Receipt> {
        assert_ne!(command, POISON, "the test asked for a panic");
        if command == NEWER && !self.is_newer {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "run the release that wrote it"));
        }
        if let Some(last) = self.last {
            assert!(at.index >= last.index && at.term >= last.term && at.time_ms >= last.time_ms);
            assert_eq!(at.slot, if at.index == last.index { last.slot + 1 } else { 0 });
        }
        let client = u64::from_le_bytes(command[..8].try_into().unwrap());
        let serial = u64::from_le_bytes(command[8..16].try_into().unwrap());
        let before = self.clients.insert(client, serial).unwrap_or(0);
        let place = u64::from(crc32fast::hash(command)) ^ at.index << 20 ^ u64::from(at.slot) ^ at.time_ms << 7;
        self.digest = self.digest.wrapping_mul(0x9E37_79B9_7F4A_7C15).wrapping_add(place);
        self.applied += 1;
        self.last = Some(at);
        Ok(Receipt { at, serial_before: before })
    }

    fn snapshot(&self) -> SnapshotWriter {
        let last = self.last.unwrap_or(Position { index: 0, slot: 0, term: 0, time_ms: 0 });
        let mut numbers = vec![self.digest, self.applied, u64::from(self.last.is_some())];
        numbers.extend([last.index, u64::from(last.slot), last.term, last.time_ms]);
        numbers.extend(self.clients.iter().flat_map(|(client, serial)| [*client, *serial]));
        let fail = self.fail_snapshots.load(Ordering::SeqCst);
        Box::new(move |out| {
            for number in numbers {
                out.write_all(&number.to_le_bytes())?;
            }
            if fail { Err(io::Error::from(io::ErrorKind::StorageFull)) } else { Ok(()) }
        })
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let numbers: Vec<u64> = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
        let [digest, applied, has_last, index, slot, term, time_ms, clients @ ..] = &numbers[..] else {
            return Err(io::Error::from(io::ErrorKind::InvalidData));
        };
        (self.digest, self.applied) = (*digest, *applied);
        let last = Position { index: *index, slot: *slot as u32, term: *term, time_ms: *time_ms };
        self.last = (*has_last == 1).then_some(last);
        self.clients = clients.as_chunks().0.iter().map(|&[client, last]| (client, last)).collect();
        Ok(())
    }
}

/// Small limits, so that files rotate and snapshots are taken within a test.
pub(crate) fn small_limits() -> Config {
    Config { chunk_bytes: 32 << 10, cache_bytes: 16 << 10, snapshot_log_bytes: u64::MAX, ..Config::default() }
}

pub(crate) async fn open(dir: &Path, config: Config) -> Raft<CheckingMachine> {
    Raft::open(dir, config, CheckingMachine::default()).await.unwrap()
}

/// Equal for machines that applied equal logs.
pub(crate) fn fingerprint(raft: &Raft<CheckingMachine>) -> (u64, u64, BTreeMap<u64, u64>) {
    raft.with_state(|machine| (machine.digest, machine.applied, machine.clients.clone()))
}

/// Proposes the next `count` commands of `client`, one after another.
pub(crate) async fn write(raft: &Raft<CheckingMachine>, client: u64, count: u64, padding: usize) {
    let start = raft.with_state(|machine| machine.clients.get(&client).copied().unwrap_or(0));
    for serial in start + 1..=start + count {
        let receipt = raft.propose(command(client, serial, padding)).await.unwrap();
        assert_eq!(receipt.serial_before, serial - 1);
    }
}
