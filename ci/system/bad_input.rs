//! Invalid input and machines with low limits: each leads to a clear error or a reported fallback, and the server keeps
//! running.

use crate::support::{Process, TIMEOUT, citius, files_below, noise, put};
use citius_client::raw::wire::{
    Batch, ClientHandshake, ClientId, Credentials, Encoder, HEADER_BYTES_MAX, Hello, Serial, Target,
};
use citius_client::{Endpoint, Operation, Token};
use citius_testbed::servers::SeaweedFs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Instant;

/// Long enough not to occur anywhere by chance.
const SECRET: &str = "hunter2-planted-secret-0123456789";
const SMALL: [&str; 6] = ["--listen", "127.0.0.1:0", "--memory", "64MiB", "--shards", "1"];

/// Fails if a message looks like a panic.
fn assert_no_panic(text: &str) {
    for word in ["panicked", "RUST_BACKTRACE", "unwrap"] {
        assert!(!text.contains(word), "{text}");
    }
}

/// Starts `citius local`, which must fail with the exit code `code`, and returns its standard error.
fn start_fails(code: i32, home: &Path, arguments: &[&str]) -> String {
    let output = citius().arg("local").args(arguments).arg("--home").arg(home).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{arguments:?} said: {said}");
    assert_no_panic(&said);
    assert!(!home.join("endpoint").exists(), "a failed start must not write the endpoint");
    said
}

/// Checks that the server still works.
fn assert_serves(local: &Process) {
    assert_eq!(local.text(&["cat", "/data/f"]), "served");
    assert_no_panic(&local.log());
}

/// Returns a folder with one file, and the value of `--mount` for it.
fn data() -> (tempfile::TempDir, String) {
    let data = tempfile::tempdir().unwrap();
    put(data.path().join("f"), b"served");
    let flag = format!("/data={}", data.path().display());
    (data, flag)
}

#[test]
fn invalid_mounts_are_rejected_with_a_reason() {
    let (data, flag) = data();
    let local = Process::local(&["--mount", &flag]);
    let folder = data.path().to_str().unwrap();
    let file = data.path().join("f");
    let add = |code, arguments: &[&str], words: &[&str]| {
        let said = local.fails(code, &[&["mount", "add"], arguments].concat());
        for word in words {
            assert!(said.contains(word), "no {word:?} in: {said}");
        }
        assert_no_panic(&said);
        assert_serves(&local);
    };
    add(2, &["/x", "foo://bucket"], &["foo", "s3:", "file:"]);
    add(2, &["/x", "/nonexistent/folder"], &["/nonexistent/folder", "does not exist"]);
    add(2, &["/x", file.to_str().unwrap()], &["folder"]);
    add(2, &["x", folder], &["must start with /"]);
    add(2, &["/x", folder, "--option", "aws_region=x"], &["aws_region"]);
    add(2, &["/x", folder, "--sync-interval", "soon"], &["--sync-interval"]);
    add(2, &["/x", "s3://"], &["s3://"]);
    add(1, &["/data", folder], &["already", "citius mount rm /data"]);
    add(1, &["/", folder], &["already"]);
    local.fails(3, &["mount", "rm", "/none"]);
    local.fails(1, &["cat", "/data"]);
    local.fails(3, &["cat", "/data/none"]);
    local.fails(3, &["ls", "/none"]);
    local.fails(2, &["cat", "data/f"]);
    let json = local.fails(3, &["--json", "cat", "/data/none"]);
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!((&json["error"]["exit_code"], &json["error"]["status"]), (&3.into(), &"NotFound".into()));
}

/// Checks a bucket with no AWS settings in the environment other than `variables`, and returns the standard error.
fn check_bucket_with(variables: &[(&str, &str)]) -> String {
    // Nothing listens on this port, so the machine has no role either.
    let options =
        ["aws_metadata_endpoint=http://127.0.0.1:1", "aws_endpoint=http://127.0.0.1:1", "aws_allow_http=true"];
    let options = options.map(|option| format!("--option={option}"));
    let mut command = citius();
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("AWS_")) {
        command.env_remove(name);
    }
    for name in ["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"] {
        command.env(name, "/nonexistent/citius-tests/aws");
    }
    command.envs(variables.iter().copied());
    let output = command.args(["mount", "check", "s3://bucket"]).args(options).output().unwrap();
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn missing_aws_keys_are_reported_with_the_options_and_the_variables() {
    let said = check_bucket_with(&[]);
    for words in [
        "no keys",
        "--option NAME=VALUE",
        "mount options aws_access_key_id and aws_secret_access_key",
        "environment variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    ] {
        assert!(said.contains(words), "no {words:?} in: {said}");
    }
}

