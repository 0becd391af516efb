# The POSIX mount on a folder and on S3: programs, locks, crashes, volumes, the Hub, pjdfstest and fsx.

needs() {
    need_root
    need_package fusermount3 fuse3
    need_package rsync
    need_package s3fs
    need_package curl
    need_package setfacl acl
    need_servers seaweedfs
    need_crate fsx 0.3.2 --config 'profile.release.package."*".opt-level=0'
    need_crate pjdfstest 0.2.2 --debug
    need_environment mount ffi/mount/tests/requirements.txt
}

run() {
    # For the tests that compare it with the mount.
    install_package debug
    run_mounting_tests mount --numprocesses 3 --dist worksteal ffi/mount/tests
}
