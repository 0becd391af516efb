//! Writes one block of a file, through memory mapped from a local worker or over a socket.

use crate::client::ClientInner;
use crate::config::{ABORT_TIMEOUT, WRITE_WINDOW};
use crate::connection::Fault;
use crate::deadline::Deadline;
use crate::error::Error;
use crate::mapping::{MapError, WritableBlock};
use crate::peer::{Checkout, Peer, Usage};
use crate::retry::Retry;
use crate::routes::Routes;
use crate::stats::add;
use crate::wait::{QUESTION_INTERVAL, lack_of_memory};
use citius_wire::{Access, Created, Failure, Handle, MapWrite, Owner, Seal, Status, Write};
use core::time::Duration;
use std::sync::Arc;
use std::time::Instant;

/// How often a writer that waits for a reply looks at its time limit for waiting.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// A block being written, from its start to its end. Dropping it before it is sealed closes its connection.
pub(crate) struct BlockWriter {
    connection: Checkout,
    /// The shard that knows the memory of the worker.
    first_shard: Arc<Peer>,
    handle: Handle,
    index: u32,
    /// Offset of the block in the file.
    start: u64,
    filled: u32,
    transport: Transport,
}

/// How the bytes reach the worker.
enum Transport {
    Mapped(WritableBlock),
    /// The number of write requests without a reply.
    Frames(usize),
}

/// A wait for a worker, which may have no memory for the write.
struct MemoryWait<'a> {
    client: &'a ClientInner,
    first_shard: &'a Peer,
    deadline: Deadline,
    /// When the worker was first found silent, and how long after that it is asked next.
    stall: Option<(Instant, Duration)>,
    reason: Option<Error>,
}

impl<'a> MemoryWait<'a> {
    fn new(client: &'a ClientInner, first_shard: &'a Peer, deadline: Deadline) -> Self {
        Self { client, first_shard, deadline, stall: None, reason: None }
    }

    /// Called while the worker is silent. Fails if it lacks memory, and the writer may wait no longer.
    fn check(&mut self) -> Result<(), Fault> {
        let config = &self.client.config;
        let ask_first_after = config.wait_timeout.unwrap_or(Duration::MAX).min(QUESTION_INTERVAL);
        let (since, ask_after) = self.stall.get_or_insert_with(|| (Instant::now(), ask_first_after));
        let waited = since.elapsed();
        if waited >= *ask_after {
            *ask_after = waited + QUESTION_INTERVAL;
            self.reason = lack_of_memory(self.client, self.first_shard, self.deadline);
        }
        let is_late = config.wait_timeout.is_some_and(|timeout| waited >= timeout)
            || self.deadline.remaining().is_none_or(|left| left <= 2 * STALL_CHECK_INTERVAL);
        match self.reason.as_ref().filter(|reason| is_late || !config.may_wait(reason, waited)) {
            // Not `Busy`, which would be retried.
            Some(reason) => {
                Err(Failure::new(Status::TimedOut, format!("{reason} (given up after {waited:.0?})")).into())
            }
            None => Ok(()),
        }
    }

    /// Receives the next reply.
    fn receive(mut self, connection: &mut Checkout) -> Result<(), Fault> {
        loop {
            match connection.receive(0, self.deadline.at_most(STALL_CHECK_INTERVAL)) {
                Err(Fault::TimedOut(_)) if self.deadline.remaining().is_some() => self.check()?,
                received => return received.map(drop).map_err(|fault| fault.within(self.deadline)),
            }
        }
    }
}

impl BlockWriter {
    /// Opens a block on a shard. `use_map` allows writing through mapped memory, where the worker offers it.
    ///
    /// Every step can be retried, since nothing is written yet.
    pub(crate) fn open(
        client: &ClientInner,
        routes: &Routes,
        created: &Created,
        owner: Owner,
        index: u32,
        use_map: bool,
        deadline: Deadline,
    ) -> Result<Self, Error> {
        let mut retry = Retry::new(deadline, client);
        loop {
            let mut connection = match checkout(client, routes, owner, created, deadline) {
                Ok((connection, handle)) => (connection, handle),
                Err((fault, was_idle)) => {
                    check_member(client, routes, owner, &fault)?;
                    retry.wait_after(fault, &routes.peer(owner, &client.peers), was_idle)?;
                    continue;
                }
            };
            let first_shard = routes.peer(Owner { shard: 0, ..owner }, &client.peers);
            let transport = if use_map && connection.0.is_unix() {
                let wait = MemoryWait::new(client, &first_shard, deadline);
                open_mapped(&mut connection.0, connection.1, created, index, wait)
            } else {
                Ok(Transport::Frames(0))
            };
            match transport {
                Ok(transport) => {
                    let start = u64::from(index) * u64::from(created.block_bytes);
                    return Ok(Self {
                        connection: connection.0,
                        first_shard,
                        handle: connection.1,
                        index,
                        start,
                        filled: 0,
                        transport,
                    });
                }
                Err(fault) => {
                    let was_idle = connection.0.was_idle();
                    retry.wait_after(fault, connection.0.peer(), was_idle)?;
                }
            }
        }
    }

    /// Whether the block is written through mapped memory.
    pub(crate) fn is_mapped(&self) -> bool {
        matches!(self.transport, Transport::Mapped(_))
    }

    /// Appends bytes, which must fit into the block.
    pub(crate) fn append(&mut self, client: &ClientInner, bytes: &[u8], deadline: Deadline) -> Result<(), Error> {
        match self.transport {
            Transport::Mapped(ref mut block) => {
                let count = block.append(bytes);
                assert_eq!(count, bytes.len(), "the writer ends a write at the end of its block");
                add(&client.stats.mapped_write_bytes, bytes.len() as u64);
            }
            Transport::Frames(_) => {
                self.send(client, bytes, deadline)
                    .map_err(|fault| Error::from_fault(fault, self.connection.peer().name()))?;
                add(&client.stats.frame_write_bytes, bytes.len() as u64);
            }
        }
        self.filled += bytes.len() as u32;
        Ok(())
    }

