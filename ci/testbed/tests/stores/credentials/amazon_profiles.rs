//! Tests AWS profiles that get their keys through SSO, `credential_process` or `source_profile`. SeaweedFS is the S3
//! server.

use std::{
    env, fs,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use chrono::{SecondsFormat, TimeDelta, Utc};
use citius_object_stores::signature::{AccessKeys, Scheme, Scope, aws4};
use citius_testbed::{
    is_subprocess, open, run_in_subprocess,
    servers::{AuthProxy, Credential, InterceptingProxy, SeaweedFs},
};
use citius_understore::{MountSpec, Secret};
use http::{Request, Response};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use serde_json::{Value, json};

use super::amazon::assumed;
use super::issuer::{CredentialIssuer, Keys, LIFETIME_S, field, has, header, request_line, response};
use super::login::{check_incomplete, check_refused, check_unreachable};
use crate::logged::CapturedLog;

const START_URL: &str = "https://corp.awsapps.com/start";
const ROLES: &str = "arn:aws:iam::123456789012:role/";
const CONFIG: &str = r#"
[default]
sso_session = corp
sso_account_id = 123456789012
sso_role_name = storage
[profile sso]
  sso_session = corp
  sso_account_id = 123456789012
  sso_role_name = storage
[profile sso-source]
sso_session = corp
sso_account_id = 123456789012
sso_role_name = source
[sso-session corp]
sso_start_url = https://corp.awsapps.com/start
sso_region = eu-west-1
sso_registration_scopes = sso:account:access
[profile legacy]
sso_start_url = https://corp.awsapps.com/start
sso_region = eu-west-1
sso_account_id = 123456789012
sso_role_name = storage
[profile process]
credential_process = sh -c 'echo hidden >&2; cat "$HOME/.aws/printed keys"' hidden-argument
[profile static]
aws_access_key_id = hidden_id_of_source
aws_secret_access_key = hidden-secret-of-source
aws_session_token = hidden-token-of-source
[profile chained]
role_arn = arn:aws:iam::123456789012:role/storage
source_profile = middle
external_id = partner:7/a
role_session_name = ada@corp
duration_seconds = 900
[profile middle]
role_arn = arn:aws:iam::123456789012:role/middle
"#;

static STS: Scheme = aws4("sts");

/// Emulates the AWS services that issue credentials: the SSO portal and the OIDC token service of IAM Identity Center,
/// and STS.
struct Amazon {
    issuer: Arc<CredentialIssuer>,
    /// A counter that each login and each token refresh increases. Issued tokens end with its value, as in
    /// `hidden-access-3`, and only those with the current value are accepted.
    generation: Mutex<u32>,
    /// The lifetime of the access keys that the SSO portal issues, in seconds.
    lifetime_s: Mutex<i64>,
}

impl Amazon {
    fn answer(&self, request: &Request<String>) -> Response<String> {
        let query = request.uri().query().unwrap_or_default();
        match request_line(request).as_str() {
            "GET https://portal.sso.eu-west-1.amazonaws.com/federation/credentials" => self.portal(request, query),
            "POST https://oidc.eu-west-1.amazonaws.com/token" => self.refresh(request.body()),
            "GET https://sts.us-east-1.amazonaws.com/" => self.assume_role(request, query),
            _ => response(404, ""),
        }
    }

    fn portal(&self, request: &Request<String>, query: &str) -> Response<String> {
        let shown = header(request, "x-amz-sso_bearer_token");
        if shown == "hidden-at-night" {
            return response(503, "");
        }
        let valid = format!("hidden-access-{}", self.generation.lock().unwrap());
        if shown != valid || field(query, "account_id") != "123456789012" {
            return response(401, json!({"message": format!("{shown} is invalid")}).to_string());
        }
        let keys = self.keys_of_role(&field(query, "role_name"));
        let expiration = Utc::now().timestamp_millis() + *self.lifetime_s.lock().unwrap() * 1000;
        let keys = json!({
            "accessKeyId": keys.id, "secretAccessKey": keys.secret, "sessionToken": keys.token, "expiration": expiration
        });
        response(200, json!({"roleCredentials": keys}).to_string())
    }

    fn refresh(&self, body: &str) -> Response<String> {
        let mut generation = self.generation.lock().unwrap();
        let expected = json!({
            "grantType": "refresh_token", "refreshToken": format!("hidden-refresh-{generation}"),
            "clientId": "client", "clientSecret": "hidden-registration",
        });
        if serde_json::from_str::<Value>(body).unwrap() != expected {
            return response(400, json!({"error": "invalid_grant", "message": body}).to_string());
        }
        *generation += 1;
        let tokens = json!({
            "accessToken": format!("hidden-access-{generation}"), "expiresIn": 3600,
            "refreshToken": format!("hidden-refresh-{generation}"),
        });
        response(200, tokens.to_string())
    }

    /// Emulates STS `AssumeRole` for a chain of roles: the keys of `source` may assume the role `middle`, whose keys
    /// may assume `storage`.
    fn assume_role(&self, request: &Request<String>, query: &str) -> Response<String> {
        let role = field(query, "RoleArn").replace(ROLES, "");
        let settings = [("ExternalId", "partner:7/a"), ("RoleSessionName", "ada@corp"), ("DurationSeconds", "900")];
        let is_allowed = match role.as_str() {
            "middle" => is_signed_by(request, "source"),
            _ => is_signed_by(request, "middle") && has(query, &settings),
        };
        if is_allowed && field(query, "Action") == "AssumeRole" {
            return response(200, assumed(&self.keys_of_role(&role)).replace("WithWebIdentity", ""));
        }
        let error = format!("<Code>AccessDenied</Code><Message>{}</Message>", header(request, "x-amz-security-token"));
        response(403, format!("<ErrorResponse><Error>{error}</Error></ErrorResponse>"))
    }

    /// Returns access keys for a role. The S3 server accepts only those of the role `storage`.
    fn keys_of_role(&self, role: &str) -> Keys {
        if role == "storage" { self.issuer.issue_keys() } else { keys_of(role) }
    }

    /// Revokes the tokens of the last login, and stores new ones as `aws sso login` does.
    fn log_in(&self, session: &str, hours_left: i64) {
        let mut generation = self.generation.lock().unwrap();
        *generation += 1;
        let access_token = if hours_left > 0 { &format!("hidden-access-{generation}") } else { "hidden-expired" };
        store_login(session, access_token, &format!("hidden-refresh-{generation}"), hours_left);
    }
}

fn store_login(session: &str, access_token: &str, refresh_token: &str, hours_left: i64) {
    let name = digest(&SHA1_FOR_LEGACY_USE_ONLY, session.as_bytes());
    let name: String = name.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    let login = json!({
        "startUrl": START_URL, "region": "eu-west-1", "accessToken": access_token, "expiresAt": in_hours(hours_left),
        "clientId": "client", "clientSecret": "hidden-registration", "registrationExpiresAt": in_hours(24),
        "refreshToken": refresh_token,
    });
    write(&format!("sso/cache/{name}.json"), &login.to_string());
}

fn is_signed_by(request: &Request<String>, owner: &str) -> bool {
    let Keys { id, secret, token, .. } = keys_of(owner);
    let keys = AccessKeys { id: Secret::new(id), secret: Secret::new(secret), token: None };
    let shown = header(request, "authorization");
    let signed = request.headers().iter().filter(|(name, _)| shown.contains(name.as_str()));
    let signed = signed.map(|(name, value)| (name.clone(), value.clone())).collect();
    let scope = Scope { scheme: &STS, region: "us-east-1", root: "" };
    header(request, "x-amz-security-token") == token
        && shown == scope.authorization(request.method(), request.uri(), &signed, &keys)
}

fn keys_of(owner: &str) -> Keys {
    Keys {
        id: format!("hidden_id_of_{owner}"),
        secret: format!("hidden-secret-of-{owner}"),
        token: format!("hidden-token-of-{owner}"),
        until: in_hours(1),
    }
}

fn in_hours(hours: i64) -> String {
    (Utc::now() + TimeDelta::hours(hours)).to_rfc3339_opts(SecondsFormat::Secs, true)
}

fn home() -> PathBuf {
    env::var_os("HOME").unwrap().into()
}

/// Writes a file below `~/.aws`.
fn write(name: &str, text: &str) {
    let file = home().join(".aws").join(name);
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, text).unwrap();
}

