# The project's own rules: dependencies between crates, unsafe code, layout, language, links.

run() {
    cargo run --quiet --locked -p citius-tidy
}
