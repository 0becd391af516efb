//! Mounts on the command line: parses them, and mounts those of `local` and `master` at start.
//!
//! `--option k=v` belongs to the preceding `--mount` or `--root`. clap parses each flag into a list of its own, so the
//! order is taken from the argument indices of the matches.

use crate::args::{MountAddArgs, MountArgs, expand_home, parse_duration, parse_owner, parse_stored_size};
use crate::error::CliError;
use crate::home::Home;
use crate::hub_login::with_hub_login;
use crate::mode::ModeChange;
use crate::output::{eprint_line, escape_unprintable};
use citius_client::raw::wire::{SCRATCH_URI, read_settings, shell_operand, shell_word, without_file_scheme};
use citius_client::{
    Attributes, Client, EntryKind, MountChange, MountInfo, MountOptions, NamespacePath, Secret, Token,
};
use clap::ArgMatches;
use std::path::{Path, PathBuf};

/// The most mounts that the start banner lists.
const BANNER_MOUNTS_MAX: usize = 10;

/// An under-store to mount at start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StartupMount {
    /// Path in the namespace; `/` for the root.
    pub(crate) path: String,
    /// URI, or absolute path of a folder.
    pub(crate) uri: String,
    /// Options of the under-store, and the [`MOUNT_SETTINGS`].
    pub(crate) options: Vec<(String, Secret)>,
}

/// The flags of `citius mount add`, which are keys of a `[[mount]]` table too, with the option that stands for each.
pub(crate) const MOUNT_SETTINGS: [(&str, &str); 5] = [
    ("read-only", "read_only"),
    ("sync-interval", "sync_interval"),
    ("mode", "root_mode"),
    ("owner", "root_owner"),
    ("size", citius_client::SCRATCH_SIZE_OPTION),
];

impl StartupMount {
    /// Separates the settings of the mount from the options of its under-store.
    pub(super) fn settings(&self) -> Result<MountOptions, CliError> {
        let mut settings = MountOptions::default();
        for (name, value) in &self.options {
            let invalid = |reason| CliError::usage(format!("invalid {name} of the mount at {}: {reason}", self.path));
            let (text, permissions) = (value.expose(), &mut settings.permissions);
            match name.as_str() {
                "read_only" => {
                    settings.read_only = text.parse().map_err(|_| invalid("expected true or false".to_owned()))?;
                }
                "sync_interval" => settings.sync_interval_ms = Some(parse_sync_interval(text)?),
                "root_mode" => {
                    permissions.mode = Some(
                        text.parse::<ModeChange>()
                            .map_err(|reason| invalid(reason.to_owned()))?
                            .apply(0, EntryKind::Directory),
                    );
                }
                "root_owner" => {
                    *permissions = Attributes { mode: permissions.mode, ..parse_owner(text).map_err(invalid)? };
                }
                citius_client::SCRATCH_SIZE_OPTION if self.uri.starts_with(SCRATCH_URI) => {
                    settings.options.push((name.clone(), parse_stored_size(text).map_err(invalid)?.into()));
                }
                _ => settings.options.push((name.clone(), value.clone())),
            }
        }
        Ok(settings)
    }
}

/// Returns the mounts of a command line; `--root` comes first if it is given.
pub(crate) fn from_args(args: &MountArgs, matches: &ArgMatches) -> Result<Vec<StartupMount>, CliError> {
    let indices = |name| matches.indices_of(name).into_iter().flatten();
    let mut mounts = Vec::new();
    if let (Some(uri), Some(index)) = (&args.root, indices("root").next_back()) {
        mounts.push((index, StartupMount { path: "/".into(), uri: absolute_uri(uri)?, options: Vec::new() }));
    }
    for (text, index) in args.mount.iter().zip(indices("mount")) {
        let (path, uri) =
            text.split_once('=').filter(|(path, uri)| !path.is_empty() && !uri.is_empty()).ok_or_else(|| {
                let shown = citius_control::redact(text);
                CliError::usage(format!("invalid --mount {shown:?}: expected PATH=URI, such as /data=./some/folder"))
            })?;
        mounts.push((index, StartupMount { path: path.to_owned(), uri: absolute_uri(uri)?, options: Vec::new() }));
    }
    for (text, index) in args.option.iter().zip(indices("option")) {
        let (_, mount) =
            mounts.iter_mut().filter(|(mount, _)| *mount < index).max_by_key(|(mount, _)| *mount).ok_or_else(|| {
                let key = text.split('=').next().unwrap_or_default();
                CliError::usage(format!("--option {key} has no mount: put it after the --mount that it belongs to"))
            })?;
        add_option(&mut mount.options, text)?;
    }
    mounts.into_iter().map(|(_, mount)| mount.settings().map(|_| mount)).collect()
}

