//! Reads the URI and the options of a mount, and finds the keys.
//!
//! Values that the options do not set come from the places of `ssh`: `~/.ssh/known_hosts`, `~/.ssh/id_ed25519`,
//! `~/.ssh/id_ecdsa`, and the agent of `SSH_AUTH_SOCK`. If the options contain a key or a password, only these are
//! tried. Nothing is sent here; [`citius_understore::UnderStore::check`] sends the first request.

use std::{path::PathBuf, sync::Arc};

use url::Url;

use super::{Sftp, keys::KeyFiles, session::Target};
use crate::tree::Tree;
use citius_understore::{Error, MountSpec, Result, Secret, StorePath, TrafficSettings};

const DEFAULT_PORT: u16 = 22;
const USER: &str = "sftp_user";
const PASSWORD: &str = "sftp_password";
const KEY_FILE: &str = "sftp_key_file";
pub(super) const KEY_PASSPHRASE: &str = "sftp_key_passphrase";
pub(super) const KNOWN_HOSTS: &str = "sftp_known_hosts";
const OPTIONS: &[&str] = &[USER, PASSWORD, KEY_FILE, KEY_PASSPHRASE, KNOWN_HOSTS];

/// Opens `sftp://user@host:port/folder`, or `sftp://host/~/folder` for a folder in the home of the user, with its
/// options.
pub(crate) fn open(spec: &MountSpec) -> Result<Tree> {
    let shown = spec.redacted_uri();
    let Location { host, port, user, root } = parse_uri(&spec.uri, &shown)?;
    let (rules, own) = TrafficSettings::split(&spec.options, &shown)?;
    if let Some(name) = own.keys().find(|name| !OPTIONS.contains(&name.as_str())) {
        return Err(TrafficSettings::unknown_option(name, OPTIONS, &shown));
    }
    let option = |name: &str| own.get(name).map(Secret::expose);
    let invalid =
        |option: &str, reason: String| Error::InvalidOption { uri: shown.clone(), option: option.to_owned(), reason };
    let user = option(USER).map(str::to_owned).or(user).or_else(|| std::env::var("USER").ok());
    let user = user.ok_or_else(|| invalid(USER, "neither this option nor the URI names a user".to_owned()))?;
    let folder = std::env::home_dir().map(|home| home.join(".ssh"));
    let known_hosts = option(KNOWN_HOSTS).map(PathBuf::from).or_else(|| Some(folder.as_ref()?.join("known_hosts")));
    let known_hosts = known_hosts
        .ok_or_else(|| invalid(KNOWN_HOSTS, "it is not set, and this process has no home directory".to_owned()))?;
    if option(KNOWN_HOSTS).is_some() && !known_hosts.is_file() {
        return Err(invalid(KNOWN_HOSTS, format!("the file {} does not exist", known_hosts.display())));
    }
    let passphrase = own.get(KEY_PASSPHRASE).cloned();
    let (keys, agent) = match option(KEY_FILE) {
        Some(file) => (KeyFiles::named(file, passphrase).map_err(|reason| invalid(KEY_FILE, reason))?, None),
        None if own.contains_key(PASSWORD) => (KeyFiles::default(), None),
        None => {
            (KeyFiles::defaults(folder.as_deref(), passphrase), std::env::var_os("SSH_AUTH_SOCK").map(PathBuf::from))
        }
    };
    let keys = Arc::new(keys);
    let endpoint = format!("sftp://{host}:{port}");
    let home = if root.starts_with('/') { String::new() } else { format!("~{user}/") };
    let place = format!("sftp:{}:{port}{home}{root}", host.to_ascii_lowercase());
    let password = own.get(PASSWORD).cloned();
    let TrafficSettings { connect_timeout, request_timeout, .. } = rules;
    let uri = shown.clone();
    let target = Target {
        host,
        port,
        user,
        known_hosts,
        keys,
        password,
        agent,
        endpoint,
        uri,
        connect_timeout,
        request_timeout,
    };
    Ok(Tree::new(shown, &place, rules, Box::new(Sftp::new(target, root))))
}

/// The parts of a URI.
#[derive(Debug, PartialEq)]
struct Location {
    host: String,
    port: u16,
    user: Option<String>,
    /// The folder, without a trailing slash unless it is `/`. A path without a leading slash is relative to the home.
    root: String,
}

