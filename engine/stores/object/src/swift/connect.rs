//! From URI and options to a connected container, with a clear error for each mistake.
//!
//! The URI is `swift://CONTAINER/PREFIX`, or Hadoop's `swift://CONTAINER.PROVIDER/PREFIX` with Hadoop's settings for
//! that provider (`fs.swift.service.PROVIDER.auth.url`). Options that begin with `swift_` are for version 1 logins.
//! Those with `os_` are for Keystone, with the names of OpenStack's tools. The options that are set decide how to log
//! in. Settings without an option are taken from the environment (`OS_*`, `ST_*`), credentials completely or not at
//! all. If an option names a cloud, its file is read as well. Opening a store sends no request;
//! [`citius_understore::UnderStore::check`] does.

use std::{collections::BTreeMap, sync::Arc};

use object_store::client::ClientConfigKey;

use super::{Swift, client::Client, clouds::Cloud, login::Login, login_method::LoginMethod};
use crate::{
    connect::{MountConfig, environment},
    object::ObjectStore,
    settings::Settings,
};
use citius_store_http::{CA_FILE, ServiceClient, is_true};
use citius_understore::{Advice, Error, Result, Secret, TrafficSettings, alias::strip};

/// The options that say who logs in where. Those with `os_` are variables too.
const LOGIN_OPTIONS: &[&str] = &[
    "swift_auth_url",
    "swift_user",
    "swift_key",
    "swift_storage_url",
    "swift_token",
    "os_cloud",
    "os_auth_url",
    "os_username",
    "os_user_id",
    "os_user_domain_name",
    "os_user_domain_id",
    "os_password",
    "os_project_name",
    "os_project_id",
    "os_project_domain_name",
    "os_project_domain_id",
    "os_application_credential_id",
    "os_application_credential_name",
    "os_application_credential_secret",
];
/// Options and their variables of other names, which count after those of the same name.
const OTHER_VARIABLES: [(&str, &str); 9] = [
    ("swift_auth_url", "st_auth"),
    ("swift_user", "st_user"),
    ("swift_key", "st_key"),
    ("swift_storage_url", "os_storage_url"),
    ("swift_token", "os_auth_token"),
    (CA_FILE, "os_cacert"),
    ("os_project_name", "os_tenant_name"),
    ("os_project_id", "os_tenant_id"),
    ("os_interface", "os_endpoint_type"),
];
/// Options that do not affect who logs in where.
const NON_LOGIN_OPTIONS: &[&str] =
    &["swift_allow_http", CA_FILE, "os_client_config_file", "os_region_name", "os_interface"];
/// Names of other programs for these options.
const ALIASES: [(&str, &str); 2] = [("cloud", "os_cloud"), ("os_cacert", CA_FILE)];
/// Prefix of Hadoop's settings for a provider, and our names for them.
const HADOOP: &str = "fs.swift.service.";
const HADOOP_SETTINGS: [(&str, &str); 6] = [
    ("auth.url", "os_auth_url"),
    ("tenant", "os_project_name"),
    ("username", "os_username"),
    ("password", "os_password"),
    ("region", "os_region_name"),
    ("public", "os_interface"),
];
/// Suffixes of the URL where Hadoop requests tokens, for the removed version 2 of Keystone and for version 3.
const TOKEN_PATHS: [&str; 3] = ["/v2.0/tokens", "/v3/auth/tokens", "/tokens"];

static ADVICE: Advice = Advice {
    bucket: "container",
    missing_bucket: "create it, or check its name and the account of the login",
    unreachable: "check that it runs, swift_auth_url or os_auth_url, and the network",
    wrong_keys: "check swift_user and swift_key, or os_username, os_password, their domains and the project, or os_application_credential_id and its secret",
    missing_keys: "set swift_auth_url, swift_user and swift_key, or os_auth_url with the user and password of Keystone",
    wrong_region: "set os_region_name, os_interface and the project's names",
};

/// Opens `swift://container[/prefix]` with its options.
pub(crate) fn open(uri: &str, options: &BTreeMap<String, Secret>) -> Result<ObjectStore> {
    let mut mount = MountConfig::read(uri, options)?;
    let mut settings = read_settings(&mut mount, &environment())?;
    let find = |name| Cloud::find(name, settings.get("os_client_config_file"), settings.clone());
    let cloud = settings.get("os_cloud").map(find).transpose()?;
    if let Some(cloud) = &cloud {
        settings = cloud.settings()?;
    }
    mount.configure(&settings);
    if let Some(file) = settings.get("cacert") {
        mount.governor.trust(file).map_err(|reason| settings.invalid("os_cloud", format!("its cacert {reason}")))?;
    }
    settings.get(CA_FILE).map_or(Ok(()), |file| mount.trust(CA_FILE, file))?;
    if settings.get("verify").is_some_and(|value| value.eq_ignore_ascii_case("false")) {
        mount.client_options = mount.client_options.with_allow_invalid_certificates(true);
    }
    mount.client_options = mount.client_options.with_allow_http(settings.is_set("swift_allow_http"));
    let login_method = LoginMethod::of(&settings)?;
    let endpoint = login_method.url.clone();
    let (http, traffic) = mount.open()?;
    let issuer = ServiceClient::new(http, traffic, endpoint.clone(), &ADVICE, None);
    let login = Arc::new(Login::new(login_method, cloud, settings.get("swift_storage_url"), issuer));
    let (http, traffic) = mount.open()?;
    let web = ServiceClient::new(http, traffic.clone(), endpoint, &ADVICE, Some(Arc::clone(&login) as _));
    let client = Client { web, login, container: mount.bucket };
    let (has_segments, has_broken_read_conditions, copied_dynamic_objects) = Default::default();
    let swift = Swift { client, has_segments, has_broken_read_conditions, copied_dynamic_objects };
    Ok(ObjectStore::new(mount.shown, mount.prefix, traffic, Box::new(swift)))
}

