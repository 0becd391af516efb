//! Logins that Citius finds on a machine without any option, as the tools of each cloud do. Each runs in a process with
//! its own home, in which every server for keys and tokens is on 127.0.0.1. `credentials/` tests their renewal.

use std::{collections::BTreeMap, env, fs, io::Read, net::TcpListener, os::unix::fs::PermissionsExt, process::Command};

use citius_testbed::{is_subprocess, open, run_in_subprocess};
use citius_understore::MountSpec;
use serde_json::json;
use tempfile::TempDir;

use crate::scripted::{answer, header, scripted};

const CHILD: &str = "logins::check_mount";
const LISTING: &str = "<ListBucketResult><KeyCount>0</KeyCount></ListBucketResult>";
const BLOBS: &str = "<EnumerationResults><Blobs/></EnumerationResults>";
const MACHINE_KEYS: &str = r#"{"Code": "Success", "AccessKeyId": "id_of_the_machine", "SecretAccessKey": "s",
    "Token": "t", "Expiration": "2999-01-01T00:00:00Z"}"#;
const ROLE_KEYS: &str = "<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>id_of_the_last_role</AccessKeyId>\
    <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken><Expiration>2999-01-01T00:00:00Z</Expiration>\
    </Credentials></AssumeRoleResult></AssumeRoleResponse>";
const ROLE: &str = "role_arn = arn:aws:iam::123456789012:role/r";
/// Nothing listens there.
const NOBODY: &str = "127.0.0.1:1";

/// The home and the variables of a server.
struct Machine {
    home: TempDir,
    variables: BTreeMap<&'static str, String>,
}

impl Machine {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().display();
        let variables = [
            ("HOME", path.to_string()),
            ("PATH", format!("{path}/bin:/usr/bin:/bin")),
            ("AWS_CONFIG_FILE", format!("{path}/config")),
            ("AWS_EC2_METADATA_DISABLED", "false".to_owned()),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", format!("http://{NOBODY}")),
            ("AWS_ENDPOINT_URL_STS", format!("http://{NOBODY}")),
            ("GCE_METADATA_HOST", NOBODY.to_owned()),
            ("IDENTITY_ENDPOINT", format!("http://{NOBODY}")),
            ("IDENTITY_HEADER", "h".to_owned()),
        ];
        Self { variables: variables.into(), home }
    }

    /// Writes an executable file, and returns its path.
    fn file(&self, name: &str, text: &str) -> String {
        let file = self.home.path().join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, text).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o700)).unwrap();
        file.display().to_string()
    }

    /// A program that prints `output` if its arguments begin with `arguments`.
    fn program(&self, name: &str, arguments: &str, output: &serde_json::Value) -> String {
        self.file(
            &format!("bin/{name}"),
            &format!("#!/bin/sh\ncase \"$*\" in '{arguments}'*) echo '{output}';; *) exit 1;; esac"),
        )
    }

    fn set(&mut self, name: &'static str, value: impl Into<String>) {
        self.variables.insert(name, value.into());
    }

    /// Checks a mount of this scheme. Returns the authorization of its first request, or else its error.
    fn log_in(&self, scheme: &str, options: &[(&str, &str)]) -> Result<String, String> {
        self.first_request(scheme, options).map(|request| header(&request, "authorization").unwrap().to_owned())
    }

    fn first_request(&self, scheme: &str, options: &[(&str, &str)]) -> Result<String, String> {
        let listing = if scheme == "az" { BLOBS } else { LISTING };
        let (requests, error) = self.check(scheme, options, vec![answer(200, &[], listing)]);
        requests.into_iter().next().ok_or(error)
    }

    /// Checks a mount whose store gives these answers. Returns its requests, and its error.
    fn check(&self, scheme: &str, options: &[(&str, &str)], answers: Vec<Vec<u8>>) -> (Vec<String>, String) {
        let (endpoint, requests) = scripted(answers);
        let own = match scheme {
            "s3" => vec![("aws_endpoint", endpoint.as_str())],
            "gs" => vec![("google_base_url", endpoint.as_str())],
            _ => vec![("azure_storage_endpoint", endpoint.as_str()), ("azure_storage_account_name", "a")],
        };
        let options: BTreeMap<_, _> =
            [&own, options, &[("allow_http", "true"), ("retries_max", "0")]].concat().into_iter().collect();
        let mount = json!([format!("{scheme}://b"), options]).to_string();
        let variables = self.variables.iter().map(|(name, value)| (*name, value.as_str()));
        run_in_subprocess(CHILD, &variables.chain([("MOUNT", mount.as_str())]).collect::<Vec<_>>());
        let error = fs::read_to_string(self.home.path().join("error")).unwrap();
        (requests.try_iter().collect(), error)
    }

    #[track_caller]
    fn check_login(&self, scheme: &str, expected: &str) {
        let shown = self.log_in(scheme, &[]).unwrap();
        assert!(shown.contains(expected), "{shown}");
    }
}

