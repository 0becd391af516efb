# The tests of every crate share one build of the dependencies.

run() {
    local crate others
    features_of --workspace >"$scratch/features"
    for crate in $(cargo tree --locked --workspace --edges normal --depth 0 | cut -d ' ' -f 1); do
        others="$(features_of --package "$crate" | comm -23 - "$scratch/features")"
        [ -z "$others" ] || die "cargo test -p $crate would compile these again: $others" \
            "- make citius-features its dev-dependency, and add the features that they lack to ci/features/Cargo.toml."
    done
}

# features_of OPTION...: each package that the tests of the selected crates compile, with its features.
features_of() {
    cargo tree --locked --prefix none --format '{p} {f}' "$@" | sed 's/ (\*)$//' | sort -u
}
