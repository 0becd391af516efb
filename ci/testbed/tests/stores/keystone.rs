//! Logins on a real Keystone: every supported method, errors of each, expired tokens and rotated credentials.

use std::{
    fs,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use citius_testbed::{
    is_subprocess, open, run_in_subprocess,
    servers::{Keystone, Login, ServerCertificate, TlsProxy, Tokens, call},
};
use citius_understore::{Condition, Error, FileId, MountSpec, StorePath, UnderStore};
use futures::TryStreamExt;
use http::{Method, Request, StatusCode};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::{runtime::Runtime, time::sleep};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn started(tokens: Tokens) -> Keystone {
    let server = Keystone::start(tokens).await.unwrap();
    println!("keystone {}", server.version());
    server
}

fn path(name: &str) -> StorePath {
    StorePath::parse(name).unwrap()
}

/// Lists the root, like the check of a mount but without its limit of five seconds. On a busy machine, Keystone may
/// need longer for two logins.
async fn list_root(store: &Arc<dyn UnderStore>) -> Result<(), Error> {
    store.list(&StorePath::root(), "").try_next().await.map(drop)
}

/// Writes and reads a file through a new mount, which logs in by itself.
async fn check_mount(way: &str, spec: &MountSpec) {
    let store = open(spec).unwrap();
    list_root(&store).await.unwrap_or_else(|error| panic!("{way}: {error}"));
    let name = path(&way.replace(' ', "-"));
    let content = Bytes::from(way.to_owned());
    let mut staged = store.stage(&name, FileId([1; 16]), None).await.unwrap();
    staged.write(content.clone()).await.unwrap();
    staged.publish(&Condition::Any).await.unwrap();
    let stat = store.stat(&name).await.unwrap();
    let mut found = Vec::new();
    let mut sink = |_: u64, bytes: &[u8]| found.extend_from_slice(bytes);
    store.read(&name, &stat.token, 0..stat.len, &mut sink).await.unwrap();
    assert_eq!(found, content, "{way}");
}

/// Creates an application credential for the user's project. Returns its id and secret.
async fn application_credential(server: &Keystone, login: &Login, name: &str) -> (String, String) {
    let user = server.find("user", &login.name).await.unwrap();
    let path = format!("/users/{user}/application_credentials");
    let requests = json!({ "application_credential": { "name": name } });
    let made = server.call_api(login, Method::POST, &path, &requests).await.unwrap();
    let of = |field: &str| made["application_credential"][field].as_str().unwrap().to_owned();
    (of("id"), of("secret"))
}

/// Changes a user as the administrator.
async fn change_user(server: &Keystone, name: &str, change: Value) {
    let path = format!("/users/{}", server.find("user", name).await.unwrap());
    server.call_api(server.admin(), Method::PATCH, &path, &json!({ "user": change })).await.unwrap();
}

/// A folder with a `clouds.yaml`.
struct Clouds(TempDir);

impl Clouds {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("clouds.yaml")
    }

    /// Written as JSON, which is valid YAML.
    fn write(&self, clouds: &Value) {
        let fresh = self.0.path().join("fresh");
        fs::write(&fresh, json!({ "clouds": clouds }).to_string()).unwrap();
        fs::rename(fresh, self.file()).unwrap();
    }

    fn mount(&self, server: &Keystone, cloud: &str) -> MountSpec {
        let spec = server.mount_without_login("clouds").option("os_cloud", cloud);
        spec.option("os_client_config_file", self.file().display().to_string())
    }
}

/// The entry in `clouds.yaml` for a user.
fn cloud_entry(server: &Keystone, login: &Login) -> Value {
    json!({ "region_name": server.region(), "auth": {
        "auth_url": server.auth_url(), "username": login.name, "user_domain_name": login.domain,
        "password": login.password, "project_name": login.project, "project_domain_name": login.domain,
    } })
}

