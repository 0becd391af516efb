//! From URI and options to a connected container, with a clear error for each mistake.
//!
//! Options have the names of `object_store` (`azure_storage_account_key`, `azure_tenant_id`, …). Settings without an
//! option are taken from the environment (`AZURE_*`), as in Azure's tools. Opening a store sends no request;
//! [`citius_understore::UnderStore::check`] does.
//!
//! | URI | account, container |
//! |---|---|
//! | `abfs[s]://CONTAINER@ACCOUNT.dfs.core.windows.net/PREFIX`, `wasb[s]://CONTAINER@ACCOUNT.blob.core.windows.net/PREFIX` | both in the URI; the connection always uses https |
//! | `az://CONTAINER/PREFIX`, `azure://…`, `abfs[s]://…` | the account is an option or in the environment |

use std::{collections::BTreeMap, path::Path, sync::Arc};

use object_store::{azure::AzureConfigKey as Key, client::ClientConfigKey};
use url::Url;

use super::{
    Azure, DigestHeaders,
    client::Client,
    login::EntraLogin,
    sign::{EntraTokens, Sas, SharedKey},
};
use crate::{
    connect::{MountConfig, environment, with_usual_names},
    ini::Section,
    login::{Sandbox, env_var},
    object::{ObjectStore, check_prefix},
    settings::{NO_EFFECT, Settings},
};
use citius_store_http::{CA_FILE, CredentialCache, ServiceClient, Signer};
use citius_understore::{Advice, Error, Result, Secret, TrafficSettings, redact};

/// The most common options. The error for an unknown option suggests the nearest of these.
const COMMON_OPTIONS: &[&str] = &[
    "azure_storage_account_name",
    "azure_storage_account_key",
    "azure_storage_sas_key",
    "azure_storage_token",
    "azure_storage_client_id",
    "azure_storage_client_secret",
    "azure_storage_tenant_id",
    "azure_federated_token_file",
    "azure_msi_endpoint",
    "azure_use_azure_cli",
    "azure_storage_endpoint",
    "azure_storage_use_emulator",
    "azure_skip_signature",
    "azure_allow_http",
    CA_FILE,
    "allow_invalid_certificates",
    "proxy_url",
];
static ADVICE: Advice = Advice {
    bucket: "container",
    missing_bucket: "create it, or check its name, azure_storage_account_name and azure_storage_endpoint",
    unreachable: "check the account's name, azure_storage_endpoint and the network",
    wrong_keys: "check azure_storage_account_key, azure_storage_sas_key, or the identity that the token is for",
    missing_keys: "set azure_storage_account_key or azure_storage_sas_key; or azure_storage_client_id and \
                   azure_storage_tenant_id with azure_storage_client_secret or azure_federated_token_file; or give the \
                   machine a managed identity; or run `az login`; or set azure_skip_signature=true for a public container",
    wrong_region: "check azure_storage_endpoint",
};

const ALLOW_HTTP: Key = Key::Client(ClientConfigKey::AllowHttp);
const PUBLIC_HOST: &str = "blob.core.windows.net";
/// Account and key of the emulator, which are the same in every Azure SDK.
const EMULATOR_ACCOUNT: &str = "devstoreaccount1";
const EMULATOR_KEY: &str = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";
const EMULATOR_URL: &str = "http://127.0.0.1:10000";
const UNSIGNED: &str = "azure_skip_signature";
const AUTH_MODE: &str = "azure_storage_auth_mode";
/// Variables of Azure's command line tool whose names differ from the option's.
const OTHER_VARIABLES: [(&str, Key); 2] =
    [("azure_storage_account", Key::AccountName), ("azure_storage_key", Key::AccessKey)];
