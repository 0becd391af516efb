# mypy, ESLint and tsc find no fault in the Python and JavaScript files that ci/lint/exempt.txt does not list.

needs() {
    need_environment lint ci/lint/requirements.txt
    need_command npm "Node.js 26"
    need_downloads "the npm packages of ci/lint and control/ui"
}

run() {
    npm --prefix ci/lint ci --prefer-offline --no-audit --no-fund
    # tsc reads the types of the packages that the web UI imports.
    npm --prefix control/ui ci --prefer-offline --no-audit --no-fund
    "$environment/bin/python" ci/lint/lint.py
    run_unittests "$environment/bin/python" ci/lint
}
