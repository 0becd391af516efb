//! The same lifecycle on every under-store: mount, cold read, warm read, external change, write, rename, delete, crash,
//! unmount. The tests read the files in the store directly, and compare their contents. On read-only under-stores, all
//! changes must be refused instead.

use crate::support::{Process, flags, noise, poll, put};
use citius_client::{BlockingDraft, CreateOptions, OpenMode, SpoolSpace, WriteType};
use citius_testbed::SuiteResult;
use citius_testbed::open;
use citius_testbed::servers::{SeaweedFs, ServerCertificate, Service, StandIn, TlsProxy};
use citius_understore::{Condition, FileId, MountSpec, StorePath, UnderStore};
use std::sync::Arc;
use tokio::runtime::Runtime;

const NAMES: [&str; 7] = ["plain", "with space", "ünïcödé-文字", "per%cent", "ha#sh", "pl+us", "-dash"];
/// Larger than a single PUT, a block and a grain.
const LARGE: usize = (64 << 20) + 12_345;

/// An under-store: the mount for Citius, and a direct connection for the test.
struct System {
    spec: MountSpec,
    runtime: Runtime,
    store: Arc<dyn UnderStore>,
    local_dir: tempfile::TempDir,
}

fn path(name: &str) -> StorePath {
    StorePath::parse(name).unwrap()
}

/// Waits until the MiB that the store has acknowledged meet a condition.
fn wait_for_uploaded(local: &Process, is_met: impl Fn(usize) -> bool) {
    poll("the store has the expected bytes", || {
        let mib = local.under_store("/data")["write_bytes"].as_u64().unwrap_or_default() as usize >> 20;
        if is_met(mib) { Ok(()) } else { Err(format!("{mib} MiB")) }
    });
}

/// Checks that a change of the first bytes sends only one part again. A part that was hedged could not be replaced.
fn check_replaced_part(spec: MountSpec, part_mib: usize) {
    let system = System::new(Runtime::new().unwrap(), spec.option("hedge", "off"));
    let local = system.local(true);
    system.check_streaming(&local, 33);
    wait_for_uploaded(&local, |uploaded| uploaded == 33 + part_mib);
}

impl System {
    /// Starts a server, and returns it with its mount.
    fn start<S>(start: impl Future<Output = std::io::Result<S>>, spec: impl FnOnce(&S) -> MountSpec) -> (S, Self) {
        let runtime = Runtime::new().unwrap();
        let server = runtime.block_on(start).unwrap();
        let spec = spec(&server);
        (server, Self::new(runtime, spec))
    }

    fn new(runtime: Runtime, spec: MountSpec) -> Self {
        let store = runtime.block_on(async { open(&spec) }).unwrap();
        Self { spec, runtime, store, local_dir: tempfile::tempdir().unwrap() }
    }

    /// Starts Citius with the under-store at `/data`. A remote one has a sync interval that is longer than the test on
    /// the slowest machine. A local folder has the default, which checks the metadata each time.
    fn local(&self, is_remote: bool) -> Process {
        let local = Process::local(&[]);
        self.mount(&local, "/data", if is_remote { &["--sync-interval", "1h"] } else { &[] });
        local
    }

    fn mount(&self, local: &Process, path: &str, more_flags: &[&str]) {
        let flags = flags(&self.spec);
        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        local.run(&[&["mount", "add", path, &self.spec.uri], more_flags, &flags].concat());
    }

    /// Writes a file directly to the store.
    fn put(&self, name: &str, bytes: &[u8]) {
        self.runtime.block_on(async {
            let mut staged = self.store.stage(&path(name), FileId([9; 16]), Some(bytes.len() as u64)).await.unwrap();
            for piece in bytes.chunks(4 << 20) {
                staged.write(piece.to_vec().into()).await.unwrap();
            }
            staged.publish(&Condition::Any).await.unwrap();
        });
    }

