//! Throughout the run, one client replaces a file, and each host reads it through two mounts of the same objects. Only
//! one of them has fallback, so their shares of successful reads show what fallback is worth.
//!
//! Each version says which it is. No read may mix versions, be older than the last acknowledged one, or miss the file.
//! A user who may not read the private file beside it must never get that.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use citius_client::{Attributes, Client, Config, CreateOptions, Error, MountOptions, Status, Token, User, UserRole};
use parking_lot::Mutex;

use crate::checker::{Kind, Violation};
use crate::cluster::{Cluster, Host, bucket_options};

/// The mount with fallback comes first. The other has a sync interval of 0, so both promise the same.
const MOUNTS: [&str; 2] = ["/with-fallback", "/without-fallback"];
const PRIVATE: &str = "/with-fallback/private";
const STRANGER: &str = "stranger";
/// A read that takes longer counts as failed.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Reads start at this pace even while earlier ones wait, so an outage weighs as much as it lasts.
const READ_INTERVAL: Duration = Duration::from_secs(1);
const WRITE_INTERVAL: Duration = Duration::from_secs(2);
/// How often a version repeats its number.
const REPEATS: usize = 20_000;

pub(crate) struct Fallback {
    pub(super) stranger: Token,
    acknowledged: AtomicU64,
    /// For each mount, the reads that have succeeded, and all reads.
    reads: Mutex<[(u64, u64); MOUNTS.len()]>,
    violations: Mutex<Vec<Violation>>,
}

impl Fallback {
    pub(super) fn mount(operator: &Client) -> Result<Self> {
        for (path, has_fallback) in MOUNTS.into_iter().zip([true, false]) {
            let mut options = bucket_options();
            options.push(("fallback".to_owned(), has_fallback.to_string().into()));
            let sync_interval_ms = (!has_fallback).then_some(0);
            operator.mount_add(
                path,
                "s3://bucket/fallback",
                MountOptions { options, sync_interval_ms, ..Default::default() },
            )?;
        }
        write_version(operator, 0)?;
        operator.write_file(PRIVATE, b"private", CreateOptions::default())?;
        operator.add_user(User::new(STRANGER, UserRole::Reader))?;
        operator.set_attributes(PRIVATE, Attributes::of_mode(Some(0o600)))?;
        let stranger = operator.issue_token(STRANGER, "", None)?;
        Ok(Self { stranger, acknowledged: AtomicU64::new(0), reads: Mutex::default(), violations: Mutex::default() })
    }

    /// Writes new versions until the run is over.
    pub(super) fn write(&self, client: &Client, is_over: &AtomicBool) {
        for version in (1..).take_while(|_| !is_over.load(SeqCst)) {
            if write_version(client, version).is_ok() {
                self.acknowledged.store(version, SeqCst);
            }
            thread::sleep(WRITE_INTERVAL);
        }
    }

    /// Reads on one host until the run is over. It must start before the faults do.
    pub(super) fn read(&self, cluster: &Cluster, host: Host, is_over: &AtomicBool) -> Result<()> {
        host.enter()?;
        let reader = &cluster.connect(READ_TIMEOUT)?;
        let stranger = &cluster.connect_as(self.stranger.clone(), Config::default(), READ_TIMEOUT)?;
        // She learns the ring by a read that is allowed.
        drop(read_file(stranger, &format!("{}/file", MOUNTS[0])));
        thread::scope(|scope| {
            while !is_over.load(SeqCst) {
                (0..MOUNTS.len()).for_each(|mount| drop(scope.spawn(move || self.check_read(reader, mount))));
                scope.spawn(move || {
                    if read_file(stranger, PRIVATE).is_ok() {
                        self.note(Kind::WrongAttributes, format!("a stranger on {host} has read {PRIVATE}"));
                    }
                });
                thread::sleep(READ_INTERVAL);
            }
        });
        Ok(())
    }

    fn check_read(&self, reader: &Client, mount: usize) {
        let path = format!("{}/file", MOUNTS[mount]);
        let oldest = self.acknowledged.load(SeqCst);
        let read = read_file(reader, &path);
        match &read {
            Ok(bytes) => match bytes.first_chunk().map(|first| u64::from_le_bytes(*first)) {
                Some(version) if *bytes == content(version) && version >= oldest => {}
                Some(version) if *bytes == content(version) => {
                    self.note(Kind::StaleRead, format!("{path} is version {version}, after {oldest} was acknowledged"));
                }
                _ => self.note(Kind::WrongBytes, format!("{path} has {} bytes that are no version", bytes.len())),
            },
            Err(error) if error.status() == Status::NotFound => self.note(Kind::Lost, error.to_string()),
            Err(_) => {}
        }
        let (succeeded, all) = &mut self.reads.lock()[mount];
        (*succeeded, *all) = (*succeeded + u64::from(read.is_ok()), *all + 1);
    }

    /// Returns a line with the shares of successful reads, and the violations.
    pub(crate) fn audit(self) -> (String, Vec<Violation>) {
        let share = |(succeeded, all): (u64, u64)| format!("{:.1}% of {all}", 100.0 * succeeded as f64 / all as f64);
        let [with, without] = self.reads.into_inner().map(share);
        let summary = format!("reads that succeeded within {READ_TIMEOUT:?}: {with} with fallback, {without} without");
        (summary, self.violations.into_inner())
    }

    fn note(&self, kind: Kind, evidence: String) {
        self.violations.lock().push(Violation { kind, evidence });
    }
}

fn content(version: u64) -> Vec<u8> {
    version.to_le_bytes().repeat(REPEATS)
}

fn write_version(client: &Client, version: u64) -> Result<(), Error> {
    let options = CreateOptions { overwrite: true, ..CreateOptions::default() };
    client.write_file(&format!("{}/file", MOUNTS[0]), &content(version), options).map(drop)
}

/// Reads in two halves, so that a change between them could mix versions.
fn read_file(client: &Client, path: &str) -> Result<Vec<u8>, Error> {
    let file = client.open(path)?;
    let mut bytes = vec![0; file.len() as usize];
    let middle = bytes.len() / 2;
    file.read_exact_at(&mut bytes[..middle], 0)?;
    file.read_exact_at(&mut bytes[middle..], middle as u64)?;
    Ok(bytes)
}