/// The path that a user most likely wants to see first.
pub(super) fn first_path(mounts: &[StartupMount]) -> Option<&str> {
    mounts.iter().map(|mount| mount.path.as_str()).find(|path| *path != "/")
}

/// Returns the start banner's lines about mounts: first the mounts of the command line, then those that the cluster has
/// from earlier runs. The default root, a folder in the home, is left out. The master asks no under-store for its list:
/// a mount is shown as degraded if the master has not opened it so far.
pub(super) fn banner_lines(client: Option<&Client>, given: &[StartupMount], home: &Home) -> Vec<String> {
    let is_at = |mount: &StartupMount, path: &str| {
        NamespacePath::parse(&mount.path).is_ok_and(|parsed| parsed.as_str() == path)
    };
    let is_in_home = |uri: &str| Path::new(without_file_scheme(uri)).starts_with(home.state());
    let describe = |path: &str, uri: &str, degraded_reason: Option<&str>| {
        let note = degraded_reason.map(|reason| format!(" (degraded: {reason})")).unwrap_or_default();
        escape_unprintable(&format!("  mount   {path} -> {}{note}", citius_control::redact(uri)))
    };
    let mut known = client.and_then(|client| client.mounts().ok()).unwrap_or_default();
    known.sort_by(|one, other| one.path.cmp(&other.path));
    let mut lines = Vec::new();
    for mount in given {
        let listed = known.iter().find(|listed| is_at(mount, &listed.path));
        lines.push(describe(&mount.path, &mount.uri, listed.and_then(|listed| listed.degraded_reason.as_deref())));
    }
    known.retain(|listed| !given.iter().any(|mount| is_at(mount, &listed.path)) && !is_in_home(&listed.uri));
    lines.extend(known.iter().map(|mount| describe(&mount.path, &mount.uri, mount.degraded_reason.as_deref())));
    if lines.len() > BANNER_MOUNTS_MAX {
        let hidden = lines.len() - BANNER_MOUNTS_MAX;
        lines.truncate(BANNER_MOUNTS_MAX);
        lines.push(format!("          and {hidden} more: `citius mount ls` lists all mounts"));
    }
    lines
}

/// Parses the options of one mount.
pub(crate) fn parse_options(texts: &[String]) -> Result<Vec<(String, Secret)>, CliError> {
    let mut options = Vec::new();
    texts.iter().try_for_each(|text| add_option(&mut options, text))?;
    Ok(options)
}

fn add_option(options: &mut Vec<(String, Secret)>, text: &str) -> Result<(), CliError> {
    let (key, value) = parse_option(text)?;
    if options.iter().any(|(other, _)| other.eq_ignore_ascii_case(&key)) {
        return Err(CliError::usage(format!("duplicate --option {key} for the same mount: remove one of them")));
    }
    options.push((key, value));
    Ok(())
}

/// Parses `key=value` or `key=@file`. Errors never contain the value, because it may be a secret.
fn parse_option(text: &str) -> Result<(String, Secret), CliError> {
    let (key, value) = text
        .split_once('=')
        .filter(|(key, _)| !key.is_empty())
        .ok_or_else(|| CliError::usage("invalid --option: expected KEY=VALUE, such as aws_region=eu-central-1"))?;
    let value = match value.strip_prefix('@') {
        Some(file) => {
            let content = std::fs::File::open(expand_home(file.as_ref())).and_then(read_settings).map(Secret::from);
            let content =
                content.map_err(|error| CliError::usage(format!("cannot read {file} for --option {key}: {error}")))?;
            match content.expose().trim_end() {
                "" => return Err(CliError::usage(format!("cannot use {file} for --option {key}: the file is empty"))),
                value => value.into(),
            }
        }
        None => value.into(),
    };
    Ok((key.to_owned(), value))
}

