//! `citius csi`.

use super::fuse::{client_config, run_on, server_threads};
use crate::args::{CsiArgs, GlobalArgs};
use crate::error::CliError;
use crate::output::eprint_line;
use crate::signals::StopSignals;
use citius_client::Config;
use citius_csi::{Cluster, Driver, NodeConfig};
use std::sync::Arc;

pub(crate) fn run(global: &GlobalArgs, args: &CsiArgs) -> Result<(), CliError> {
    if global.act_for.is_some() {
        return Err(CliError::usage("the driver acts for each pod, so it cannot be used with --act-for"));
    }
    // The socket's name must end with `@localhost`. The kubelet sends the percent-encoded socket path as the HTTP/2
    // `:authority` header. hyper accepts percent-encoding there only in the user part, before an `@`.
    if args.socket.parent().is_some_and(|dir| dir.ends_with("plugins_registry"))
        && !args.socket.to_string_lossy().ends_with("@localhost")
    {
        return Err(CliError::usage(
            "the kubelet could not register the driver: add @localhost to the name of --socket",
        ));
    }
    super::raise_open_files_limit()?;
    // Disable transparent huge pages, with which the allocator retains twice the memory for idle volumes. Reads by FUSE
    // passthrough still use huge pages.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let config = client_config(global, Config { host_name: args.node.clone(), ..Config::default() });
    let cluster = Cluster::new(crate::endpoint(global)?.remembering_masters_in(args.state_dir.join("masters")), config);
    let worker = args.worker_account.clone().zip(args.worker_dir.clone());
    let node = args.node.clone().map(|name| NodeConfig {
        name,
        state_dir: args.state_dir.clone(),
        spool: args.spool.space(),
        drafts_dir: args.spool.dir().join(format!("citius-csi-{}", args.name)),
        worker,
    });
    if node.is_some() {
        args.spool.check().map_err(CliError::failure)?;
    }
    run_on(server_threads(), async {
        let mut stop = StopSignals::listen()?;
        let driver = Driver::start(args.name.clone(), &args.socket, cluster, node).await;
        let driver = driver.map_err(|error| CliError::failure(format!("cannot start the driver: {error}")))?;
        if !global.quiet {
            eprint_line!("citius csi is ready: {} at {}", args.name, args.socket.display());
        }
        tokio::select! {
            () = Arc::clone(&driver).run() => {}
            () = stop.next() => {}
        }
        tokio::select! {
            () = driver.stop(args.stop_timeout) => Ok(()),
            () = stop.next_interrupt() => Err(CliError::interrupted()),
        }
    })
}
