//! Programs append records to one log file, and rotate it. Each acknowledged record must end up in exactly one file,
//! and an unacknowledged record may appear at most once.

use std::sync::atomic::{AtomicU64, Ordering};

use citius_mount::OpenFlags;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustix::io::Errno;

use super::system_calls::Descriptor;
use super::{Files, Result, Workload, any_host, pause};
use crate::Violation;
use crate::executor::{chance, event, random};

pub(super) const DIRECTORY: &str = "logs";
const PATH: &str = "logs/log";

#[derive(Default)]
pub(super) struct Log {
    /// For each record, whether a close or an fsync has acknowledged it.
    records: Mutex<Vec<bool>>,
    rotations: AtomicU64,
}

impl Log {
    async fn append(&self) -> Result<()> {
        let flags = OpenFlags { can_write: true, appends: true, ..OpenFlags::default() };
        let file = any_host().open_or_create(PATH, flags).await?;
        let written = self.write_records(&file).await;
        let closed = file.close().await;
        self.acknowledge(&closed.and(written)?);
        Ok(())
    }

    async fn write_records(&self, file: &Descriptor) -> Result<Vec<usize>> {
        let mut written = Vec::new();
        for _ in 0..random(1..4) {
            let record = self.add_record();
            file.write(None, format!("{record}\n")).await?;
            written.push(record);
            pause().await;
            if chance(25) {
                file.fsync().await?;
                self.acknowledge(&written);
            }
        }
        Ok(written)
    }

    fn add_record(&self) -> usize {
        let mut records = self.records.lock();
        records.push(false);
        records.len() - 1
    }

    fn acknowledge(&self, written: &[usize]) {
        event("records appended", format_args!("{written:?}"));
        written.iter().for_each(|record| self.records.lock()[*record] = true);
    }

    async fn rotate(&self) -> Result<()> {
        let rotated = format!("{PATH}.{}", self.rotations.fetch_add(1, Ordering::Relaxed));
        match any_host().rename(PATH, &rotated, true).await {
            Err(Errno::NOENT) => Ok(()),
            renamed => renamed.inspect(|()| event("log rotated", format_args!("{rotated}"))),
        }
    }
}

impl Workload for Log {
    fn programs(&self) -> usize {
        2
    }

    fn run(&self) -> BoxFuture<'_, Result<()>> {
        if chance(20) { Box::pin(self.rotate()) } else { Box::pin(self.append()) }
    }

    fn check(&self, stored: &Files) -> std::result::Result<(), Violation> {
        let logs: Vec<_> = stored.iter().filter(|(path, _)| path.starts_with(DIRECTORY)).collect();
        let lines: Vec<_> = logs.iter().flat_map(|(_, content)| content.lines()).collect();
        let mut explained = 0;
        for (record, is_acknowledged) in self.records.lock().iter().enumerate() {
            let count = lines.iter().filter(|line| line.parse() == Ok(record)).count();
            if count > 1 || count == 0 && *is_acknowledged {
                return Err(Violation::DataLost(format!("record {record} is {count} times in {logs:?}")));
            }
            explained += count;
        }
        if explained < lines.len() {
            return Err(Violation::DataLost(format!("no program has written some lines of {logs:?}")));
        }
        Ok(())
    }
}
