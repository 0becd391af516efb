//! S3Proxy over a folder.

use std::{fs, io, process::Command};

use tempfile::TempDir;

use super::{
    http::get,
    install::{Installed, install},
    ports::Ports,
    s3_bucket::{REGION, S3Bucket},
    server_process::{Isolation, ServerProcess},
    setup,
};

/// A small machine that starts quickly.
const JAVA_OPTIONS: [&str; 4] = ["-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"];

/// A running S3Proxy with one bucket and new keys.
#[derive(Debug)]
pub struct S3Proxy {
    process: ServerProcess,
    _folder: TempDir,
    installed: Installed,
    bucket: S3Bucket,
    _ports: Ports<1>,
}

impl S3Proxy {
    /// Starts the server.
    ///
    /// # Errors
    /// If it cannot be installed or does not become ready. The error shows the end of its log.
    pub async fn start() -> io::Result<Self> {
        let installed = install("s3proxy").await?;
        let folder = setup::temp_folder("s3proxy")?;
        let ports = Ports::take()?;
        let endpoint = format!("http://127.0.0.1:{}", ports[0]);
        let bucket = S3Bucket { endpoint, region: REGION, key: setup::random_key()?, secret: setup::random_key()? };
        let served = folder.path().join("served");
        fs::create_dir(&served)?;
        let S3Bucket { endpoint, key, secret, .. } = &bucket;
        let properties = folder.path().join("s3proxy.properties");
        let settings = format!(
            "s3proxy.endpoint={endpoint}
             s3proxy.authorization=aws-v4
             s3proxy.identity={key}
             s3proxy.credential={secret}
             jclouds.provider=filesystem
             jclouds.filesystem.basedir={}",
            served.display()
        );
        fs::write(&properties, settings)?;
        let mut command = Command::new("java");
        command
            .args(JAVA_OPTIONS)
            .arg("-cp")
            .arg(installed.folder.join("jars/*"))
            .args(["org.gaul.s3proxy.Main", "--properties"])
            .arg(properties)
            // Java encodes the names of files as the locale says.
            .env("LC_ALL", "C.UTF-8");
        let mut process = ServerProcess::start(folder.path(), "s3proxy", Isolation::PROCESSES, &command)?;
        process.wait_until_ready(async || get(bucket.endpoint()).await).await?;
        bucket.create().await?;
        Ok(Self { process, _folder: folder, installed, bucket, _ports: ports })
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
}
