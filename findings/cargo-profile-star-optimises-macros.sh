#!/usr/bin/env bash
# cargo 1.95.0: `[profile.release.package."*"]` also applies to procedural macros and build scripts' dependencies.
#
# Crates that only run while compiling are built with `opt-level = 0` in the release profile. An override for all dependencies, meant to build
# them with less optimisation than the default of 3, raises that of syn, serde_derive and others from 0 to 1, because package overrides go before
# `build-override`. In a workspace of 420 crates the build then took longer instead of shorter.
#
# Expected: the override changes the dependencies of the program, and leaves those of the build alone.
# To keep them at 0, set the profile's own `opt-level` instead, and list the packages that need more.
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
mkdir src
echo 'fn main() {}' >src/main.rs

# opt_level_of CRATE: how the release profile compiles it.
opt_level_of() {
    cargo clean --quiet
    cargo build --release --verbose 2>&1 | grep -E "Running .*--crate-name $1 " | grep -oE 'opt-level=[0-3]' || echo 'opt-level=0'
}

manifest='[package]
name = "probe"
version = "0.0.0"
edition = "2024"
[dependencies]
serde_derive = "=1.0.229"
[workspace]'
printf '%s\n' "$manifest" >Cargo.toml
without="$(opt_level_of serde_derive)"
printf '%s\n' "$manifest" '[profile.release.package."*"]' 'opt-level = 1' >Cargo.toml
with="$(opt_level_of serde_derive)"

cargo --version
echo "serde_derive without the override: $without"
echo "serde_derive with opt-level = 1 for \"*\": $with"
[ "$without" = opt-level=0 ] && [ "$with" = opt-level=1 ]