    /// Reads a file directly from the store; `None` if it does not exist.
    fn get(&self, name: &str) -> Option<Vec<u8>> {
        self.runtime.block_on(async {
            let stat = match self.store.stat(&path(name)).await {
                Ok(stat) => stat,
                Err(error) if error.is_not_found() => return None,
                Err(error) => panic!("{name}: {error}"),
            };
            let mut bytes = Vec::new();
            let mut sink = |_: u64, part: &[u8]| bytes.extend_from_slice(part);
            self.store.read(&path(name), &stat.token, 0..stat.len, &mut sink).await.unwrap();
            Some(bytes)
        })
    }

    fn mkdir(&self, name: &str) {
        self.runtime.block_on(self.store.mkdir(&path(name))).unwrap();
    }

    /// Creates a local file, and returns it as a source for `cp`.
    fn source(&self, name: &str, bytes: &[u8]) -> String {
        put(self.local_dir.path().join(name), bytes);
        format!("file:{}", self.local_dir.path().join(name).display())
    }

    /// Runs the complete lifecycle and records the result. `is_remote` is false only for a local folder, which each
    /// read checks again.
    fn run_lifecycle(&self, system: &str, server: &str, is_remote: bool) {
        println!("{system}: {server}");
        self.lifecycle(is_remote);
        SuiteResult::day(system, server).save();
    }

    fn lifecycle(&self, is_remote: bool) {
        let large = self.fill();
        let mut local = self.local(is_remote);
        self.check_reads(&local, &large, is_remote);
        self.check_external_changes(&local);
        if self.store.bucket().is_some() {
            self.check_streaming(&local, 17);
        }
        self.check_writes(&local);
        if self.store.bucket().is_some() {
            self.check_new_objects_of_others(&local);
        }

        local.kill();
        local.restart();
        assert!(local.run(&["cat", "/data/new/large"]) == noise(LARGE, 5), "after a crash");
        assert_eq!(local.json(&["stat", "/data/new/large"])["persisted"], true);

        local.run(&["rm", "-r", "/data/new"]);
        assert_eq!(self.get("new/large"), None);
        local.fails(3, &["ls", "/data/new"]);
        self.check_unmount(&local, &large);
    }

    /// Runs the lifecycle of a read-only mount and records the result.
    fn run_read_only_lifecycle(&self, system: &str, server: &str) {
        println!("{system}: {server}");
        let large = self.fill();
        let mut local = self.local(true);
        self.check_reads(&local, &large, true);
        self.check_external_changes(&local);
        const WHY: &str = "the mount at /data, which is read-only";
        self.check_writes_refused(&local, WHY);
        assert!(local.fails(4, &["rm", "-r", "/data/d"]).contains(WHY));

        local.kill();
        local.restart();
        assert!(local.run(&["cat", "/data/large"]) == large, "after a crash");

        self.check_unmount(&local, &large);
        SuiteResult::day(system, server).save();
    }

    /// Writes the test files directly to the store, and returns the content of the largest one.
    fn fill(&self) -> Vec<u8> {
        let large = noise(LARGE, 1);
        self.mkdir("d");
        self.put("d/first", &noise(70_000, 2));
        self.put("d/empty", b"");
        self.put("large", &large);
        for (i, name) in NAMES.iter().enumerate() {
            self.put(&format!("d/{name}"), &noise(100 + i, i as u64));
        }
        large
    }

    fn check_unmount(&self, local: &Process, large: &[u8]) {
        local.run(&["mount", "rm", "/data"]);
        local.fails(3, &["ls", "/data"]);
        assert!(self.get("large").unwrap() == large, "unmounting must not change files");
    }

    fn check_reads(&self, local: &Process, large: &[u8], is_remote: bool) {
        let mut names: Vec<_> = NAMES.into_iter().chain(["empty", "first"]).collect();
        names.sort_unstable();
        let listed = local.text(&["ls", "/data/d"]);
        assert_eq!(listed.lines().collect::<Vec<_>>(), names);
        assert_eq!(local.text(&["ls", "/data"]).lines().collect::<Vec<_>>(), ["d/", "large"]);
        self.check_file_reads(local, large, is_remote);
    }

