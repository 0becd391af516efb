# The S3 endpoint with ClickHouse and s3torchconnector.

needs() {
    need_root
    need_servers seaweedfs
    need_further_packages s3-heavy ffi/s3/tests/heavy/requirements.txt
}

run() {
    PYTHONPATH="$packages" run_mounting_tests s3 ffi/s3/tests/heavy/clients.py
}
