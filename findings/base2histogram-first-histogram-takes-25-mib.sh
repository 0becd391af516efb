#!/usr/bin/env bash
# base2histogram 0.2.3, which openraft 0.10 uses for its statistics: the first histogram of a process allocates and fills 25 MiB.
#
# A default histogram has 252 buckets. But its scale comes from one lazy table with the scales of all widths, and each further bit of width
# doubles the buckets. The memory stays until the process ends.
#
# Expected: a few KiB.
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
mkdir src
printf '%s\n' '[package]' 'name = "probe"' 'edition = "2024"' '[dependencies]' 'base2histogram = "=0.2.3"' '[workspace]' >Cargo.toml
cat >src/main.rs <<'END'
fn resident_mib() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    status.split_once("RssAnon:").unwrap().1.split_whitespace().next().unwrap().parse::<f64>().unwrap() / 1024.0
}

fn main() {
    let before = resident_mib();
    let histogram = base2histogram::Histogram::<()>::new();
    let added = resident_mib() - before;
    println!("{} buckets, {added:.1} MiB more resident memory", histogram.num_buckets());
    assert!(histogram.num_buckets() == 252 && added > 20.0);
}
END
CARGO_TARGET_DIR=target cargo run --quiet
