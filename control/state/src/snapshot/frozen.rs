//! A snapshot that has been taken, but not yet written.

use std::io::{self, Write};

/// The state at one moment, which later commands do not change. Its small tables are serialised already; the large ones
/// are copy-on-write clones.
#[derive(Default)]
pub struct Frozen {
    pub(crate) serialised: Vec<u8>,
    /// Each with its position in `serialised`.
    deferred: Vec<(usize, TableWriter)>,
}

type TableWriter = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

impl Frozen {
    /// Appends a table that is serialised when the snapshot is written.
    pub(crate) fn defer(&mut self, table: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static) {
        self.deferred.push((self.serialised.len(), Box::new(table)));
    }

    /// Writes the snapshot to `to`.
    ///
    /// # Errors
    /// The errors of `to`.
    pub fn write_to(self, to: &mut dyn Write) -> io::Result<()> {
        let mut written = 0;
        for (position, table) in self.deferred {
            to.write_all(&self.serialised[written..position])?;
            table(to)?;
            written = position;
        }
        to.write_all(&self.serialised[written..])
    }
}

impl Write for Frozen {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.serialised.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
