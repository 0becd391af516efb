# Runs the tests that are written in Python. `environment` comes from the stage's `needs`.

# count_pytest COMMAND...: runs and counts the tests of a command that runs pytest.
count_pytest() {
    local log="$scratch/pytest.log" status=0
    build_binary
    "$@" 2>&1 | tee "$log" || status=$?
    count_summaries < <(tail -n 1 "$log")
    if is_at_least all && tail -n 1 "$log" | grep -q deselected; then die "tests were left out"; fi
    return "$status"
}

# Sets `pytest` to the command that runs the tests of this level.
prepare_pytest() {
    local slow
    mapfile -t slow < <(slow_tests | sed -n '/\.py::/ s/^/--deselect=/p')
    pytest=("$environment/bin/python" -B -m pytest --quiet -p no:cacheprovider --durations 5 --rootdir . "${slow[@]}")
}

# run_mounting_tests INTERFACE ARGUMENT...: tests of ffi/INTERFACE, in a namespace of their own, so that no mount
# outlives a test that is killed.
run_mounting_tests() {
    prepare_pytest
    count_pytest unshare --mount "${pytest[@]}" --timeout 600 --confcutdir "ffi/$1/tests" "${@:2}"
}

# run_package_tests ARGUMENT...: installs the Python package, and runs its tests.
run_package_tests() {
    if is_at_least all; then install_package maturin; else install_package debug; fi
    "$environment/bin/python" -m pip list --disable-pip-version-check --format freeze | paste -sd ' '
    prepare_pytest
    count_pytest "${pytest[@]}" "$@"
}

# install_package debug|maturin: installs the Python package, from the build of the tests or from one of its own.
install_package() {
    local package=./ffi/python
    if [ "$1" = debug ]; then
        package="$scratch/citius-0-py3-none-any.whl"
        pack_debug_wheel "$package"
    fi
    pip_install "$environment/bin/python" --force-reinstall --no-deps "$package"
}

# pack_debug_wheel FILE: the Python package, with a library from the build of the tests. maturin would compile the whole client again.
pack_debug_wheel() {
    local root="$scratch/wheel"
    local metadata="$root/citius-0.dist-info"
    build_crates -p citius-python
    mkdir -p "$metadata"
    cp -r ffi/python/python/citius "$root"
    cp "$(target_directory)/debug/lib_citius.so" "$root/citius/_citius.abi3.so"
    printf 'Metadata-Version: 2.1\nName: citius\nVersion: 0\n' >"$metadata/METADATA"
    sed -n '/^\[project\.entry-points\./,/^$/ { s/project\.entry-points\.//; s/"//g; p }' ffi/python/pyproject.toml >"$metadata/entry_points.txt"
    printf 'Wheel-Version: 1.0\nRoot-Is-Purelib: false\n' >"$metadata/WHEEL"
    touch "$metadata/RECORD"
    python3 -m zipfile --create "$1" "$root"/*
}

# run_unittests PYTHON FOLDER
run_unittests() {
    local log="$scratch/unittest.log"
    "$1" -B -m unittest discover --verbose --buffer --start-directory "$2" 2>&1 | tee "$log"
    grep -qx OK "$log" || die "tests of $2 were skipped"
    count_summaries < <(sed -n 's/^Ran \([0-9]*\) test.*/\1 passed/p' "$log")
}

# run_deploy_tests SUITE
run_deploy_tests() { count_pytest control/deploy/tests/run "$1"; }