/// Regression test: the variable was ignored, and the metadata service was asked for keys.
#[test]
fn variable_disables_the_metadata_service() {
    let said = check_bucket_with(&[("AWS_EC2_METADATA_DISABLED", "TRUE")]);
    for words in ["no keys", "metadata service is disabled by AWS_EC2_METADATA_DISABLED"] {
        assert!(said.contains(words), "no {words:?} in: {said}");
    }
}

/// Regression test: the query became a part of the prefix, and listings of mounts did not show it.
#[test]
fn uri_with_a_query_is_refused_without_showing_it() {
    let uri = format!("s3://bucket/prefix?key={SECRET}");
    let options = ["aws_endpoint=http://127.0.0.1:1", "aws_allow_http=true", "aws_skip_signature=true"];
    let options = options.map(|option| format!("--option={option}"));
    let options: Vec<&str> = options.iter().map(String::as_str).collect();
    let local = Process::local(&[]);
    for command in [vec!["mount", "add", "/x", uri.as_str()], vec!["mount", "check", uri.as_str()]] {
        let said = local.fails(2, &[command.as_slice(), options.as_slice()].concat());
        assert!(said.contains("must not contain a query") && !said.contains(SECRET), "{said}");
    }
}

#[test]
fn object_store_errors_name_the_cause_and_never_the_secret() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let server = runtime.block_on(SeaweedFs::start()).unwrap();
    let (key, secret) = server.s3().keys();
    let uri = format!("s3://{}/secrets", server.s3().name());
    let option = |name: &str, value: &str| ["--option".to_owned(), format!("{name}={value}")];
    let options = |endpoint: &str, key: &str, secret: &str| {
        [
            option("aws_endpoint", endpoint),
            option("aws_access_key_id", key),
            option("aws_secret_access_key", secret),
            option("aws_region", "us-east-1"),
            option("aws_allow_http", "true"),
        ]
        .concat()
    };
    let mut said = String::new();
    let mount =
        [vec!["--mount".to_owned(), format!("/s={uri}")], options(server.s3().endpoint(), key, secret)].concat();
    let mut arguments = vec!["local"];
    arguments.extend(SMALL);
    arguments.extend(mount.iter().map(String::as_str));
    let local = Process::start_in(&[("CITIUS_LOG", "debug")], &arguments);
    let mut add = |code, uri: &str, options: Vec<String>, words: &[&str]| {
        let mut arguments = vec!["mount", "add", "/x", uri];
        arguments.extend(options.iter().map(String::as_str));
        let output = local.command(&arguments).env("CITIUS_LOG", "debug").output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(code), "{error}");
        for word in words {
            assert!(error.contains(word), "no {word:?} in: {error}");
        }
        said.push_str(&error);
        said.push_str(&String::from_utf8_lossy(&output.stdout));
    };
    add(4, &uri, options(server.s3().endpoint(), key, SECRET), &["key"]);
    add(4, &uri, options(server.s3().endpoint(), "unknown", SECRET), &["key"]);
    add(2, "s3://missing-bucket", options(server.s3().endpoint(), key, secret), &["missing-bucket"]);
    // A port that was just released, so nothing listens on it.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let unused = format!("http://{}", listener.local_addr().unwrap());
    drop(listener);
    add(5, &uri, options(&unused, key, SECRET), &[&unused, "does not answer"]);
    add(
        2,
        &uri,
        [options(server.s3().endpoint(), key, SECRET), option("aws_secret_acess_key", SECRET).to_vec()].concat(),
        &["aws_secret_acess_key"],
    );
    add(2, &format!("s3://user:{SECRET}@bucket"), options(server.s3().endpoint(), key, secret), &[]);

    local.run(&["mkdir", "/s/d"]);
    let http = local.json(&["cluster"])["endpoints"]["http"].as_str().unwrap().to_owned();
    let token = std::fs::read_to_string(local.home.join("token")).unwrap();
    for arguments in [
        &["mount", "ls"][..],
        &["--json", "mount", "ls"],
        &["cluster"],
        &["--json", "cluster"],
        &["stat", "/s/d"],
        &["ls", "-l", "/s"],
    ] {
        said.push_str(&local.text(arguments));
    }
    for page in ["/metrics", "/api/v1/status", "/api/v1/config", "/readyz", "/nothing"] {
        said.push_str(&http_get(&http, page, Some(token.trim())));
    }
    assert!(said.contains("citius_") && said.contains("/s"), "the pages must not be empty: {said}");
    said.push_str(&local.log());
    for hidden in [SECRET, secret, token.trim()] {
        assert!(!said.contains(hidden), "the output contains {hidden}:\n{said}");
    }
    assert_no_panic(&said);
}