/// Does nothing unless [`Machine::log_in`] has started this process.
#[tokio::test]
async fn check_mount() {
    if is_subprocess(CHILD) {
        let (uri, options): (String, BTreeMap<String, String>) =
            serde_json::from_str(&env::var("MOUNT").unwrap()).unwrap();
        let spec = options.into_iter().fold(MountSpec::new(uri), |spec, (name, value)| spec.option(name, value));
        let error = async { open(&spec)?.check().await }.await.err();
        fs::write(env::var("HOME").unwrap() + "/error", format!("{error:?}")).unwrap();
    }
}

fn metadata_answers() -> Vec<Vec<u8>> {
    ["session", "role", MACHINE_KEYS].map(|body| answer(200, &[], body)).into()
}

#[test]
fn amazons_cli_serves_the_logins_that_the_library_lacks() {
    let machine = Machine::new();
    let keys = json!({"Version": 1, "AccessKeyId": "id_of_the_cli", "SecretAccessKey": "s"});
    machine.program("aws", "configure export-credentials --format process --profile default", &keys);
    for login in ["login_session = arn", "sso_start_url = u\nsso_region = cn-north-1"] {
        machine.file("config", &format!("[default]\n{login}"));
        machine.check_login("s3", "id_of_the_cli");
    }
}

#[test]
fn a_command_comes_after_the_keys_in_credentials_and_before_those_in_config() {
    let mut machine = Machine::new();
    let keys = |id| format!("aws_access_key_id = {id}\naws_secret_access_key = s");
    machine.program("keys", "", &json!({"Version": 1, "AccessKeyId": "id_of_the_command", "SecretAccessKey": "s"}));
    machine.file("config", &format!("[default]\ncredential_process = keys\n{}", keys("id_of_config")));
    machine.check_login("s3", "id_of_the_command");
    machine.file("own", &format!("[default]\n{}", keys("id_of_credentials")));
    machine.set("AWS_SHARED_CREDENTIALS_FILE", "~/own");
    machine.set("AWS_ACCESS_KEY_ID", "");
    machine.check_login("s3", "id_of_credentials");
}

#[test]
fn role_is_assumed_with_the_machines_keys_or_a_web_identity() {
    let mut machine = Machine::new();
    let (metadata, _asked) = scripted(metadata_answers());
    machine.set("AWS_EC2_METADATA_SERVICE_ENDPOINT", metadata);
    let of_pod = ROLE_KEYS.replace("AssumeRole", "AssumeRoleWithWebIdentity").replace("last_role", "first_role");
    let (sts, asked) = scripted([ROLE_KEYS, &of_pod, ROLE_KEYS].map(|keys| answer(200, &[], keys)).into());
    machine.set("AWS_ENDPOINT_URL_STS", sts);
    let pod = format!(
        "source_profile = pod\n[profile pod]\n{ROLE}\nweb_identity_token_file = {}",
        machine.file("token", "t")
    );
    for (source, signer) in
        [("credential_source = Ec2InstanceMetadata", "id_of_the_machine"), (&pod, "id_of_the_first_role")]
    {
        machine.file("config", &format!("[default]\n{ROLE}\n{source}"));
        machine.check_login("s3", "id_of_the_last_role");
        assert!(asked.try_iter().last().unwrap().contains(signer));
    }
}

#[test]
fn failed_login_does_not_fall_back_to_the_machine() {
    let mut machine = Machine::new();
    let (metadata, asked) = scripted(metadata_answers());
    machine.set("AWS_EC2_METADATA_SERVICE_ENDPOINT", metadata);
    machine.set("AWS_PROFILE", "work");
    let expired =
        r#"{"Version": 1, "AccessKeyId": "hidden", "SecretAccessKey": "hidden", "Expiration": "2020-01-01T00:00:00Z"}"#;
    for output in [r#"{"Version": "hidden"}"#, expired] {
        machine.file("config", &format!("[profile work]\ncredential_process = echo '{output}'"));
        let error = machine.log_in("s3", &[]).unwrap_err();
        assert!(error.contains("in a terminal") && !error.contains("hidden") && asked.try_recv().is_err(), "{error}");
    }
    // A profile without a login does.
    machine.file("config", "[profile work]\nregion = eu-west-3");
    machine.check_login("s3", "id_of_the_machine");
}

