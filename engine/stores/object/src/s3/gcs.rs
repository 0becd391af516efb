//! `gs://`: from URI and options to a connected store.
//!
//! Options have the names of `object_store` (`google_service_account`, `google_base_url`, …). `google_login.rs` gets the
//! tokens.
//! HMAC keys, which the service offers for S3 clients, also work. Settings without an option are taken from the
//! environment (`GOOGLE_*`). Opening a store sends no request; [`citius_understore::UnderStore::check`] does.

use std::sync::atomic::AtomicBool;
use std::{collections::BTreeMap, path::Path, sync::Arc};

use object_store::{client::ClientConfigKey, gcp::GoogleConfigKey as Key};

use super::{
    S3,
    client::Client,
    dialect::GCS,
    encryption::Encryption,
    google_login::{Given, GoogleLogin},
    signers::{BearerSigner, V4Signer},
    v4::{AccessKeys, GOOG4},
};
use crate::{
    connect::{MountConfig, environment, with_usual_names},
    key_file::read_text,
    login::Sandbox,
    object::ObjectStore,
    settings::{NO_EFFECT, Settings},
};
use citius_store_http::{CA_FILE, CredentialCache, ServiceClient, Signer};
use citius_understore::{
    Advice, MountSpec, Result, Secret, TrafficSettings,
    alias::{Alias, TranslatedOptions},
    redact,
};

/// The most common options. The error for an unknown option suggests the nearest of these.
const COMMON_OPTIONS: &[&str] = &[
    "google_service_account",
    "google_service_account_key",
    "google_application_credentials",
    "google_bearer_token",
    HMAC_ID,
    HMAC_SECRET,
    "google_base_url",
    USER_PROJECT,
    "google_skip_signature",
    "google_allow_http",
    CA_FILE,
    "proxy_url",
];
/// Options that `object_store` does not have.
const HMAC_ID: &str = "google_hmac_access_id";
const HMAC_SECRET: &str = "google_hmac_secret";
const USER_PROJECT: &str = "google_user_project";

/// Names of Alluxio, and of Google's connector for Hadoop.
pub(crate) const ALIASES: &[Alias] = &[
    Alias::same("fs.gcs.accessKeyId", HMAC_ID),
    Alias::same("fs.gcs.secretAccessKey", HMAC_SECRET),
    Alias::same("fs.gcs.credential.path", "google_application_credentials"),
    Alias::same("google.cloud.auth.service.account.json.keyfile", "google_service_account"),
    Alias::fixed("google.cloud.auth.service.account.enable", "true"),
    Alias::same("fs.gs.auth.service.account.json.keyfile", "google_service_account"),
    Alias::fixed("fs.gs.auth.service.account.enable", "true"),
    Alias::ignored("alluxio.underfs.gcs.version"),
];

/// URL of the service.
const BASE_URL: &str = "https://storage.googleapis.com";
/// The region in signatures, wherever the bucket is.
const REGION: &str = "auto";

pub(super) static ADVICE: Advice = Advice {
    bucket: "bucket",
    missing_bucket: "create it, or check its name and google_base_url",
    unreachable: "check the network and google_base_url",
    wrong_keys: "check google_service_account (or the other credentials that you set), and that the account is not disabled",
    missing_keys: "set the mount option google_service_account to the key file of a service account, or \
                   google_application_credentials to that of gcloud, with --option NAME=VALUE; or start the servers \
                   with the environment variable GOOGLE_APPLICATION_CREDENTIALS; or set google_skip_signature=true \
                   for a public bucket",
    wrong_region: "check google_base_url",
};

const UNSIGNED: &str = "google_skip_signature";
/// The kinds of credentials that Google's tokens come from, in order of precedence.
const LOGINS: [&str; 4] =
    ["google_bearer_token", "google_service_account_key", "google_service_account", "google_application_credentials"];
/// One setting for each kind of credentials.
const CREDENTIALS: [&str; 6] = [
    "google_service_account",
    "google_service_account_key",
    "google_application_credentials",
    "google_bearer_token",
    HMAC_ID,
    UNSIGNED,
];