    /// Checks reads that do not need a listing.
    fn check_file_reads(&self, local: &Process, large: &[u8], is_remote: bool) {
        for (i, name) in NAMES.iter().enumerate() {
            assert!(local.run(&["cat", &format!("/data/d/{name}")]) == noise(100 + i, i as u64), "{name}");
        }
        assert!(local.run(&["cat", "/data/d/empty"]).is_empty());
        assert!(local.run(&["cat", "/data/large"]) == large, "cold");
        let before = local.requests("/data");
        assert!(local.run(&["cat", "/data/large"]) == large, "warm");
        let after = local.requests("/data");
        assert_eq!(after.0, before.0, "a second read must not request content");
        if is_remote {
            assert_eq!(after, before, "a second read must not send any request");
        }
        let error = local.fails(3, &["cat", "/data/d/missing"]);
        assert!(error.contains("/data/d/missing"), "{error}");
    }

    /// Checks that a mount with a sync interval of 0 sees each external change immediately.
    fn check_external_changes(&self, local: &Process) {
        self.mount(local, "/now", &["--sync-interval", "0"]);
        for seed in 2..5 {
            let now = noise(70_000, seed);
            self.put("d/first", &now);
            assert!(local.run(&["cat", "/now/d/first"]) == now, "version {seed}");
        }
        self.runtime.block_on(self.store.delete_file(&path("d/first"))).unwrap();
        local.fails(3, &["cat", "/now/d/first"]);
        local.run(&["mount", "rm", "/now"]);
    }

    /// Citius assumes that a directory that it has just created is empty. Checks that it still does not overwrite
    /// objects that another program puts there, even in a store that ignores conditional writes.
    fn check_new_objects_of_others(&self, local: &Process) {
        let client = local.client();
        client.mkdir("/data/race", false).unwrap();
        client.write_file("/data/race/first", b"ours", CreateOptions::default()).unwrap();
        let names = ["race/now", "race/later", "race/directory"];
        names.iter().for_each(|name| self.put(name, b"theirs"));
        let later = CreateOptions { write_type: WriteType::AsyncThrough, ..CreateOptions::default() };
        drop(client.mkdir("/data/race/directory", false));
        drop(client.write_file("/data/race/later", b"ours", later));
        client.write_file("/data/race/now", b"ours", CreateOptions::default()).unwrap_err();
        drop(client.persist("/data/race"));
        assert_eq!(names.map(|name| self.get(name)), names.map(|_| Some(b"theirs".to_vec())));
    }

    /// A bucket gets parts while the file is open, and the writer can still go back to the first. No other write may precede this.
    fn check_streaming(&self, local: &Process, mib: usize) {
        let (client, mut content) = (local.client(), noise(mib << 20, 8));
        let (options, space) = (CreateOptions::default(), SpoolSpace::temporary());
        let mut draft = BlockingDraft::open(&client, "/data/streamed", OpenMode::Create, options, space).unwrap();
        content.chunks(1 << 20).for_each(|piece| draft.write(piece, None).unwrap());
        wait_for_uploaded(local, |uploaded| uploaded >= mib - 1);
        content[..6].copy_from_slice(b"header");
        draft.write(b"header", Some(0)).unwrap();
        draft.publish().unwrap();
        assert!(self.get("streamed").unwrap() == content);
        client.delete("/data/streamed", false).unwrap();
    }

