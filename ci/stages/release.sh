# Run ci/release; install and use each of its files, also on glibc 2.28; the Compose file on Podman.

needs() {
    need_java
    need_servers seaweedfs
    need_deploy_tools
    need_package dpkg-shlibdeps dpkg-dev
    need_package mmdebstrap
    need_package crun
    need_package podman
    need_package /usr/lib/podman/netavark netavark
    need_package /usr/lib/podman/aardvark-dns aardvark-dns
    need_package iptables
    need_package busybox
}

run() {
    export RELEASE="$scratch/release"
    ci/release "$RELEASE"
    mkdir "$scratch/unpacked"
    tar --extract --file "$RELEASE"/citius-[0-9]*.tar.gz --strip-components=1 --directory "$scratch/unpacked"
    CITIUS_BIN="$scratch/unpacked/citius" run_deploy_tests release
}
