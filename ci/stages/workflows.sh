# actionlint finds no fault in the GitHub workflows.

version=1.7.12
actionlint="$tools/actionlint-$version"

needs() {
    need_command micromamba
    [ -x "$actionlint/bin/actionlint" ] || provide "actionlint $version, from conda-forge, into the cache" \
        micromamba create --quiet --yes --prefix "$actionlint" --channel conda-forge "actionlint=$version"
    # actionlint passes the scripts in the workflows to shellcheck.
    need_package shellcheck
}

run() {
    "$actionlint/bin/actionlint" .github/workflows/*.yml
    count 1 0
}