/// The options, completed from the environment. Refuses options for several kinds of login.
fn read_settings(mount: &mut MountConfig, variables: &BTreeMap<String, Secret>) -> Result<Settings> {
    const PASSWORD: &str = "os_password";
    const APPLICATION: &str = "os_application_credential_secret";
    translate_provider(mount)?;
    let known = [LOGIN_OPTIONS, NON_LOGIN_OPTIONS].concat();
    let mut settings = Settings::of(mount, |name| match ALIASES.iter().find(|(alias, _)| *alias == name) {
        Some((_, usual)) => Ok((*usual).to_owned()),
        None if known.contains(&name) || name.parse::<ClientConfigKey>().is_ok() => Ok(name.to_owned()),
        None => Err(TrafficSettings::unknown_option(name, &known, &mount.shown)),
    })?;
    let v1 = ["swift_auth_url", "swift_user", "swift_key"];
    settings.check_exclusive(&[&["swift_token"], &v1, &["os_auth_url", PASSWORD, APPLICATION]])?;
    settings.check_exclusive(&[&[PASSWORD], &[APPLICATION]])?;
    let names = known.iter().filter(|name| name.starts_with("os_")).map(|name| (*name, *name)).chain(OTHER_VARIABLES);
    settings.inherit(names.filter_map(|(option, variable)| Some((option, variables.get(variable)?.clone()))));
    settings.keep_apart(LOGIN_OPTIONS, &[]);
    Ok(settings)
}

