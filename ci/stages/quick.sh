# `cargo test`: unit tests, golden files, simulated histories, and the main job of the real binary.

run() {
    local log="$scratch/quick.log" status=0 cargo=(cargo)
    # Alone, this stage shares its build with a plain `cargo test`. Otherwise it shares it with the other stages.
    if is_at_least full || [ "${#chosen[@]}" != 1 ] || [ -n "${CITIUS_CLIPPY:-}" ]; then cargo=(with_clippy cargo); fi
    "${cargo[@]}" test --locked --no-fail-fast "${features[@]}" -- --quiet --test-threads "$(test_threads)" 2>&1 | tee "$log" || status=$?
    count_summaries < <(grep '^test result: ' "$log")
    return "$status"
}