    /// Waits until the worker has taken all bytes so far.
    pub(crate) fn flush(&mut self, client: &ClientInner, deadline: Deadline) -> Result<(), Error> {
        self.receive_replies(client, 0, deadline)
            .map_err(|fault| Error::from_fault(fault, self.connection.peer().name()))
    }

    /// Seals the block and returns its length.
    pub(crate) fn seal(mut self, client: &ClientInner) -> Result<u32, Error> {
        let length = self.filled;
        self.flush(client, client.transfer_deadline())?;
        // This unmaps the block. The worker does not seal a block that can still be written.
        self.transport = Transport::Frames(0);
        let seal = Seal { handle: self.handle, index: self.index, length };
        let deadline = client.deadline();
        let mut retry = Retry::new(deadline, client);
        while let Err(fault) = self.connection.call(&seal, deadline) {
            let is_usable = fault.leaves_connection_whole();
            let peer = self.connection.peer().clone();
            if !is_usable {
                // The worker may have dropped the block when its connection closed.
                return Err(Error::from_fault(fault, peer.name()));
            }
            retry.wait_after(fault, &peer, false)?;
        }
        self.connection.release(&client.dialer);
        Ok(length)
    }

    fn send(&mut self, client: &ClientInner, bytes: &[u8], deadline: Deadline) -> Result<(), Fault> {
        self.receive_replies(client, WRITE_WINDOW - 1, deadline)?;
        let write = Write { handle: self.handle, offset: self.start + u64::from(self.filled) };
        let mut wait = MemoryWait::new(client, &self.first_shard, deadline);
        self.connection.send_watched(&write, bytes, deadline, &mut || wait.check())?;
        if let Transport::Frames(outstanding) = &mut self.transport {
            *outstanding += 1;
        }
        Ok(())
    }

    /// Receives replies until at most `outstanding_max` write requests are left without one.
    fn receive_replies(
        &mut self,
        client: &ClientInner,
        outstanding_max: usize,
        deadline: Deadline,
    ) -> Result<(), Fault> {
        let Transport::Frames(outstanding) = &mut self.transport else { return Ok(()) };
        while *outstanding > outstanding_max {
            MemoryWait::new(client, &self.first_shard, deadline).receive(&mut self.connection)?;
            self.connection.reply::<Write>()?;
            *outstanding -= 1;
        }
        Ok(())
    }
}

/// Connects to a shard and attaches the capability to write. On failure, also returns whether the connection had been
/// idle.
pub(crate) fn checkout(
    client: &ClientInner,
    routes: &Routes,
    owner: Owner,
    created: &Created,
    deadline: Deadline,
) -> Result<(Checkout, Handle), (Fault, bool)> {
    loop {
        let peer = routes.peer(owner, &client.peers);
        let mut connection = match client.checkout(&peer, Usage::LongLived, deadline) {
            Ok(connection) => connection,
            Err(Fault::Refused(_)) if peer.is_unix() && routes.fall_back_to_tcp(owner) => continue,
            Err(fault) => return Err((fault, false)),
        };
        let was_idle = connection.was_idle();
        return match connection.attach(created.file, Access::Write, &created.capability, deadline) {
            Ok(handle) => Ok((connection, handle)),
            Err(fault) => {
                if fault.leaves_connection_whole() {
                    connection.release(&client.dialer);
                }
                Err((fault, was_idle))
            }
        };
    }
}

/// Checks after a failed connection whether the worker, which holds blocks of the file, is still a member of the ring
/// in the same incarnation. If the master does not answer, it is taken to be.
///
/// # Errors
/// `Aborted` if it is not. Retrying cannot help then.
pub(crate) fn check_member(client: &ClientInner, routes: &Routes, owner: Owner, fault: &Fault) -> Result<(), Error> {
    let is_connected = !matches!(fault, Fault::Refused(_) | Fault::Broken(_) | Fault::TimedOut(_));
    if is_connected || !client.has_left_ring(routes, owner, Deadline::after(ABORT_TIMEOUT)) {
        return Ok(());
    }
    let message = format!(
        "the worker at {} left the cluster together with blocks of this file: write the file again",
        routes.ring().members[owner.member].data_address
    );
    Err(Error::new(Status::Aborted, message))
}

/// The error if no worker can hold the file.
pub(crate) fn no_worker_for_file() -> Error {
    Error::new(Status::Unavailable, "no worker is running that could hold the file: see `citius cluster`")
}

fn open_mapped(
    connection: &mut Checkout,
    handle: Handle,
    created: &Created,
    index: u32,
    wait: MemoryWait<'_>,
) -> Result<Transport, Fault> {
    connection.queue(&MapWrite { handle, index });
    connection.flush(wait.deadline)?;
    wait.receive(connection)?;
    match connection.reply::<MapWrite>() {
        Ok(_) => {}
        Err(Fault::Failed(Failure { status: Status::Unsupported, .. })) => return Ok(Transport::Frames(0)),
        Err(fault) => return Err(fault),
    }
    let descriptor = connection.take_descriptor()?;
    match WritableBlock::new(&descriptor, created.block_bytes) {
        Ok(block) => Ok(Transport::Mapped(block)),
        Err(MapError::Kernel(error)) => Err(Fault::Broken(error.into())),
        Err(MapError::Invalid(what)) => Err(Fault::Unexpected(what)),
    }
}
