//! HDFS: a name node and a data node in one process, Hadoop's own `MiniDFSCluster`, optionally with Kerberos.

use std::{
    io,
    path::{Path, PathBuf},
};

use citius_understore::MountSpec;
use tempfile::TempDir;

use super::{
    hadoop::{FOLDER, USER, configure, java, make_folder, put},
    install::{Installed, install},
    kdc::Kdc,
    ports::Ports,
    server::{Processes, Server},
    server_process::{Isolation, ServerProcess, check_exists},
    setup,
};
use crate::{is_subprocess, run_in_subprocess};

/// The Kerberos principal of the name node and the data node.
const SERVICE: &str = "hdfs/localhost";
const HEAP_MIB_MAX: u32 = 384;

/// How a cluster with Kerberos protects its calls and the content of files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    /// Senders are authenticated.
    Authentication,
    /// Also, changes are detected.
    Integrity,
    /// Also, everything is encrypted. Content uses 3DES, Hadoop's default.
    Privacy,
    /// Like `Privacy`, but content uses AES, the usual setting for fast data nodes.
    FastPrivacy,
}

/// A running HDFS with one data node and one folder.
#[derive(Debug)]
pub struct Hdfs {
    process: ServerProcess,
    folder: TempDir,
    installed: Installed,
    /// Ports of the name node and of its web server.
    ports: Ports<2>,
    /// The Kerberos configuration file, if the cluster requires tickets.
    realm: Option<PathBuf>,
}

impl Hdfs {
    /// Starts the server.
    ///
    /// # Errors
    /// If it cannot be installed or does not become ready. The error shows the end of its log.
    pub async fn start() -> io::Result<Self> {
        Self::start_with_settings(&[]).await
    }

    /// Starts a cluster whose data node reports new blocks to the name node only every 2 seconds.
    ///
    /// # Errors
    /// As [`Hdfs::start`].
    pub async fn start_with_delayed_block_reports() -> io::Result<Self> {
        Self::start_with_settings(&[("dfs.blockreport.incremental.intervalMsec", "2000".to_owned())]).await
    }

    async fn start_with_settings(settings: &[(&str, String)]) -> io::Result<Self> {
        let installed = install("hdfs").await?;
        let folder = setup::temp_folder("hdfs")?;
        configure(&conf_of(&folder), settings)?;
        Self::launch_new(installed, folder, None).await
    }

    /// Starts a cluster that requires tickets of a Kerberos realm.
    ///
    /// # Errors
    /// As [`Hdfs::start`].
    pub async fn start_with_kerberos(kdc: &Kdc, protection: Protection) -> io::Result<Self> {
        let installed = install("hdfs").await?;
        let folder = setup::temp_folder("hdfs")?;
        let server = kdc.principal(SERVICE);
        let keytab = kdc.keytab(SERVICE)?.display().to_string();
        let (protection, ciphers) = match protection {
            Protection::Authentication => ("authentication", ""),
            Protection::Integrity => ("integrity", ""),
            Protection::Privacy => ("privacy", ""),
            Protection::FastPrivacy => ("privacy", "AES/CTR/NoPadding"),
        };
        let settings = [
            ("hadoop.security.authentication", "kerberos"),
            ("hadoop.rpc.protection", protection),
            ("dfs.data.transfer.protection", protection),
            ("dfs.encrypt.data.transfer.cipher.suites", ciphers),
            ("dfs.block.access.token.enable", "true"),
            ("dfs.namenode.kerberos.principal", &server),
            ("dfs.namenode.keytab.file", &keytab),
            ("dfs.datanode.kerberos.principal", &server),
            ("dfs.datanode.keytab.file", &keytab),
            // Otherwise a data node needs a privileged port or certificates.
            ("ignore.secure.ports.for.testing", "true"),
        ];
        configure(&conf_of(&folder), &settings.map(|(name, value)| (name, value.to_owned())))?;
        Self::launch_new(installed, folder, Some(kdc.config())).await
    }

    async fn launch_new(installed: Installed, folder: TempDir, realm: Option<PathBuf>) -> io::Result<Self> {
        let ports = Ports::take()?;
        let process = launch(&installed, &folder, &ports, realm.as_deref(), true)?;
        let mut hdfs = Self { process, folder, installed, ports, realm };
        hdfs.wait().await?;
        Ok(hdfs)
    }

    /// The folder with `core-site.xml` and `hdfs-site.xml`.
    pub fn conf_dir(&self) -> PathBuf {
        conf_of(&self.folder)
    }

    /// The URL of the name node, for clients of Hadoop's own protocol.
    pub fn name_node(&self) -> String {
        format!("hdfs://127.0.0.1:{}", self.ports[0])
    }

    /// The base URL of WebHDFS. Append a path and a query.
    pub fn web(&self) -> String {
        format!("http://127.0.0.1:{}/webhdfs/v1", self.ports[1])
    }