/// The settings that say who logs in. The authority host counts, because secrets are sent there.
const CREDENTIALS: [Key; 14] = [
    Key::AccessKey,
    Key::ClientId,
    Key::ClientSecret,
    Key::AuthorityId,
    Key::AuthorityHost,
    Key::SasKey,
    Key::Token,
    Key::MsiEndpoint,
    Key::ObjectId,
    Key::MsiResourceId,
    Key::FederatedTokenFile,
    Key::UseAzureCli,
    Key::SkipSignature,
    Key::UseEmulator,
];
/// The types of credentials that need settings, in order of precedence.
const TYPES: [(&str, &[Key]); 5] = [
    ("bearer_token", &[Key::Token]),
    ("access_key", &[Key::AccessKey]),
    ("workload_identity", &[Key::ClientId, Key::AuthorityId, Key::FederatedTokenFile]),
    ("client_secret", &[Key::ClientId, Key::AuthorityId, Key::ClientSecret]),
    ("sas_token", &[Key::SasKey]),
];
/// The settings of the environment beside which its connection string is ignored.
const REPLACE_CONNECTION_STRING: [Key; 6] =
    [Key::AccessKey, Key::SasKey, Key::Token, Key::ClientId, Key::SkipSignature, Key::Endpoint];

/// Opens a URI with its options.
pub(crate) fn open(uri: &str, options: &BTreeMap<String, Secret>) -> Result<ObjectStore> {
    let (azure, prefix) = connect(uri, options)?;
    let traffic = azure.client.web.traffic.clone();
    // Each account has its own names of containers.
    let container = citius_understore::store_location(&azure.client.container_url).to_owned();
    Ok(ObjectStore::in_bucket(&container, redact(uri), prefix, traffic, Box::new(azure)))
}

/// Connects to the container of a URI. Also returns the prefix.
fn connect(uri: &str, options: &BTreeMap<String, Secret>) -> Result<(Azure, String)> {
    let container_uri = ContainerUri::parse(uri, &redact(uri))?;
    let mut mount = MountConfig::new(uri, (container_uri.container.clone(), container_uri.prefix.clone()), options)?;
    let mut settings = own_settings(&mount, &container_uri)?;
    let mut variables = environment();
    if let Some(folder) = env_var("AZURE_CONFIG_DIR").or_else(|| Some(format!("{}/.azure", env_var("HOME")?))) {
        add_variables_of_az(&mut variables, folder.as_ref());
    }
    inherit(&mut settings, &container_uri, variables);
    mount.configure(&settings);
    let account = container_uri.account.as_deref().or(settings.given(Key::AccountName));
    let account =
        account.ok_or_else(|| settings.invalid(Key::AccountName, "the URI names no account; set this option"))?;
    let endpoint = match (settings.given(Key::Endpoint), &container_uri.host) {
        (Some(endpoint), _) if endpoint.contains('?') => {
            return Err(mount.invalid("azure_storage_endpoint", "it must not contain keys; use azure_storage_sas_key"));
        }
        (Some(endpoint), _) => {
            mount.check_endpoint("azure_storage_endpoint", endpoint, "azure_allow_http")?;
            endpoint.trim_end_matches('/').to_owned()
        }
        _ if settings.is_set(Key::UseEmulator) => {
            let url = std::env::var("AZURITE_BLOB_STORAGE_URL").unwrap_or_else(|_| EMULATOR_URL.to_owned());
            format!("{}/{account}", url.trim_end_matches('/'))
        }
        (None, Some(host)) => format!("https://{account}.{host}"),
        (None, None) => format!("https://{account}.{PUBLIC_HOST}"),
    };
    mount.client_options =
        mount.client_options.with_allow_http(endpoint.starts_with("http://") || settings.is_set(ALLOW_HTTP));
    let (http, traffic) = mount.open()?;
    let incomplete = |option, why| mount.invalid(option, format!("{why}; copy all of it from the Azure portal"));
    let mut own_sas = None;
    let signer: Option<Arc<dyn Signer>> = match credential_type(&settings)? {
        Some(UNSIGNED) => None,
        Some("access_key") => {
            let key = settings.get(Key::AccessKey).and_then(|key| SharedKey::new(account, key));
            Some(Arc::new(key.ok_or_else(|| incomplete("azure_storage_account_key", "it is not base64"))?))
        }
        Some("sas_token") => {
            own_sas = settings.get(Key::SasKey).and_then(Sas::new);
            let malformed = || incomplete("azure_storage_sas_key", "it does not have the form sv=…&sig=…");
            Some(Arc::new(own_sas.clone().ok_or_else(malformed)?))
        }
        kind => {
            let login =
                EntraLogin::new(kind, &settings, settings.has_option(&CREDENTIALS), Sandbox::new(&mount, &ADVICE));
            // Unlike `az`, a mount never fetches the account's key, which would give its users more than the login's roles.
            let credentials = CredentialCache::new(login);
            Some(Arc::new(EntraTokens { credentials, endpoint: endpoint.clone(), advice: &ADVICE }))
        }
    };
    let container_url = format!("{endpoint}/{}", container_uri.container);
    let digests = DigestHeaders::for_endpoint(&endpoint);
    let web = ServiceClient::new(http, traffic, endpoint, &ADVICE, signer);
    let client = Client { web, container: container_uri.container, container_url, sas: own_sas };
    Ok((Azure { client, digests, has_no_start_from: Default::default() }, container_uri.prefix))
}