/// Translates all options to our own names.
pub(crate) fn translate(spec: &MountSpec) -> Result<MountSpec> {
    let same = |name: &str| {
        let name = name.to_ascii_lowercase();
        name.parse::<Key>().map_or(name, |key| key.as_ref().to_owned())
    };
    Ok(TranslatedOptions::of(spec, same)?.translated(ALIASES)?.into_spec(spec))
}

/// Opens `gs://bucket[/prefix]` with its options.
pub(crate) fn open(uri: &str, options: &BTreeMap<String, Secret>) -> Result<ObjectStore> {
    let mut mount = MountConfig::read(uri, options)?;
    let mut settings = Settings::of(&mount, |name| usual_name(name, &mount))?;
    let hmac = AccessKeys::in_settings(&settings, &[HMAC_ID, HMAC_SECRET])?;
    settings.check_switches(&[UNSIGNED])?;
    settings.check_exclusive(&CREDENTIALS.chunks(1).collect::<Vec<_>>())?;
    inherit(&mut settings, environment());
    mount.configure(&settings);
    let mut payer = settings.option(USER_PROJECT).map(str::to_owned);
    let endpoint = settings.get(Key::BaseUrl).unwrap_or(BASE_URL).trim_end_matches('/').to_owned();
    mount.check_endpoint("google_base_url", &endpoint, "google_allow_http")?;
    let (http, traffic) = mount.open()?;
    let signer: Option<Arc<dyn Signer>> = match hmac {
        _ if settings.is_set(UNSIGNED) => None,
        Some(keys) => Some(Arc::new(V4Signer {
            source: Arc::new(Arc::new(keys)),
            scheme: &GOOG4,
            region: REGION.to_owned(),
            root: String::new(),
            signs_content: true,
            endpoint: endpoint.clone(),
            advice: &ADVICE,
        })),
        None => {
            let is_option = settings.has_option(&LOGINS);
            let login = GoogleLogin::new(given_credentials(&settings)?, is_option, Sandbox::new(&mount, &ADVICE));
            payer = payer.or_else(|| login.quota_project());
            let tokens = CredentialCache::new(login);
            Some(Arc::new(BearerSigner { tokens, endpoint: endpoint.clone(), advice: &ADVICE }))
        }
    };
    let bucket_url = format!("{endpoint}/{}", mount.bucket);
    let web = ServiceClient::new(http, traffic.clone(), endpoint, &ADVICE, signer);
    let client = Client {
        web,
        dialect: &GCS,
        region: String::new(),
        bucket: mount.bucket,
        bucket_url,
        payer,
        needs_md5: AtomicBool::new(false),
        encryption: Encryption::default(),
    };
    Ok(ObjectStore::new(redact(uri), mount.prefix, traffic, Box::new(S3::new(client, GCS.rules))))
}

/// The credentials in the settings. Errors do not quote them.
fn given_credentials(settings: &Settings) -> Result<Given> {
    let found = LOGINS.into_iter().find_map(|name| Some((name, settings.given(name)?)));
    let Some((name, value)) = found else { return Ok(Given::by_variables_of_gcloud()) };
    let invalid = |reason: String| settings.invalid(name, reason);
    let is_json = |text: &str| serde_json::from_str::<serde_json::Map<_, _>>(text).is_ok();
    match name {
        "google_bearer_token" => Ok(Given::Token(value.into())),
        "google_service_account_key" if is_json(value) => Ok(Given::Text(value.into())),
        "google_service_account_key" => {
            Err(invalid("it is not the whole text of a key file; for a path, use google_service_account".to_owned()))
        }
        // The value may be a key that was meant for `google_service_account_key`.
        _ if is_json(value) => Err(invalid("it must be a path; use google_service_account_key".to_owned())),
        _ => match read_text(Path::new(value)).map_err(invalid)? {
            Some(text) if is_json(&text) => Ok(Given::File(value.into())),
            _ => Err(invalid(format!("{value} is missing, or is not a file of credentials in JSON"))),
        },
    }
}

