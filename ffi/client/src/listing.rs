//! Directory listings, fetched page by page.

use crate::client::ClientInner;
use crate::connection::Fault;
use crate::deadline::Deadline;
use crate::error::Error;
use crate::peer::{Checkout, Usage};
use crate::retry::Retry;
use crate::wait::LockWait;
use citius_wire::{FileInfo, Flags, List, ListPage, NamespacePath};
use std::sync::Arc;

/// An iterator over the entries of a directory, in the order of their names. In each entry, `path` is only the name.
///
/// Holds one page in memory, whatever the size of the directory, and blocks while it fetches the next one. Until the
/// last page has arrived, the listing uses a connection of its own. If that breaks, the listing continues after the
/// last entry received. The iterator ends after the first error.
pub struct Listing {
    client: Arc<ClientInner>,
    path: NamespacePath,
    /// Name of the last entry received.
    after: String,
    remaining: Option<u64>,
    page: std::vec::IntoIter<FileInfo>,
    stream: PageStream,
    unnameable: u64,
}

enum PageStream {
    /// The next page was not requested yet, or its connection was lost.
    NotRequested,
    /// The next page is on its way.
    Requested(Box<Checkout>),
    Ended,
}

impl Listing {
    pub(crate) fn new(client: Arc<ClientInner>, path: NamespacePath, after: String, limit: Option<u64>) -> Self {
        let stream = if limit == Some(0) { PageStream::Ended } else { PageStream::NotRequested };
        Self { client, path, after, remaining: limit, page: Vec::new().into_iter(), stream, unnameable: 0 }
    }

    /// The number of names so far that exist in the under-store but cannot be represented in Citius. They are skipped.
    pub fn unnameable(&self) -> u64 {
        self.unnameable
    }

    /// Receives the next page, unless there is none.
    fn fetch_page(&mut self) -> Result<(), Error> {
        let client = self.client.clone();
        let deadline = client.deadline();
        let (mut retry, path) = (Retry::new(deadline, &client), self.path.clone());
        let mut wait = LockWait::new(Some(path.as_str()));
        loop {
            let (fault, was_idle) = match core::mem::replace(&mut self.stream, PageStream::Ended) {
                PageStream::Ended => return Ok(()),
                PageStream::NotRequested => match self.send_request(deadline) {
                    Ok(()) => continue,
                    Err(fault) => (fault, false),
                },
                PageStream::Requested(mut master) => match receive_page(&client, &mut master, &mut wait, deadline) {
                    Ok((page, more)) => {
                        self.unnameable = page.unnameable;
                        if let Some(last) = page.entries.last() {
                            self.after.clone_from(&last.path);
                        }
                        self.page = page.entries.into_iter();
                        if more {
                            self.stream = PageStream::Requested(master);
                        } else {
                            master.release(&client.dialer);
                        }
                        return Ok(());
                    }
                    Err(fault) => {
                        let was_idle = master.was_idle();
                        if fault.leaves_connection_whole() {
                            master.release(&client.dialer);
                        }
                        (fault, was_idle)
                    }
                },
            };
            let waited = wait
                .check()
                .and_then(|()| retry.wait_after(fault.within(deadline), &client.masters.leader(), was_idle));
            waited.map_err(|error| wait.explain(error).with_path(&self.path))?;
            self.stream = PageStream::NotRequested;
        }
    }

    fn send_request(&mut self, deadline: Deadline) -> Result<(), Fault> {
        let list = List { path: self.path.to_string(), after: self.after.clone(), limit: self.remaining.unwrap_or(0) };
        let mut master = self.client.checkout_leader(Usage::LongLived, deadline)?;
        master.queue(&list);
        master.flush(deadline)?;
        self.stream = PageStream::Requested(Box::new(master));
        Ok(())
    }
}

fn receive_page(
    client: &ClientInner,
    master: &mut Checkout,
    wait: &mut LockWait<'_>,
    deadline: Deadline,
) -> Result<(ListPage, bool), Fault> {
    let prelude = client.receive_from_leader(master, wait, deadline)?;
    Ok((master.reply::<List>()?, prelude.flags.has(Flags::MORE)))
}

impl Iterator for Listing {
    type Item = Result<FileInfo, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(entry) = self.page.next() {
                if let Some(remaining) = &mut self.remaining {
                    *remaining = remaining.saturating_sub(1);
                }
                return Some(Ok(entry));
            }
            if self.remaining == Some(0) {
                self.stream = PageStream::Ended;
            }
            if matches!(self.stream, PageStream::Ended) {
                return None;
            }
            // A page may be empty although more follow: all its names may be unrepresentable.
            if let Err(error) = self.fetch_page() {
                self.stream = PageStream::Ended;
                return Some(Err(error));
            }
        }
    }
}

impl core::fmt::Debug for Listing {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "Listing({} after {:?})", self.path, self.after)
    }
}
