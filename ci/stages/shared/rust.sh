# Builds Rust code, and runs its tests with nextest. All stages share one build.

fuzz_crates=(engine/wire/fuzz ci/fuzz)
# Unlike `cargo test`, these options also select the targets that have `test = false`.
targets=(--lib --bins --test '*')
# The tests of under-stores, and all others that --servers adds.
store_tests='package(citius-testbed) | (binary_id(citius::system) & test(/^(faults|large|mount_check|systems)::/))'
# These run on epoll too. `CITIUS_IO_ENGINE=epoll ci/test --full` runs all tests there.
engine_tests='(package(citius-engine) & not test(/^(agent|cache|index|journal)::/)) |
    (package(citius) & test(/^(corruption|kept_memory|tiers)::/))'

# with_clippy COMMAND...: has clippy compile the crates of the workspace, which is quicker than a separate check.
with_clippy() {
    RUSTC_WORKSPACE_WRAPPER=clippy-driver \
        CLIPPY_ARGS="-Dwarnings__CLIPPY_HACKERY__-Dclippy::too_many_lines__CLIPPY_HACKERY__" "$@"
}

target_directory() {
    cargo metadata --locked --no-deps --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/'
}

# build_crates OPTION...: builds the binary, and the programs and libraries of the crates that the options select.
build_crates() {
    with_clippy cargo build --quiet --locked "${features[@]}" -p citius-features -p citius "$@"
}

# Exports CITIUS_BIN, the binary to test: that of the caller, or one that cargo builds.
build_binary() {
    if [ -z "${CITIUS_BIN:-}" ]; then
        build_crates --bins --lib
        # Other builds may replace the program while the tests run.
        CITIUS_BIN="$scratch/citius"
        cp --remove-destination "$(target_directory)/debug/citius" "$CITIUS_BIN"
    fi
    CITIUS_BIN="$(realpath "$CITIUS_BIN")"
    export CITIUS_BIN
}

# Prints a filter for the test programs that `cargo test` leaves out.
programs_beyond_quick() {
    cargo metadata --locked --no-deps --format-version 1 | python3 -c '
import json, sys
workspace = json.load(sys.stdin)
print(" | ".join(
    "(package({}) & kind({}) & binary({}))".format(package["name"], target["kind"][0], target["name"])
    for package in workspace["packages"] if package["id"] in workspace["workspace_default_members"]
    for target in package["targets"] if not target["test"] and target["kind"] != ["custom-build"]))'
}

# run_nextest FILTER [WRAPPER]: runs and counts tests, each in a process of its own. WRAPPER starts nextest.
run_nextest() {
    local log="$scratch/part.log" status=0 slow
    slow="$(slow_tests | sed '/\.py::/d; s/.*/| test(#&)/')"
    with_clippy "${@:2}" cargo nextest run --locked "${targets[@]}" "${features[@]}" --test-threads "$(test_threads)" \
        --status-level pass --final-status-level fail -E "($1) & not (none() $slow)" 2>&1 | tee "$log" || status=$?
    cat "$log" >>"$scratch/test.log"
    # Nextest calls the tests that the filter leaves to other stages "skipped". Tidy forbids ignored tests.
    count_summaries < <(sed -n '/^ *Summary \[/ s/[0-9]* skipped//p' "$log")
    return "$status"
}

# report_nextest STATUS: repeats the panics, and ends the stage if tests have failed.
report_nextest() {
    # Repeated at the end, because the logs of servers may hide it. Nextest has printed it once.
    grep -A 8 'panicked at' "$scratch/test.log" | cut -c -600 || true
    [ "$1" = 0 ] || exit "$1"
}
