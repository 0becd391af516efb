# The Helm chart against schemas and an API server, and its pods in Podman.

needs() {
    need_deploy_tools
    need_container_tools
}

run() {
    run_deploy_tests kubernetes
}
