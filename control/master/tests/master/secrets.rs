//! The secrets of a mount are sent to workers only. They never appear in listings, status, metrics, errors or logs.

use crate::http::{get, page};
use crate::rig::{Rig, TOKEN, register};
use citius_wire::Operation;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;

const SECRET: &str = "correct-horse-battery";

#[derive(Clone, Default)]
struct Captured(Arc<Mutex<Vec<u8>>>);

impl io::Write for Captured {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn secrets_appear_in_no_output() {
    let logs = Captured::default();
    let writer = logs.clone();
    // Captures the log output of all threads at the most detailed level.
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::TRACE)
        .with_writer(move || writer.clone())
        .with_ansi(false)
        .finish();
    tracing::subscriber::set_global_default(subscriber).unwrap();

    let mut rig = Rig::new();
    let mut client = rig.client();
    let mount = |path: &str, uri: String, option: &str| Operation::MountAdd {
        path: path.into(),
        uri,
        options: vec![(option.into(), SECRET.into())],
        read_only: false,
        sync_interval_ms: None,
        permissions: None,
    };
    let mut outputs = Vec::new();
    let good = mount("/m", format!("memory://user:{SECRET}@secrets"), "aws_secret_access_key");
    outputs.push(format!("{good:?}"));
    outputs.push(format!("{:?}", client.one(good).unwrap()));
    // Error messages quote the refused URI, but not its password.
    for (uri, option) in [
        (format!("gopher://user:{SECRET}@host"), "x"),
        (format!("s3://user:{SECRET}@bucket"), "aws_no_such_option"),
        (format!("s3://bucket?x={SECRET}"), "aws_allow_http"),
        (format!("s3://AKIA1:{SECRET}/{SECRET}@bucket/p"), "aws_secret_access_key"),
        (format!("webdav://me:{SECRET}#{SECRET}@host/x"), "webdav_password"),
    ] {
        outputs.push(format!("{:?}", client.one(mount("/n", uri, option)).unwrap_err()));
    }
    let registered = register(&mut client, 1, 1);
    assert!(registered.view.mounts.iter().any(|mount| mount.options.iter().any(|(_, value)| value.expose() == SECRET)));
    outputs.push(format!("{registered:?}"));
    for restarted in [false, true] {
        if restarted {
            rig.restart();
            client = rig.client();
        }
        outputs.push(format!("{:?}", client.one(Operation::MountList).unwrap()));
        outputs.push(format!("{:?}", client.one(Operation::Cluster).unwrap()));
        outputs.push(page(&rig, "/metrics"));
        outputs.push(get(&rig, "/metrics", "localhost", None).1);
        outputs.extend(rig.master().warnings());
    }
    outputs.push(String::from_utf8_lossy(&logs.0.lock()).into_owned());
    assert!(outputs.last().unwrap().len() > 1_000, "logs were captured");
    assert!(outputs.iter().any(|output| output.contains("memory://***@secrets")));
    for output in &outputs {
        for secret in [SECRET, &TOKEN.to_hex()] {
            assert!(!output.contains(secret), "{secret} is in {output}");
        }
    }
}
