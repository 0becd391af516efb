//! `citius mount add --all-buckets`: mounts each bucket that a key may list, and says who can then read them.

use super::mount::{add, warn_of_clashes};
use crate::args::{GlobalArgs, MountAddArgs};
use crate::error::CliError;
use crate::output::eprint_line;
use crate::serve::mounts::parse_add_args;
use citius_client::raw::wire::ADMIN_USER;
use citius_client::{Attributes, Client, MountOptions, NamespacePath};
use citius_object_stores::{ListedBucket, list_buckets};

const REGION_OPTION: &str = "aws_region";

/// Mounts the buckets that are not mounted below the path yet. A bucket that fails does not stop the others.
pub(super) fn run(client: &Client, global: &GlobalArgs, args: &MountAddArgs) -> Result<(), CliError> {
    let (path, uri, options) = parse_add_args(args)?;
    if !matches!(uri.as_str(), "s3://" | "s3a://") {
        return Err(CliError::usage("--all-buckets needs the URI s3://, without a bucket"));
    }
    let top = NamespacePath::parse(&path)?;
    let options = MountOptions { read_only: !args.writable, ..options };
    let has_users = super::users::has_added_users(client)?;
    let buckets = list(&uri, &options)?;
    if buckets.is_empty() {
        return Err(CliError::not_found("the key lists no buckets: mount one by its name, as s3://BUCKET"));
    }
    let existing = client.mounts()?;
    let mut added = Vec::new();
    let mut errors = Vec::new();
    for bucket in &buckets {
        let uri = format!("{uri}{}", bucket.name);
        let mounted = top.join(&bucket.name).map_err(CliError::from).and_then(|path| {
            if existing.iter().any(|mount| mount.path == path.as_str() && mount.uri == uri) {
                return Ok(None);
            }
            add(client, global, path.as_str(), &uri, in_region_of(bucket, options.clone())).map(Some)
        });
        match mounted {
            Ok(mount) => added.extend(mount),
            Err(error) if error.is_closed_pipe() => return Err(error),
            Err(error) => errors.push(error.with_advice(&format!("{uri} is not mounted"))),
        }
    }
    warn_of_clashes(client, global, &added);
    // This is printed with --json too, because a script's log must show what the cluster has opened to whom.
    if !added.is_empty() && !global.quiet {
        let access = if args.writable { "writable" } else { "read-only" };
        let readers = readers(has_users, &options.permissions);
        eprint_line!("mounted {} of {} buckets, {access}. Citius now lets {readers}", added.len(), buckets.len());
    } else if errors.is_empty() && !global.quiet {
        eprint_line!("all buckets are mounted already, and stay as they are; `citius mount set` changes a mount");
    }
    let message = format!("cannot mount {} of {} buckets", errors.len(), buckets.len());
    if errors.is_empty() { Ok(()) } else { Err(CliError::partial(message).with_previous(errors)) }
}

fn list(uri: &str, options: &MountOptions) -> Result<Vec<ListedBucket>, CliError> {
    let listed = super::block_on(list_buckets(&citius_control::store_spec(uri, &options.options, true)))?;
    listed.map_err(|error| CliError::from_status(error.status(), format!("cannot list the buckets: {error}")))
}

/// The buckets of one account can be in different regions.
fn in_region_of(bucket: &ListedBucket, mut mount: MountOptions) -> MountOptions {
    if let Some(region) = bucket.region.as_deref().filter(|region| !region.is_empty()) {
        mount.options.retain(|(name, _)| !name.to_ascii_lowercase().ends_with("region"));
        mount.options.push((REGION_OPTION.to_owned(), region.into()));
    }
    mount
}

/// Says who can read a new mount whose root has these permissions.
fn readers(has_users: bool, permissions: &Attributes) -> String {
    const KEYS: &str = "a key from `citius s3 key add`";
    match permissions.mode {
        Some(mode) if mode & 0o005 == 0 => {
            let owner = permissions.owner.as_deref().unwrap_or(ADMIN_USER);
            let group = permissions.group.as_ref().filter(|_| mode & 0o050 != 0);
            let group = group.map(|group| format!(", the group {group}")).unwrap_or_default();
            format!(
                "the user {owner}{group}, superusers (by default also the client token) and anybody with {KEYS} read them"
            )
        }
        _ if has_users => format!(
            "every user who may read files, and anybody with {KEYS}, read them; `citius chmod` closes a mount, and \
             --mode all new ones"
        ),
        _ => format!("anybody with a token of this cluster or {KEYS} read them"),
    }
}
