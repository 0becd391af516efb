//! Single connections, for tools that measure or probe a worker or the master.

use citius_rpc::{Address, Channel, Deadline, Dialer, Fault, System, block_on};
use citius_wire::{Access, Credentials, FileKey, Handle, Prelude, Request};
use core::ops::{Deref, DerefMut, Range};

/// A [`Channel`] on a dedicated connection. Its calls block up to their deadline, and return the channel's errors.
#[derive(Debug)]
pub struct Connection(Channel);

impl Connection {
    /// As [`Dialer::connect`].
    pub fn connect(address: &Address, credentials: &Credentials, deadline: Deadline) -> Result<Self, Fault> {
        let mut dialer = Dialer::new(&System, credentials.token.clone(), credentials.client);
        dialer.user.clone_from(&credentials.user);
        block_on(dialer.connect(address, credentials.target, deadline)).map(Self)
    }

    /// As [`Channel::call`].
    pub fn call<R: Request>(&mut self, request: &R, deadline: Deadline) -> Result<R::Reply, Fault> {
        block_on(deadline.limit(self.0.call(request)))
    }

    /// As [`Channel::flush`].
    pub fn flush(&mut self, deadline: Deadline) -> Result<(), Fault> {
        block_on(deadline.limit(self.0.flush()))
    }

    /// As [`Channel::receive`].
    pub fn receive(&mut self, expected_payload_bytes: usize, deadline: Deadline) -> Result<Prelude, Fault> {
        block_on(deadline.limit(self.0.receive(expected_payload_bytes)))
    }

    /// As [`Channel::read_sectors`].
    pub fn read_sectors(
        &mut self,
        range: Range<u64>,
        skip_bytes: usize,
        buffer: &mut [u8],
        deadline: Deadline,
    ) -> Result<(), Fault> {
        block_on(deadline.limit(self.0.read_sectors(range, skip_bytes, buffer)))
    }

    /// As [`Channel::attach`].
    pub fn attach(
        &mut self,
        file: FileKey,
        access: Access,
        capability: &[u8],
        deadline: Deadline,
    ) -> Result<Handle, Fault> {
        block_on(deadline.limit(self.0.attach(file, access, capability)))
    }
}

impl Deref for Connection {
    type Target = Channel;

    fn deref(&self) -> &Channel {
        &self.0
    }
}

impl DerefMut for Connection {
    fn deref_mut(&mut self) -> &mut Channel {
        &mut self.0
    }
}
