//! The time from create to close of a file in an S3 mount: `async-through` against `cache-through`.
//!
//! There is one worker, so `async-through` waits for the journal, in the folder for temporary files. Citius and the S3
//! server may use both cores. Both sides are Citius, so there is no result with `--baselines`.

use super::Spec;
use super::cold::start_server;
use crate::citius::Citius;
use crate::citius::cold::{MOUNT, mount};
use crate::citius::server::write_seconds;
use crate::context::Context;
use crate::cpu;
use crate::measure::{Constant, Side};
use crate::report::{Goal, Row};
use anyhow::{Result, ensure};
use citius_client::{Config, Persistence, WriteType};
use std::time::Duration;

/// The S3 server is on this machine, and shares the disk with the journal.
pub(super) const ASYNC: Spec = Spec { name: "write.async", unit: "B/s", goal: Goal::AtLeast(10.0) };
/// The same server, with uploads limited to the bandwidth of a network of 1 Gbit/s.
pub(super) const ASYNC_1GBIT: Spec = Spec { name: "write.async.1gbit", ..ASYNC };

pub(super) fn on_loopback(context: &Context) -> Result<Row> {
    measure(ASYNC, context, None)
}

pub(super) fn at_1gbit(context: &Context) -> Result<Row> {
    measure(ASYNC_1GBIT, context, Some("write_bytes_per_second=125MB"))
}

fn measure(spec: Spec, context: &Context, mount_option: Option<&str>) -> Result<Row> {
    let Some(citius) = Citius::start_on_all_cores(context)? else {
        return spec.measure(context, None, &mut Constant(f64::NAN));
    };
    cpu::unpin(context.cores)?;
    let side = |write_type| Write { citius: &citius, context, mount_option, write_type };
    let row = spec.measure(context, Some(&mut side(WriteType::AsyncThrough)), &mut side(WriteType::CacheThrough));
    cpu::pin(context.cores.client)?;
    row
}

struct Write<'a> {
    citius: &'a Citius,
    context: &'a Context,
    mount_option: Option<&'a str>,
    write_type: WriteType,
}

impl Side for Write<'_> {
    /// Returns bytes per second until close. Then waits for the file and the disk, so that no round slows the next.
    fn round(&mut self, _seed: u64) -> Result<f64> {
        let client = self.citius.client(Config::default())?;
        let path = format!("{MOUNT}/written-0");
        // A new server for each round, because it takes far longer to reclaim the space of deleted objects than to
        // start.
        let server = start_server()?;
        let bytes = self.context.working_set_bytes;
        mount(self.citius, &server)?;
        if let Some(option) = self.mount_option {
            self.citius.run_command(self.context, &["mount", "set", MOUNT, "--option", option])?;
        }
        // The worker learns of the option with its next heartbeat.
        std::thread::sleep(Duration::from_millis(1500));
        write_seconds(&client, &format!("{MOUNT}/warm-up-0"), 32 << 20, WriteType::Through)?;
        let speed = bytes as f64 / write_seconds(&client, &path, bytes, self.write_type)?;
        client.persist(&path)?;
        ensure!(client.stat(&path)?.persistence == Persistence::Persisted, "{path} is not persisted");
        client.open(&path)?.free()?;
        self.citius.run_command(self.context, &["mount", "rm", MOUNT])?;
        drop(server);
        rustix::fs::sync();
        Ok(speed)
    }
}
