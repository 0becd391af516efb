//! Arguments of `citius mount`.

use super::attributes;
use clap::{Args, Subcommand};

#[derive(Subcommand, Debug)]
pub(crate) enum MountCommand {
    /// Mount an under-store at a path of the namespace.
    ///
    /// The under-store is checked first. Its files then appear below the path of the mount.
    Add(MountAddArgs),
    /// Check that an under-store works, and show what it supports.
    ///
    /// A URI or a relative path of a folder is checked from this machine, with the environment of this shell; no
    /// cluster is needed. A path that starts with / is a mount, and its master checks it.
    Check(MountCheckArgs),
    /// List mounts with their traffic.
    ///
    /// The traffic is the number of requests, failures and bytes between the cluster and each under-store.
    #[command(before_help = "Examples:
  citius mount ls
  citius mount ls --json | jq .options")]
    Ls,
    /// Change settings of a mount, such as its credentials, while it is in use.
    ///
    /// Settings that do not work are rejected, and the mount keeps the previous ones.
    Set(MountSetArgs),
    /// Print the URL to which an object store can send its change events.
    ///
    /// Changes by other programs then show at once, also with a long sync interval. The URL contains a credential that
    /// allows nothing else. For Amazon S3, set the option events_queue instead.
    #[command(before_help = "Example:
  citius mount webhook /lake")]
    Webhook {
        /// Path of the mount.
        path: String,
    },
    /// Remove a mount; the files stay in the under-store.
    ///
    /// This fails while files in the mount are being written, if some are not persisted, or if there is another
    /// mount below.
    #[command(before_help = "Example:
  citius mount rm /lake")]
    Rm {
        /// Path of the mount to remove.
        path: String,
        /// Remove it even if its bucket does not take the last changes of attributes, or deferred mkdirs and
        /// deletes. These are then lost.
        #[arg(short, long)]
        force: bool,
    },
    /// Show, repair or remove the indexes of attributes that Citius has added to a bucket.
    ///
    /// A file's kind, rights and time are in its own object. An index repeats them for listings, and has those of
    /// directories and later changes, such as a chmod. Without an option, this shows the indexes and what would be lost
    /// with them. It costs one request for each entry.
    Attributes(MountAttributesArgs),
}

#[derive(Args, Debug)]
#[command(before_help = "Examples:
  citius mount attributes /lake
  citius mount attributes /lake --repair
  citius mount attributes /lake/from-s3fs --scan
  citius mount attributes /lake --remove")]
pub(crate) struct MountAttributesArgs {
    /// A mount of a bucket, or a directory in it.
    pub(crate) path: String,
    /// Replace the indexes that are archived or damaged, from what the objects say and the masters know.
    ///
    /// All else in them is lost, so restore them instead if you can.
    #[arg(long, conflicts_with = "remove")]
    pub(crate) repair: bool,
    /// Ask every object for its kind and rights, and add them to the indexes. Implies --repair.
    ///
    /// Listings then show the links and modes of s3fs, GeeseFS and rclone, and those of a lost index.
    #[arg(long, conflicts_with = "remove")]
    pub(crate) scan: bool,
    /// Delete the indexes. This fails if something would be lost with them.
    #[arg(long)]
    pub(crate) remove: bool,
    /// Accept the loss of --remove, or that of --repair in a cluster with users.
    #[arg(short, long)]
    pub(crate) force: bool,
}

#[derive(Args, Debug)]
#[command(before_help = "Examples:
  citius mount add /data ./some/folder
  citius mount add /lake s3://bucket/prefix --option aws_region=eu-central-1 --read-only
  citius mount add /kv scratch: --size 200GiB
  citius mount add /s3 s3:// --all-buckets --option aws_profile=lake")]