    fn check_writes(&self, local: &Process) {
        local.run(&["mkdir", "/data/new"]);
        for (name, length, seed) in [("small", 5_000, 4), ("large", LARGE, 5), ("empty", 0, 6)] {
            let bytes = noise(length, seed);
            local.run(&["cp", &self.source(name, &bytes), &format!("/data/new/{name}")]);
            assert!(self.get(&format!("new/{name}")).unwrap() == bytes, "{name}");
            assert!(local.run(&["cat", &format!("/data/new/{name}")]) == bytes, "{name}");
        }
        for (i, name) in NAMES.iter().enumerate() {
            let bytes = noise(50 + i, i as u64);
            local.run(&["cp", &self.source("name", &bytes), &format!("/data/new/{name}")]);
            assert!(self.get(&format!("new/{name}")).unwrap() == bytes, "{name}");
        }
        // Copies within the store, on the server side if supported.
        local.run(&["cp", "/data/new/large", "/data/new/copy"]);
        assert!(self.get("new/copy").unwrap() == noise(LARGE, 5));
        assert!(local.run(&["cat", "/data/new/copy"]) == noise(LARGE, 5));
        local.run(&["rm", "/data/new/copy"]);
        assert!(self.get("new/large").unwrap() == noise(LARGE, 5), "removing a copy must not change its source");

        let other = noise(6_000, 7);
        local.fails(1, &["cp", &self.source("other", &other), "/data/new/small"]);
        assert!(self.get("new/small").unwrap() == noise(5_000, 4), "a refused copy must not change the file");
        local.run(&["cp", "--force", &self.source("other", &other), "/data/new/small"]);
        assert!(self.get("new/small").unwrap() == other);

        local.run(&["mv", "/data/new/small", "/data/new/moved"]);
        assert_eq!(self.get("new/small"), None);
        assert!(self.get("new/moved").unwrap() == other);
        local.run(&["mv", "/data/new", "/data/other"]);
        local.fails(3, &["ls", "/data/new"]);
        assert!(self.get("other/large").unwrap() == noise(LARGE, 5));
        local.run(&["mv", "/data/other", "/data/new"]);
        local.run(&["rm", "/data/new/moved"]);
        assert_eq!(self.get("new/moved"), None);
    }

    /// Checks that each change is refused with the reason, and that nothing changes.
    fn check_writes_refused(&self, local: &Process, why: &str) {
        let source = self.source("small", &noise(5_000, 4));
        let changes: [&[&str]; 5] = [
            &["cp", &source, "/data/new"],
            &["cp", "--force", &source, "/data/large"],
            &["mkdir", "/data/new"],
            &["mv", "/data/large", "/data/new"],
            &["rm", "/data/large"],
        ];
        for change in changes {
            let error = local.fails(4, change);
            assert!(error.contains(why), "{change:?}: {error}");
        }
        assert_eq!(self.get("new"), None);
        assert_eq!(self.get("d/plain").unwrap(), noise(100, 0));
    }
}

#[test]
fn lifecycle_on_a_folder() {
    let folder = tempfile::tempdir().unwrap();
    let spec = MountSpec::new(folder.path().to_str().unwrap());
    System::new(Runtime::new().unwrap(), spec).run_lifecycle("local", "this machine", false);
}

#[test]
fn lifecycle_on_s3() {
    let (server, system) = System::start(SeaweedFs::start(), |server| server.s3().mount("day"));
    system.run_lifecycle("s3", &format!("SeaweedFS {}", server.version()), true);
}

#[test]
fn lifecycle_on_a_directory_bucket() {
    let server = StandIn::start(Service::DirectoryBucket).unwrap();
    System::new(Runtime::new().unwrap(), server.mount("day")).lifecycle(true);
}

#[test]
fn r2_gets_only_a_changed_part_again() {
    let server = StandIn::start(Service::R2).unwrap();
    check_replaced_part(server.mount("day"), 16);
}

/// An append in place has no id, so after a lost answer it may be ours or another program's.
#[test]
fn append_to_a_directory_bucket_is_never_repeated() {
    let server = StandIn::start(Service::DirectoryBucket).unwrap();
    let system = System::new(Runtime::new().unwrap(), server.mount("logs"));
    let (local, old) = (system.local(true), vec![b'.'; 9 << 20]);
    let client = local.client();
    let open =
        |mode| BlockingDraft::open(&client, "/data/log", mode, CreateOptions::default(), SpoolSpace::temporary());
    let write = |mode, bytes: &[u8]| {
        let mut log = open(mode).unwrap();
        log.write(bytes, None).unwrap();
        log.publish()
    };
    write(OpenMode::Create, &old).unwrap();
    server.take_requests();
    write(OpenMode::Existing, b"first").unwrap();
    let mut changes = server.take_requests();
    changes.retain(|request| request.starts_with('P'));
    assert_eq!(changes, ["PUT logs/log"]);

    server.lose_next_answer();
    let error = write(OpenMode::Existing, b"second").unwrap_err();
    assert!(error.to_string().contains("may have happened"), "{error}");
    write(OpenMode::Existing, b"third").unwrap();
    assert!(system.get("log").unwrap() == [&old[..], b"firstsecondthird"].concat());
}