/// Makes the relative path of a folder absolute, because master and workers have other working directories. It resolves
/// `..` as the kernel does, since `..` after a symbolic link is the parent of the link's target. Absolute paths without
/// `..` and other URIs do not change.
pub(crate) fn absolute_uri(uri: &str) -> Result<String, CliError> {
    // It would name a local folder, or another prefix.
    if uri.contains("://") && (uri.trim() != uri || uri.contains(" ://") || uri.contains(":// ")) {
        let shown = citius_control::redact(uri.trim());
        return Err(CliError::usage(format!("the URI {shown} has a stray space: remove it, or end the URI with /")));
    }
    let uri = &*citius_control::with_lowercase_scheme(uri);
    let is_scheme = uri.split_once(':').is_some_and(|(scheme, _)| {
        scheme.len() > 1 && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
    });
    let folder = match uri.strip_prefix("file:") {
        Some(rest) if !rest.starts_with('/') => rest,
        Some(_) => return Ok(uri.to_owned()),
        None if is_scheme => return Ok(uri.to_owned()),
        None => uri,
    };
    let path = std::path::absolute(expand_home(folder.as_ref()))
        .map_err(|error| CliError::usage(format!("invalid path {folder:?}: {error}")))?;
    let has_parent_parts = path.components().any(|part| part == std::path::Component::ParentDir);
    // A path that does not exist cannot be resolved; mounting it fails later with the reason.
    let path = if has_parent_parts { std::fs::canonicalize(&path).unwrap_or(path) } else { path };
    path.into_os_string()
        .into_string()
        .map_err(|path| CliError::usage(format!("cannot mount {}: its path is not UTF-8", path.to_string_lossy())))
}

/// The options that earlier starts gave to mounts, as digests in a file of the home. They show whether the command line
/// has changed: if not, later changes by `citius mount set` must stay.
#[derive(Clone)]
pub(crate) struct GivenOptions {
    file: PathBuf,
    key: Token,
}

impl GivenOptions {
    pub(crate) fn new(state: &Path, key: &Token) -> Self {
        Self { file: state.join("given-options"), key: key.clone() }
    }

    /// A line of the file: digest and path. The key of the digest is secret, because options can be short passwords.
    fn line(&self, path: &str, options: &[(String, Secret)]) -> String {
        let mut hasher = blake3::Hasher::new_keyed(&self.key.0);
        for text in options.iter().flat_map(|(name, value)| [name.as_str(), value.expose()]) {
            hasher.update(&(text.len() as u64).to_le_bytes()).update(text.as_bytes());
        }
        format!("{} {path}", hasher.finalize().to_hex())
    }

    fn lines(&self) -> Vec<String> {
        std::fs::read_to_string(&self.file).unwrap_or_default().lines().map(str::to_owned).collect()
    }

    fn record(&self, path: &str, line: String) -> Result<(), CliError> {
        let mut lines = self.lines();
        lines.retain(|line| line.split_once(' ').is_none_or(|(_, recorded)| recorded != path));
        lines.push(line);
        crate::home::write_atomically(&self.file, &format!("{}\n", lines.join("\n")))
    }
}

