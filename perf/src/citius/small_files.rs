//! Copying a directory of small files into Citius and out of it, with `citius cp`.

use super::Citius;
use super::cold::{MOUNT, mount};
use crate::context::Context;
use crate::cpu::{Stopwatch, TimeSpent};
use crate::measure::Side;
use crate::raw::rclone::{SmallFiles, TRANSFERS};
use anyhow::Result;
use citius_client::{Config, MountOptions};
use citius_testbed::servers::SeaweedFs;
use std::path::PathBuf;
use std::sync::Arc;

/// Copies the directory in each round.
pub(crate) struct Copy<'a> {
    context: &'a Context,
    citius: Citius,
    from: String,
    to: String,
    /// The copy, if it is on this machine. Otherwise Citius deletes it.
    target: Option<PathBuf>,
    time_spent: Option<TimeSpent>,
    files: Arc<SmallFiles>,
    _server: Option<Arc<SeaweedFs>>,
}

impl<'a> Copy<'a> {
    /// Copies into a mounted folder. Returns `None` if only baselines are measured.
    pub(crate) fn into_folder(context: &'a Context, files: &Arc<SmallFiles>) -> Result<Option<Self>> {
        let Some(citius) = start(context, files)? else { return Ok(None) };
        let from = path_text(&files.source());
        let to = format!("{MOUNT}/into");
        let target = Some(files.folder().join("into"));
        Ok(Some(Self { context, citius, from, to, target, time_spent: None, files: Arc::clone(files), _server: None }))
    }

    /// Copies out of the cache. Returns `None` if only baselines are measured.
    pub(crate) fn out_of_cache(context: &'a Context, files: &Arc<SmallFiles>) -> Result<Option<Self>> {
        let Some(citius) = start(context, files)? else { return Ok(None) };
        let from = format!("{MOUNT}/source");
        citius.run_command(context, &["--quiet", "load", &from])?;
        let target = files.folder().join("out");
        let to = path_text(&target);
        let target = Some(target);
        Ok(Some(Self { context, citius, from, to, target, time_spent: None, files: Arc::clone(files), _server: None }))
    }

    /// Copies into an S3 bucket. Returns `None` if only baselines are measured.
    pub(crate) fn into_bucket(
        context: &'a Context,
        files: &Arc<SmallFiles>,
        server: &Arc<SeaweedFs>,
    ) -> Result<Option<Self>> {
        let Some(citius) = Citius::start_on_all_cores(context)? else { return Ok(None) };
        mount(&citius, server)?;
        let from = path_text(&files.source());
        let to = format!("{MOUNT}/into");
        let files = Arc::clone(files);
        let server = Some(Arc::clone(server));
        Ok(Some(Self { context, citius, from, to, target: None, time_spent: None, files, _server: server }))
    }
}

/// Starts Citius and mounts the folder that contains the files.
fn start(context: &Context, files: &SmallFiles) -> Result<Option<Citius>> {
    let Some(citius) = Citius::start_on_all_cores(context)? else { return Ok(None) };
    let uri = format!("file:{}", files.folder().display());
    citius.client(Config::default())?.mount_add(MOUNT, &uri, MountOptions::default())?;
    Ok(Some(citius))
}

/// How `citius cp` is told that a path is on this machine.
fn path_text(path: &std::path::Path) -> String {
    format!("file:{}", path.display())
}

impl Side for Copy<'_> {
    /// Returns files per second.
    fn round(&mut self, _seed: u64) -> Result<f64> {
        let jobs = TRANSFERS.to_string();
        SmallFiles::settle();
        let stopwatch = Stopwatch::start(Some(self.citius.process()))?;
        self.citius.run_command(self.context, &["--quiet", "cp", "-r", "--jobs", &jobs, &self.from, &self.to])?;
        let speed = self.files.count() as f64 / self.time_spent.insert(stopwatch.stop()?).seconds;
        match &self.target {
            Some(target) => self.files.check_and_remove(target)?,
            None => self.citius.run_command(self.context, &["--quiet", "rm", "-r", &self.to])?,
        }
        Ok(speed)
    }

    fn cpu_seconds(&self) -> Option<f64> {
        self.time_spent.map(|spent| spent.cpu_seconds)
    }
}
