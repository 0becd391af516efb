# clippy without warnings in benchmarks.

run() {
    with_clippy cargo build --quiet --locked -p citius-benches --benches --examples
}