fn inherit(settings: &mut Settings, variables: BTreeMap<String, Secret>) {
    settings.inherit(with_usual_names::<Key>("google_", variables));
    settings.keep_apart(&CREDENTIALS, &[]);
    settings.keep_apart(&[Key::BaseUrl], &[Key::Client(ClientConfigKey::AllowHttp)]);
}

fn usual_name(name: &str, mount: &MountConfig) -> Result<String> {
    match name.parse() {
        Ok(Key::Bucket) => Err(mount.invalid(name, "the URI names the bucket; leave this option out")),
        Ok(Key::Client(ClientConfigKey::DefaultContentType)) => Err(mount.invalid(name, NO_EFFECT)),
        Ok(key) => Ok(key.as_ref().to_owned()),
        Err(_) if COMMON_OPTIONS.contains(&name) => Ok(name.to_owned()),
        Err(_) => Err(TrafficSettings::unknown_option(name, COMMON_OPTIONS, &mount.shown)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options;
    use citius_understore::{Error, UnderStore};

    #[test]
    fn errors_name_wrong_options_but_no_secrets() {
        let refused = |pairs: &[(&str, &str)]| {
            let error = open("gs://b", &options(pairs)).unwrap_err();
            let text = format!("{error} {error:?}");
            assert!(!text.contains("hidden"), "{text}");
            (error, text)
        };
        let named = |pairs: &[(&str, &str)]| match refused(pairs) {
            (Error::InvalidOption { option, .. }, _) => option,
            (other, _) => panic!("{other}"),
        };
        let (error, text) = refused(&[("google_service_acount", "hidden-value")]);
        assert!(matches!(error, Error::UnknownOption { .. }) && text.contains("did you mean google_service_account?"));
        assert_eq!(named(&[("google_service_account_key", "\"hidden-value\"")]), "google_service_account_key");
        assert_eq!(named(&[("google_service_account", "/no/such/file")]), "google_service_account");
        assert_eq!(named(&[("google_application_credentials", "/no/such/file")]), "google_application_credentials");
        assert_eq!(named(&[(HMAC_ID, "GOOG1E")]), HMAC_SECRET);
        assert_eq!(named(&[(HMAC_SECRET, "hidden-value")]), HMAC_ID);
        assert_eq!(named(&[("google_bucket", "b")]), "google_bucket");
        let plain = [("google_base_url", "http://127.0.0.1:1"), ("google_skip_signature", "true")];
        assert!(refused(&plain).1.contains("google_allow_http=true"));
    }

    /// As for Amazon, an option that only allows `http://` must not count as an endpoint, and one that only enables
    /// signatures must not count as credentials. So neither hides the environment's settings.
    #[test]
    fn options_replace_keys_and_endpoint_of_environment() {
        let names = ["google_base_url", "google_service_account"];
        let found = |name, value| {
            let mut settings = Settings::with(&[(name, value)]);
            inherit(&mut settings, options(&names.map(|name| (name, "inherited"))));
            settings.inherited_of(&names)
        };
        assert_eq!([found("allow_http", "true"), found(UNSIGNED, "false")], [names; 2]);
        assert_eq!([found(UNSIGNED, "true"), found(HMAC_ID, "id")], [&names[..1]; 2]);
        assert_eq!(found("google_base_url", "http://o"), names[1..]);
    }

    /// Regression test: the reported limit was the length of all parts, which is more than Google accepts (see its
    /// quotas).
    #[test]
    fn reports_googles_file_limit() {
        let store = open("gs://b", &options(&[("google_skip_signature", "true")])).unwrap();
        assert_eq!(store.capabilities().file_bytes_max, Some(5 << 40));
    }

    #[test]
    fn documentation_lists_all_options() {
        let aliases = ALIASES.iter().map(|alias| alias.name);
        crate::document::lists("Google Cloud Storage", COMMON_OPTIONS.iter().copied().chain(aliases));
    }
}