/// Parses the options, and refuses those that would have no effect beside the others or the URI.
fn own_settings(mount: &MountConfig, container_uri: &ContainerUri) -> Result<Settings> {
    const SECRET: &str = "azure_storage_client_secret";
    const TOKEN_FILE: &str = "azure_federated_token_file";
    const CLI: &str = "azure_use_azure_cli";
    const IDENTITY: &[&str] = &["azure_msi_endpoint", "azure_object_id", "azure_msi_resource_id"];
    const KINDS: [&[&str]; 7] = [
        &["azure_storage_account_key"],
        &["azure_storage_sas_key"],
        &["azure_storage_token"],
        &[SECRET],
        &[TOKEN_FILE],
        &[CLI],
        IDENTITY,
    ];
    let settings = Settings::of(mount, |name| usual_name(name, mount))?;
    if let (Some(option), Some(account)) = (settings.get(Key::AccountName), &container_uri.account)
        && option != account
    {
        return Err(mount.invalid("azure_storage_account_name", "the URI names another account; leave this option out"));
    }
    settings.check_switches(&[CLI, UNSIGNED, "azure_storage_use_emulator"])?;
    settings.check_exclusive(&[&KINDS.concat(), &[UNSIGNED]])?;
    // With a type, the administrator has said which of several kinds to use.
    if settings.get(Key::CredentialType).is_none_or(|kind| kind == "auto") {
        settings.check_exclusive(&KINDS)?;
        for option in [SECRET, TOKEN_FILE] {
            settings.check_needs(option, &["azure_storage_client_id"])?;
            settings.check_needs(option, &["azure_storage_tenant_id"])?;
        }
    }
    Ok(settings)
}

/// A container without credentials, for tests.
#[cfg(test)]
pub(super) fn connect_anonymously() -> Client {
    let options = [("azure_skip_signature", "true")].map(|(name, value)| (name.to_owned(), Secret::new(value)));
    connect("az://container@account.blob.core.windows.net", &options.into()).expect("the options are valid").0.client
}

/// The type of credentials that a setting names, or else the first of [`TYPES`] that is complete.
fn credential_type(settings: &Settings) -> Result<Option<&str>> {
    let is_complete = |needs: &[Key]| needs.iter().all(|key| settings.given(key).is_some());
    let reason = match settings.given(Key::CredentialType).unwrap_or("auto") {
        _ if settings.is_set(UNSIGNED) => return Ok(Some(UNSIGNED)),
        "auto" => return Ok(TYPES.iter().find(|(_, needs)| is_complete(needs)).map(|(kind, _)| *kind)),
        kind @ ("azure_cli" | "managed_identity") => return Ok(Some(kind)),
        kind => match TYPES.iter().find(|(known, _)| *known == kind) {
            Some((_, needs)) if is_complete(needs) => return Ok(Some(kind)),
            Some(_) => format!("the options that {kind} needs are not all set"),
            None => "it is no type of credentials; leave it out, or see the manual".to_owned(),
        },
    };
    Err(settings.invalid(Key::CredentialType, reason))
}

