# The Rust tests that need root, tools or minutes, except those of under-stores; and the engine on epoll.

needs() {
    need_system_tools
    need_package c++ build-essential
    need_package pkg-config
    need_package valgrind
    need_package tmux
    need_package setfacl acl
    need_package bwrap bubblewrap
}

run() {
    local status=0
    build_crates -p citius-c
    with_clippy cargo test --quiet --locked --no-run "${targets[@]}" "${features[@]}"
    run_nextest "($(programs_beyond_quick)) & not ($store_tests)" "$(target_directory)/debug/with-bucket" || status=$?
    CITIUS_IO_ENGINE=epoll run_nextest "$engine_tests" || status=$?
    report_nextest "$status"
}
