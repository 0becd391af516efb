# rustfmt changes no file.

run() {
    cargo fmt --all --check
    for crate in "${fuzz_crates[@]}"; do cargo fmt --manifest-path "$crate/Cargo.toml" --check; done
}
