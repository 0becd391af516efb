//! Clouds by name: `clouds.yaml` of OpenStack's tools, and `secure.yaml`, which has their secrets.
//!
//! The first existing file is used: the one in `OS_CLIENT_CONFIG_FILE`, then `clouds.yaml` in the working directory, in
//! `~/.config/openstack` and in `/etc/openstack`. Settings of the same cloud in `secure.yaml` take precedence. Both
//! files are read again during requests, so keys can be rotated without mounting again. If a file cannot be
//! read for a moment, because it is being written, the old settings remain in use.
//!
//! Source: OpenStack SDK, "Configuring OpenStack SDK Applications".

use std::{
    collections::BTreeMap,
    env,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Deserializer};

use super::login_method::LoginMethod;
use crate::{key_file::read_text, settings::Settings};
use citius_understore::{Result, Secret};

/// The supported values of `auth_type`, each with whether it is a version 1 login.
const AUTH_TYPES: [(&str, bool); 5] = [
    ("password", false),
    ("v3password", false),
    ("v3applicationcredential", false),
    ("v1password", true),
    ("v1auth", true),
];

/// A cloud, with the files that describe it.
pub(super) struct Cloud {
    name: String,
    clouds: PathBuf,
    secure: PathBuf,
    /// The settings of the mount, which take precedence over the files.
    own: Settings,
}

impl Cloud {
    /// Finds the cloud with this name in `file`, or in the places where OpenStack's tools search.
    pub(super) fn find(name: &str, file: Option<&str>, own: Settings) -> Result<Self> {
        let clouds = match file {
            Some(file) => Some(PathBuf::from(file)),
            None => search_paths("clouds").find(|file| file.is_file()),
        };
        let Some(clouds) = clouds else {
            let looked: Vec<_> = search_paths("clouds").map(|file| file.display().to_string()).collect();
            return Err(own.invalid("os_cloud", format!("no clouds.yaml found; searched {}", looked.join(", "))));
        };
        let beside = clouds.with_file_name("secure.yaml");
        let named = env::var_os("OS_CLIENT_SECURE_FILE").map(PathBuf::from);
        let mut secure = named.into_iter().chain([beside.clone()]).chain(search_paths("secure"));
        let secure = secure.find(|file| file.is_file()).unwrap_or(beside);
        Ok(Self { name: name.to_owned(), clouds, secure, own })
    }

    /// Reads the files, and returns the mount's settings with those of this cloud below them.
    pub(super) fn settings(&self) -> Result<Settings> {
        let mut settings = self.own.clone();
        settings.inherit(self.read().map_err(|reason| self.own.invalid("os_cloud", reason))?);
        Ok(settings)
    }

    pub(super) fn login_method(&self) -> Result<LoginMethod> {
        LoginMethod::of(&self.settings()?)
    }

    /// The settings of this cloud in both files, with the names of our options.
    fn read(&self) -> Result<BTreeMap<String, Secret>, String> {
        let mut found = BTreeMap::new();
        let mut is_there = false;
        for file in [&self.clouds, &self.secure] {
            let Some(mut clouds) = read_clouds(file)? else { continue };
            if let Some(described) = clouds.remove(&self.name) {
                is_there |= *file == self.clouds;
                found.extend(described.into_options());
            } else if *file == self.clouds {
                let others: Vec<_> = clouds.into_keys().collect();
                return Err(format!("{} has no cloud {}; it has {}", file.display(), self.name, others.join(", ")));
            }
        }
        if !is_there {
            return Err(format!("{} does not exist", self.clouds.display()));
        }
        let is_v1 = match found.remove("auth_type") {
            None => false,
            Some(kind) => match AUTH_TYPES.iter().find(|(known, _)| *known == kind.expose()) {
                Some((_, is_v1)) => *is_v1,
                None => {
                    let known = AUTH_TYPES.map(|(known, _)| known).join(", ");
                    return Err(format!("auth_type {} is not supported; use one of {known}", kind.expose()));
                }
            },
        };
        if let Some(profile) = found.remove("profile")
            && !found.contains_key("os_auth_url")
        {
            let profile = profile.expose();
            return Err(format!(
                "its auth_url comes from the profile {profile}, which only OpenStack's tools know; add auth_url"
            ));
        }
        // A domain without an owner is that of both the user and the project.
        for (owner, field) in [("user", "id"), ("user", "name"), ("project", "id"), ("project", "name")] {
            if let Some(domain) = found.get(&format!("os_domain_{field}")).cloned() {
                found.entry(format!("os_{owner}_domain_{field}")).or_insert(domain);
            }
        }
        if is_v1 {
            for (old, new) in
                [("os_auth_url", "swift_auth_url"), ("os_username", "swift_user"), ("os_password", "swift_key")]
            {
                if let Some(value) = found.remove(old) {
                    found.insert(new.to_owned(), value);
                }
            }
        }
        Ok(found)
    }
}

