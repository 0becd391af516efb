# Counts the tests of a run.

# count PASSED FAILED: adds to the counts of the closing line. A stage is a subshell, so they pass through a file.
count() { say "$1 $2" >>"$scratch/counts"; }

# Counts the summaries of a test runner, such as "3 passed, 1 failed", from standard input. Fails if no test ran, or if
# one was skipped.
count_summaries() {
    local passed failed skipped
    read -r passed failed skipped < <(awk '{
        for (i = 2; i <= NF; i++) {
            if ($i ~ /^passed/) passed += $(i - 1)
            if ($i ~ /^(failed|timed|error)/) failed += $(i - 1)
            if ($i ~ /^(skipped|ignored|xfailed|xpassed)/) skipped += $(i - 1)
        } } END { print passed + 0, failed + 0, skipped + 0 }')
    count "$passed" $((failed + skipped))
    [ "$skipped" = 0 ] || die "$skipped tests were skipped, which counts as a failure"
    [ $((passed + failed)) != 0 ] || die "no test ran"
}

# closing_line STATUS: a stage that fails without a failed test counts as one.
closing_line() {
    awk -v status="$1" '{ passed += $1; failed += $2 }
        END { printf "%d passed, %d failed, 0 skipped\n", passed, (status && !failed) ? 1 : failed }' "$scratch/counts"
}
