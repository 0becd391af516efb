//! TLS as an eavesdropper and as HTTPS clients see it.

use crate::support::{Process, TIMEOUT, noise, poll};
use citius_client::{Config, CreateOptions, Local, TlsMode, WriteType};
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, eth, recv, socket_with, sockopt};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::io::Read as _;
use std::net::UdpSocket;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::process::{Command, Stdio};

const PATH: &str = "/payroll/salaries-of-2027";
const LINE: &str = "Ada earns 1,000,000 a year\n";
const CONTENT_LINES: usize = 40_000;
/// The payload of the packet that ends a capture.
const END: &str = "the end of the capture";
/// The size of the capture buffer. It holds all packets of a test, so that the kernel drops none.
const CAPTURE_BYTES_MAX: usize = 256 << 20;
/// A runtime directory that is too long for the path of a Unix socket, so that clients reach workers only over TCP.
const NO_SOCKET: (&str, &str) = (
    "XDG_RUNTIME_DIR",
    "/nonexistent/a-name-that-is-too-long-for-a-socket/a-name-that-is-too-long-for-a-socket/a-name-that-is-too-long",
);

/// Moves this thread, and the processes that it starts, into a network of their own. All connections to 10.77.0.0/24
/// come from 10.77.0.1 there, so each of the other addresses looks like another machine.
fn enter_network() {
    let setup = "ip link set lo up; ip address add 10.77.0.1/32 dev lo
        ip route add local 10.77.0.0/24 dev lo src 10.77.0.1; echo; read line";
    let mut shell = Command::new("unshare");
    let mut shell =
        shell.args(["--net", "sh", "-ec", setup]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    shell.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    let namespace = std::fs::File::open(format!("/proc/{}/ns/net", shell.id())).unwrap();
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
    shell.wait().unwrap();
}

/// Captures every packet in the thread's network namespace.
struct Capture(OwnedFd);

impl Capture {
    fn start() -> Self {
        let socket = socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, Some(eth::IP)).unwrap();
        sockopt::set_socket_recv_buffer_size_force(&socket, CAPTURE_BYTES_MAX).unwrap();
        sockopt::set_socket_timeout(&socket, sockopt::Timeout::Recv, Some(TIMEOUT)).unwrap();
        Self(socket)
    }

    /// Ends the capture, and returns all packets as one string, in which bytes that are not text are replaced.
    fn finish(self) -> String {
        UdpSocket::bind("127.0.0.1:0").unwrap().send_to(END.as_bytes(), "127.0.0.1:9").unwrap();
        let mut all = Vec::new();
        let mut packet = vec![0; 1 << 20];
        while !all.ends_with(END.as_bytes()) {
            let (length, _) = recv(&self.0, &mut packet[..], RecvFlags::empty()).unwrap();
            all.extend_from_slice(&packet[..length]);
        }
        assert!(all.len() > 4 * CONTENT_LINES * LINE.len(), "the capture lacks transfers: {} bytes", all.len());
        String::from_utf8_lossy(&all).into_owned()
    }
}

/// The status and the body of a response, or the error of curl.
pub(crate) fn curl(arguments: &[&str]) -> Result<(u16, String), String> {
    let mut curl = Command::new("curl");
    curl.args(["-q", "-sS", "--noproxy", "*", "--max-time", "60", "--write-out", "%{http_code}"]);
    let output = curl.args(arguments).output().unwrap();
    if !output.status.success() {
        return Err(String::from_utf8(output.stderr).unwrap());
    }
    let mut body = String::from_utf8(output.stdout).unwrap();
    Ok((body.split_off(body.len() - 3).parse().unwrap(), body))
}

fn token_in(file: &Path) -> String {
    std::fs::read_to_string(file).unwrap().trim().to_owned()
}

