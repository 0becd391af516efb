# The chart and the CSI driver on a real kubelet with containerd, and csi-sanity.

needs() {
    need_servers seaweedfs
    need_deploy_tools
    need_container_tools
    need_package nft nftables
    need_package pgrep procps
}

run() {
    run_deploy_tests kubelet
}