/// Separates the provider from the container, and translates Hadoop's settings for it.
fn translate_provider(mount: &mut MountConfig) -> Result<()> {
    let hadoop: Vec<_> = mount.options.extract_if(.., |name, _| name.starts_with(HADOOP)).collect();
    if hadoop.is_empty() {
        return Ok(());
    }
    let refuse = |reason: String| Err(Error::InvalidUri { uri: mount.shown.clone(), reason });
    let Some((container, provider)) = mount.bucket.rsplit_once('.').filter(|(container, _)| !container.is_empty())
    else {
        return refuse(format!(
            "the options {HADOOP}PROVIDER.… need a provider in the URI; write swift://container.PROVIDER/path"
        ));
    };
    for (name, value) in hadoop {
        let Some(setting) = name.strip_prefix(&format!("{HADOOP}{}.", provider.to_ascii_lowercase())) else {
            return refuse(format!("the option {name} is not for the provider {provider} in the URI"));
        };
        let Some((_, option)) = HADOOP_SETTINGS.iter().find(|(known, _)| *known == setting) else {
            let known = HADOOP_SETTINGS.map(|(known, _)| known).join(", ");
            let reason = format!("the supported settings of a provider are {known}; leave this one out");
            return Err(mount.invalid(&name, reason));
        };
        let value = match *option {
            "os_auth_url" => {
                let url = value.expose().trim_end_matches('/');
                // Hadoop allows http without a separate setting.
                if strip(url, "http://").is_some() {
                    mount.options.entry("swift_allow_http".to_owned()).or_insert_with(|| Secret::new("true"));
                }
                Secret::new(TOKEN_PATHS.iter().find_map(|end| url.strip_suffix(end)).unwrap_or(url))
            }
            "os_interface" => Secret::new(if is_true(value.expose()) { "public" } else { "internal" }),
            _ => value,
        };
        mount.options.entry((*option).to_owned()).or_insert(value);
    }
    mount.bucket = container.to_owned();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{options as map, swift::login_method::Proof};

    fn settings(own: &[(&str, &str)], variables: &[(&str, &str)]) -> Result<Settings> {
        read_settings(&mut MountConfig::read("swift://c", &map(own))?, &map(variables))
    }

    fn refused(own: &[(&str, &str)]) -> Error {
        settings(own, &[]).and_then(|settings| LoginMethod::of(&settings)).err().unwrap()
    }

    const V1: [(&str, &str); 3] = [("swift_auth_url", "https://h/auth/v1.0"), ("swift_user", "u"), ("swift_key", "k")];

    #[test]
    fn errors_name_missing_options_but_no_secrets() {
        let option_of = |own: &[(&str, &str)]| match refused(own) {
            Error::InvalidOption { option, .. } => option,
            other => panic!("{other:?}"),
        };
        assert_eq!(option_of(&[]), "os_auth_url");
        assert_eq!(option_of(&V1[..2]), "swift_key");
        assert_eq!(option_of(&[("os_auth_url", "https://h")]), "os_username");
        assert_eq!(option_of(&[("os_auth_url", "https://h"), ("os_username", "u")]), "os_password");
        let secret = ("os_application_credential_secret", "hidden-value");
        assert_eq!(option_of(&[("os_auth_url", "https://h"), secret]), "os_application_credential_id");
        assert_eq!(option_of(&[("swift_storage_url", "https://h/v1/a")]), "swift_token");
        let error = refused(&[("swift_auth_url", "http://h:1"), ("swift_user", "u"), ("swift_key", "hidden-value")]);
        assert!(
            error.to_string().contains("swift_allow_http=true") && !format!("{error:?}").contains("hidden"),
            "{error}"
        );
        let error = refused(&[("swift_auth_url", "https://u:hidden-value@h"), V1[1], V1[2]]);
        assert!(matches!(&error, Error::InvalidOption { .. }) && !format!("{error:?}").contains("hidden"), "{error}");
        let error = refused(&[("os_pasword", "hidden-value")]);
        assert!(error.to_string().contains("did you mean os_password?"), "{error}");
    }

    #[test]
    fn translates_provider_settings_of_hadoop() {
        let settings = |pairs: &[(&str, &str)], host: &str| {
            let mut mount = MountConfig::read(&format!("swift://{host}"), &map(pairs))?;
            translate_provider(&mut mount).map(|()| (mount.bucket, mount.options))
        };
        assert_eq!(settings(&[], "c.with.dots").unwrap(), ("c.with.dots".into(), BTreeMap::new()));
        let (container, translated) = settings(
            &[
                ("fs.swift.service.rack.auth.url", "https://k:5000/v2.0/tokens"),
                ("fs.swift.service.rack.tenant", "t"),
                ("fs.swift.service.rack.public", "true"),
            ],
            "my.data.rack",
        )
        .unwrap();
        let expected = [("os_auth_url", "https://k:5000"), ("os_project_name", "t"), ("os_interface", "public")];
        assert_eq!((container.as_str(), translated), ("my.data", map(&expected)));
        let (_, translated) = settings(&[("fs.swift.service.Rack.auth.url", "http://k:5000/v3")], "c.Rack").unwrap();
        assert_eq!(translated, map(&[("os_auth_url", "http://k:5000/v3"), ("swift_allow_http", "true")]));
        let error = settings(&[("fs.swift.service.other.tenant", "hidden-value")], "c.rack").unwrap_err();
        assert!(error.to_string().contains("not for the provider rack"), "{error}");
        let error = settings(&[("fs.swift.service.rack.apikey", "hidden-value")], "c.rack").unwrap_err();
        assert!(matches!(&error, Error::InvalidOption { .. }) && !error.to_string().contains("hidden"), "{error}");
        let error = settings(&[("fs.swift.service.rack.tenant", "t")], "c").unwrap_err();
        assert!(error.to_string().contains("swift://container.PROVIDER/path"), "{error}");
    }

    /// An incomplete set of another program's credentials would break the mount.
    #[test]
    fn environment_fills_gaps_without_mixing_credentials() {
        let theirs =
            [("os_auth_url", "https://k"), ("os_username", "u"), ("os_password", "p"), ("os_region_name", "R")];
        let LoginMethod { url, proof } = LoginMethod::of(&settings(&[], &theirs).unwrap()).unwrap();
        let Proof::Keystone { region, interface, .. } = proof else { panic!("no Keystone") };
        assert_eq!((url.as_str(), region.as_deref(), interface.as_str()), ("https://k/v3", Some("R"), "public"));
        let settings = settings(&V1, &theirs).unwrap();
        assert!(matches!(LoginMethod::of(&settings).unwrap().proof, Proof::Key { .. }));
        assert!(settings.get("os_username").is_none() && settings.get("os_region_name") == Some("R"));
    }

    /// Regression test: with only `OS_TENANT_NAME`, the login had no project, and its token no catalog.
    #[test]
    fn old_variables_yield_to_new_ones() {
        let found =
            settings(&[], &["os_tenant_name", "os_tenant_id", "os_project_id"].map(|name| (name, name))).unwrap();
        assert_eq!(
            ["os_project_name", "os_project_id"].map(|name| found.get(name).unwrap()),
            ["os_tenant_name", "os_project_id"]
        );
    }

    #[test]
    fn documentation_lists_all_options() {
        let aliases = crate::swift::ALIASES.iter().map(|alias| alias.name);
        crate::document::lists(
            "OpenStack Swift",
            LOGIN_OPTIONS.iter().chain(NON_LOGIN_OPTIONS).copied().chain(aliases),
        );
    }
}
