#!/usr/bin/env bash
# base2histogram 0.2.3: the first use of any shared scale builds the tables of all sixteen widths, which take over 20 MiB for good.
#
# openraft 0.10.0-alpha.37 creates such a histogram for each Raft node, so this is most of the heap of an idle process with one.
#
# Expected: the default width, 3, costs its own few KiB, as it does with `LogScale::new`.
# Seen: "own scale: 0 MiB", "shared scale: 25 MiB".
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
mkdir src
cat >Cargo.toml <<'END'
[package]
name = "probe"
version = "0.0.0"
edition = "2024"
[dependencies]
base2histogram = "=0.2.3"
[workspace]
END
cat >src/main.rs <<'END'
use base2histogram::LogScale;

fn heap_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    status.split_whitespace().skip_while(|word| *word != "RssAnon:").nth(1).unwrap().parse().unwrap()
}

fn added_mib<T>(create: fn(usize) -> T) -> u64 {
    let before = heap_kib();
    let _kept = std::hint::black_box(create(LogScale::DEFAULT_WIDTH));
    (heap_kib() - before) >> 10
}

fn main() {
    let own = added_mib(LogScale::new);
    let shared = added_mib(LogScale::get);
    println!("own scale: {own} MiB\nshared scale: {shared} MiB");
    assert!(own == 0 && shared > 20);
}
END
cargo run --quiet
