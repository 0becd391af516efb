//! The read with which a POSIX mount opens a file.
//!
//! A small file that is read whole at its open takes one request, and can be put into the kernel's page cache. For a
//! file that has to be fetched, that is a guess, and the mount sees no read that would confirm it. So one page is
//! *withheld* from the kernel, and a program that asks for it counts as a reader of the whole file. The page lies at
//! two thirds of the file, so a program that comes to it from either end has read enough to pay for the file.

use crate::error::Error;
use crate::read::file::AsyncFile;
use citius_rpc::boxed;
use citius_wire::units::GRAIN_BYTES;
use core::ops::Range;
use core::pin::pin;
use core::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

pub(crate) struct WithheldPage {
    offset: u64,
    bytes: Vec<u8>,
    /// When the read of the file began.
    began: Instant,
}

impl AsyncFile {
    /// Reads the first byte, or all of a small file if the planner has the credit. Returns a whole file, and the range
    /// of it that the kernel must not get before [`AsyncFile::take_withheld`] is asked for it. That range may be empty.
    ///
    /// # Errors
    /// As [`AsyncFile::read_at`].
    #[boxed]
    pub async fn read_at_open(&self, page_bytes: usize) -> Result<Option<(Vec<u8>, Range<usize>)>, Error> {
        let (file, length, planner) = (&self.0, self.len(), &self.0.client.planner);
        if !planner.try_open_whole(&mut file.stream.lock(), length) {
            self.read_at(&mut [0], 0).await?;
            // The program's first read would otherwise continue this one, and get a window.
            file.stream.lock().forget_cursors();
            return Ok(None);
        }
        let (mut bytes, began) = (vec![0; length as usize], file.client.config.runtime.now());
        let read = async {
            let count = file.read_any_version(&mut [(0, &mut bytes)]).await?;
            let was_fetched = file.current().missed_bytes.load(Relaxed) > 0;
            Ok::<_, Error>(if was_fetched { count.min(GRAIN_BYTES) } else { count })
        };
        let counted = file.counted(pin!(read), |counted| Some(*counted.as_ref().unwrap_or(&0))).await;
        if counted.as_ref().is_ok_and(|counted| *counted < bytes.len()) {
            let start = bytes.len() * 2 / 3 / page_bytes * page_bytes;
            let page = start..bytes.len().min(start + page_bytes);
            let withheld = WithheldPage { offset: start as u64, bytes: bytes[page.clone()].to_vec(), began };
            *file.withheld.lock() = Some(withheld);
            return Ok(Some((bytes, page)));
        }
        planner.return_stake(&mut file.stream.lock());
        file.record_read(counted?, began);
        Ok(Some((bytes, 0..0)))
    }

    /// Returns the bytes of a read, if they are those that [`AsyncFile::read_at_open`] has withheld.
    pub fn take_withheld(&self, offset: u64, length: usize) -> Option<Vec<u8>> {
        let (file, file_bytes) = (&self.0, self.len());
        let wanted = (offset, file_bytes.saturating_sub(offset).min(length as u64) as usize);
        let page = file.withheld.lock().take_if(|page| (page.offset, page.bytes.len()) == wanted)?;
        file.count_read(file_bytes as usize - GRAIN_BYTES, None);
        file.record_read(file_bytes as usize, page.began);
        Some(page.bytes)
    }
}
