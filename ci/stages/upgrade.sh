# Build the previous release, upgrade a cluster from it process by process, and run its clients on the current servers.

# Clusters are upgraded from this commit, and its clients must work with the current servers. It is version 0.1.0.
previous_release=d42a34ed

needs() {
    need_nextest
}

run() {
    export CITIUS_PREVIOUS_BIN="$tools/citius-$previous_release"
    if [ ! -x "$CITIUS_PREVIOUS_BIN" ]; then
        say "building $previous_release"
        git archive --prefix=previous/ "$previous_release" | tar -x -C "$scratch" || die "this needs a clone with its history"
        cargo build --quiet --locked --manifest-path "$scratch/previous/Cargo.toml" --target-dir "$scratch/previous/target"
        install -D -s "$scratch/previous/target/debug/citius" "$CITIUS_PREVIOUS_BIN"
    fi
    targets=(--test system)
    run_nextest 'test(/^masters::a.*_upgrade/) | test(/^previous_clients::/)'
}
