//! `citius keeper`, which holds the memory of a worker over a restart, and what users are told about it.

use crate::args::{GlobalArgs, KeeperArgs, WorkerFlags};
use crate::error::CliError;
use crate::home::Home;
use crate::output::{eprint_line, human_bytes};
use citius_engine::{KeeperConfig, KeptMemory};

pub(crate) fn run(global: &GlobalArgs, args: &KeeperArgs) -> Result<(), CliError> {
    let home = crate::home_dir(global)?;
    if args.standalone {
        super::raise_open_files_limit()?;
        return citius_keeper::run_standalone(&home, args.keep_memory)
            .map_err(|error| CliError::failure(format!("cannot listen in {}: {error}", home.display())));
    }
    citius_keeper::run_child(&home, args.keep_memory).map_err(|error| {
        CliError::failure(format!("cannot keep memory: {error}; only a worker can start a keeper without --standalone"))
    })
}

pub(super) fn config(home: &Home, flags: &WorkerFlags) -> Option<KeeperConfig> {
    if let Some(home) = &flags.keeper {
        return Some(KeeperConfig::Standalone(home.clone()));
    }
    let duration = format!("--keep-memory={}ms", flags.keep_memory.as_millis());
    let arguments = vec!["keeper".into(), "--home".into(), home.dir().into(), duration.into()];
    let program = std::env::current_exe().ok().filter(|_| !flags.keep_memory.is_zero());
    let command = program.map(|program| (program, arguments));
    (!home.is_ephemeral()).then(|| KeeperConfig::Child { home: home.dir().to_owned(), command })
}

/// Tells the user of a stopped worker that a process and its memory stay.
pub(super) fn print_kept(global: &GlobalArgs, flags: &WorkerFlags, kept: Option<KeptMemory>) {
    let Some(KeptMemory { bytes, process_id: Some(process_id) }) = kept.filter(|_| !global.quiet) else { return };
    eprint_line!(
        "keeping {} of cached data in memory for {} s, for the next start (--keep-memory); `kill {process_id}` frees it now",
        human_bytes(bytes),
        flags.keep_memory.as_secs_f64()
    );
}