/// A directory of SeaweedFS through WebDAV. The root is not used, because it contains a directory of the server.
fn webdav() -> (SeaweedFs, System) {
    let (server, root) =
        System::start(SeaweedFs::start(), |server| MountSpec::new(server.webdav().replace("http:", "webdav:")));
    root.mkdir("day");
    let System { spec, runtime, .. } = root;
    let system = System::new(runtime, MountSpec::new(format!("{}/day", spec.uri)));
    (server, system)
}

/// The server's TLS certificate is from a private CA, which Citius knows only from a mount option.
#[test]
fn lifecycle_on_s3_through_tls() {
    let runtime = Runtime::new().unwrap();
    let server = runtime.block_on(SeaweedFs::start()).unwrap();
    let upstream = server.s3().endpoint().strip_prefix("http://").unwrap();
    let tls = TlsProxy::start(upstream, ServerCertificate::Valid).unwrap();
    let spec = tls.mount(server.s3().mount("day")).option("ca_certificate_file", tls.ca_file().display().to_string());
    assert_eq!(spec.options["aws_endpoint"].expose(), tls.endpoint());
    System::new(runtime, spec).lifecycle(true);
}

#[test]
fn lifecycle_on_webdav() {
    let (server, system) = webdav();
    system.run_lifecycle("webdav", &format!("SeaweedFS {}", server.version()), true);
}

#[test]
fn read_only_lifecycle_on_webdav() {
    let (server, system) = webdav();
    let system = System { spec: MountSpec { read_only: true, ..system.spec }, ..system };
    system.run_read_only_lifecycle("webdav-read-only", &format!("SeaweedFS {}", server.version()));
}

/// Servers that only `ci/test --all` starts.
#[cfg(feature = "all-servers")]
mod more {
    use super::*;
    use crate::support::citius;
    use citius_testbed::servers::{
        Azurite, CephFs, CephGateway, CephStore, Dialect, Emulator, Gluster, Hdfs, HdfsPair, Keystone, Minio, NameNode,
        Protection, S3Server, Sftp, Swift, Tokens, Webdav, run_with_kerberos,
    };

    #[test]
    fn lifecycle_on_swift() {
        let (server, system) = System::start(Swift::start(), |server| server.mount("day"));
        system.run_lifecycle("swift", &format!("OpenStack Swift {}", server.version()), true);
    }

    /// The Keystone tokens are so short-lived that they expire many times during the test.
    #[test]
    fn lifecycle_on_swift_of_keystone() {
        let (server, system) = System::start(Keystone::start(Tokens::Expiring(20)), |server| server.mount("day"));
        system.run_lifecycle("swift-keystone", &format!("OpenStack Keystone {}", server.version()), true);
    }

    #[test]
    fn lifecycle_on_minio() {
        let (server, system) = System::start(Minio::start(), |server| server.s3().mount("day"));
        system.run_lifecycle("minio", &format!("MinIO {}", server.version()), true);
    }

    fn run_lifecycle_on(start: impl Future<Output = std::io::Result<S3Server>>) {
        let (server, system) = System::start(start, |server| server.s3().mount("day"));
        system.run_lifecycle(server.system(), &server.release(), true);
    }

    #[test]
    fn lifecycle_on_garage() {
        run_lifecycle_on(S3Server::garage());
    }

    #[test]
    fn lifecycle_on_s3proxy() {
        run_lifecycle_on(S3Server::s3proxy());
    }

    #[test]
    fn lifecycle_on_rclone() {
        run_lifecycle_on(S3Server::rclone(&[]));
    }

    #[test]
    fn lifecycle_on_cephfs() {
        let (server, system) = System::start(CephFs::start(CephStore::Memory), |_| MountSpec::new("cephfs:///"));
        system.run_lifecycle("cephfs", &format!("CephFS {}", server.version()), true);
    }

