# The web UI in Chromium: every page and action, accessibility, formatting, and that its bundle is up to date.

needs() {
    need_downloads "the npm packages of control/ui"
    need_command npm "Node.js 26"
    [ -n "${CHROMIUM:-}" ] || need_package chromium
    need_servers seaweedfs
}

run() {
    local log="$scratch/ui.log" status=0
    build_binary
    npm --prefix control/ui ci --prefer-offline --no-audit --no-fund
    npm --prefix control/ui run --silent check
    npm --prefix control/ui test --silent 2>&1 | tee "$log" || status=$?
    count_summaries < <(sed -nE 's/^ℹ (pass|fail|skipp)(ed)? ([0-9]+)$/\3 \1ed/p' "$log")
    return "$status"
}
