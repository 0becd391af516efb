//! `with-bucket COMMAND...` runs a command beside one SeaweedFS, which its tests share. Nextest gives each test a
//! process of its own, and each would otherwise spend seconds to start a server.

use std::io;
use std::process::{Command, ExitCode};

use citius_testbed::servers::SeaweedFs;

fn main() -> io::Result<ExitCode> {
    let mut words = std::env::args_os().skip(1);
    let mut command = Command::new(words.next().ok_or_else(|| io::Error::other("usage: with-bucket COMMAND..."))?);
    let server = tokio::runtime::Runtime::new()?.block_on(SeaweedFs::start())?;
    server.s3().share_with(&mut command);
    let status = command.args(words).status()?;
    server.stop()?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