fn http_get(address: &str, page: &str, token: Option<&str>) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let header = token.map_or_else(String::new, |token| format!("Authorization: Bearer {token}\r\n"));
    write!(stream, "GET {page} HTTP/1.1\r\nHost: {address}\r\n{header}Connection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// The side that closes a connection.
#[derive(PartialEq, Clone, Copy)]
enum ClosedBy {
    Client,
    Server,
}

fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream
}

/// Sends bytes and returns the response. `closed_by` decides whether the client's side stays open, so that the server
/// has to close the connection.
fn send_on(mut stream: TcpStream, closed_by: ClosedBy, bytes: &[u8]) -> Vec<u8> {
    // The server may have closed the connection already.
    let _ = stream.write_all(bytes);
    if closed_by == ClosedBy::Client {
        let _ = stream.shutdown(std::net::Shutdown::Write);
    }
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response);
    response
}

#[test]
fn invalid_frames_close_only_their_connection() {
    let (_data, flag) = data();
    let local = Process::local(&["--mount", &flag]);
    let token = Endpoint::from_home(&local.home).unwrap().token;
    let mut batch = Vec::new();
    Encoder::default().request(&mut batch, 2, &Batch { first: Serial(1), operations: vec![Operation::MountList] }, 0);
    let mut oversized = batch.clone();
    oversized[8..12].copy_from_slice(&(HEADER_BYTES_MAX as u32 + 16).to_le_bytes());
    let mut endless = batch.clone();
    endless[16..24].copy_from_slice(&u64::MAX.to_le_bytes());
    let mut flipped = batch.clone();
    *flipped.last_mut().unwrap() ^= 1;
    let cluster = local.json(&["cluster"]);
    let client = ClientId([1; 16]);
    let worker = cluster["workers"][0]["data"].as_str().unwrap().to_owned();
    for (address, target) in [(local.endpoint(), Target::Master), (worker, Target::Shard(0))] {
        let greet = |token: &Token| {
            let credentials = Credentials { token: token.clone(), client, user: String::new(), target };
            let mut stream = connect(&address);
            ClientHandshake::new(&credentials, [1; 32]).run(&mut stream).map(|_| stream)
        };
        let admitted = || greet(&token).unwrap();
        for bad in [noise(1 << 16, 1), vec![0xff; 64], b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec(), Vec::new()] {
            send_on(connect(&address), ClosedBy::Client, &bad);
            send_on(admitted(), ClosedBy::Client, &bad);
        }
        for bad in [&oversized, &endless, &flipped] {
            assert!(!send_on(admitted(), ClosedBy::Server, bad).is_empty(), "an error must precede the close");
        }
        // This frame is valid, but it is a request for the master, which a worker's shard does not support.
        send_on(admitted(), ClosedBy::Client, &batch);
        let mut hello = Vec::new();
        Encoder::default().request(
            &mut hello,
            1,
            &Hello { nonce: [1; 32], client, user: String::new(), target, login: Default::default() },
            0,
        );
        for cut in [1, 31, 32, hello.len() - 1, hello.len()] {
            send_on(connect(&address), ClosedBy::Client, &hello[..cut]);
        }
        for cut in [1, 31, 32, batch.len() - 1] {
            send_on(admitted(), ClosedBy::Client, &batch[..cut]);
        }
        let refused = greet(&Token([0; 32])).unwrap_err();
        assert!(refused.message.contains("token"), "a forged token must be refused with a message");
        assert_serves(&local);
    }
    let http = cluster["endpoints"]["http"].as_str().unwrap();
    assert!(http_get(http, "/healthz", None).starts_with("HTTP/1.1 200"));
    for token in [None, Some("0".repeat(64)), Some("x".to_owned())] {
        for page in ["/metrics", "/api/v1/status"] {
            assert!(http_get(http, page, token.as_deref()).starts_with("HTTP/1.1 401"), "{page}");
        }
    }
    send_on(connect(http), ClosedBy::Client, &noise(1 << 16, 1));
    assert_serves(&local);
}

