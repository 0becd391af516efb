//! Garage: S3. It checks no conditions of writes.

use std::{fs, io, process::Command};

use tempfile::TempDir;

use super::{
    install::{Installed, install},
    ports::Ports,
    s3_bucket::{REGION, S3Bucket},
    server_process::{Isolation, ServerProcess},
    setup,
};

/// A running Garage with one node, one bucket and new keys.
#[derive(Debug)]
pub struct Garage {
    process: ServerProcess,
    folder: TempDir,
    installed: Installed,
    bucket: S3Bucket,
    _ports: Ports<2>,
}

impl Garage {
    /// Starts the server.
    ///
    /// # Errors
    /// If it cannot be installed or does not become ready. The error shows the end of its log.
    pub async fn start() -> io::Result<Self> {
        let installed = install("garage").await?;
        let folder = setup::temp_folder("garage")?;
        let ports = Ports::take()?;
        // Garage accepts only keys of its own format.
        let key = format!("GK{}", &setup::random_key()?[..24]);
        let bucket =
            S3Bucket { endpoint: format!("http://127.0.0.1:{}", ports[0]), region: REGION, key, secret: secret()? };
        fs::write(folder.path().join("garage.toml"), configuration(&folder, &ports)?)?;
        let server = command(&installed, &folder, &["server"]);
        let process = ServerProcess::start(folder.path(), "garage", Isolation::PROCESSES, &server)?;
        let mut garage = Self { process, folder, installed, bucket, _ports: ports };
        garage.set_up().await?;
        Ok(garage)
    }

    /// The bucket.
    pub fn s3(&self) -> &S3Bucket {
        &self.bucket
    }

    /// The installed version.
    pub fn version(&self) -> &str {
        &self.installed.version
    }

    /// Stops the server.
    ///
    /// # Errors
    /// If one of its processes is still running.
    pub fn stop(mut self) -> io::Result<()> {
        self.process.stop()
    }

    /// Gives the node its role, and the keys the right to create the bucket.
    async fn set_up(&mut self) -> io::Result<()> {
        let run = |arguments: &[&str]| setup::run_command(&mut command(&self.installed, &self.folder, arguments));
        self.process.wait_until_ready(async || run(&["status"])).await?;
        let address = String::from_utf8_lossy(&run(&["node", "id", "--quiet"])?).into_owned();
        let node = address.split('@').next().unwrap_or_default();
        let (key, secret) = self.bucket.keys();
        run(&["layout", "assign", "--zone", "test", "--capacity", "10G", node])?;
        run(&["layout", "apply", "--version", "1"])?;
        run(&["key", "import", "--yes", key, secret])?;
        run(&["key", "allow", "--create-bucket", key])?;
        self.bucket.create().await
    }
}

/// 32 random bytes in hexadecimal.
fn secret() -> io::Result<String> {
    Ok(setup::random_key()? + &setup::random_key()?[..24])
}

fn configuration(folder: &TempDir, ports: &Ports<2>) -> io::Result<String> {
    let folder = folder.path().display();
    let [s3, rpc] = ports.numbers();
    let rpc_secret = secret()?;
    Ok(format!(
        "metadata_dir = '{folder}/meta'
         data_dir = '{folder}/data'
         db_engine = 'sqlite'
         replication_factor = 1
         compression_level = 'none'
         rpc_secret = '{rpc_secret}'
         rpc_bind_addr = '127.0.0.1:{rpc}'
         rpc_public_addr = '127.0.0.1:{rpc}'
         [s3_api]
         s3_region = '{REGION}'
         api_bind_addr = '127.0.0.1:{s3}'"
    ))
}

fn command(installed: &Installed, folder: &TempDir, arguments: &[&str]) -> Command {
    let mut command = Command::new(installed.folder.join("bin/garage"));
    command.arg("--config").arg(folder.path().join("garage.toml")).args(arguments).env("RUST_LOG", "garage=warn");
    command
}