/// Uses two masters and two workers by all protocols, and returns which secrets a capture of their traffic shows.
fn secrets_on_the_wire(settings: &[(&'static str, &'static str)], scheme: &str) -> Vec<&'static str> {
    enter_network();
    let capture = Capture::start();
    let start = |arguments: &[&str]| Process::start_in(&[settings, &[NO_SOCKET]].concat(), arguments);
    let master = start(&["master", "--listen=10.77.0.2:7700", "--http-listen=0.0.0.0:7702"]);
    let token_file = format!("--token-file={}", master.home.join("token").display());
    let _follower = start(&["master", "--listen=10.77.0.3:7700", "--join=10.77.0.2:7700", &token_file]);
    let worker = ["worker", "--master=10.77.0.2:7700", &token_file, "--memory=256MiB", "--shards=1"];
    let _workers = [
        start(
            &[&worker[..], &["--data-listen=10.77.0.4:7701", "--s3-listen=10.77.0.4:7703", "--s3-root-buckets"]]
                .concat(),
        ),
        start(&[&worker[..], &["--data-listen=10.77.0.5:7701"]].concat()),
    ];
    assert_eq!(master.log().contains("TLS is off"), scheme == "http");
    let run = |arguments: &[&str]| {
        let output = master.command(arguments).envs(settings.iter().copied()).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };

    let folder = tempfile::tempdir().unwrap();
    let content = LINE.repeat(CONTENT_LINES);
    let file = |name: &str, text: &str| {
        std::fs::write(folder.path().join(name), text).unwrap();
        folder.path().join(name).display().to_string()
    };
    run(&["mkdir", "/payroll"]);
    // An `async-through` write sends the content to both workers, and the path to the masters' log.
    run(&["cp", "--write-type=async-through", &format!("file:{}", file("source", &content)), PATH]);
    assert!(run(&["cat", PATH]) == content);

    // The client token is enough to get the certificate.
    let client_token = master.home.join("client-token");
    let ca = file("ca", &run(&["tls", "ca", "--token-file", client_token.to_str().unwrap()]));
    let token = token_in(&master.home.join("token"));
    let bearer = format!("Authorization: Bearer {token}");
    let metrics = format!("{scheme}://10.77.0.2:7702/metrics");
    assert_eq!(curl(&["--cacert", &ca, "-H", &bearer, &metrics]).unwrap().0, 200);
    assert!(run(&["ui"]).starts_with(&format!("{scheme}://10.77.0.2:7702/")));

    let variables: serde_json::Value = serde_json::from_str(&run(&["--json", "s3", "env"])).unwrap();
    let [endpoint, id, key] = ["AWS_ENDPOINT_URL", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]
        .map(|name| variables[name].as_str().unwrap());
    assert_eq!(endpoint, format!("{scheme}://10.77.0.4:7703"));
    let user = format!("{id}:{key}");
    let url = format!("{endpoint}{PATH}");
    let signed = ["--aws-sigv4", "aws:amz:us-east-1:s3", "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "-u", &user];
    poll("the object is served", || match curl(&[&signed[..], &["--cacert", &ca, &url]].concat())? {
        (200, body) if body == content => Ok(()),
        other => Err(format!("{other:?}")),
    });

    for url in ["http://10.77.0.2:7702/", "http://10.77.0.4:7703/"] {
        let (status, body) = curl(&[url]).unwrap();
        assert_eq!(status == 400 && body.contains("citius tls ca"), scheme == "https", "{url}: {status} {body}");
    }
    for url in ["http://10.77.0.2:7702/healthz", "http://127.0.0.1:7702/"] {
        assert_eq!(curl(&[url]).unwrap().0, 200, "{url}");
    }

    let packets = capture.finish();
    let frame = format!("CTIU{}", char::from(citius_client::raw::wire::PROTOCOL_VERSION));
    let secrets = [("token", &token[..]), ("key", key), ("path", PATH), ("content", LINE), ("frames", &frame)];
    secrets.into_iter().filter(|(_, secret)| packets.contains(secret)).map(|(name, _)| name).collect()
}

#[test]
fn a_capture_of_a_cluster_shows_no_secret_by_default() {
    assert_eq!(secrets_on_the_wire(&[], "https"), [""; 0]);
}

#[test]
fn the_same_capture_shows_all_of_them_with_tls_off() {
    assert_eq!(secrets_on_the_wire(&[("CITIUS_TLS", "off")], "http"), ["token", "key", "path", "content", "frames"]);
}

/// The sockets fill up in both directions, so threads have to retry each other's blocked sends.
#[test]
fn threads_share_an_encrypted_connection_for_large_files() {
    let local = Process::local(&["--tls=always"]);
    let config = Config { local: Local::Never, tls: TlsMode::Always, connections_max: 1, ..Config::default() };
    let client = &local.client_with(config);
    std::thread::scope(|scope| {
        for (seed, length) in [(1, 0), (2, 100_000), (3, 9 << 20), (4, (20 << 20) + 1), (5, 30 << 20)] {
            scope.spawn(move || {
                let path = format!("/{seed}");
                let bytes = noise(length, seed);
                let options = CreateOptions { write_type: WriteType::MustCache, ..CreateOptions::default() };
                let mut writer = client.create(&path, options).unwrap();
                writer.append(&bytes).unwrap();
                writer.close().unwrap();
                let mut read = vec![0; length];
                client.open(&path).unwrap().read_exact_at(&mut read, 0).unwrap();
                assert!(read == bytes, "{path}");
            });
        }
    });
    // The command line's client does not ask for TLS here. It must switch to TLS when it learns that the server
    // requires it.
    assert!(local.run(&["cat", "/2"]) == noise(100_000, 2));
}

#[test]
fn https_has_the_certificate_of_the_cluster_or_of_its_administrator() {
    let folder = tempfile::tempdir().unwrap();
    let [certificate, key, ca] =
        ["certificate", "key", "ca"].map(|name| folder.path().join(name).display().to_string());
    let request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=citius -addext subjectAltName=IP:127.0.0.1";
    let made = Command::new("openssl").args(request.split(' ')).args(["-keyout", &key, "-out", &certificate]).output();
    assert!(made.unwrap().status.success());
    let own = Process::local(&[]);
    let brought = Process::local(&["--tls-cert", &certificate, "--tls-key", &key]);
    for (local, trusted, other) in [(&own, &ca, &certificate), (&brought, &certificate, &ca)] {
        std::fs::write(&ca, local.run(&["tls", "ca"])).unwrap();
        let http = format!("https://{}/healthz", local.json(&["cluster"])["endpoints"]["http"].as_str().unwrap());
        let s3 = local.json(&["s3", "env"])["AWS_ENDPOINT_URL"].as_str().unwrap().replace("http:", "https:");
        for (url, status) in [(http, 200), (s3, 403)] {
            assert_eq!(curl(&["--cacert", trusted, &url]).unwrap().0, status, "{url}");
            assert!(curl(&["--cacert", other, &url]).unwrap_err().contains("certificate"), "{url}");
        }
    }
    let foreign = brought.home.join("token");
    assert!(own.fails(4, &["tls", "ca", "--token-file", foreign.to_str().unwrap()]).contains("token"));
}
