//! Tests signing in with ID tokens and by uid. The tests in `control/deploy/tests` cover Kubernetes' API server as the
//! identity provider.

use crate::http_api::Api;
use crate::support::{Process, citius, poll};
use crate::users::{Team, write};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use citius_client::raw::wire::{Batch, ClientId, Credentials, SIGN_IN_TOKEN, Serial, SignIn, Target};
use citius_client::raw::{Address, Connection, Deadline};
use citius_client::{Client, Config, CreateOptions, Endpoint, Error, Identity, Operation, Status};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as P256, EcdsaKeyPair, KeyPair as _};
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

/// A fake identity provider with one public key, and a folder for the client's files.
pub(crate) struct Provider {
    issuer: String,
    key: Arc<Mutex<EcdsaKeyPair>>,
    files: tempfile::TempDir,
}

fn new_key() -> EcdsaKeyPair {
    let random = SystemRandom::new();
    EcdsaKeyPair::from_pkcs8(&P256, EcdsaKeyPair::generate_pkcs8(&P256, &random).unwrap().as_ref(), &random).unwrap()
}

impl Provider {
    pub(crate) fn start() -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let issuer = format!("http://{}", listener.local_addr().unwrap());
        let key = Arc::new(Mutex::new(new_key()));
        let provider = Self { issuer: issuer.clone(), key: Arc::clone(&key), files: tempfile::tempdir().unwrap() };
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let head: String =
                    BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
                let point = key.lock().unwrap().public_key().as_ref().to_vec();
                let body = match head.starts_with("GET /.well-known/openid-configuration ") {
                    true => json!({ "issuer": issuer, "jwks_uri": format!("{issuer}/keys") }),
                    false => {
                        json!({ "keys": [{ "kty": "EC", "x": BASE64.encode(&point[1..33]), "y": BASE64.encode(&point[33..]) }] })
                    }
                };
                drop(write!(stream, "HTTP/1.0 200 OK\r\n\r\n{body}"));
            }
        });
        provider
    }

    pub(crate) fn flag(&self) -> String {
        format!("--oidc=issuer={},audience=citius", self.issuer)
    }

    pub(crate) fn token(&self, user: &str, audience: &str, seconds: i64) -> String {
        self.token_with_groups(user, audience, seconds, &[])
    }

    fn token_with_groups(&self, user: &str, audience: &str, seconds: i64, groups: &[&str]) -> String {
        let expires = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs() as i64 + seconds;
        let claims = json!({ "iss": self.issuer, "aud": [audience], "sub": user, "exp": expires, "teams": groups });
        let signed = [json!({ "alg": "ES256" }), claims].map(|part| BASE64.encode(part.to_string())).join(".");
        let signature = self.key.lock().unwrap().sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
        format!("{signed}.{}", BASE64.encode(signature))
    }

    pub(crate) fn trust(&self, cluster: &Process) {
        std::fs::write(self.files.path().join("ca"), cluster.run(&["tls", "ca"])).unwrap();
    }

    pub(crate) fn sign_in(&self, master: &str, id_token: &str) -> Result<Endpoint, Error> {
        let [file, ca_file] = ["token", "ca"].map(|name| self.files.path().join(name));
        std::fs::write(&file, id_token).unwrap();
        Endpoint::sign_in(master, Identity::IdToken { file, ca_file })
    }
}