#[test]
fn profile_names_the_metadata_server_and_variables_in_lower_case_do_not_count() {
    let mut machine = Machine::new();
    let (metadata, _asked) = scripted(metadata_answers());
    machine.file("config", &format!("[default]\nec2_metadata_service_endpoint = {metadata}"));
    machine.set("AWS_EC2_METADATA_SERVICE_ENDPOINT", "");
    machine.set("aws_access_key_id", "id_that_boto3_ignores");
    machine.set("aws_secret_access_key", "s");
    // If the profile were ignored, the request for the usual server would end at this proxy.
    let options = [("proxy_url", &*format!("http://{NOBODY}")), ("proxy_excludes", "127.0.0.1")];
    assert!(machine.log_in("s3", &options).unwrap().contains("id_of_the_machine"));
}

#[test]
fn role_that_needs_a_code_is_refused_with_the_way_out() {
    let machine = Machine::new();
    let keys = "aws_access_key_id = i\naws_secret_access_key = s";
    machine.file("config", &format!("[default]\n{ROLE}\nmfa_serial = m\nsource_profile = own\n[profile own]\n{keys}"));
    let error = machine.log_in("s3", &[]).unwrap_err();
    assert!(error.contains("InvalidOption") && error.contains("export-credentials --profile default"), "{error}");
}

/// With hop limit 1, the answer with a session never reaches a container. Source: botocore, `IMDSFetcher`.
#[test]
fn metadata_server_is_asked_without_a_session_if_none_arrives() {
    let mut machine = Machine::new();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    machine.set("AWS_EC2_METADATA_SERVICE_ENDPOINT", format!("http://{}", listener.local_addr().unwrap()));
    std::thread::spawn(move || {
        let _unanswered = listener.accept().unwrap();
        for body in ["role", MACHINE_KEYS] {
            let (mut stream, _) = listener.accept().unwrap();
            assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
            std::io::Write::write_all(&mut stream, &answer(200, &[], body)).unwrap();
        }
    });
    machine.check_login("s3", "id_of_the_machine");
}

