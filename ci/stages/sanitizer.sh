# The tests of the crates with unsafe code, under AddressSanitizer.

needs() {
    need_system_tools
    need_package llvm-symbolizer llvm
}

run() {
    # The budgets replace memcpy or forbid system calls, and the C programs are linked without the sanitizer's runtime.
    local tests='not (binary(budget) | binary(warm_read_budget) | (package(citius-c) & test(/^programs::/)))'
    local status=0 host crates
    build_binary
    mapfile -t crates < <(crates_to_sanitize | sed 's/^/--package=/')
    targets=("${crates[@]}" --lib --test '*')
    features=()
    host="$(rustc --print host-tuple)"
    # A separate folder, because RUSTC_BOOTSTRAP would make cargo repeat the ordinary build.
    CARGO_TARGET_DIR="$(target_directory)/sanitizer"
    # With an explicit target, build scripts and macros are compiled without these flags.
    export CARGO_TARGET_DIR CARGO_BUILD_TARGET="$host" RUSTC_BOOTSTRAP=1
    export RUSTFLAGS="-Zsanitizer=address -Cforce-frame-pointers=yes --cap-lints=allow"
    # A stopping shard leaks memory on purpose if another thread still uses it.
    export ASAN_OPTIONS=detect_leaks=0
    # The sanitizer enlarges stack frames.
    export RUST_MIN_STACK=$((16 << 20))
    # The tests of the C library look for their server here.
    install -D "$CITIUS_BIN" "$CARGO_TARGET_DIR/$host/debug/citius"
    run_nextest "$tests" || status=$?
    CITIUS_IO_ENGINE=epoll run_nextest "($tests) & ($engine_tests)" || status=$?
    report_nextest "$status"
}

# Prints the crates whose sources ci/tidy/unsafe.txt lists, except for these:
# - benches, ci and perf are not shipped.
# - control/cli allocates with mimalloc, which AddressSanitizer cannot check. Its only unsafe code is a call of mimalloc.
# - ffi/c/src/java and ffi/python have no tests in Rust.
crates_to_sanitize() {
    local folder
    sed -n 's|^\([^ #]*\)/src/.*|\1|p' ci/tidy/unsafe.txt | sort -u | grep -Evx 'ci/.*|perf|control/cli|ffi/(java|python)' |
        while read -r folder; do sed -n '/^name = / { s/.*"\(.*\)"/\1/p; q }' "$folder/Cargo.toml"; done
}
