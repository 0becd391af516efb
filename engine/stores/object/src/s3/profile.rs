//! Profiles of Amazon's tools: `~/.aws/credentials` and `~/.aws/config`.
//!
//! Sources: AWS SDKs and Tools Reference Guide, "Format of the shared config and credentials files" and
//! "Service-specific endpoints".

use std::path::PathBuf;

use super::v4::AccessKeys;
use crate::{ini::Section, login::env_var, settings::Settings};

pub(super) const PROFILE: &str = "aws_profile";
pub(super) const CREDENTIALS_FILE: &str = "aws_shared_credentials_file";
pub(super) const CONFIG_FILE: &str = "aws_config_file";
const KEY_ID: &str = "aws_access_key_id";

/// Name and files of a profile.
#[derive(Debug, Clone)]
pub(super) struct Profile {
    pub(super) name: String,
    pub(super) credentials: PathBuf,
    pub(super) config: PathBuf,
    /// Whether the server's own environment chose both files. A mount option could name a file that a client has
    /// written, and must not make the server run a command from it.
    pub(super) can_run_commands: bool,
}

/// The settings of a profile.
#[derive(Debug)]
pub(super) struct ProfileSettings {
    pub(super) own: Section,
    /// The section that the setting `services` names.
    services: Section,
    /// Whether one of the files has the profile.
    pub(super) is_there: bool,
    /// Whether its access keys, if any, are those of the file `config`.
    pub(super) has_keys_of_config: bool,
}

impl ProfileSettings {
    /// The name `SERVICE.SETTING` stands for a setting in the section that `services` names.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        name.split_once('.').map_or_else(|| self.own.get(name), |(service, name)| self.services.nested(service, name))
    }

    /// The access keys in the profile, if any.
    pub(super) fn keys(&self) -> Result<Option<AccessKeys>, String> {
        let token = self.get("aws_session_token").or(self.get("aws_security_token"));
        let keys = AccessKeys::of([self.get(KEY_ID), self.get("aws_secret_access_key"), token]);
        keys.map_err(|_| "it has only one of aws_access_key_id and aws_secret_access_key; write both".to_owned())
    }
}

impl Profile {
    /// The profile that the settings name, or else `default`. Also returns whether it is named.
    pub(super) fn locate(settings: &Settings) -> (Self, bool) {
        let name = settings.get(PROFILE).or(settings.get("aws_default_profile"));
        let profile = Self {
            name: name.unwrap_or("default").to_owned(),
            can_run_commands: settings.option(CREDENTIALS_FILE).or(settings.option(CONFIG_FILE)).is_none(),
            credentials: in_home(settings.get(CREDENTIALS_FILE).unwrap_or("~/.aws/credentials")),
            config: in_home(settings.get(CONFIG_FILE).unwrap_or("~/.aws/config")),
        };
        (profile, name.is_some())
    }

    /// The first file of boto 2 that has access keys. Source: botocore, `BotoProvider`.
    pub(super) fn of_boto2() -> Option<Self> {
        let files =
            env_var("BOTO_CONFIG").map_or_else(|| vec!["/etc/boto.cfg".into(), "~/.boto".into()], |file| vec![file]);
        let (name, config) = ("Credentials".to_owned(), PathBuf::new());
        let has_keys =
            |file: &PathBuf| matches!(Section::read(file, &name), Ok(Some(found)) if found.get(KEY_ID).is_some());
        let credentials = files.iter().map(|file| in_home(file)).find(has_keys)?;
        Some(Self { name, credentials, config, can_run_commands: false })
    }

    /// Reads both files. Settings in `credentials` take precedence, as in Amazon's tools.
    pub(super) fn read(&self) -> Result<ProfileSettings, String> {
        let (config, credentials) = (self.read_config()?, Section::read(&self.credentials, &self.name)?);
        let is_there = config.is_some() || credentials.is_some();
        let (mut own, credentials) = (config.unwrap_or_default(), credentials.unwrap_or_default());
        let has_keys_of_config = credentials.get(KEY_ID).is_none();
        own.0.extend(credentials.0);
        let services = own.get("services").map(|name| self.section("services", name)).transpose()?;
        Ok(ProfileSettings { own, services: services.unwrap_or_default(), is_there, has_keys_of_config })
    }

    /// Reads the profile's section of the config file.
    pub(super) fn read_config(&self) -> Result<Option<Section>, String> {
        match Section::read(&self.config, &format!("profile {}", self.name))? {
            None if self.name == "default" => Section::read(&self.config, &self.name),
            found => Ok(found),
        }
    }

    /// Reads the section `[KIND NAME]` of the config file.
    pub(super) fn section(&self, kind: &str, name: &str) -> Result<Section, String> {
        let found = Section::read(&self.config, &format!("{kind} {name}"))?;
        found.ok_or_else(|| format!("{} has no section [{kind} {name}]", self.config.display()))
    }
}