#[tokio::test(flavor = "multi_thread")]
async fn every_login_method_works() {
    let server = started(Tokens::Revocable).await;
    let login = server.member().clone();
    let Login { domain, project, name, password } = &login;
    let at = |prefix: &str| server.mount_without_login(prefix).option("os_auth_url", server.auth_url());
    check_mount("names and domains", &server.mount("p")).await;

    let user_id = server.find("user", name).await.unwrap();
    let project_id = server.find("project", project).await.unwrap();
    let domain_id = server.find("domain", domain).await.unwrap();
    let ids = at("p").option("os_user_id", &user_id).option("os_password", password);
    check_mount("ids", &ids.clone().option("os_project_id", &project_id)).await;
    let domains = at("p").option("os_username", name).option("os_user_domain_id", &domain_id);
    let domains = domains.option("os_password", password).option("os_project_name", project);
    check_mount("domains by id", &domains.option("os_project_domain_id", &domain_id)).await;

    // Options by Hadoop's names, and domains, for which Hadoop has no names.
    let hadoop = [("auth.url", format!("{}/auth/tokens", server.auth_url())), ("tenant", project.clone())];
    let hadoop = hadoop.into_iter().chain([("username", name.clone()), ("password", password.clone())]);
    let provider = MountSpec::new(format!("swift://{}.rack/p", server.container()));
    let provider =
        hadoop.fold(provider, |spec, (name, value)| spec.option(format!("fs.swift.service.rack.{name}"), value));
    let provider = provider.option("os_user_domain_name", domain).option("os_project_domain_name", domain);
    check_mount("a provider of Hadoop", &provider.option("swift_allow_http", "true")).await;

    let in_default = Login { domain: "Default".to_owned(), project: "plain".to_owned(), ..login.clone() };
    let in_default = Login { name: "plain-user".to_owned(), ..in_default };
    server.create_user(&in_default).await.unwrap();
    let plain = at("p").option("os_username", "plain-user").option("os_password", password);
    let plain = plain.option("os_project_name", "plain");
    let error = list_root(&open(&plain).unwrap()).await.unwrap_err();
    assert!(matches!(error, Error::MissingBucket { .. }), "each project has its own account: {error}");

    let (id, secret) = application_credential(&server, &login, "citius").await;
    let secret_of = |spec: MountSpec| spec.option("os_application_credential_secret", &secret);
    check_mount("application id", &secret_of(at("p").option("os_application_credential_id", &id))).await;
    let named = at("p").option("os_application_credential_name", "citius");
    check_mount("application name", &secret_of(named.clone().option("os_user_id", &user_id))).await;
    let user = named.option("os_username", name).option("os_user_domain_name", domain);
    check_mount("application and user by name", &secret_of(user)).await;

    let clouds = Clouds::new();
    clouds.write(&json!({
        "password": cloud_entry(&server, &login),
        "application": {
            "auth_type": "v3applicationcredential",
            "auth": {
                "auth_url": server.auth_url(), "application_credential_id": id, "application_credential_secret": secret,
            },
        },
    }));
    check_mount("cloud by password", &clouds.mount(&server, "password")).await;
    check_mount("cloud by application", &clouds.mount(&server, "application")).await;

    let alluxio = server.mount_without_login("p").option("fs.swift.auth.method", "keystonev3");
    let alluxio = alluxio.option("fs.swift.auth.url", format!("{}/auth/tokens", server.auth_url()));
    let alluxio = alluxio.option("fs.swift.tenant", &project_id).option("fs.swift.user", &user_id);
    check_mount("names of Alluxio", &alluxio.option("fs.swift.password", password)).await;
    server.stop().unwrap();
}

/// Starts a TLS proxy in front of Keystone, with an unknown certificate authority. Returns the proxy and the login URL.
fn behind_tls(server: &Keystone) -> (TlsProxy, String) {
    let tls = TlsProxy::start(server.auth_url().split('/').nth(2).unwrap(), ServerCertificate::Valid).unwrap();
    let safe_url = tls.mount(server.mount("p")).options["os_auth_url"].expose().to_owned();
    assert!(safe_url.starts_with("https://"), "{safe_url}");
    (tls, safe_url)
}

/// Most private clouds have their own certificate authority.
#[tokio::test(flavor = "multi_thread")]
async fn ca_certificate_is_read_from_openstack_settings() {
    let server = started(Tokens::Revocable).await;
    let (tls, safe_url) = behind_tls(&server);
    let authority = tls.ca_file().display().to_string();
    let spec = server.mount("p").option("os_auth_url", &safe_url);
    let (error, words) = mount_error(&spec).await;
    assert!(matches!(error, Error::Untrusted { .. }) && words.contains("ca_certificate_file"), "{words}");
    check_mount("os_cacert", &spec.option("os_cacert", &authority)).await;

    let clouds = Clouds::new();
    let mut cloud = cloud_entry(&server, server.member());
    cloud["auth"]["auth_url"] = json!(safe_url);
    let with = |name: &str, value: Value| {
        let mut cloud = cloud.clone();
        cloud[name] = value;
        cloud
    };
    let named = with("cacert", json!(authority));
    clouds.write(&json!({ "silent": cloud, "named": named, "careless": with("verify", json!(false)) }));
    let (error, words) = mount_error(&clouds.mount(&server, "silent")).await;
    assert!(matches!(error, Error::Untrusted { .. }), "{words}");
    check_mount("cacert of a cloud", &clouds.mount(&server, "named")).await;
    check_mount("a cloud that is not verified", &clouds.mount(&server, "careless")).await;
    server.stop().unwrap();
}