pub(crate) struct MountAddArgs {
    /// Path of the new mount in the namespace.
    pub(crate) path: String,
    /// Under-store to mount: a folder, or a URI such as s3://bucket/prefix.
    ///
    /// Schemes are s3:, gs:, oss:, abfs:, hf:, hdfs:, webdav:, sftp:, file: and others (docs/under-stores.md).
    /// scratch: makes a directory that only caches: its files are in no store, and may be lost (docs/models.md).
    pub(crate) uri: String,
    /// Option of the under-store, such as aws_region=eu-central-1. Can be repeated.
    ///
    /// A value of @FILE is read from that file. docs/under-stores.md lists all options.
    /// Every mount takes read_type=cache, cache-promote or no-cache, and immutable=*.parquet,*.avro for files that
    /// never change.
    #[arg(long = "option", value_name = "KEY=VALUE")]
    pub(crate) options: Vec<String>,
    /// Size of a scratch directory, such as 200GiB. Its least recently used files are evicted to stay within it.
    #[arg(long, value_name = "SIZE", value_parser = super::parse_stored_size)]
    pub(crate) size: Option<String>,
    /// Refuse writes to this mount.
    #[arg(long)]
    pub(crate) read_only: bool,
    /// With the URI s3://, mount each bucket that the key may list at PATH/BUCKET, read-only.
    ///
    /// This machine lists the buckets. Run the command again to add new ones.
    #[arg(long)]
    pub(crate) all_buckets: bool,
    /// Allow writes to the mounts of --all-buckets.
    #[arg(long, requires = "all_buckets", conflicts_with = "read_only")]
    pub(crate) writable: bool,
    /// Time until cached metadata is checked again: a duration, 0 (check every time), never, or auto (a second,
    /// and longer only in a scan) [default: 0 for folders, auto for other stores].
    #[arg(long, value_name = "DURATION")]
    pub(crate) sync_interval: Option<String>,
    /// Mode of the mount's root from its first moment, such as 750 [default: like /tmp].
    #[arg(long, value_name = "MODE")]
    pub(crate) mode: Option<crate::mode::ModeChange>,
    /// Owner of the mount's root, its group after a colon, or both.
    #[arg(long, value_name = "OWNER:GROUP", value_parser = attributes::parse_owner)]
    pub(crate) owner: Option<citius_client::Attributes>,
}

#[derive(Args, Debug)]
#[command(before_help = "Examples:
  citius mount set /lake --option aws_access_key_id=AKIA... --option aws_secret_access_key=@key-file
  citius mount set /lake --unset aws_session_token
  citius mount set /lake --read-only=false --sync-interval 0")]
#[command(group = clap::ArgGroup::new("change").args(["options", "unset", "size", "read_only", "sync_interval"]).multiple(true).required(true))]
pub(crate) struct MountSetArgs {
    /// Path of the mount to change.
    pub(crate) path: String,
    /// Option to set; a value of @FILE is read from that file. Can be repeated.
    #[arg(long = "option", value_name = "KEY=VALUE")]
    pub(crate) options: Vec<String>,
    /// Size of a scratch directory, such as 200GiB. Its least recently used files are evicted to stay within it.
    #[arg(long, value_name = "SIZE", value_parser = super::parse_stored_size)]
    pub(crate) size: Option<String>,
    /// Option to remove. Can be repeated.
    #[arg(long, value_name = "KEY")]
    pub(crate) unset: Vec<String>,
    /// Refuse writes from now on, or allow them with --read-only=false.
    ///
    /// This fails while files in the mount are being written, or if some are not persisted.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(crate) read_only: Option<bool>,
    /// Time until cached metadata is checked again: a duration, 0 (check every time), never or auto.
    #[arg(long, value_name = "DURATION")]
    pub(crate) sync_interval: Option<String>,
}

#[derive(Args, Debug)]
#[command(before_help = "Examples:
  citius mount check s3://bucket --option aws_region=eu-central-1
  citius mount check ./some/folder --write
  citius mount check opendal+dropbox:///folder --option access_token=@file --read-only
  citius mount check /data")]
pub(crate) struct MountCheckArgs {
    /// URI or relative folder to check from this machine, or path of a mount.
    #[arg(value_name = "URI|PATH")]
    pub(crate) target: String,
    /// Option of the under-store; a value of @FILE is read from that file. Can be repeated.
    #[arg(long = "option", value_name = "KEY=VALUE")]
    pub(crate) options: Vec<String>,
    /// Check the under-store as a read-only mount.
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Also test writes, in a temporary directory.
    #[arg(long)]
    pub(crate) write: bool,
}