#[test]
fn an_id_token_gives_the_rights_of_its_user_and_a_bad_one_tells_nothing() {
    let provider = Provider::start();
    let team = Team::start(&[&provider.flag()]);
    let master = team.local.endpoint();
    let good = provider.token("bo", "citius", 3600);
    provider.trust(&Process::local(&[]));
    assert!(provider.sign_in(&master, &good).unwrap_err().to_string().contains("the server is not trusted"));
    assert_eq!(team.admin.tokens().unwrap(), []);

    provider.trust(&team.local);
    let client = Client::connect(provider.sign_in(&master, &good).unwrap(), Config::default()).unwrap();
    write(&team.admin, "/data/team/f").unwrap();
    assert_eq!(write(&client, "/data/team/g").unwrap_err().status(), Status::PermissionDenied);
    let mut cat = team.local.command(&["--token-file=token", "cat", "/data/team/f"]);
    assert!(
        String::from_utf8(cat.current_dir(&provider.files).output().unwrap().stderr)
            .unwrap()
            .contains("CITIUS_CA_FILE")
    );
    assert_eq!(cat.env("CITIUS_CA_FILE", "ca").output().unwrap().stdout, b"secret");
    assert_eq!(Api::of(&team.local).expect(200, "POST /sessions", &json!({ "token": good }))["role"], "writer");
    assert_eq!(team.admin.tokens().unwrap().len(), 1, "all three share a token");

    let refusal = |id_token: &str| provider.sign_in(&master, id_token).unwrap_err().to_string();
    let impostor = Provider { issuer: provider.issuer.clone(), ..Provider::start() };
    for bad in
        [provider.token("bo", "citius", -1), provider.token("bo", "other", 3600), impostor.token("bo", "citius", 3600)]
    {
        assert_eq!(refusal(&bad), refusal("a.b.c"));
    }
    for name in ["admin", "client", "stranger"] {
        assert!(refusal(&provider.token(name, "citius", 3600)).contains("cannot sign in"));
    }
    team.audit(|line| line["reason"] == "the ID token has expired" && line["result"] == "Unauthenticated");
    team.audit(|line| line["action"] == "sign-in" && line["subject"] == "bo" && line["forwarded_for"] == "127.0.0.1");
    let logs = team.local.log() + &std::fs::read_to_string(team.local.home.join("audit.jsonl")).unwrap();
    assert!(good.split('.').all(|part| !logs.contains(part)));
}

#[test]
fn a_provider_adds_users_and_sets_their_groups_if_it_may() {
    let provider = Provider::start();
    let team = Team::start(&[&format!("{},create-users=reader,groups-claim=teams", provider.flag())]);
    provider.trust(&team.local);
    let sign_in = |name: &str, groups: &[&str]| {
        let endpoint =
            provider.sign_in(&team.local.endpoint(), &provider.token_with_groups(name, "citius", 3600, groups))?;
        let user = Client::connect(endpoint, Config::default())?.whoami()?;
        Ok::<_, Error>(format!("{} {}", user.role.name(), user.groups.join(",")))
    };
    assert_eq!(sign_in("new", &["/ml", "Domain Users"]).unwrap(), "reader ml");
    assert_eq!(sign_in("new", &["art", "ml"]).unwrap(), "reader ml,art");
    assert_eq!(sign_in("bo", &[]).unwrap(), "writer ");
    assert!(["admin", "client", "no name"].iter().all(|name| sign_in(name, &["ml"]).is_err()));
    team.audit(|line| line["subject"] == "new" && line["groups"] == "ml,art");
}

/// The client first connects to a follower, and the provider rotates its key during the write.
#[test]
fn a_writer_outlives_its_id_token_if_the_file_is_renewed() {
    let provider = Provider::start();
    let team = Team::start(&[&provider.flag()]);
    let join = format!("--join={}", team.local.endpoint());
    let token = team.local.home.join("token");
    let follower = Process::start(&[
        "master",
        "--listen",
        "127.0.0.1:0",
        &provider.flag(),
        &join,
        "--token-file",
        token.to_str().unwrap(),
    ]);
    provider.trust(&team.local);
    let endpoint = provider.sign_in(&follower.endpoint(), &provider.token("ada", "citius", 20)).unwrap();
    let client = Client::connect(endpoint.clone(), Config::default()).unwrap();
    let mut writer = client.create("/data/team/f", CreateOptions::default()).unwrap();
    writer.write_all(b"across").unwrap();
    *provider.key.lock().unwrap() = new_key();
    std::fs::write(provider.files.path().join("token"), provider.token("ada", "citius", 3600)).unwrap();
    poll("the first token ends", || {
        let ids: Vec<_> = team.admin.tokens().unwrap().iter().map(|token| Some(token.id)).collect();
        (ids == [client.endpoint().token.id()] && ids != [endpoint.token.id()]).then_some(()).ok_or(format!("{ids:?}"))
    });
    writer.close().unwrap();
    // Connect again with the same endpoint, as a forked process does.
    assert_eq!(Client::connect(endpoint, Config::default()).unwrap().read_file("/data/team/f").unwrap(), b"across");
}

