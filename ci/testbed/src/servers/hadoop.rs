//! Shared by the Hadoop servers: starting Java with little memory, writing settings, and creating the test folder over
//! WebHDFS.

use std::{io, path::Path, process::Command};

use bytes::Bytes;
use http::Request;

use super::{
    http::{call, get},
    install::Installed,
};

/// The folder that tests use.
pub(super) const FOLDER: &str = "/citius-test";
/// The owner of the folder.
pub(super) const USER: &str = "citius";
/// The user of the name nodes, which owns all other folders.
pub(super) const SUPERUSER: &str = "hdfs";

/// Java for a server in `folder`, with its settings in `folder/conf`. The caller appends more Java options, a class and
/// its arguments.
pub(super) fn java(installed: &Installed, folder: &Path, heap_mib_max: u32) -> Command {
    let mut command = Command::new("java");
    command
        .arg(format!("-Xmx{heap_mib_max}m"))
        // The server does not live long enough to benefit from the second compiler.
        .args(["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Djava.net.preferIPv4Stack=true"])
        // WebHDFS uses classes that Java 17 has closed. Hadoop's own scripts open them too.
        .args(["--add-opens", "java.base/java.lang=ALL-UNNAMED"])
        .arg(format!("-Dlog4j.configuration=file:{}", installed.folder.join("log4j.properties").display()))
        // Otherwise Hadoop's web servers and Java itself leave folders in the shared temporary folder.
        .args([format!("-Djava.io.tmpdir={}", folder.display()), "-XX:-UsePerfData".to_owned()])
        .arg(format!("-DHADOOP_USER_NAME={SUPERUSER}"))
        .arg("-cp")
        .arg(format!("{}:{}", folder.join("conf").display(), installed.folder.join("jars/*").display()));
    command
}

/// Writes `core-site.xml` and `hdfs-site.xml` into the new folder `conf`.
pub(super) fn configure(conf: &Path, settings: &[(&str, String)]) -> io::Result<()> {
    std::fs::create_dir(conf)?;
    let property =
        |(name, value): &(&str, String)| format!("<property><name>{name}</name><value>{value}</value></property>\n");
    // `dfs.` settings belong into hdfs-site.xml: Hadoop's defaults for them override core-site.xml.
    for (file, is_dfs) in [("core-site.xml", false), ("hdfs-site.xml", true)] {
        let of_file = settings.iter().filter(|(name, _)| name.starts_with("dfs.") == is_dfs);
        let properties: String = of_file.map(property).collect();
        std::fs::write(conf.join(file), format!("<configuration>\n{properties}</configuration>\n"))?;
    }
    Ok(())
}

/// Creates the test folder. This succeeds only on an active name node that has left safe mode.
pub(super) async fn make_folder(web: &str) -> io::Result<()> {
    put(&format!("{web}/webhdfs/v1{FOLDER}?op=MKDIRS&user.name={SUPERUSER}")).await?;
    put(&format!("{web}/webhdfs/v1{FOLDER}?op=SETOWNER&owner={USER}&user.name={SUPERUSER}")).await
}

pub(super) async fn put(uri: &str) -> io::Result<()> {
    let answer = call(Request::put(uri).body(Bytes::new()).map_err(io::Error::other)?).await?;
    if answer.status().is_success() {
        return Ok(());
    }
    let why = String::from_utf8_lossy(answer.body()).into_owned();
    Err(io::Error::other(format!("{uri} returned {}: {why}", answer.status())))
}

/// Checks that a JMX bean of the name node contains a text.
pub(super) async fn check_jmx(web: &str, name: &str, expected: &str) -> io::Result<()> {
    let answer = get(&format!("{web}/jmx?qry=Hadoop:service=NameNode,name={name}")).await?;
    let text = String::from_utf8_lossy(answer.body());
    if text.contains(expected) {
        Ok(())
    } else {
        Err(io::Error::other(format!("the JMX bean {name} does not contain {expected}: {text}")))
    }
}