/// Adds the mounts that do not exist yet, and gives new options to existing ones. Fails if another under-store is
/// mounted at the same path.
pub(crate) fn ensure(client: &Client, mounts: &[StartupMount], given: &GivenOptions) -> Result<(), CliError> {
    let existing: Vec<MountInfo> = if mounts.is_empty() { Vec::new() } else { client.mounts()? };
    // The line of no mount shows whether the others were written with this key. After a restore or with a new token they
    // tell nothing, and no option may be removed: without its keys, a mount would use the credentials of the host.
    let key_line = given.line("", &[]);
    let is_comparable = given.lines().contains(&key_line);
    for mount in mounts {
        let line = given.line(&mount.path, &mount.options);
        let path = NamespacePath::parse(&mount.path)?;
        let settings = mount.settings()?;
        match existing.iter().find(|existing| existing.path == path.as_str()) {
            Some(existing) if is_same_uri(&existing.uri, &mount.uri) => {
                if mount.options.is_empty() || given.lines().contains(&line) {
                    continue;
                }
                let is_given = |name: &str| mount.options.iter().any(|(given, _)| given.eq_ignore_ascii_case(name));
                let unset =
                    existing.options.iter().map(|(name, _)| name).filter(|name| is_comparable && !is_given(name));
                let unset: Vec<String> = unset.cloned().collect();
                let MountOptions { options, read_only, sync_interval_ms, permissions } = settings;
                let read_only = is_given("read_only").then_some(read_only);
                let change = MountChange { options, unset: unset.clone(), read_only, sync_interval_ms };
                if permissions != Attributes::default() {
                    client.set_attributes(path.as_str(), permissions)?;
                }
                client.mount_set(path.as_str(), change)?;
                for name in unset {
                    eprint_line!(
                        "warning: removed the option {name} from the mount at {path}, because the options of this start \
                         have changed and do not include it; `citius mount set {} --option {}=VALUE` sets it again",
                        shell_operand(&path),
                        shell_word(&name)
                    );
                }
            }
            Some(existing) => {
                return Err(CliError::failure(format!(
                    "cannot mount {} at {path}: {} is mounted there since an earlier start; choose another path, or start \
                     without this --mount and remove the old one with `citius mount rm {}`",
                    citius_control::redact(&mount.uri),
                    existing.uri,
                    shell_operand(&path)
                )));
            }
            None => {
                let options = with_hub_login(&mount.uri, settings.options);
                client.mount_add(&mount.path, &mount.uri, MountOptions { options, ..settings })?;
            }
        }
        given.record(&mount.path, line)?;
    }
    if mounts.is_empty() || is_comparable { Ok(()) } else { given.record("", key_line) }
}

/// Compares the URI of an existing mount, in which the master has redacted secrets, with a requested one.
fn is_same_uri(existing: &str, requested: &str) -> bool {
    let normalized = |uri: &str| {
        let path = without_file_scheme(uri).trim_end_matches('/');
        absolute_uri(path).unwrap_or_else(|_| path.to_owned())
    };
    normalized(existing) == normalized(&citius_control::redact(requested))
}

/// Adds the option that `--size` stands for.
pub(crate) fn with_size(options: &[String], size: Option<&str>) -> Vec<String> {
    options.iter().cloned().chain(size.map(|size| format!("{}={size}", citius_client::SCRATCH_SIZE_OPTION))).collect()
}

/// Parses the value of `--sync-interval` into milliseconds, of which -1 means never and -2 auto.
pub(crate) fn parse_sync_interval(text: &str) -> Result<i64, CliError> {
    match text {
        "never" => return Ok(-1),
        "auto" => return Ok(citius_client::AUTOMATIC_SYNC_INTERVAL_MS),
        _ => {}
    }
    let invalid =
        |error| CliError::usage(format!("invalid --sync-interval {text:?}: {error}; auto, 0 and never are also valid"));
    Ok(parse_duration(text).map_err(invalid)?.as_millis() as i64)
}

