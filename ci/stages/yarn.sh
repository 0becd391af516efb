# Workers as a service on Hadoop's mini cluster.

needs() {
    need_network_tools
    need_package pgrep procps
}

run() {
    run_deploy_tests yarn
}