/// Makes the `credential_process` command of the test's AWS profile print the access keys of `owner`, and returns those
/// keys.
fn set_printed_keys(owner: &str) -> Credential {
    let Keys { id, secret, token, until } = keys_of(owner);
    let output =
        json!({"Version": 1, "AccessKeyId": id, "SecretAccessKey": secret, "SessionToken": token, "Expiration": until});
    write("printed keys", &output.to_string());
    Credential::keys(&id, &secret, Some(&token))
}

/// Runs in a subprocess with its own `HOME`, because no mount option can point at the SSO cache or at a config file
/// with a `credential_process`.
#[tokio::test]
async fn profiles() {
    const TEST: &str = "credentials::amazon_profiles::profiles";
    if !is_subprocess(TEST) {
        let folder = tempfile::tempdir().unwrap();
        let cache = env::var_os("XDG_CACHE_HOME").map_or_else(|| home().join(".cache"), PathBuf::from);
        let mut variables = vec![("HOME", folder.path().to_owned()), ("XDG_CACHE_HOME", cache)];
        variables
            .extend(["AWS_PROFILE", "AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"].map(|name| (name, "".into())));
        return run_in_subprocess(TEST, &variables);
    }
    let log = CapturedLog::of_process();
    let server = SeaweedFs::start().await.unwrap();
    let issuer = CredentialIssuer::new("s3", AuthProxy::for_s3(server.s3()).unwrap());
    let amazon = Arc::new(Amazon { issuer, generation: Mutex::default(), lifetime_s: Mutex::new(LIFETIME_S) });
    let answering = Arc::clone(&amazon);
    let proxy = InterceptingProxy::start(move |request| answering.answer(request)).unwrap();
    let mount = MountSpec::new(format!("s3://{}", server.s3().name()))
        .option("aws_endpoint", amazon.issuer.proxy.endpoint())
        .option("aws_allow_http", "true")
        .option("retries_max", "0");
    let mount = proxy.route(mount);
    write("config", CONFIG);
    sso(&amazon, &mount).await;
    process(&amazon.issuer, &mount).await;
    chains(&amazon, &mount).await;
    assert!(log.text().contains("reqsign") && !log.text().contains("hidden"), "{}", log.text());
    server.stop().unwrap();
}

