# The Java API, Hadoop's suites and programs, Flink, Spark, Hive, Delta Lake, Iceberg and Paimon on citius.jar.

needs() {
    need_java
    need_servers seaweedfs java17
}

run() {
    local log="$scratch/hadoop.log" status=0
    build_crates -p citius-c
    bash ffi/java/test "$(target_directory)/debug" 2>&1 | tee "$log" || status=$?
    count "$(tests_of_junit successful "$log")" "$(tests_of_junit failed "$log")"
    return "$status"
}

# tests_of_junit OUTCOME LOG: the sum of the numbers in JUnit's summaries.
tests_of_junit() {
    sed -n "s/^\[ *\([0-9]*\) tests $1 *\]$/\1/p" "$2" | awk '{ sum += $1 } END { print sum + 0 }'
}
