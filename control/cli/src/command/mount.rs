//! `citius mount add`, `set`, `ls`, `webhook` and `rm`.

use crate::args::{GlobalArgs, MountCommand};
use crate::error::CliError;
use crate::output::{escape_unprintable, human_bytes, print_list, print_value, print_warnings, table};
use crate::serve::mounts::{parse_add_args, parse_options, parse_sync_interval, with_size};
use citius_api::Mount;
use citius_client::{Client, MountChange, MountInfo, MountOptions, NamespacePath};
use citius_jobs::settings_below;
use citius_s3::real_name;
use std::collections::BTreeSet;

/// Runs a subcommand of `citius mount`.
pub(crate) fn run(client: &Client, global: &GlobalArgs, command: &MountCommand) -> Result<(), CliError> {
    match command {
        MountCommand::Add(args) if args.all_buckets => super::all_buckets::run(client, global, args)?,
        MountCommand::Add(args) => {
            let (path, uri, options) = parse_add_args(args)?;
            warn_of_clashes(client, global, &[add(client, global, &path, &uri, options)?]);
        }
        MountCommand::Set(args) => {
            let options = parse_options(&with_size(&args.options, args.size.as_deref()))?;
            crate::hub_login::check_token_stays(&options, &args.unset)?;
            let sync_interval_ms = args.sync_interval.as_deref().map(parse_sync_interval).transpose()?;
            let change =
                MountChange { options, unset: args.unset.clone(), read_only: args.read_only, sync_interval_ms };
            print_mount(global, &client.mount_set(&args.path, change)?.into())?;
        }
        MountCommand::Ls => print_list(global, &citius_api::mounts(client)?, as_table_with_reasons)?,
        MountCommand::Check(_) => unreachable!("it needs no connection and ran before"),
        MountCommand::Webhook { path } => {
            // Fails unless the path takes events.
            client.report_events(path, "[]")?;
            super::ui::print_url(client, global, |cluster, token, host| {
                citius_api::webhook_url(cluster, token, host, path)
            })?;
        }
        MountCommand::Attributes(args) => super::mount_attributes::run(client, global, args)?,
        MountCommand::Rm { path, force } => {
            let mount_point = NamespacePath::parse(path)?;
            let mut settings = settings_below(client, mount_point.as_str())?;
            let mount = client.mounts()?.into_iter().find(|mount| mount.path == mount_point.as_str());
            if let Some(count @ 1..) = mount.map(|mount| mount.attributed_paths) {
                settings.push(format!("all that was set on {count} of its paths (owners, modes, ACLs, links, times)"));
            }
            if *force { client.mount_remove_by_force(path) } else { client.mount_remove(path) }?;
            let ended = settings.iter().map(|setting| format!("{setting} has ended with the mount"));
            print_warnings(global, &Vec::from_iter(ended));
        }
    }
    Ok(())
}

/// Adds a mount, and prints it.
pub(super) fn add(
    client: &Client,
    global: &GlobalArgs,
    path: &str,
    uri: &str,
    options: MountOptions,
) -> Result<MountInfo, CliError> {
    if !options.permissions.names().is_empty() {
        client.check_names(path, options.permissions.names())?;
    }
    let mount = client.mount_add(path, uri, options)?;
    print_mount(global, &mount.clone().into())?;
    Ok(mount)
}

/// Warns where new mounts make a name stand both for a real bucket and for a directory below `/` with other content.
pub(super) fn warn_of_clashes(client: &Client, global: &GlobalArgs, added: &[MountInfo]) {
    let mounts = client.mounts().unwrap_or_default();
    let real_names = |mounts: &[MountInfo]| {
        BTreeSet::from_iter(mounts.iter().filter_map(|mount| real_name(&mount.uri).map(str::to_owned)))
    };
    let (all, new) = (real_names(&mounts), real_names(added));
    let warning = |mount: &MountInfo| {
        let name = &mount.path[1..];
        let is_new = new.contains(name) || all.contains(name) && added.iter().any(|added| added.mount == mount.mount);
        let is_at_own_name = mount.uri.trim_end_matches('/').ends_with(&format!(":/{}", mount.path));
        (is_new && !is_at_own_name)
            .then(|| format!("at the S3 endpoint, s3://{name} means the real bucket, and not the mount at /{name}"))
    };
    print_warnings(global, &Vec::from_iter(mounts.iter().filter_map(warning)));
}

/// Prints a mount that was added or changed.
fn print_mount(global: &GlobalArgs, mount: &Mount) -> Result<(), CliError> {
    let size = mount.scratch.map(|usage| format!(" {}", human_bytes(usage.size_bytes))).unwrap_or_default();
    let line = format!("{} -> {}{size}", escape_unprintable(&mount.path), escape_unprintable(&mount.uri));
    print_value(global, mount, |out| if global.quiet { Ok(()) } else { writeln!(out, "{line}") })
}

/// Formats mounts as a table, followed by the reason for each degraded mount.
fn as_table_with_reasons(mounts: &[Mount]) -> String {
    let reasons = mounts.iter().filter_map(|mount| {
        let line = format!("{} is degraded: {}", mount.path, mount.degraded_reason.as_ref()?);
        Some(escape_unprintable(&line) + "\n")
    });
    std::iter::once(as_table(mounts)).chain(reasons).collect()
}

/// Formats mounts as a table.
pub(crate) fn as_table(mounts: &[Mount]) -> String {
    table(
        &["path", "under-store", "access", "sync interval", ">requests", ">failures", ">read", ">written"],
        mounts.iter().map(|mount| {
            let traffic = &mount.under_store;
            vec![
                escape_unprintable(&mount.path),
                match mount.scratch {
                    Some(usage) => {
                        format!("{} {} of {}", mount.uri, human_bytes(usage.used_bytes), human_bytes(usage.size_bytes))
                    }
                    None if mount.degraded_reason.is_some() => escape_unprintable(&mount.uri) + " (degraded)",
                    None if mount.failure.is_some() => escape_unprintable(&mount.uri) + " (failing)",
                    None => escape_unprintable(&mount.uri),
                },
                if mount.read_only { "read-only" } else { "read-write" }.to_owned(),
                match mount.sync_interval_ms {
                    citius_client::AUTOMATIC_SYNC_INTERVAL_MS => "auto".to_owned(),
                    -1 => "never".to_owned(),
                    0 => "always".to_owned(),
                    ms => format!("{} s", ms as f64 / 1000.0),
                },
                (traffic.read_requests + traffic.other_requests).to_string(),
                traffic.failures.values().sum::<u64>().to_string(),
                human_bytes(traffic.read_bytes),
                human_bytes(traffic.write_bytes),
            ]
        }),
    )
}