/// The parts of a URI.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ContainerUri {
    pub(super) container: String,
    pub(super) account: Option<String>,
    /// The service's host name behind the account.
    host: Option<String>,
    /// Without a slash at either end.
    prefix: String,
}

impl ContainerUri {
    pub(super) fn parse(uri: &str, shown: &str) -> Result<Self> {
        let refuse = |reason: &str| Error::InvalidUri { uri: shown.to_owned(), reason: reason.to_owned() };
        let rest = uri.split_once("://").map_or("", |(_, rest)| rest);
        let (authority, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let (container, account, host) = match authority.split_once('@') {
            None => (authority, None, None),
            Some((container, address)) => {
                let (account, host) = address.split_once('.').unwrap_or((address, ""));
                if account.is_empty() || !is_valid_name(account) {
                    return Err(refuse("it names no account; write container@account.dfs.core.windows.net"));
                }
                let host = match host.split_once('.') {
                    // The ADLS endpoint (`dfs`) has no listings with versions, and no conditions on writes.
                    Some(("dfs" | "blob", domain)) if domain.contains('.') => format!("blob.{domain}"),
                    _ => {
                        return Err(refuse(
                            "write container@account.dfs.core.windows.net/prefix, or give another \
                                            address as option azure_storage_endpoint and write az://container/prefix",
                        ));
                    }
                };
                (container, Some(account.to_owned()), Some(host))
            }
        };
        if container.is_empty() {
            return Err(refuse(
                "no container is named; write az://container/prefix, or \
                               abfss://container@account.dfs.core.windows.net/prefix",
            ));
        }
        if !is_valid_name(container.strip_prefix('$').unwrap_or(container)) {
            return Err(refuse(
                "a container has only lower-case letters, digits and hyphens in its name; \
                               keys, ports and queries are given as options",
            ));
        }
        let prefix = check_prefix(prefix, shown)?;
        Ok(Self { container: container.to_owned(), account, host, prefix })
    }
}

fn is_valid_name(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-')
}

/// Adds the section `storage` of the configuration of `az`, as the variables that stand for it. Its keys are left out if
/// `az` would ignore them, or if the environment names an identity. Source: azure-cli, `validate_client_parameters`.
fn add_variables_of_az(variables: &mut BTreeMap<String, Secret>, folder: &Path) {
    let section = Section::read(&folder.join("config"), "storage");
    let section = section.inspect_err(|error| tracing::warn!(%error, "the configuration of az is not used"));
    let section = section.ok().flatten().unwrap_or_default();
    let mode = variables.get(AUTH_MODE).map(Secret::expose).or(section.get("auth_mode"));
    let has_keys = mode != Some("login") && !variables.contains_key("azure_client_id");
    let keys = ["key", "sas_token", "connection_string"].into_iter().filter(|_| has_keys);
    for (name, value) in keys.chain(["account", "auth_mode"]).filter_map(|name| Some((name, section.get(name)?))) {
        variables.entry(format!("azure_storage_{name}")).or_insert_with(|| value.into());
    }
}

/// Adds the environment. An account key is never used for another account.
fn inherit(settings: &mut Settings, container_uri: &ContainerUri, variables: BTreeMap<String, Secret>) {
    settings.inherit(with_usual_names::<Key>("azure_", variables));
    for (variable, key) in OTHER_VARIABLES {
        settings.inherit(settings.get(variable).map(|value| (key, value.into())));
    }
    let account = container_uri.account.as_deref().or(settings.option(Key::AccountName)).map(str::to_owned);
    if let Some(text) = settings.get("azure_storage_connection_string")
        && !settings.has_option(&CREDENTIALS)
        && !settings.inherits(&REPLACE_CONNECTION_STRING)
        && let connection = connection_settings(text)
        && let theirs = connection.iter().find(|(key, _)| *key == Key::AccountName).map(|(_, name)| name.expose())
        && [account.as_deref(), settings.inherited(Key::AccountName)]
            .iter()
            .all(|name| name.is_none() || *name == theirs)
    {
        settings.inherit(connection);
    }
    if account.zip(settings.inherited(Key::AccountName)).is_some_and(|(account, theirs)| account != theirs) {
        settings.forget(&[Key::AccessKey, Key::SasKey]);
    }
    settings.keep_apart(&CREDENTIALS, &[Key::CredentialType]);
    if container_uri.host.is_some() || settings.has_option(&[Key::Endpoint, Key::UseEmulator]) {
        settings.forget(&[Key::Endpoint, Key::UseEmulator, ALLOW_HTTP]);
    }
    if settings.is_set(Key::UseEmulator) {
        settings.inherit([(Key::AccountName, EMULATOR_ACCOUNT.into())]);
        settings.inherit(settings.given(Key::SasKey).is_none().then(|| (Key::AccessKey, EMULATOR_KEY.into())));
    }
}

/// The settings in a connection string. Source: azure-storage-blob for Python, `parse_connection_str`.
fn connection_settings(text: &str) -> Vec<(Key, Secret)> {
    let pairs = || text.split(';').filter_map(|pair| pair.trim().split_once('='));
    let field = |name| pairs().find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.to_owned());
    let in_endpoint = || Some(Url::parse(&field("BlobEndpoint")?).ok()?.domain()?.split('.').next()?.to_owned());
    let in_domain = || Some(format!("https://{}.blob.{}", field("AccountName")?, field("EndpointSuffix")?));
    let settings = [
        (Key::AccountName, field("AccountName").or_else(in_endpoint)),
        (Key::Endpoint, field("BlobEndpoint").or_else(in_domain)),
        (Key::AccessKey, field("AccountKey")),
        (Key::SasKey, field("SharedAccessSignature")),
        (Key::UseEmulator, field("UseDevelopmentStorage")),
    ];
    settings.into_iter().filter_map(|(key, value)| Some((key, Secret::new(value?)))).collect()
}

