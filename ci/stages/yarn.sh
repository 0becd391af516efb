# Workers as a service on Hadoop's mini cluster.

needs() {
    need_java
    need_deploy_tools
    need_package pgrep procps
}

run() {
    run_deploy_tests yarn
}
