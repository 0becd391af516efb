# The S3 endpoint with Hadoop's contract tests through S3A.

needs() {
    need_root
    need_java
    need_servers seaweedfs
    need_environment s3 ffi/s3/tests/requirements.txt
}

run() {
    # s3a.py counts the cases of the suite.
    run_mounting_tests s3 --capture no --timeout 1800 ffi/s3/tests/heavy/s3a.py
}
