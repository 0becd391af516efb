//! Prepares the source files under test for `include!`, and reruns whenever one of them changes.
//!
//! `#[path]` would not work, because the including module must shadow `std` and `core` to substitute loom's types.

use std::path::PathBuf;
use std::{env, fs, io};

/// The name of each included file, and its source.
const SOURCES: [(&str, &str); 7] = [
    ("calls.rs", "engine/stores/contract/src/local/calls.rs"),
    ("driver.rs", "engine/rpc/src/system/driver.rs"),
    ("executor.rs", "engine/src/executor/mod.rs"),
    ("inbox.rs", "engine/src/inbox.rs"),
    ("loan.rs", "engine/src/tier/mem/loan.rs"),
    ("shared_block.rs", "engine/src/shard/shared_block.rs"),
    ("span.rs", "engine/src/io_queue/span.rs"),
];

fn main() -> io::Result<()> {
    let output = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    for (name, source) in SOURCES {
        println!("cargo::rerun-if-changed=../../{source}");
        let text = fs::read_to_string(format!("../../{source}"))
            .map_err(|error| io::Error::other(format!("cannot read {source}: {error}")))?;
        fs::write(output.join(name), includable(&text))?;
    }
    Ok(())
}

/// Strips a source file of its module documentation, its `mod` declarations and its unit tests, so that `include!`
/// accepts it. The remaining lines keep their numbers.
fn includable(source: &str) -> String {
    let code = source.split_once("#[cfg(test)]\nmod tests").map_or(source, |(code, _)| code);
    let is_removed = |line: &str| line.starts_with("//!") || (line.starts_with("mod ") && line.ends_with(';'));
    code.lines().flat_map(|line| [if is_removed(line) { "" } else { line }, "\n"]).collect()
}
