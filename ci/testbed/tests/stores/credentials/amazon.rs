//! Credentials of AWS: keys, profiles, web identities, and roles of containers and machines, on SeaweedFS.

use std::sync::Arc;

use citius_testbed::servers::{AuthProxy, Credential, InterceptingProxy, SeaweedFs};
use citius_understore::MountSpec;
use http::{Request, Response};

use super::issuer::{CredentialIssuer, Keys, field, has, header, request_line, response};
use super::login::{check_incomplete, check_refused, check_unreachable};
use crate::logged::CapturedLog;

const ROLE: &str = "arn:aws:iam::123456789012:role/storage";
const FIXED: &str = "hidden-fixed";
/// An identity token for which STS is unavailable.
const AT_NIGHT: &str = "hidden-at-night";

/// Emulates STS, the credential endpoints of ECS and EKS containers, and the metadata server.
fn answer(issuer: &CredentialIssuer, request: &Request<String>) -> Response<String> {
    let roles = "http://169.254.169.254/latest/meta-data/iam/security-credentials/";
    let line = request_line(request);
    let has_session = header(request, "x-aws-ec2-metadata-token") == "hidden-session";
    let Some(line) = line.strip_prefix("GET ") else { return post(issuer, request, &line) };
    if line == "http://169.254.170.2/v2/credentials/hidden-uuid" {
        return response(200, json(&issuer.issue_keys()));
    }
    if line == "http://169.254.170.23/v1/credentials" {
        let shown = header(request, "authorization");
        return if issuer.is_identity_token(shown) || shown == FIXED {
            response(200, json(&issuer.issue_keys()))
        } else {
            response(401, format!(r#"{{"code": "InvalidToken", "message": "{shown} is not known"}}"#))
        };
    }
    match line.strip_prefix(roles) {
        Some(_) if !has_session => response(401, ""),
        Some("") => response(200, "storage-role\n"),
        Some("storage-role") => response(200, json(&issuer.issue_keys())),
        _ => response(404, ""),
    }
}

fn post(issuer: &CredentialIssuer, request: &Request<String>, line: &str) -> Response<String> {
    match line {
        "PUT http://169.254.169.254/latest/api/token" => {
            let is_wished = header(request, "x-aws-ec2-metadata-token-ttl-seconds").parse::<u32>().is_ok();
            if is_wished { response(200, "hidden-session") } else { response(400, "") }
        }
        "POST https://sts.us-east-1.amazonaws.com/" => {
            let asks = [("Action", "AssumeRoleWithWebIdentity"), ("Version", "2011-06-15"), ("RoleArn", ROLE)];
            let shown = field(request.body(), "WebIdentityToken");
            if shown == AT_NIGHT {
                return response(503, "");
            }
            if has(request.body(), &asks)
                && issuer.is_identity_token(&shown)
                && !field(request.body(), "RoleSessionName").is_empty()
            {
                return response(200, assumed(&issuer.issue_keys()));
            }
            let error =
                format!("<Type>Sender</Type><Code>InvalidIdentityToken</Code><Message>{shown} is wrong</Message>");
            response(400, format!("<ErrorResponse><Error>{error}</Error><RequestId>r</RequestId></ErrorResponse>"))
        }
        _ => response(404, ""),
    }
}

fn json(keys: &Keys) -> String {
    keys.json("SecretAccessKey", "Token")
}

pub(crate) fn assumed(keys: &Keys) -> String {
    let Keys { id, secret, token, until } = keys;
    format!(
        r#"<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/">
             <AssumeRoleWithWebIdentityResult>
               <SubjectFromWebIdentityToken>system:serviceaccount:default:app</SubjectFromWebIdentityToken>
               <Credentials>
                 <SessionToken>{token}</SessionToken>
                 <SecretAccessKey>{secret}</SecretAccessKey>
                 <Expiration>{until}</Expiration>
                 <AccessKeyId>{id}</AccessKeyId>
               </Credentials>
             </AssumeRoleWithWebIdentityResult>
             <ResponseMetadata><RequestId>r</RequestId></ResponseMetadata>
           </AssumeRoleWithWebIdentityResponse>"#
    )
}

fn profile(number: u8) -> (String, Credential) {
    let id = format!("hidden-{number}");
    let secret = format!("hidden-s{number}");
    let token = format!("hidden-t{number}");
    let text =
        format!("[work]\naws_access_key_id = {id}\naws_secret_access_key = {secret}\naws_session_token = {token}\n");
    (text, Credential::keys(&id, &secret, Some(&token)))
}

#[tokio::test]
async fn amazon() {
    let log = CapturedLog::of_process();
    let server = SeaweedFs::start().await.unwrap();
    let issuer = CredentialIssuer::new("s3", AuthProxy::for_s3(server.s3()).unwrap());
    let answering = Arc::clone(&issuer);
    let proxy = InterceptingProxy::start(move |request| answer(&answering, request)).unwrap();
    let mount = MountSpec::new(format!("s3://{}", server.s3().name()))
        .option("aws_endpoint", issuer.proxy.endpoint())
        .option("aws_allow_http", "true")
        .option("retries_max", "0");
    let mount = proxy.route(mount);
    keys(&issuer, &mount).await;
    roles(&issuer, &mount).await;
    roles_by_environment(&issuer, &mount);
    refusals(&issuer, &mount).await;
    assert!(!log.text().is_empty() && !log.text().contains("hidden"), "{}", log.text());
    issuer.save(&format!("SeaweedFS {}", server.version()));
    server.stop().unwrap();
}

async fn keys(issuer: &CredentialIssuer, mount: &MountSpec) {
    let keys = mount.clone().option("aws_access_key_id", "hidden-id").option("aws_secret_access_key", "hidden-secret");
    let pass = |token| Credential::keys("hidden-id", "hidden-secret", token);
    issuer.check_credential("options", &keys, pass(None)).await;
    let session = keys.option("aws_session_token", "hidden-token");
    issuer.check_credential("options with a session", &session, pass(Some("hidden-token"))).await;
    let variables = [
        ("AWS_ACCESS_KEY_ID", "hidden-id"),
        ("AWS_SECRET_ACCESS_KEY", "hidden-secret"),
        ("AWS_SESSION_TOKEN", "hidden-token"),
    ];
    issuer.check_credential_in_subprocess("AWS_*", mount, &variables, pass(Some("hidden-token")));

    let (text, pass) = profile(0);
    let file = issuer.file("credentials", &text);
    let config = issuer.file("config", "");
    let variables =
        [("AWS_PROFILE", "work"), ("AWS_SHARED_CREDENTIALS_FILE", file.as_str()), ("AWS_CONFIG_FILE", config.as_str())];
    issuer.check_credential_in_subprocess("AWS_PROFILE", mount, &variables, pass);
    let named = mount
        .clone()
        .option("aws_profile", "work")
        .option("aws_shared_credentials_file", &file)
        .option("aws_config_file", &config);
    issuer.check_file_rotation("profiles", &named, "credentials", [profile(1), profile(2)]).await;
}

async fn roles(issuer: &CredentialIssuer, mount: &MountSpec) {
    let identity_token = issuer.identity_token_file();
    let identity_token = identity_token.to_str().unwrap();
    let pod = mount.clone().option("aws_web_identity_token_file", identity_token).option("aws_role_arn", ROLE);
    issuer.check_login("web identity", &pod).await;
    let config = format!("[profile pod]\nrole_arn = {ROLE}\nweb_identity_token_file = {identity_token}\n");
    let profile = mount
        .clone()
        .option("aws_profile", "pod")
        .option("aws_config_file", issuer.file("pod-config", &config))
        .option("aws_shared_credentials_file", issuer.file("no-credentials", ""));
    issuer.check_login("web identity of a profile", &profile).await;
    let ecs = mount.clone().option("aws_container_credentials_relative_uri", "/v2/credentials/hidden-uuid");
    issuer.check_login("container role", &ecs).await;
    let eks = mount
        .clone()
        .option("aws_container_credentials_full_uri", "http://169.254.170.23/v1/credentials")
        .option("aws_container_authorization_token_file", identity_token);
    issuer.check_login("container role with a token", &eks).await;
}

fn roles_by_environment(issuer: &CredentialIssuer, mount: &MountSpec) {
    const FULL: (&str, &str) = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://169.254.170.23/v1/credentials");
    let identity_token = issuer.identity_token_file();
    let identity_token = identity_token.to_str().unwrap();
    let variables = [("AWS_WEB_IDENTITY_TOKEN_FILE", identity_token), ("AWS_ROLE_ARN", ROLE)];
    issuer.check_login_in_subprocess("AWS_WEB_IDENTITY_TOKEN_FILE", mount, &variables);
    let relative = [("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/v2/credentials/hidden-uuid")];
    issuer.check_login_in_subprocess("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", mount, &relative);
    let variables = [FULL, ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", identity_token)];
    issuer.check_login_in_subprocess("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", mount, &variables);
    let variables = [FULL, ("AWS_CONTAINER_AUTHORIZATION_TOKEN", FIXED)];
    issuer.check_login_in_subprocess("AWS_CONTAINER_AUTHORIZATION_TOKEN", mount, &variables);
    // An empty home: credential files of the user would take precedence over the instance role.
    let home = issuer.folder().to_str().unwrap();
    issuer.check_login_in_subprocess("instance role", mount, &[("HOME", home)]);
}

async fn refusals(issuer: &CredentialIssuer, mount: &MountSpec) {
    let wrong = issuer.file("wrong", "hidden-wrong");
    let pod = |file: &str| mount.clone().option("aws_web_identity_token_file", file).option("aws_role_arn", ROLE);
    let names =
        ["https://sts.us-east-1.amazonaws.com", "InvalidIdentityToken", "aws_role_arn", "aws_web_identity_token_file"];
    check_refused(&pod(&wrong), &names).await;
    check_refused(&pod("/no/such/token"), &["/no/such/token", "aws_web_identity_token_file"]).await;
    let night = issuer.file("night", AT_NIGHT);
    check_unreachable(&pod(&night), &["https://sts.us-east-1.amazonaws.com", "503", "gives the keys"]).await;
    let empty = issuer.file("empty", "\n");
    check_refused(&pod(&empty), &["empty", "aws_web_identity_token_file"]).await;
    check_incomplete(&mount.clone().option("aws_role_arn", ROLE), &["aws_role_arn", "aws_web_identity_token_file"]);
    let container = mount.clone().option("aws_container_authorization_token_file", &wrong);
    check_incomplete(&container, &["aws_container_authorization_token_file", "aws_container_credentials_full_uri"]);
    let full = "http://169.254.170.23/v1/credentials";
    let eks = mount.clone().option("aws_container_credentials_full_uri", full);
    let names = ["http://169.254.170.23", "InvalidToken", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"];
    check_refused(&eks.option("aws_container_authorization_token_file", &wrong), &names).await;
    let none = issuer.file("none", "");
    let machine = mount.clone().option("aws_metadata_endpoint", "http://169.254.169.250");
    let machine = machine.option("aws_shared_credentials_file", &none).option("aws_config_file", &none);
    check_refused(&machine, &["http://169.254.169.250", "404", "give the machine a role", "aws_access_key_id"]).await;
}