/// The paths where OpenStack's tools search for a file with this name.
fn search_paths(name: &str) -> impl Iterator<Item = PathBuf> {
    let home = env::home_dir().map(|home| home.join(".config/openstack"));
    let folders = [Some(PathBuf::from(".")), home, Some(PathBuf::from("/etc/openstack"))];
    let name = format!("{name}.yaml");
    folders.into_iter().flatten().map(move |folder| folder.join(&name))
}

#[derive(Deserialize)]
struct File {
    #[serde(default)]
    clouds: BTreeMap<String, CloudEntry>,
}

/// The supported settings of a cloud in a file.
#[derive(Deserialize)]
struct CloudEntry {
    #[serde(default)]
    auth: BTreeMap<String, Option<Text>>,
    auth_type: Option<Text>,
    region_name: Option<Text>,
    interface: Option<Text>,
    /// The old name of `interface`.
    endpoint_type: Option<Text>,
    profile: Option<Text>,
    cacert: Option<Text>,
    verify: Option<Text>,
}

impl CloudEntry {
    fn into_options(self) -> impl Iterator<Item = (String, Secret)> {
        let auth = self.auth.into_iter().map(|(name, value)| {
            // Projects were called tenants before.
            let name = name.strip_prefix("tenant_").map_or(name.clone(), |rest| format!("project_{rest}"));
            (format!("os_{name}"), value)
        });
        let others = [
            ("auth_type", self.auth_type),
            ("os_region_name", self.region_name),
            ("os_interface", self.interface.or(self.endpoint_type)),
            ("profile", self.profile),
            ("cacert", self.cacert),
            ("verify", self.verify),
        ];
        let others = others.into_iter().map(|(name, value)| (name.to_owned(), value));
        auth.chain(others).filter_map(|(name, value)| Some((name, value?.0)))
    }
}

/// A scalar of any YAML type, as text.
struct Text(Secret);

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        String::deserialize(deserializer).map(|text| Self(Secret::new(text)))
    }
}