async fn sso(amazon: &Amazon, mount: &MountSpec) {
    let issuer = &amazon.issuer;
    let sso = mount.clone().option("aws_profile", "sso");
    let advice = "aws sso login --profile sso";
    check_refused(&sso, &[advice]).await;
    store_login("corp", "hidden-revoked", "hidden-revoked", 1);
    check_refused(&sso, &["401", advice]).await;
    store_login("corp", "hidden-expired", "hidden-revoked", -1);
    check_refused(&sso, &["invalid_grant", advice]).await;
    store_login("corp", "hidden-at-night", "", 1);
    check_unreachable(&sso, &["https://portal.sso.eu-west-1.amazonaws.com", "503"]).await;
    amazon.log_in("corp", -1);
    issuer.check_login("SSO with a refreshed token", &sso).await;
    amazon.log_in("corp", 1);
    issuer.check_login("SSO of the default profile", mount).await;

    let legacy = mount.clone().option("aws_profile", "legacy");
    amazon.log_in(START_URL, -1);
    check_refused(&legacy, &["expired", "aws sso login --profile legacy"]).await;
    amazon.log_in(START_URL, 1);
    issuer.check_login("legacy SSO", &legacy).await;

    // An open mount must pick up a new SSO login, although its old token has not expired. Use long-lived keys, so that
    // no background renewal races with the revocation.
    *amazon.lifetime_s.lock().unwrap() = 3600;
    amazon.log_in("corp", 1);
    let store = open(&sso).unwrap();
    store.check().await.unwrap();
    amazon.log_in("corp", 1);
    issuer.proxy.revoke_all();
    store.check().await.unwrap();
}

async fn process(issuer: &CredentialIssuer, mount: &MountSpec) {
    let process = mount.clone().option("aws_profile", "process");
    check_refused(&process, &["credential_process", "exit status: 1", "\"process\" in a terminal"]).await;
    let store = open(&process).unwrap();
    for (round, owner) in [(1, "first"), (2, "second")] {
        issuer.proxy.revoke_all();
        issuer.proxy.accept(set_printed_keys(owner));
        super::login::write_and_read(&*store, round).await;
    }
    let planted = issuer.file("planted", "[p]\ncredential_process = true\n[profile p]\ncredential_process = true\n");
    for option in ["aws_config_file", "aws_shared_credentials_file", "AWS_CONFIG_FILE"] {
        let spec = mount.clone().option("aws_profile", "p").option(option, &planted);
        check_incomplete(&spec, &["credential_process is not run", "~/.aws/config"]);
    }
}

async fn chains(amazon: &Amazon, mount: &MountSpec) {
    let chained = mount.clone().option("aws_profile", "chained");
    amazon.log_in("corp", 1);
    set_printed_keys("source");
    for source in ["static", "sso-source", "process"] {
        write("config", &format!("{CONFIG}source_profile = {source}\n"));
        amazon.issuer.check_login(&format!("two roles after {source}"), &chained).await;
    }
    set_printed_keys("stranger");
    check_refused(&chained, &["AccessDenied", "role_arn of the profile \"middle\""]).await;
}