#[test]
fn missing_forged_and_unreadable_tokens_are_denied() {
    let (_data, flag) = data();
    let local = Process::local(&["--mount", &flag]);
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        put(dir.path().join(name), text.as_bytes());
        dir.path().join(name).to_str().unwrap().to_owned()
    };
    let forged = file("forged", &"0".repeat(64));
    let damaged = file("damaged", "abc");
    let said = local.fails(4, &["--token-file", &forged, "ls", "/"]);
    let hint = "--token-file FILE or in CITIUS_TOKEN_FILE";
    assert!(said.contains("token is not valid") && said.contains(hint), "{said}");
    // On another machine, the home has no token.
    let output = citius().args(["--master", &local.endpoint(), "ls", "/"]).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(3) && said.contains(hint), "{said}");
    let said = local.fails(4, &["--token-file", &damaged, "ls", "/"]);
    assert!(said.contains("64 hexadecimal digits"), "{said}");
    let said = local.fails(3, &["--token-file", "/nonexistent/token", "ls", "/"]);
    assert!(said.contains("/nonexistent/token"), "{said}");
    // A directory can be opened but not read, even by root.
    let said = local.fails(5, &["--token-file", dir.path().to_str().unwrap(), "ls", "/"]);
    assert!(said.contains("cannot read"), "{said}");
    let said = local.fails(4, &["--master", &local.endpoint(), "--token-file", &forged, "cat", "/data/f"]);
    assert!(said.contains("token"), "{said}");
    assert_serves(&local);
}

#[test]
fn home_or_port_in_use_and_home_of_another_version_are_reported() {
    let (_data, flag) = data();
    let local = Process::local(&["--mount", &flag]);
    let said = citius().args(["local"]).args(SMALL).arg("--home").arg(&local.home).output().unwrap();
    assert_eq!(said.status.code(), Some(5));
    let said = String::from_utf8_lossy(&said.stderr).into_owned();
    assert!(said.contains(&format!("process {}", local.id())) && said.contains("--home"), "{said}");
    assert_serves(&local);

    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().join("h");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let second_listener = TcpListener::bind(&address).ok();
    let port_in_use = local.endpoint();
    for flag in ["--listen", "--data-listen", "--http-listen"] {
        let mut arguments = SMALL.to_vec();
        if flag == "--listen" {
            arguments[1] = &port_in_use;
            arguments.extend(["--data-listen=127.0.0.1:0", "--http-listen=127.0.0.1:0"]);
        } else {
            arguments.extend([flag, &port_in_use]);
        }
        let said = start_fails(1, &home, &arguments);
        assert!(said.contains(&port_in_use) && said.contains("in use"), "{said}");
    }
    drop(second_listener);
    let said = start_fails(2, &home, &["--listen", "nowhere"]);
    assert!(said.contains("HOST:PORT"), "{said}");
    let said = start_fails(2, &home, &[&SMALL[..2], &["--memory", "1MiB"]].concat());
    assert!(said.contains("--memory"), "{said}");
    // Regression: the worker started, and advised to reserve more hugepages than the machine has memory.
    let said = start_fails(2, &home, &[&SMALL[..2], &["--memory", "900TiB"]].concat());
    assert!(said.contains("this machine has"), "{said}");

    std::fs::write(home.join("version"), "citius home 99\n").unwrap();
    let said = start_fails(1, &home, &SMALL);
    assert!(said.contains("citius home 99") && said.contains("--home"), "{said}");
    let file = dir.path().join("file");
    put(&file, b"");
    let output = citius().arg("local").args(SMALL).arg("--home").arg(&file).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert_no_panic(&String::from_utf8_lossy(&output.stderr));
    assert_serves(&local);
}