    /// The first name node is the standby, so Citius must find the active one.
    #[test]
    fn lifecycle_on_hdfs_of_two_name_nodes() {
        let (server, system) = System::start(HdfsPair::start(NameNode::Second), |server| {
            MountSpec::new(server.uri())
                .option("hdfs_conf_dir", server.conf_dir().display().to_string())
                .option("hadoop_user", server.user())
        });
        system.run_lifecycle("hdfs-ha", &format!("Hadoop {}, two name nodes", server.version()), true);
    }

    #[test]
    fn lifecycle_on_hdfs_with_kerberos() {
        run_with_kerberos(
            "systems::more::lifecycle_on_hdfs_with_kerberos",
            Protection::FastPrivacy,
            |mount, server| {
                System::new(Runtime::new().unwrap(), mount("")).run_lifecycle("hdfs-kerberos", server, true);
            },
        );
    }

    fn apache() -> (Webdav, System) {
        System::start(Webdav::start(), |server| {
            let (user, password) = server.keys();
            MountSpec::new(server.endpoint()).option("webdav_user", user).option("webdav_password", password)
        })
    }

    #[test]
    fn lifecycle_on_webdav_of_apache() {
        let (server, system) = apache();
        system.run_lifecycle("webdav-apache", &format!("Apache {}", server.version()), true);
    }

    /// A web server without WebDAV has no listings: files are read by their paths.
    #[test]
    fn read_only_lifecycle_on_a_web_server() {
        let (server, native) = apache();
        let large = native.fill();
        let system = System { spec: MountSpec::new(server.plain_endpoint()), ..native };
        let mut local = system.local(true);
        system.check_file_reads(&local, &large, true);
        system.check_external_changes(&local);
        let error = local.fails(1, &["ls", "/data"]);
        assert!(error.contains("without WebDAV"), "{error}");
        system.check_writes_refused(&local, "takes no writes");

        local.kill();
        local.restart();
        assert!(local.run(&["cat", "/data/large"]) == large, "after a crash");

        system.check_unmount(&local, &large);
        SuiteResult::day("http-apache", &format!("Apache {}", server.version())).save();
    }

    #[test]
    fn read_only_lifecycle_on_opendal_with_a_password() {
        let (server, native) = apache();
        let (user, right) = server.keys();
        let mount_with = |password: &str| {
            let spec = MountSpec::new("opendal+webdav:///").option("endpoint", server.endpoint());
            MountSpec { read_only: true, ..spec.option("username", user).option("password", password) }
        };
        let check = |password: &str| {
            let spec = mount_with(password);
            let output = citius().args(["mount", "check", &spec.uri]).args(flags(&spec)).output().unwrap();
            (output.status.code(), String::from_utf8(output.stderr).unwrap())
        };
        assert_eq!(check(right), (Some(0), String::new()));
        let (code, error) = check("not-the-password");
        assert!(code == Some(4) && error.contains("keys: ") && error.contains("refused the keys"), "{code:?} {error}");
        assert!(error.contains("user, password") && !error.contains("not-the-password"), "{error}");
        let system = System { spec: mount_with(right), ..native };
        system.run_read_only_lifecycle(
            "opendal-webdav-apache",
            &format!("Apache {}, written natively", server.version()),
        );
    }

    #[test]
    fn lifecycle_on_sftp() {
        let (server, system) = System::start(Sftp::start(), |server| {
            let folder = server.folder().join("day");
            std::fs::create_dir(&folder).unwrap();
            MountSpec::new(format!("sftp://{}@{}{}", server.user(), server.address(), folder.display()))
                .option("sftp_key_file", server.key_file().display().to_string())
                .option("sftp_known_hosts", server.known_hosts().display().to_string())
        });
        system.run_lifecycle("sftp", &format!("OpenSSH {}", server.version()), true);
    }

    #[test]
    fn lifecycle_on_s3_of_ceph() {
        let (server, system) = System::start(CephGateway::start(CephStore::Memory), |server| server.s3().mount("day"));
        system.run_lifecycle("ceph-s3", &format!("Ceph RGW {}", server.version()), true);
    }