/// In processes with the environment that OpenStack's `openrc` files set.
#[test]
fn login_from_environment_variables() {
    const THIS: &str = "keystone::login_from_environment_variables";
    let runtime = Runtime::new().unwrap();
    if is_subprocess(THIS) {
        let spec = MountSpec::new(std::env::var("TEST_URI").unwrap()).option("swift_allow_http", "true");
        return runtime.block_on(check_mount("environment", &spec));
    }
    let server = runtime.block_on(started(Tokens::Revocable));
    let login = server.member();
    let (id, secret) = runtime.block_on(application_credential(&server, login, "citius"));
    let clouds = Clouds::new();
    clouds.write(&json!({ "ours": cloud_entry(&server, login) }));
    let auth_url = server.auth_url();
    let file = clouds.file().display().to_string();
    let (tls, safe_url) = behind_tls(&server);
    let authority = tls.ca_file().display().to_string();
    let ways: [&[(&str, &str)]; 3] = [
        &[
            ("OS_AUTH_URL", &safe_url),
            ("OS_CACERT", &authority),
            ("OS_USERNAME", &login.name),
            ("OS_USER_DOMAIN_NAME", &login.domain),
            ("OS_PASSWORD", &login.password),
            ("OS_PROJECT_NAME", &login.project),
            ("OS_PROJECT_DOMAIN_NAME", &login.domain),
            ("OS_REGION_NAME", server.region()),
            ("OS_INTERFACE", "public"),
            ("OS_IDENTITY_API_VERSION", "3"),
        ],
        &[
            ("OS_AUTH_TYPE", "v3applicationcredential"),
            ("OS_AUTH_URL", &auth_url),
            ("OS_APPLICATION_CREDENTIAL_ID", &id),
            ("OS_APPLICATION_CREDENTIAL_SECRET", &secret),
        ],
        &[("OS_CLOUD", "ours"), ("OS_CLIENT_CONFIG_FILE", &file)],
    ];
    for way in ways {
        run_in_subprocess(THIS, &[way, &[("TEST_URI", &server.mount_without_login("environment").uri)]].concat());
    }
    server.stop().unwrap();
}

/// The error of listing a mount, and its message. Neither may contain a secret.
async fn mount_error(spec: &MountSpec) -> (Error, String) {
    let error = list_root(&open(spec).unwrap()).await.unwrap_err();
    let words = error.to_string();
    for (name, value) in &spec.options {
        let is_secret = ["password", "secret"].iter().any(|kind| name.contains(kind));
        assert!(!is_secret || !format!("{words} {error:?}").contains(value.expose()), "{words}");
    }
    println!("{words}");
    (error, words)
}

#[tokio::test(flavor = "multi_thread")]
async fn login_errors_are_explained() {
    let server = started(Tokens::Revocable).await;
    let good = server.mount("p");
    let with = |name: &str, value: &str| good.clone().option(name, value);
    for (name, value) in [
        ("os_password", "not-the-password"),
        ("os_username", "nobody-here"),
        ("os_user_domain_name", "no-such-domain"),
        ("os_project_name", "no-such-project"),
        ("os_project_domain_name", "Default"),
    ] {
        let (error, words) = mount_error(&with(name, value)).await;
        assert!(matches!(error, Error::WrongKeys { .. }), "{name}: {error:?}");
        assert!(words.contains("HTTP 401") && words.contains("the project"), "{name}: {words}");
    }
    let no_project = good.options.iter().filter(|(name, _)| !name.starts_with("os_project"));
    let no_project = MountSpec { options: no_project.map(|(n, v)| (n.clone(), v.clone())).collect(), ..good.clone() };
    let (error, words) = mount_error(&no_project).await;
    assert!(matches!(error, Error::WrongRegion { .. }) && words.contains("of no project"), "{words}");
    let (error, words) = mount_error(&with("os_region_name", "nowhere")).await;
    assert!(
        matches!(error, Error::WrongRegion { .. }) && words.contains("nowhere") && words.contains("here"),
        "{words}"
    );
    let (error, words) = mount_error(&with("os_interface", "internal")).await;
    assert!(matches!(error, Error::WrongRegion { .. }) && words.contains("no internal object store"), "{words}");
    let (error, words) = mount_error(&with("os_auth_url", &server.auth_url().replace("/v3", "/identity/v3"))).await;
    assert!(
        matches!(error, Error::Unreachable { .. }) && words.contains("no login service at this address"),
        "{words}"
    );
    let (error, words) = mount_error(&MountSpec { uri: "swift://no-such-container".into(), ..good.clone() }).await;
    assert!(matches!(error, Error::MissingBucket { .. }) && words.contains("no-such-container"), "{words}");

    check_refused_application_credentials(&server).await;
    check_insufficient_role(&server).await;
    check_incomplete_catalogs(&server).await;
    server.stop().unwrap();
}

