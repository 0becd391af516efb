//! Runs the S3 server Garage for tests. Garage ignores the preconditions of conditional writes.

use std::{fs, io, process::Command};

use super::{
    s3_bucket::REGION,
    s3_server::{S3Server, Site},
    setup,
};

impl S3Server {
    /// Starts Garage with one node.
    ///
    /// # Errors
    /// If it cannot be installed or does not become ready. The error shows the end of its log.
    pub async fn garage() -> io::Result<Self> {
        let mut site = Site::new("garage", "Garage").await?;
        // Garage accepts only keys of its own format.
        site.bucket.key = format!("GK{}", &site.bucket.key[..24]);
        site.bucket.secret = secret()?;
        fs::write(site.folder.path().join("garage.toml"), configuration(&site)?)?;
        let serve = command(&site, &["server"]);
        let mut server = site.launch(&serve)?;
        set_up(&mut server).await?;
        server.with_bucket().await
    }
}

/// Assigns the Garage node its role in the cluster layout, and allows the access key to create buckets.
async fn set_up(S3Server { process, site }: &mut S3Server) -> io::Result<()> {
    let run = |arguments: &[&str]| setup::run_command(&mut command(site, arguments));
    process.wait_until_ready(async || run(&["status"])).await?;
    let address = String::from_utf8_lossy(&run(&["node", "id", "--quiet"])?).into_owned();
    let node = address.split('@').next().unwrap_or_default();
    let (key, secret) = site.bucket.keys();
    run(&["layout", "assign", "--zone", "test", "--capacity", "10G", node])?;
    run(&["layout", "apply", "--version", "1"])?;
    run(&["key", "import", "--yes", key, secret])?;
    run(&["key", "allow", "--create-bucket", key]).map(drop)
}

/// 32 random bytes in hexadecimal.
fn secret() -> io::Result<String> {
    Ok(setup::random_key()? + &setup::random_key()?[..24])
}

fn configuration(site: &Site) -> io::Result<String> {
    let folder = site.folder.path().display();
    let [s3, rpc] = site.ports.numbers();
    let rpc_secret = secret()?;
    Ok(format!(
        "metadata_dir = '{folder}/meta'
         data_dir = '{}'
         db_engine = 'sqlite'
         replication_factor = 1
         compression_level = 'none'
         rpc_secret = '{rpc_secret}'
         rpc_bind_addr = '127.0.0.1:{rpc}'
         rpc_public_addr = '127.0.0.1:{rpc}'
         [s3_api]
         s3_region = '{REGION}'
         api_bind_addr = '127.0.0.1:{s3}'",
        site.data().display()
    ))
}

fn command(site: &Site, arguments: &[&str]) -> Command {
    let mut command = Command::new(site.installed.folder.join("bin/garage"));
    command.arg("--config").arg(site.folder.path().join("garage.toml")).args(arguments).env("RUST_LOG", "garage=warn");
    command
}