    #[test]
    fn lifecycle_on_swift_of_ceph() {
        let (server, system) = System::start(CephGateway::start(CephStore::Memory), |server| server.swift_mount("day"));
        system.run_lifecycle("ceph-swift", &format!("Ceph RGW {}", server.version()), true);
    }

    #[test]
    fn lifecycle_on_gcs() {
        let (server, system) = System::start(Emulator::start(Dialect::Gcs), |server| server.mount("day"));
        system.run_lifecycle("gcs", &format!("stand-in before SeaweedFS {}", server.version()), true);
    }

    #[test]
    fn lifecycle_on_oss() {
        let (server, system) = System::start(Emulator::start(Dialect::Oss), |server| server.mount("day"));
        system.run_lifecycle("oss", &format!("stand-in before SeaweedFS {}", server.version()), true);
    }

    #[test]
    fn azure_gets_only_a_changed_part_again() {
        let (_server, system) = System::start(Azurite::start(), |server| server.mount("day"));
        check_replaced_part(system.spec, 8);
    }

    #[test]
    fn lifecycle_on_azure() {
        let (server, system) = System::start(Azurite::start(), |server| server.mount("day"));
        system.run_lifecycle("azure", &format!("Azurite {}", server.version()), true);
    }

    #[test]
    fn lifecycle_on_hdfs() {
        let (server, system) = System::start(Hdfs::start(), |server| {
            MountSpec::new(format!("{}{}", server.name_node(), server.folder())).option("hadoop_user", server.user())
        });
        system.run_lifecycle("hdfs", &format!("Hadoop {}", server.version()), true);
    }

    #[test]
    fn a_user_gets_no_right_that_an_acl_of_hdfs_withholds() {
        let (server, system) = System::start(Hdfs::start(), |server| {
            MountSpec::new(format!("{}{}", server.name_node(), server.folder())).option("hadoop_user", server.user())
        });
        system.mkdir("d");
        ["plain", "banned", "masked", "d/f"].iter().for_each(|name| system.put(name, b"theirs"));
        for (name, entries) in
            [("banned", "user:eve:---"), ("d", "user:eve:---"), ("masked", "user:hive:r--,group::---,other::---")]
        {
            system.runtime.block_on(server.modify_acl(name, entries)).unwrap();
        }
        let team = crate::users::Team::on(system.local(true), tempfile::tempdir().unwrap());
        team.local.run(&["chown", "admin:ml", "/data"]);
        team.local.run(&["cp", "/data/banned", "/data/copy"]);
        let reads = |user: &str, name: &str| match team.client(user).read_file(&format!("/data/{name}")) {
            Err(error) if error.status() == citius_client::Status::PermissionDenied => false,
            read => read.unwrap() == b"theirs",
        };
        let readable = |user| ["plain", "banned", "masked", "d/f"].map(|name| reads(user, name));
        assert_eq!([readable("bo"), readable("eve")], [[true, true, false, true], [true, false, false, false]]);
        assert!(!reads("eve", "copy"));
        team.admin.rename("/data/banned", "/data/plain", true).unwrap();
        assert!(!reads("eve", "plain"), "the ACL has moved with its file");
    }

    #[test]
    fn read_only_lifecycle_on_opendal() {
        let (server, native) = webdav();
        let spec = MountSpec::new("opendal+webdav:///day").option("endpoint", server.webdav());
        let system = System { spec: MountSpec { read_only: true, ..spec }, ..native };
        system.run_read_only_lifecycle("opendal-webdav", &format!("SeaweedFS {}, written natively", server.version()));
    }

    /// A mounted folder on a network file system, for which Citius counts requests. The URI consists of server and
    /// volume, as on any machine.
    #[test]
    fn lifecycle_on_gluster() {
        let (server, system) = System::start(Gluster::start(), |_| MountSpec::new("glusterfs://127.0.0.1/citius"));
        system.run_lifecycle("gluster", &format!("GlusterFS {}", server.version()), true);
    }
}