/// Tests a wrong secret and a deleted application credential.
async fn check_refused_application_credentials(server: &Keystone) {
    let (id, secret) = application_credential(server, server.member(), "one").await;
    let spec = server
        .mount_without_login("p")
        .option("os_auth_url", server.auth_url())
        .option("os_application_credential_id", &id);
    let good = spec.clone().option("os_application_credential_secret", &secret);
    list_root(&open(&good).unwrap()).await.unwrap();
    let (error, _) = mount_error(&spec.option("os_application_credential_secret", "not-the-secret")).await;
    assert!(matches!(error, Error::WrongKeys { .. }), "{error:?}");
    let user = server.find("user", &server.member().name).await.unwrap();
    let path = format!("/users/{user}/application_credentials/{id}");
    server.call_api(server.member(), Method::DELETE, &path, &Value::Null).await.unwrap();
    let (error, words) = mount_error(&good).await;
    assert!(matches!(error, Error::WrongKeys { .. }), "{error:?}");
    assert!(words.contains("os_application_credential_id"), "{words}");
}

/// A user without a role in Swift can log in but has no access.
async fn check_insufficient_role(server: &Keystone) {
    let Login { domain, .. } = server.member();
    let reader = Login { name: "reader".into(), password: "reads-a-little".into(), ..server.member().clone() };
    let domain_id = server.find("domain", domain).await.unwrap();
    let user = json!({ "name": reader.name, "password": reader.password, "domain_id": domain_id });
    let user = server.create("user", user).await.unwrap();
    let project = server.find("project", &reader.project).await.unwrap();
    let role = server.find("role", "reader").await.unwrap();
    let path = format!("/projects/{project}/users/{user}/roles/{role}");
    server.call_api(server.admin(), Method::PUT, &path, &Value::Null).await.unwrap();
    let spec = server.mount("p").option("os_username", &reader.name).option("os_password", &reader.password);
    let (error, words) = mount_error(&spec).await;
    assert!(matches!(error, Error::PermissionDenied { .. }) && words.contains("HTTP 403"), "{words}");
}

/// Tests two regions without a selected one, and then a catalog without an object store.
async fn check_incomplete_catalogs(server: &Keystone) {
    let service = server.find("service", "swift").await.unwrap();
    server.create("region", json!({ "id": "there" })).await.unwrap();
    let endpoint = json!({
        "service_id": service, "interface": "public", "region_id": "there", "url": "http://127.0.0.1:1/v1/AUTH_$(project_id)s",
    });
    server.create("endpoint", endpoint).await.unwrap();
    let good = server.mount("p");
    let any = good.options.iter().filter(|(name, _)| *name != "os_region_name");
    let any = MountSpec { options: any.map(|(name, value)| (name.clone(), value.clone())).collect(), ..good.clone() };
    let (error, words) = mount_error(&any).await;
    assert!(
        matches!(error, Error::WrongRegion { .. }) && words.contains("there") && words.contains("os_region_name"),
        "{words}"
    );
    list_root(&open(&good).unwrap()).await.unwrap();
    let path = format!("/services/{service}");
    server.call_api(server.admin(), Method::DELETE, &path, &Value::Null).await.unwrap();
    let (error, words) = mount_error(&good).await;
    assert!(matches!(error, Error::WrongRegion { .. }) && words.contains("no public object store"), "{words}");
}

/// The status of a HEAD request for the container with this token.
async fn status_with(server: &Keystone, account: &str, token: &str) -> StatusCode {
    let request = Request::head(format!("{account}/{}", server.container())).header("x-auth-token", token);
    call(request.body(Bytes::new()).unwrap()).await.unwrap().status()
}

