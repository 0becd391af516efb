//! Runs S3Proxy for tests, as an S3 server that is backed by a local folder.

use std::{fs, io, process::Command};

use super::{
    s3_bucket::S3Bucket,
    s3_server::{S3Server, Site},
};

/// Options for a JVM that is small and starts quickly.
const JAVA_OPTIONS: [&str; 4] = ["-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"];

impl S3Server {
    /// Starts S3Proxy.
    ///
    /// # Errors
    /// If it cannot be installed or does not become ready. The error shows the end of its log.
    pub async fn s3proxy() -> io::Result<Self> {
        let site = Site::new("s3proxy", "S3Proxy").await?;
        let S3Bucket { endpoint, key, secret, .. } = &site.bucket;
        let properties = site.folder.path().join("s3proxy.properties");
        let settings = format!(
            "s3proxy.endpoint={endpoint}
             s3proxy.authorization=aws-v4
             s3proxy.identity={key}
             s3proxy.credential={secret}
             jclouds.provider=filesystem
             jclouds.filesystem.basedir={}",
            site.data().display()
        );
        fs::write(&properties, settings)?;
        let mut command = Command::new("java");
        command
            .args(JAVA_OPTIONS)
            .arg("-cp")
            .arg(site.installed.folder.join("jars/*"))
            .args(["org.gaul.s3proxy.Main", "--properties"])
            .arg(properties)
            // Java encodes file names according to the locale, so non-ASCII keys need a UTF-8 locale.
            .env("LC_ALL", "C.UTF-8");
        site.launch(&command)?.with_bucket().await
    }
}
