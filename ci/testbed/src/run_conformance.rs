//! `conformance URI [--option NAME=VALUE]...` runs the conformance suite in a new directory of any under-store, and
//! deletes that directory. ci/record/under-stores.md describes it.

#![allow(clippy::print_stdout, clippy::print_stderr)]

use std::{error::Error, process::ExitCode};

use citius_testbed::{OwnDirectory, conformance};
use citius_understore::MountSpec;

const USAGE: &str = "usage: conformance URI [--option NAME=VALUE]...";

#[tokio::main]
async fn main() -> ExitCode {
    match run().await {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

/// Returns whether the store keeps every point that it supports.
async fn run() -> Result<bool, Box<dyn Error>> {
    let spec = parse(std::env::args().skip(1)).ok_or(USAGE)?;
    let directory = OwnDirectory::create(&spec).await?;
    let uri = directory.store().uri().to_owned();
    println!("Testing in {uri}. This takes some minutes.");
    // In a task of its own, so that the directory is also deleted after a panic.
    let suite = tokio::spawn(conformance(directory.store()));
    let stop = suite.abort_handle();
    tokio::spawn(async move { tokio::signal::ctrl_c().await.map(|()| stop.abort()) });
    let report = suite.await;
    report.iter().for_each(|report| print!("{report}"));
    directory.remove().await.map_err(|error| format!("delete {uri} by hand: {error}"))?;
    println!("Deleted {uri}.");
    Ok(report.map_err(|_| "the suite was stopped")?.failures().count() == 0)
}

fn parse(mut words: impl Iterator<Item = String>) -> Option<MountSpec> {
    let mut spec = MountSpec::new(words.next().filter(|uri| !uri.starts_with('-'))?);
    while let Some(flag) = words.next() {
        let option = words.next().filter(|_| flag == "--option")?;
        let (name, value) = option.split_once('=')?;
        spec = spec.option(name, value);
    }
    Some(spec)
}
