//! Random reads of a file by fio, with io_uring and O_DIRECT.

use super::tcp::Workload;
use crate::cpu;
use crate::measure::Side;
use anyhow::{Context as _, Result, ensure};
use std::path::PathBuf;
use std::process::Command;

pub(crate) struct Fio {
    pub(crate) file: PathBuf,
    pub(crate) workload: Workload,
    pub(crate) core: usize,
}

impl Side for Fio {
    /// Returns reads per second.
    fn round(&mut self, seed: u64) -> Result<f64> {
        let Workload { requests, length, depth } = self.workload;
        let mut command = Command::new("fio");
        command
            .args("--name=baseline --ioengine=io_uring --direct=1 --rw=randread --norandommap --readonly".split(' '));
        let sizes = format!("--bs={length} --iodepth={depth} --io_size={} --randseed={seed}", requests * length);
        command.args(sizes.split(' ')).args(["--output-format=json", "--filename"]).arg(&self.file);
        cpu::pin_command(&mut command, &[self.core]);
        let output = command.output().context("running fio, which must be installed")?;
        ensure!(output.status.success(), "fio: {}", String::from_utf8_lossy(&output.stderr).trim());
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).context("parsing the report of fio")?;
        report["jobs"][0]["read"]["iops"].as_f64().context("the report of fio lacks the rate")
    }
}