    /// The absolute path of the test folder.
    pub fn folder(&self) -> &'static str {
        FOLDER
    }

    /// The owner of the folder. No password is needed.
    pub fn user(&self) -> &'static str {
        USER
    }

    /// The installed version.
    pub fn version(&self) -> &str {
        &self.installed.version
    }

    /// Adds entries, such as `user:eve:---`, to the ACL of a path in the folder.
    ///
    /// # Errors
    /// If the name node refuses them.
    pub async fn modify_acl(&self, path: &str, entries: &str) -> io::Result<()> {
        put(&format!("{}{FOLDER}/{path}?op=MODIFYACLENTRIES&aclspec={entries}&user.name={USER}", self.web())).await
    }

    /// Kills the cluster with SIGKILL and starts it again with the same data and the same ports of the name node.
    ///
    /// # Errors
    /// As [`Hdfs::start`].
    pub async fn restart(&mut self) -> io::Result<()> {
        self.process.kill();
        self.process = launch(&self.installed, &self.folder, &self.ports, self.realm.as_deref(), false)?;
        self.wait().await
    }

    /// Stops the server.
    ///
    /// # Errors
    /// If one of its processes is still running.
    pub fn stop(mut self) -> io::Result<()> {
        self.process.stop()
    }

    /// Waits until the name node accepts changes. After its start it is in safe mode.
    async fn wait(&mut self) -> io::Result<()> {
        let details = details_of(&self.folder);
        let web = format!("http://127.0.0.1:{}", self.ports[1]);
        self.process
            .wait_until_ready(async || {
                check_exists(&details)?;
                make_folder(&web).await
            })
            .await
    }
}

/// Runs the body of the test with this name against a cluster with Kerberos. It gets the mount of a folder of that, and
/// a description of the servers. The body runs in a subprocess, which has the Kerberos configuration from its start.
///
/// # Panics
/// If a server does not start, or the body panics.
pub fn run_with_kerberos(test: &str, protection: Protection, body: impl FnOnce(&dyn Fn(&str) -> MountSpec, &str)) {
    if is_subprocess(test) {
        let variable = |name: &str| std::env::var(name).expect("the parent process has set it");
        let mount = |folder: &str| {
            MountSpec::new(format!("{}{folder}", variable("TEST_URI")))
                .option("hdfs_conf_dir", variable("TEST_CONF_DIR"))
                .option("kerberos_principal", variable("TEST_PRINCIPAL"))
                .option("kerberos_keytab", variable("TEST_KEYTAB"))
        };
        return body(&mount, &variable("TEST_SERVER"));
    }
    let run = async {
        let kdc = Kdc::start().await?;
        let hdfs = Hdfs::start_with_kerberos(&kdc, protection).await?;
        let variables = [
            ("KRB5_CONFIG", kdc.config().display().to_string()),
            ("TEST_URI", format!("{}{}", hdfs.name_node(), hdfs.folder())),
            ("TEST_CONF_DIR", hdfs.conf_dir().display().to_string()),
            ("TEST_PRINCIPAL", kdc.principal(hdfs.user())),
            ("TEST_KEYTAB", kdc.keytab(hdfs.user())?.display().to_string()),
            ("TEST_SERVER", format!("Hadoop {}, MIT Kerberos {}, privacy", hdfs.version(), kdc.version())),
        ];
        run_in_subprocess(test, &variables);
        hdfs.stop()?;
        kdc.stop()
    };
    tokio::runtime::Runtime::new().and_then(|runtime| runtime.block_on(run)).expect("HDFS runs with Kerberos");
}

impl Server for Hdfs {
    fn processes(&self) -> Processes<'_> {
        Processes(vec![&self.process])
    }
}

/// The file that the cluster writes when it is completely up.
fn details_of(folder: &TempDir) -> PathBuf {
    folder.path().join("details.json")
}

fn conf_of(folder: &TempDir) -> PathBuf {
    folder.path().join("conf")
}

fn launch(
    installed: &Installed,
    folder: &TempDir,
    ports: &Ports<2>,
    realm: Option<&Path>,
    format: bool,
) -> io::Result<ServerProcess> {
    let [name_port, web_port] = ports.numbers().map(|port| port.to_string());
    let details = details_of(folder);
    match std::fs::remove_file(&details) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let data = folder.path().join("data");
    let mut command = java(installed, folder.path(), HEAP_MIB_MAX);
    if let Some(realm) = realm {
        command.arg(format!("-Djava.security.krb5.conf={}", realm.display()));
    }
    command
        .arg("org.apache.hadoop.test.MiniDFSClusterManager")
        .arg(format!("-Dhdfs.minidfs.basedir={}", data.display()))
        .args(["-datanodes", "1", "-nnport", &name_port, "-httpport", &web_port, "-writeDetails"])
        .arg(details);
    if format {
        command.arg("-format");
    }
    ServerProcess::start(folder.path(), "hdfs", Isolation::PROCESSES, &command)
}