/// Expands a leading `~/`.
fn in_home(file: &str) -> PathBuf {
    let expand = |rest| Some(PathBuf::from(std::env::var_os("HOME")?).join(rest));
    file.strip_prefix("~/").map_or_else(|| Some(file.into()), expand).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use citius_understore::Secret;

    struct Home(tempfile::TempDir);

    impl Home {
        fn new(credentials: &str, config: &str) -> Self {
            let home = Self(tempfile::tempdir().unwrap());
            fs::write(home.profile("").credentials, credentials).unwrap();
            fs::write(home.profile("").config, config).unwrap();
            home
        }

        fn profile(&self, name: &str) -> Profile {
            let credentials = self.0.path().join("credentials");
            let config = self.0.path().join("config");
            Profile { name: name.to_owned(), credentials, config, can_run_commands: false }
        }
    }

    fn id(keys: &AccessKeys) -> &str {
        keys.id.expose()
    }

    #[test]
    fn reads_both_files_like_amazons_tools() {
        let home = Home::new(
            "# keys\n[default]\naws_access_key_id=D\naws_secret_access_key = a/b+c=;#d\n\n[ work ]\n\
             AWS_Access_Key_ID = W ; mine\naws_secret_access_key= s\naws_session_token=t # for a day\n",
            "[default]\nregion = eu-central-1\naws_access_key_id = OVERRIDDEN\n[profile  work]\nregion=us-west-2\n\
             s3 =\n  region = nested\n[work]\nregion = not-of-this-file\n[profile half]\naws_access_key_id = H\n\
             [profile sso]\nsso_session = corp\n",
        );
        let default = home.profile("default").read().unwrap();
        let keys = default.keys().unwrap().unwrap();
        assert_eq!((id(&keys), keys.secret.expose(), &keys.token), ("D", "a/b+c=;#d", &None));
        assert_eq!(default.get("region"), Some("eu-central-1"));
        let work = home.profile("work").read().unwrap();
        let keys = work.keys().unwrap().unwrap();
        assert_eq!((id(&keys), keys.secret.expose()), ("W", "s"));
        assert_eq!(keys.token.as_ref().map(Secret::expose), Some("t"));
        assert_eq!(work.get("region"), Some("us-west-2"));
        assert!(home.profile("half").read().unwrap().keys().is_err());
        assert_eq!(home.profile("sso").read().unwrap().get("sso_session"), Some("corp"));
        let nobody = home.profile("nobody").read().unwrap();
        assert!(!nobody.is_there && nobody.keys().unwrap().is_none());
        assert!(!format!("{default:?} {work:?}").contains("a/b+c"));
    }

    #[test]
    fn command_keeps_its_semicolon() {
        let home = Home::new("", "[profile 'a b']\ncredential_process = sh -c 'login ; keys'\n");
        assert_eq!(home.profile("a b").read().unwrap().get("credential_process"), Some("sh -c 'login ; keys'"));
    }

    #[test]
    fn malformed_file_is_refused_without_quoting_it() {
        for text in ["[default]\nhidden\n", "key = hidden\n", "[hidden\n"] {
            let error = Home::new(text, "").profile("default").read().unwrap_err();
            assert!(error.contains("credentials is malformed") && !error.contains("hidden"), "{error}");
        }
    }

    #[test]
    fn reads_indented_sections() {
        let home = Home::new("[default]\n  aws_access_key_id = I\n  aws_secret_access_key = s\n [w]\n region=r\n", "");
        assert_eq!(id(&home.profile("default").read().unwrap().keys().unwrap().unwrap()), "I");
        assert_eq!(home.profile("w").read().unwrap().get("region"), Some("r"));
    }

    /// Regression test: an endpoint in the place where Amazon's tools write it was ignored, and requests went to
    /// Amazon.
    #[test]
    fn reads_endpoints_of_services() {
        let home = Home::new(
            "",
            "[services near]\ns3 =\n  endpoint_url = http://h:9000 # mine\n  # no\nSTS=\n\tendpoint_url=http://h:1\n\
             [profile work]\nservices = near\nendpoint_url = http://all\n[services other]\ns3 =\n  endpoint_url = http://o\n\
             [profile lost]\nservices = nowhere\n",
        );
        let work = home.profile("work").read().unwrap();
        let endpoints = ["s3.endpoint_url", "sts.endpoint_url", "endpoint_url"].map(|name| work.get(name));
        assert_eq!(endpoints, [Some("http://h:9000"), Some("http://h:1"), Some("http://all")]);
        let lost = home.profile("lost").read().unwrap_err();
        assert!(lost.contains("[services nowhere]"), "{lost}");
    }
}