/// Reads the clouds in a file; `None` if it does not exist. An error names only the line, because the text may contain
/// a secret.
fn read_clouds(file: &Path) -> Result<Option<BTreeMap<String, CloudEntry>>, String> {
    let Some(text) = read_text(file)? else { return Ok(None) };
    let parsed = serde_saphyr::from_str::<File>(&text);
    let parsed = parsed.map_err(|error| {
        let line = error.location().map_or_else(String::new, |location| format!(", line {}", location.line()));
        format!("{}{line}: cannot read the clouds in this file", file.display())
    });
    parsed.map(|file| Some(file.clouds))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::swift::login_method::Proof;

    const CLOUDS: &str = "
clouds:
  shared: &shared
    auth: {auth_url: 'https://k/identity', username: \"u\", project_name: p, user_domain_name: D}
    region_name: R
    interface: internal
  ours:
    <<: *shared
    region_name: S
  bare: {auth: {auth_url: https://k, application_credential_id: i, application_credential_secret: s}}
  old: {auth_type: v1password, auth: {auth_url: https://h/auth/v1.0, username: 'a:u', password: hidden-value}}
  number: {auth: {auth_url: https://k/v3, username: 12345, password: 007, tenant_name: null}, verify: false}
  vendor: {profile: rackspace, auth: {username: u, password: hidden-value}}
  ticket: {auth_type: v3kerberos, auth: {auth_url: https://k}}
other: [1, {a: b}]
";

    struct Folder(tempfile::TempDir);

    impl Folder {
        fn new(clouds: &str, secure: &str) -> Self {
            let folder = Self(tempfile::tempdir().unwrap());
            fs::write(folder.file("clouds.yaml"), clouds).unwrap();
            fs::write(folder.file("secure.yaml"), secure).unwrap();
            folder
        }

        fn file(&self, name: &str) -> String {
            self.0.path().join(name).display().to_string()
        }

        fn cloud(&self, name: &str) -> Cloud {
            Cloud::find(name, Some(&self.file("clouds.yaml")), Settings::default()).unwrap()
        }

        fn refused(&self, name: &str) -> String {
            let error = self.cloud(name).login_method().err().unwrap();
            assert!(!format!("{error:?}").contains("hidden"), "{error:?}");
            error.to_string()
        }
    }

    #[test]
    fn merges_shared_settings_and_secrets() {
        let folder = Folder::new(CLOUDS, "clouds: {ours: {auth: {password: secret}}}");
        let ours = folder.cloud("ours").read().unwrap();
        let of = |name: &str| ours.get(name).map(Secret::expose);
        assert_eq!((of("os_auth_url"), of("os_username")), (Some("https://k/identity"), Some("u")));
        assert_eq!((of("os_password"), of("os_region_name")), (Some("secret"), Some("S")));
        assert_eq!((of("os_interface"), of("os_user_domain_name")), (Some("internal"), Some("D")));
        let method = |name| folder.cloud(name).login_method().unwrap();
        assert_eq!([method("ours").url, method("old").url], ["https://k/identity/v3", "https://h/auth/v1.0"]);
        let proofs = ["ours", "bare", "old"].map(|name| method(name).proof);
        assert!(matches!(proofs, [Proof::Keystone { .. }, Proof::Keystone { .. }, Proof::Key { .. }]));
        let number = folder.cloud("number");
        let read = number.read().unwrap();
        assert_eq!((read["os_username"].expose(), read["os_password"].expose()), ("12345", "007"));
        assert!(!read.contains_key("os_project_name"));
        assert_eq!(number.settings().unwrap().get("verify"), Some("false"));
    }

    /// Regression test: the login went to the domain `Default`.
    #[test]
    fn one_domain_serves_user_and_project() {
        let folder = Folder::new("clouds: {a: {auth: {domain_name: D, project_domain_name: P}}}", "");
        let read = folder.cloud("a").read().unwrap();
        assert_eq!((read["os_user_domain_name"].expose(), read["os_project_domain_name"].expose()), ("D", "P"));
    }

    #[test]
    fn errors_name_the_cause_but_no_secrets() {
        let folder = Folder::new(CLOUDS, "");
        assert!(folder.refused("shared").contains("os_password"), "secure.yaml is empty");
        assert!(folder.refused("none").contains("has no cloud none; it has bare, number, old, ours"));
        assert!(folder.refused("vendor").contains("rackspace"));
        assert!(folder.refused("ticket").contains("v3kerberos"));
        for broken in ["clouds:\n  a: {auth: [hidden-value]}", "clouds:\n  a: 'hidden-value", "hidden-value"] {
            let error = Folder::new(broken, "").refused("a");
            assert!(error.contains("clouds.yaml, line ") && error.contains("cannot read the clouds"), "{error}");
        }
        fs::remove_file(folder.file("clouds.yaml")).unwrap();
        assert!(folder.refused("ours").contains("does not exist"));
    }

    /// Each alias stands for ten of the previous one, so a small file would expand to more than memory holds.
    #[test]
    fn refuses_exponential_aliases() {
        let mut bomb = "a0: &a0 {x: y}\n".to_owned();
        for level in 1..12 {
            let ten = vec![format!("*a{}", level - 1); 10].join(", ");
            bomb += &format!("a{level}: &a{level} [{ten}]\n");
        }
        assert!(Folder::new(&bomb, "").refused("a").contains("cannot read the clouds"));
    }

    #[test]
    fn login_method_changes_only_with_the_files() {
        let folder = Folder::new(CLOUDS, "clouds: {ours: {auth: {password: one}}}");
        let cloud = folder.cloud("ours");
        let first = cloud.login_method().unwrap();
        assert!(cloud.login_method().unwrap() == first);
        fs::write(folder.file("secure.yaml"), "clouds: {ours: {auth: {password: another}}}").unwrap();
        assert!(cloud.login_method().unwrap() != first);
    }
}