fn usual_name(name: &str, mount: &MountConfig) -> Result<String> {
    let reason = match name.parse().map_err(|_| TrafficSettings::unknown_option(name, COMMON_OPTIONS, &mount.shown))? {
        Key::ContainerName => "the URI names the container; leave this option out",
        // These would need further headers on each of our requests, or select another service.
        key if key == Key::EncryptionKey || key.as_ref().contains("_fabric_") => {
            "this is not supported; use a storage account with its configured encryption"
        }
        Key::DisableTagging | Key::Client(ClientConfigKey::DefaultContentType) => NO_EFFECT,
        key => return Ok(key.as_ref().to_owned()),
    };
    Err(mount.invalid(name, reason))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options;

    fn url_of(uri: &str, pairs: &[(&str, &str)]) -> String {
        let all: Vec<_> = pairs.iter().copied().chain([("azure_skip_signature", "true")]).collect();
        connect(uri, &options(&all)).unwrap().0.client.container_url
    }

    #[test]
    fn parses_all_forms_of_uri() {
        let expected = "https://acc.blob.core.windows.net/con";
        for scheme in ["abfs", "abfss", "az"] {
            assert_eq!(url_of(&format!("{scheme}://con@acc.dfs.core.windows.net/p/q/"), &[]), expected);
        }
        assert_eq!(url_of("wasbs://con@acc.blob.core.windows.net", &[]), expected);
        let china = url_of("abfss://con@acc.dfs.core.chinacloudapi.cn/p", &[]);
        assert_eq!(china, "https://acc.blob.core.chinacloudapi.cn/con");
        assert_eq!(url_of("az://con/p", &[("azure_storage_account_name", "acc")]), expected);
        let near = [("azure_storage_endpoint", "http://127.0.0.1:1/acc/"), ("azure_allow_http", "true")];
        assert_eq!(url_of("abfss://con@acc.dfs.core.windows.net", &near), "http://127.0.0.1:1/acc/con");
        let emulator = url_of("azure://con", &[("azure_storage_use_emulator", "true")]);
        assert_eq!(emulator, "http://127.0.0.1:10000/devstoreaccount1/con");
        assert_eq!(ContainerUri::parse("az://con/a%20b/", "").unwrap().prefix, "a%20b");
    }

    #[test]
    fn refuses_uri_without_valid_container() {
        for bad in [
            "az://",
            "az:///p",
            "abfss://@acc.dfs.core.windows.net",
            "abfss://con@",
            "abfss://con@acc",
            "abfss://con@acc.example.com/p",
            "abfss://con:key@acc.dfs.core.windows.net",
            "az://Con/p",
            "az://con//p",
            "az://con/../p",
        ] {
            assert!(matches!(ContainerUri::parse(bad, bad), Err(Error::InvalidUri { .. })), "{bad}");
        }
    }

    #[test]
    fn errors_name_wrong_options_but_no_secrets() {
        let refused = |pairs: &[(&str, &str)]| open("abfss://c@a.dfs.core.windows.net", &options(pairs)).unwrap_err();
        let error = refused(&[("azure_storage_acount_key", "hidden-value")]);
        assert!(error.to_string().contains("did you mean azure_storage_account_key?"), "{error}");
        for (name, value) in [
            ("azure_storage_account_key", "hidden-value!"),
            ("azure_storage_sas_key", "hidden-value"),
            ("azure_storage_endpoint", "https://key:hidden-value@host"),
            ("azure_container_name", "other"),
            ("azure_storage_encryption_key", "hidden-value"),
            ("azure_credential_type", "hopes"),
        ] {
            let error = refused(&[(name, value)]);
            assert!(matches!(&error, Error::InvalidOption { option, .. } if option == name), "{error:?}");
            assert!(!format!("{error} {error:?}").contains("hidden"), "{error}");
        }
        let error = open("az://c", &options(&[])).unwrap_err();
        assert!(matches!(&error, Error::InvalidOption { option, .. } if option == "azure_storage_account_name"));
        let error = refused(&[("azure_storage_endpoint", "http://127.0.0.1:1")]);
        assert!(error.to_string().contains("azure_allow_http=true"), "{error}");
    }

    fn inherited(own: &[(&str, &str)], uri: &str, variables: BTreeMap<String, Secret>) -> Settings {
        let mut settings = Settings::with(own);
        inherit(&mut settings, &ContainerUri::parse(uri, "").unwrap(), variables);
        settings
    }

    #[test]
    fn the_configuration_of_az_gives_the_keys_that_az_would_use() {
        let folder = tempfile::tempdir().unwrap();
        let found = |storage: &str, variables: &[(&str, &str)]| {
            std::fs::write(folder.path().join("config"), format!("[core]\nkey = other\n\n[storage]\n{storage}\n"))
                .unwrap();
            let mut variables = options(variables);
            add_variables_of_az(&mut variables, folder.path());
            let settings = inherited(&[], "az://c", variables);
            [Key::AccountName, Key::AccessKey].map(|key| settings.get(key).unwrap_or_default().to_owned())
        };
        let keys = "account = acc\nkey = k==";
        assert_eq!(found("", &[]), [""; 2]);
        assert_eq!(found(keys, &[]), ["acc", "k=="]);
        assert_eq!(found("connection_string = AccountName=acc;AccountKey=k==", &[]), ["acc", "k=="]);
        assert_eq!(found(keys, &[("azure_storage_account_key", "own")]), ["acc", "own"]);
        assert_eq!(found(&format!("{keys}\nauth_mode = login"), &[]), ["acc", ""]);
        assert_eq!(found(keys, &[(AUTH_MODE, "login")]), ["acc", ""]);
        assert_eq!(found(keys, &[("azure_client_id", "c")]), ["acc", ""]);
    }

    /// Another program's key for another account, or an incomplete set of its credentials, would break the mount.
    #[test]
    fn environment_fills_gaps_without_mixing_credentials() {
        let all = ["azure_storage_account_key", "azure_storage_account_name", "azure_storage_endpoint"];
        let env =
            |pairs: &[(&str, &str)], own: &[(&str, &str)], uri| inherited(own, uri, options(pairs)).inherited_of(&all);
        let (same, other) = ("abfss://c@acc.dfs.core.windows.net", "abfss://c@other.dfs.core.windows.net");
        let theirs = [("azure_storage_account", "acc"), ("azure_storage_key", "k"), ("azure_storage_endpoint", "e")];
        assert_eq!(env(&theirs, &[], "az://c"), all);
        assert_eq!(env(&theirs, &[], same), all[..2]);
        assert_eq!(env(&theirs, &[], other), all[1..2]);
        let string = [("azure_storage_connection_string", "AccountName=acc;AccountKey=k==;EndpointSuffix=core.test")];
        assert_eq!(env(&string, &[], "az://c"), all);
        assert!(env(&string, &[], other).is_empty());
        assert_eq!(env(&[string[0], theirs[1]], &[], "az://c"), all[..1]);
        assert_eq!(env(&[string[0], ("azure_tenant_id", "t")], &[], "az://c"), all);
        // As for `az`, the account's name beside its connection string does not hide the key.
        assert_eq!(env(&[string[0], theirs[0]], &[], same), all[..2]);
        assert_eq!(env(&[string[0], ("azure_storage_account", "other")], &[], "az://c"), all[1..2]);
        assert_eq!(env(&theirs, &[("azure_storage_sas_key", "sig=x")], "az://c"), all[1..]);
        assert_eq!(
            env(&theirs, &[("azure_storage_authority_host", "https://elsewhere")], "az://c"),
            all[1..],
            "secrets from the environment are not sent to another authority host"
        );
        // These options name neither credentials nor a server.
        for option in [("allow_http", "true"), ("azure_credential_type", "access_key"), (UNSIGNED, "false")] {
            assert_eq!(env(&theirs, &[option], "az://c"), all, "{option:?}");
        }
    }

    #[test]
    fn chooses_credentials_in_documented_order() {
        let kind = |own: &[(Key, &str)]| {
            let own: Vec<_> = own.iter().map(|(key, value)| (key.as_ref(), *value)).collect();
            credential_type(&inherited(&own, "az://c", BTreeMap::new())).unwrap().unwrap_or_default().to_owned()
        };
        let (key, sas, emulator) = ((Key::AccessKey, "k"), (Key::SasKey, "x"), (Key::UseEmulator, "true"));
        assert_eq!(kind(&[]), "");
        assert_eq!(kind(&[emulator]), "access_key");
        assert_eq!(kind(&[sas, emulator]), "sas_token");
        assert_eq!(kind(&[sas, key]), "access_key");
        assert_eq!(kind(&[(Key::Token, "t"), key]), "bearer_token");
        assert_eq!(
            kind(&[(Key::ClientId, "c"), (Key::AuthorityId, "t"), (Key::ClientSecret, "s"), sas]),
            "client_secret"
        );
        assert_eq!(kind(&[key, (Key::CredentialType, "managed_identity")]), "managed_identity");
        assert_eq!(kind(&[key, (Key::SkipSignature, "true")]), UNSIGNED);
    }

    #[test]
    fn documentation_lists_all_options() {
        let aliases = crate::azure::ALIASES.iter().map(|alias| alias.name);
        let others = ["azure_credential_type", "azure_storage_authority_host", "fs.azure.sas.CONTAINER.ACCOUNT.…"];
        crate::document::lists("Azure Blob Storage", COMMON_OPTIONS.iter().copied().chain(aliases).chain(others));
    }
}