#[test]
fn the_public_token_serves_only_to_show_an_id_token() {
    let team = Team::start(&[]);
    let deadline = Deadline::after(crate::support::TIMEOUT);
    write(&team.admin, "/data/f").unwrap();
    let master = team.local.endpoint();
    let worker = team.admin.open("/data/f").unwrap().locations(0..1).unwrap().remove(0).address;
    let connect = |address: &str, target| {
        let credentials = Credentials { token: SIGN_IN_TOKEN, client: ClientId([1; 16]), user: String::new(), target };
        Connection::connect(&Address::Tcp(address.to_owned()), &credentials, deadline)
    };
    for (address, target) in
        [(&master, Target::Master), (&master, Target::Log), (&worker, Target::Shard(0)), (&worker, Target::SignIn)]
    {
        assert_eq!(connect(address, target).err().unwrap().status(), Status::Unauthenticated, "{target:?}");
    }
    let account = SignIn::Account { name: "ada".into(), host: String::new() };
    assert_eq!(
        connect(&master, Target::SignIn).unwrap().call(&account, deadline).unwrap_err().status(),
        Status::Unauthenticated
    );
    let batch = Batch { first: Serial(1), operations: vec![Operation::Cluster] };
    assert!(connect(&master, Target::SignIn).unwrap().call(&batch, deadline).is_err());
}

#[test]
fn a_process_signs_in_as_its_account_also_after_a_crash() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::set_permissions(&folder, PermissionsExt::from_mode(0o755)).unwrap();
    let socket = folder.path().join("socket").display().to_string();
    let mut team = Team::start(&["--sign-in-socket", &socket]);
    team.local.run(&["user", "add", "nobody", "--groups=ml"]);
    write(&team.admin, "/data/team/f").unwrap();
    team.local.kill();
    team.local.restart();
    let run = |uid: &str, arguments: &[&str]| {
        // Run the executable through a descriptor, because the other account might lack access to the directory that
        // contains it.
        let mut command = std::process::Command::new("setpriv");
        command.args(["--reuid", uid, "/proc/self/fd/0", "--token-file", &socket]).args(arguments);
        let output = command.stdin(std::fs::File::open(citius().get_program()).unwrap()).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    assert_eq!(run("nobody", &["cat", "/data/team/f"]), "secret");
    assert!(run("nobody", &["rm", "/data/team/f"]).contains("nobody lacks the right w on /data/team"));
    assert!(run("daemon", &["ls", "/"]).contains("\"daemon\" cannot sign in"));
    assert!(run("54321", &["ls", "/"]).contains("no account with the uid 54321"));
    team.audit(|line| line["subject"] == "nobody" && line["interface"] == "socket");
}

#[test]
fn the_audit_log_has_the_callers_of_http_and_s3_with_right_and_wrong_keys() {
    let team = Team::start(&[]);
    let token = team.token("ada");
    let environment = team.local.text(&["s3", "env", "--key=default"]);
    let s3: String = environment
        .split("http://")
        .nth(1)
        .unwrap()
        .chars()
        .take_while(|character| ".:0123456789".contains(*character))
        .collect();
    let key = citius_s3::key_of_user(&token).unwrap().id;
    let http = team.admin.cluster().unwrap().http_address;
    let curl = |arguments: &[&str]| {
        let flags = ["-q", "-s", "--noproxy", "*", "--interface", "127.0.0.9", "-X", "PUT", "--data", "x"];
        assert!(std::process::Command::new("curl").args(flags).args(arguments).output().unwrap().status.success());
    };
    for secret in [token.to_hex(), "ab".repeat(32)] {
        curl(&["--oauth2-bearer", &secret, &format!("http://{http}/api/v1/content?path=/data/team/http")]);
        let user = format!("{key}:{secret}");
        let url = format!("http://{s3}/data/team/s3");
        curl(&[
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "-H",
            "x-amz-content-sha256: UNSIGNED-PAYLOAD",
            "--user",
            &user,
            &url,
        ]);
    }
    for (interface, result) in [("http", "Ok"), ("http", "Unauthenticated"), ("s3", "Ok"), ("s3", "Unauthenticated")] {
        team.audit(|line| {
            let origin = line.get("forwarded_for").unwrap_or(&line["address"]);
            origin == "127.0.0.9" && line["interface"] == interface && line["result"] == result
        });
    }
}