#[test]
fn googles_executable_runs_only_from_the_servers_own_file() {
    let mut machine = Machine::new();
    let (sts, _asked) = scripted(vec![answer(200, &[], r#"{"access_token": "exchanged", "expires_in": 3600}"#)]);
    let kind = "urn:ietf:params:oauth:token-type:jwt";
    let printed = json!({"version": 1, "success": true, "token_type": kind, "id_token": "t", "expiration_time": 4_102_444_800_u64});
    let source = json!({"executable": {"command": machine.program("token", "", &printed)}});
    let login = json!({
        "type": "external_account", "audience": "a", "subject_token_type": kind, "token_url": sts, "credential_source": source
    });
    let file = machine.file("gcloud/application_default_credentials.json", &login.to_string());
    machine.set("CLOUDSDK_CONFIG", machine.home.path().join("gcloud").display().to_string());
    assert!(machine.log_in("gs", &[]).unwrap_err().contains("ALLOW_EXECUTABLES"));
    machine.set("GOOGLE_EXTERNAL_ACCOUNT_ALLOW_EXECUTABLES", "1");
    assert!(
        machine.log_in("gs", &[("google_application_credentials", &file)]).unwrap_err().contains("no command is run")
    );
    machine.check_login("gs", "bearer exchanged");
}

#[test]
fn file_of_boto2_comes_after_the_profile_and_before_the_machine() {
    let mut machine = Machine::new();
    let keys = |id| format!("aws_access_key_id = {id}\naws_secret_access_key = s");
    machine.file(".boto", &format!("[Credentials]\n{}", keys("id_of_boto")));
    machine.check_login("s3", "id_of_boto");
    machine.set("BOTO_CONFIG", machine.file("other", &format!("[Credentials]\n{}", keys("id_of_the_variable"))));
    machine.set("AWS_PROFILE", "work");
    machine.file("config", "[profile work]\nregion = eu-west-3");
    machine.check_login("s3", "id_of_the_variable");
    machine.file("config", &format!("[profile work]\n{}", keys("id_of_config")));
    machine.check_login("s3", "id_of_config");
}

#[test]
fn variables_of_gcloud_give_tokens_and_files_name_a_quota_project() {
    let mut machine = Machine::new();
    let (sts, _asked) = scripted(vec![answer(200, &[], r#"{"access_token": "exchanged", "expires_in": 3600}"#); 3]);
    let login = json!({
        "type": "external_account", "audience": "a", "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "token_url": sts, "credential_source": {"file": machine.file("subject", "t")}, "quota_project_id": "of-the-file"
    });
    machine.set("CLOUDSDK_AUTH_CREDENTIAL_FILE_OVERRIDE", machine.file("login.json", &login.to_string()));
    let check_project = |machine: &Machine, options: &[(&str, &str)], project| {
        let request = machine.first_request("gs", options).unwrap();
        let sent = ["authorization", "x-goog-user-project"].map(|name| header(&request, name));
        assert_eq!(sent, [Some("bearer exchanged"), Some(project)]);
    };
    check_project(&machine, &[], "of-the-file");
    machine.set("GOOGLE_CLOUD_QUOTA_PROJECT", "of-the-variable");
    check_project(&machine, &[], "of-the-variable");
    check_project(&machine, &[("google_user_project", "of-the-option")], "of-the-option");

    machine.set("CLOUDSDK_AUTH_ACCESS_TOKEN_FILE", machine.file("token", "in-a-file\n"));
    machine.check_login("gs", "bearer in-a-file");
    machine.set("CLOUDSDK_AUTH_ACCESS_TOKEN", "in-a-variable");
    machine.check_login("gs", "bearer in-a-variable");
    machine.program("gcloud", "config config-helper", &json!({"credential": {"access_token": "impersonated"}}));
    machine.set("CLOUDSDK_AUTH_IMPERSONATE_SERVICE_ACCOUNT", "a");
    machine.check_login("gs", "bearer impersonated");
}

#[test]
fn azures_cli_follows_the_managed_identity() {
    let mut machine = Machine::new();
    let token = json!({"accessToken": "of-the-cli", "expires_on": 4_102_444_800_u64, "tokenType": "Bearer"});
    machine.program("az", "account get-access-token", &token);
    machine.check_login("az", "bearer of-the-cli");
    // An option that names an identity gets no other.
    assert!(machine.log_in("az", &[("azure_storage_client_id", "c")]).unwrap_err().contains("does not answer"));
    let token = r#"{"access_token": "of-the-machine", "expires_on": "4102444800"}"#;
    let (identity, _asked) = scripted(vec![answer(200, &[], token), answer(400, &[], "")]);
    machine.set("IDENTITY_ENDPOINT", identity);
    machine.check_login("az", "bearer of-the-machine");
    machine.set("AZURE_CLIENT_ID", "unknown");
    assert!(machine.log_in("az", &[]).unwrap_err().contains("HTTP 400"));
}

/// A login with the role Contributor may fetch the account's key, but has no right to blobs. Source: azure-cli,
/// `validate_client_parameters`; Azure Storage, "Common REST API error codes".
#[test]
fn a_token_of_azures_cli_that_lacks_a_right_is_not_replaced_by_the_accounts_key() {
    let machine = Machine::new();
    let token = json!({"accessToken": "of-the-cli", "expires_on": 4_102_444_800_u64, "tokenType": "Bearer"});
    machine.file("bin/az", &format!("#!/bin/sh\ncase \"$*\" in account*) echo '{token}';; *) echo a2V5;; esac"));
    let refusal = answer(403, &[("x-ms-error-code", "AuthorizationPermissionMismatch")], "");
    let (requests, error) = machine.check("az", &[], vec![refusal, answer(200, &[], BLOBS)]);
    assert!(requests.len() == 1 && error.contains("PermissionDenied"), "{error}");
}

#[test]
fn azure_takes_a_certificate_or_a_connection_string() {
    let mut machine = Machine::new();
    machine.set("AZURE_STORAGE_CONNECTION_STRING", "AccountName=a;AccountKey=a2V5");
    machine.check_login("az", "sharedkey a:");
    let arguments = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=c", "-keyout", "/dev/stdout"];
    let pem = Command::new("openssl").args(arguments).output().unwrap().stdout;
    let (entra, _asked) =
        scripted(vec![answer(200, &[], r#"{"access_token": "of-the-certificate", "expires_in": 3600}"#); 2]);
    let pem = machine.file("client.pem", &String::from_utf8(pem).unwrap());
    machine.set("AZURE_CLIENT_CERTIFICATE_PATH", &pem);
    machine.set("AZURE_AUTHORITY_HOST", entra);
    machine.set("AZURE_CLIENT_ID", "c");
    machine.set("AZURE_TENANT_ID", "t");
    machine.check_login("az", "bearer of-the-certificate");

    let pfx = pem.replace(".pem", ".pfx");
    let arguments = ["pkcs12", "-export", "-in", &pem, "-out", &pfx, "-passout", "pass:secret"];
    assert!(Command::new("openssl").args(arguments).status().unwrap().success());
    machine.set("AZURE_CLIENT_CERTIFICATE_PATH", pfx);
    assert!(machine.log_in("az", &[]).unwrap_err().contains("AZURE_CLIENT_CERTIFICATE_PASSWORD"));
    machine.set("AZURE_CLIENT_CERTIFICATE_PASSWORD", "secret");
    machine.check_login("az", "bearer of-the-certificate");
}