fn parse_uri(uri: &str, shown: &str) -> Result<Location> {
    let refuse = |reason: &str| Err(Error::InvalidUri { uri: shown.to_owned(), reason: reason.to_owned() });
    let Some(("sftp", rest)) = uri.split_once("://") else {
        return refuse("write sftp://user@host/folder");
    };
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let Ok(url) = Url::parse(&format!("sftp://{authority}")) else {
        return refuse("its host or port cannot be read; write sftp://user@host:22/folder");
    };
    let Some(host) = url.host_str().filter(|host| !host.is_empty()) else {
        return refuse("it has no host; write sftp://user@host/folder");
    };
    if url.password().is_some() || authority.contains(['?', '#']) {
        return refuse("it must not contain a password or a query; use the option sftp_password");
    }
    let user = authority.rsplit_once('@').map(|(user, _)| user.to_owned()).filter(|user| !user.is_empty());
    let path = path.trim_end_matches('/');
    let (below_home, path) = match path.strip_prefix('~') {
        Some("") => (true, ""),
        Some(rest) if rest.starts_with('/') => (true, &rest[1..]),
        _ => (false, path),
    };
    if path.starts_with('/') {
        return refuse("the path begins with two slashes; write sftp://user@host/folder");
    }
    // The path is not percent-decoded: `%20` is three characters, because folders may have such names.
    if let Err(Error::InvalidName { reason, .. }) = StorePath::parse(path) {
        return refuse(&format!("the path cannot be used: {reason}"));
    }
    let root = if below_home { path.to_owned() } else { format!("/{path}") };
    let host = host.trim_matches(['[', ']']).to_owned();
    Ok(Location { host, port: url.port().unwrap_or(DEFAULT_PORT), user, root })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open_error(uri: &str, options: &[(&str, &str)]) -> Error {
        open(&MountSpec::with(uri, options)).unwrap_err()
    }

    #[test]
    fn mounts_of_one_directory_have_one_place() {
        use citius_understore::UnderStore as _;
        let place = |uri| open(&MountSpec::with(uri, &[])).unwrap().place().unwrap().to_owned();
        assert_eq!(place("sftp://ada@Host/a/b/"), place("sftp://bo@host:22/") + "/a/b");
        assert_eq!(place("sftp://ada@host/~/a"), place("sftp://ada@host/~") + "/a");
        assert_ne!(place("sftp://ada@host/~"), place("sftp://bo@host/~"));
    }

    #[test]
    fn uris_are_parsed() {
        let location = |uri| parse_uri(uri, uri).unwrap();
        let of = |host: &str, port, user: Option<&str>, root: &str| Location {
            host: host.to_owned(),
            port,
            user: user.map(str::to_owned),
            root: root.to_owned(),
        };
        assert_eq!(location("sftp://me@h:2222/a b%/"), of("h", 2222, Some("me"), "/a b%"));
        assert_eq!(location("sftp://h"), of("h", 22, None, "/"));
        assert_eq!(location("sftp://h/~"), of("h", 22, None, ""));
        assert_eq!(location("sftp://h/~/data"), of("h", 22, None, "data"));
        assert_eq!(location("sftp://h/~other"), of("h", 22, None, "/~other"));
        assert_eq!(location("sftp://[::1]:22/x"), of("::1", 22, None, "/x"));
        for bad in ["sftp:/h", "sftp://", "sftp://me:pw@h/", "sftp://h:port/", "sftp://h//x", "sftp://h/a/../b"] {
            assert!(matches!(parse_uri(bad, bad), Err(Error::InvalidUri { .. })), "{bad}");
        }
    }

    #[test]
    fn errors_name_options_but_not_secrets() {
        let of = |options: &[(&str, &str)]| open_error("sftp://me@h/", options).to_string();
        let error = of(&[("sftp_pasword", "hidden")]);
        assert!(error.contains("did you mean sftp_password?") && !error.contains("hidden"), "{error}");
        assert!(of(&[(KEY_FILE, "/no/such/file")]).contains("/no/such/file"));
        assert!(of(&[(KNOWN_HOSTS, "/no/such/file")]).contains("/no/such/file"));
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("key");
        std::fs::write(&file, "no key").unwrap();
        assert!(of(&[(KEY_FILE, &file.display().to_string())]).contains("ed25519"));
    }

    #[test]
    fn document_lists_every_option() {
        crate::document::lists("SFTP", OPTIONS);
    }
}