/// Logs in like another program. Returns the account's URL and a token.
async fn token_of(server: &Keystone, login: &Login) -> (String, String) {
    let login = server.log_in(login).await.unwrap();
    let document: Value = serde_json::from_slice(login.body()).unwrap();
    let services = document["token"]["catalog"].as_array().unwrap();
    let swift = services.iter().find(|service| service["type"] == "object-store").unwrap();
    let account = swift["endpoints"][0]["url"].as_str().unwrap().to_owned();
    (account, login.headers()["x-subject-token"].to_str().unwrap().to_owned())
}

/// Waits until another token of the same age has expired. No request of the mount may fail.
#[tokio::test(flavor = "multi_thread")]
async fn expired_tokens_are_renewed() {
    let server = started(Tokens::Expiring(5)).await;
    let store = open(&server.mount("p")).unwrap();
    for _ in 0..3 {
        list_root(&store).await.unwrap();
        let (account, token) = token_of(&server, server.member()).await;
        let began = Instant::now();
        while status_with(&server, &account, &token).await != StatusCode::UNAUTHORIZED {
            assert!(began.elapsed() < TIMEOUT, "a token with a lifetime of five seconds is still valid");
            list_root(&store).await.unwrap();
            sleep(Duration::from_millis(200)).await;
        }
        list_root(&store).await.unwrap();
    }
    server.stop().unwrap();
}

/// Disabling a user revokes all its tokens. Keystone's revocation has a resolution of one second: a token issued in the
/// same second is rejected too. Regression: a mount that logged in at once kept using such a token. A mount whose token
/// was revoked within a second of its login mistook the revoked token for its successor.
#[tokio::test(flavor = "multi_thread")]
async fn revoked_token_is_replaced() {
    let server = started(Tokens::Revocable).await;
    let store = open(&server.mount("p")).unwrap();
    for _ in 0..3 {
        list_root(&store).await.unwrap();
        let (account, token) = token_of(&server, server.member()).await;
        assert_eq!(status_with(&server, &account, &token).await, StatusCode::NO_CONTENT);
        for enabled in [false, true] {
            change_user(&server, &server.member().name, json!({ "enabled": enabled })).await;
        }
        list_root(&store).await.unwrap();
        assert_eq!(status_with(&server, &account, &token).await, StatusCode::UNAUTHORIZED, "the token was not revoked");
    }
    server.stop().unwrap();
}

/// Waits until the mount works again.
async fn wait_until_works(store: &Arc<dyn UnderStore>) {
    let began = Instant::now();
    while let Err(error) = list_root(store).await {
        assert!(began.elapsed() < TIMEOUT, "{error}");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Rotates a password, which revokes all tokens at once, and an application credential, where the old and the new one
/// are valid together for a while.
#[tokio::test(flavor = "multi_thread")]
async fn credentials_rotate_without_a_new_mount() {
    let server = started(Tokens::Revocable).await;
    let mut login = server.member().clone();
    let clouds = Clouds::new();
    clouds.write(&json!({ "ours": cloud_entry(&server, &login) }));
    let store = open(&clouds.mount(&server, "ours")).unwrap();
    list_root(&store).await.unwrap();

    login.password = "another-password-than-before".to_owned();
    change_user(&server, &login.name, json!({ "password": login.password })).await;
    let error = list_root(&store).await.unwrap_err();
    assert!(matches!(error, Error::WrongKeys { .. }), "the file has the old password: {error:?}");
    clouds.write(&json!({ "ours": cloud_entry(&server, &login) }));
    wait_until_works(&store).await;

    let (id, secret) = application_credential(&server, &login, "first").await;
    let by = |id: &str, secret: &str| {
        json!({ "ours": { "auth_type": "v3applicationcredential", "region_name": server.region(), "auth": {
            "auth_url": server.auth_url(), "application_credential_id": id, "application_credential_secret": secret,
        } } })
    };
    clouds.write(&by(&id, &secret));
    sleep(Duration::from_millis(1100)).await;
    list_root(&store).await.unwrap();
    let (next_id, next_secret) = application_credential(&server, &login, "second").await;
    clouds.write(&by(&next_id, &next_secret));
    let user = server.find("user", &login.name).await.unwrap();
    // The mount has read the new credential before the old one is deleted, so no request fails.
    sleep(Duration::from_millis(1100)).await;
    list_root(&store).await.unwrap();
    let path = format!("/users/{user}/application_credentials/{id}");
    server.call_api(&login, Method::DELETE, &path, &Value::Null).await.unwrap();
    list_root(&store).await.unwrap();
    server.stop().unwrap();
}