#[test]
fn full_memory_tier_refuses_writes_and_serves_reads() {
    let (data, flag) = data();
    put(data.path().join("cold"), &noise(20 << 20, 3));
    let mut arguments = vec!["local"];
    arguments.extend(SMALL);
    arguments.extend(["--mount", &flag]);
    let local = Process::start(&arguments);
    let own = tempfile::tempdir().unwrap();
    let source = format!("file:{}", own.path().join("s").display());
    put(own.path().join("s"), &noise(9 << 20, 4));
    let mut kept = 0;
    let said = loop {
        let output = local.try_run(&["cp", "--write-type", "must-cache", &source, &format!("/data/k{kept}")]);
        if !output.status.success() {
            assert_eq!(output.status.code(), Some(1));
            break String::from_utf8(output.stderr).unwrap();
        }
        kept += 1;
        assert!(kept <= 7, "seven of these are 63 MiB");
    };
    assert!(said.contains("full") && said.contains("--memory"), "{said}");
    assert!(kept >= 1);
    local.fails(3, &["stat", &format!("/data/k{kept}")]);
    for _ in 0..2 {
        assert!(local.run(&["cat", "/data/cold"]) == noise(20 << 20, 3), "read without caching");
    }
    assert_serves(&local);
    for i in 0..kept {
        assert!(local.run(&["cat", &format!("/data/k{i}")]) == noise(9 << 20, 4), "a dirty block was evicted");
    }
    for i in 0..kept {
        local.run(&["rm", &format!("/data/k{i}")]);
    }
    // This succeeds at once, because a full worker asks the master which files were deleted.
    local.run(&["cp", "--write-type", "must-cache", &source, "/data/again"]);
    assert!(local.run(&["cat", "/data/again"]) == noise(9 << 20, 4));
    local.run(&["load", "/data/cold"]);
    // A load also succeeds at once after a delete. Repeat it, because in a single round a heartbeat could report the
    // deletes in time by chance.
    let client = local.client();
    for _ in 0..3 {
        let names: Vec<String> = (1..kept).map(|i| format!("/data/k{i}")).collect();
        names.iter().for_each(|name| drop(local.run(&["cp", "--write-type", "must-cache", &source, name])));
        client.open("/data/cold").unwrap().free().unwrap();
        names.iter().for_each(|name| client.delete(name, false).unwrap());
        client.open("/data/cold").unwrap().load().unwrap();
    }
    assert_no_panic(&local.log());
}

/// A short file needs less memory than a whole block, so files of every write type fit into the smallest tier one after
/// another.
#[test]
fn smallest_memory_tier_accepts_consecutive_files() {
    let (data, flag) = data();
    let mut arguments = vec!["local"];
    arguments.extend(SMALL);
    arguments[4] = "16MiB";
    arguments.extend(["--mount", &flag]);
    let local = Process::start(&arguments);
    let own = tempfile::tempdir().unwrap();
    let source = format!("file:{}", own.path().join("s").display());
    put(own.path().join("s"), &noise(3 << 20, 5));
    for write_type in ["cache-through", "through", "must-cache"] {
        for i in 0..3 {
            let path = format!("/data/{write_type}{i}");
            local.run(&["cp", "--write-type", write_type, &source, &path]);
            assert!(local.run(&["cat", &path]) == noise(3 << 20, 5), "{path}");
        }
    }
    // The folder for temporaries comes and goes in the background.
    let mut files = files_below(data.path());
    files.retain(|file| !file.to_string_lossy().contains(".citius-staging"));
    assert_eq!(files.len(), 7, "{files:?}");
}

/// Runs `citius local` under resource limits, uses it, and returns its standard error.
fn run_with_limits(limits: &[&str]) -> String {
    let (data, flag) = data();
    put(data.path().join("long"), &noise(5 << 20, 6));
    let dir = tempfile::tempdir().unwrap();
    let home = dir.path().join("h");
    let mut child = Command::new("prlimit")
        .args(limits)
        .arg(env!("CARGO_BIN_EXE_citius"))
        .arg("local")
        .args(SMALL)
        .args(["--keep-memory=0", "--mount", &flag, "--home"])
        .arg(&home)
        .env_remove("CITIUS_LOG")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while !home.join("endpoint").exists() {
        if child.try_wait().unwrap().is_some() {
            // Under these limits the server is allowed to refuse to start, but it must exit with an error and not
            // panic.
            let output = child.wait_with_output().unwrap();
            let said = String::from_utf8_lossy(&output.stderr).into_owned();
            assert_eq!(output.status.code(), Some(1), "{limits:?}: {said}");
            assert_no_panic(&said);
            return said;
        }
        assert!(Instant::now() < deadline, "neither ready nor exited under {limits:?}");
        std::thread::sleep(std::time::Duration::from_millis(5));
    }
    let run = |arguments: &[&str]| -> Output { citius().arg("--home").arg(&home).args(arguments).output().unwrap() };
    let cat = run(&["cat", "/data/long"]);
    run(&["mkdir", "/other"]);
    let copy = run(&["cp", "/data/long", "/other/copy"]);
    let cat_copy = run(&["cat", "/other/copy"]);
    Command::new("kill").arg(child.id().to_string()).status().unwrap();
    let output = child.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(cat.stdout == noise(5 << 20, 6), "{limits:?}: {said}\n{}", String::from_utf8_lossy(&cat.stderr));
    assert!(copy.status.success(), "{limits:?}: {said}\n{}", String::from_utf8_lossy(&copy.stderr));
    assert!(cat_copy.stdout == noise(5 << 20, 6), "{limits:?}: {said}");
    assert_eq!(output.status.code(), Some(0), "{limits:?}: {said}");
    assert_no_panic(&said);
    said
}

