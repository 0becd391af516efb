# A real cluster, mounts and endpoints under random faults of networks, processes, disks and clocks.

needs() {
    need_root
    need_package ip iproute2
    need_package nft nftables
    need_package strace
    need_package faketime
    need_package fusermount3 fuse3
    need_package sqlite3
    need_servers seaweedfs
}

run() {
    local weed options=()
    build_binary
    weed="$(ci/servers/install seaweedfs | cut -d ' ' -f 3-)/weed"
    [ -z "${CITIUS_LONG:-}" ] || options+=(--faults 1000 --operations 100000)
    [ -z "${CITIUS_SEED:-}" ] || options+=(--seed "$CITIUS_SEED")
    build_crates -p citius-nemesis
    "$(target_directory)/debug/citius-nemesis" --weed "$weed" "${options[@]}"
    count 1 0
}