/// Parses the arguments of `citius mount add` into path, URI and options.
pub(crate) fn parse_add_args(args: &MountAddArgs) -> Result<(String, String, MountOptions), CliError> {
    let sync_interval_ms = args.sync_interval.as_deref().map(parse_sync_interval).transpose()?;
    let mode = args.mode.as_ref().map(|mode| mode.apply(0, EntryKind::Directory));
    let permissions = Attributes { mode, ..args.owner.clone().unwrap_or_default() };
    let uri = absolute_uri(&args.uri)?;
    let options = MountOptions {
        options: with_hub_login(&uri, parse_options(&with_size(&args.options, args.size.as_deref()))?),
        read_only: args.read_only,
        sync_interval_ms,
        permissions,
    };
    Ok((args.path.clone(), uri, options))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cli, Command};
    use clap::{CommandFactory, FromArgMatches};

    fn mounts(flags: &[&str]) -> Result<Vec<StartupMount>, CliError> {
        let matches = Cli::command().get_matches_from([&["citius", "local"], flags].concat());
        let cli = Cli::from_arg_matches(&matches).unwrap();
        let Command::Local(args) = cli.command else { unreachable!() };
        from_args(&args.mounts, matches.subcommand_matches("local").unwrap())
    }

    #[test]
    fn options_belong_to_the_preceding_mount() {
        let mounts = mounts(&[
            "--mount",
            "/a=s3://a",
            "--option",
            "k=1",
            "--option=l=a=b",
            "--mount",
            "/b=s3://b",
            "--root",
            "s3://r",
            "--option",
            "k=2",
        ])
        .unwrap();
        let option = |k: &str, v: &str| (k.to_owned(), v.into());
        assert_eq!(mounts[0].options, [option("k", "2")]);
        assert_eq!(mounts[1].options, [option("k", "1"), option("l", "a=b")]);
        assert!(mounts[2].options.is_empty());
        assert_eq!((mounts[0].path.as_str(), mounts[1].uri.as_str()), ("/", "s3://a"));
    }

    #[test]
    fn errors_do_not_contain_option_values() {
        assert!(mounts(&["--mount", "/a"]).is_err());
        let error = mounts(&["--option", "secret=hunter2", "--mount", "/a=s3://a"]).unwrap_err();
        assert!(error.message().contains("secret") && !error.message().contains("hunter2"));
        let twice = ["--mount", "/a=s3://a", "--option", "k=hunter2", "--mount", "/b=s3://b", "--option", "k=1"];
        assert!(mounts(&twice).is_ok());
        let error = mounts(&[&twice[..], &["--option", "K=hunter2"]].concat()).unwrap_err();
        assert!(error.message().contains("duplicate --option K") && !error.message().contains("hunter2"));
        assert!(!parse_option("hunter2").unwrap_err().message().contains("hunter2"));
    }

    #[test]
    fn an_empty_file_is_no_value() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for content in ["", "\r\n", "\u{feff}"] {
            std::fs::write(&file, content).unwrap();
            let error = parse_option(&format!("key=@{}", file.path().display())).unwrap_err();
            assert!(error.message().ends_with("for --option key: the file is empty"), "{content:?}");
        }
    }

    #[test]
    fn relative_folders_become_absolute_and_uris_do_not_change() {
        let here = std::env::current_dir().unwrap();
        let here = here.to_str().unwrap();
        assert_eq!(absolute_uri("./x").unwrap(), format!("{here}/x"));
        assert_eq!(absolute_uri("file:x y").unwrap(), format!("{here}/x y"));
        assert_eq!(absolute_uri("FILE:x y").unwrap(), format!("{here}/x y"));
        assert_eq!(absolute_uri("S3A://Bucket").unwrap(), "s3a://Bucket");
        // `mount ls` once displayed the path as typed, including `..`.
        assert_eq!(absolute_uri("./src/serve/..").unwrap(), format!("{here}/src"));
        assert_eq!(absolute_uri("file:src/..").unwrap(), here);
        assert_eq!(absolute_uri("file:///x").unwrap(), "file:///x");
        assert_eq!(absolute_uri("s3://b/p").unwrap(), "s3://b/p");
        assert_eq!(absolute_uri("/a:b").unwrap(), "/a:b");
        for uri in [" s3://b", "s3://b/p ", "s3://b/p\n", "s3:// b", "s3 ://b", "\u{a0}s3://b"] {
            assert!(absolute_uri(uri).is_err(), "{uri:?}");
        }
    }

    #[test]
    fn spellings_of_one_folder_are_the_same_uri() {
        assert!(is_same_uri("file:///a/b", "/a/b/") && is_same_uri("file:/a", "file:///a") && !is_same_uri("/a", "/b"));
    }
}