#[test]
fn low_limits_are_tolerated_or_reported() {
    let said = run_with_limits(&["--nofile=1024:1024"]);
    assert!(said.contains("is ready"), "{said}");
    for limits in ["--memlock=0:0", "--memlock=65536:65536"] {
        let said = run_with_limits(&[limits]);
        assert!(said.contains("is ready"), "{limits}: {said}");
    }
    for limits in ["--nofile=128:128", "--nofile=64:64", "--nofile=24:24"] {
        let said = run_with_limits(&[limits]);
        assert!(said.contains("is ready") || said.contains("ulimit -n"), "{limits}: {said}");
    }
}

/// The note appears only on machines where the memory tier has no hugepages.
#[test]
fn missing_hugepages_are_reported_with_a_fix() {
    let local = Process::local(&["--hugepage-pool=true"]);
    // It is printed after the process has become ready.
    let banner = |local: &Process| {
        crate::support::poll("the banner", || {
            Some(local.log()).filter(|log| log.contains("Next commands")).ok_or(local.log())
        })
    };
    let log = banner(&local);
    let backing = local.json(&["cluster"])["workers"][0]["backing"].as_str().unwrap().to_owned();
    assert!(log.contains(&backing), "{log}");
    let is_on_epoll = std::env::var("CITIUS_IO_ENGINE").is_ok_and(|engine| engine == "epoll");
    assert_eq!(log.contains(" on glommio, "), !is_on_epoll, "{log}");
    assert_eq!(log.contains("nr_hugepages"), backing != "hugetlb", "{backing}: {log}");

    let local = Process::local(&["--hugepage-pool=false"]);
    let log = banner(&local);
    assert!(!log.contains("hugetlb") && !log.contains("nr_hugepages"), "{log}");
    // The allocator once forbade transparent hugepages to the whole process, so the tier always had small pages.
    let may_have_them =
        |pid: &str| std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap().contains("THP_enabled:\t1");
    assert!(may_have_them(&local.id().to_string()) || !may_have_them("self"));
}

/// Hundreds of idle connections must not keep other clients out.
#[test]
fn idle_connections_do_not_block_others() {
    let (_data, flag) = data();
    let local = Process::local(&["--mount", &flag]);
    let data_address = local.json(&["cluster"])["workers"][0]["data"].as_str().unwrap().to_owned();
    let silent: Vec<_> = [local.endpoint(), data_address]
        .iter()
        .flat_map(|address| (0..300).map(move |_| TcpStream::connect(address).unwrap()))
        .collect();
    assert_serves(&local);
    drop(silent);
    assert_serves(&local);
}

/// Regression: `--master nonsense` failed to connect with exit code 5, as if a retry could help.
#[test]
fn invalid_master_address_is_a_usage_error() {
    for master in ["nonsense", ":7700", "host:", "host:0", "host:99999", "host:7700x"] {
        for command in [&["ls"][..], &["worker", "--home", "/nonexistent/citius-tests/w"]] {
            let output = citius().args(["--master", master]).args(command).output().unwrap();
            let said = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(2), "{master}: {said}");
            assert!(said.contains("HOST:PORT"), "{said}");
        }
    }
}

/// Regression: nothing started if XDG_RUNTIME_DIR named a missing directory, as after su(1).
#[test]
fn missing_runtime_directory_falls_back_to_tcp() {
    let (_data, flag) = data();
    let local = Process::start_in(
        &[("XDG_RUNTIME_DIR", "/proc/none/such")],
        &["local", "--listen", "127.0.0.1:0", "--memory", "64MiB", "--shards", "1", "--mount", &flag],
    );
    assert_serves(&local);
    assert!(local.log().contains("served over TCP") && local.log().contains("/proc/none/such"), "{}", local.log());
}
