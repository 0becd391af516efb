# The POSIX mount with transformers' checkpoints, Snakemake, restic, ClickHouse and DVC.

needs() {
    need_root
    need_package restic
    need_servers seaweedfs
    need_environment pipelines ffi/mount/tests/pipelines/requirements.txt
}

run() {
    run_mounting_tests mount ffi/mount/tests/pipelines/programs.py
}
