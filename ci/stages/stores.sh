# The tests of under-stores; with --servers on all servers.

other_servers=(azurite ceph cephfs garage gluster hdfs kerberos keystone minio rclone s3proxy sftp swift webdav)

needs() {
    need_system_tools
    if is_at_least servers; then need_servers "${other_servers[@]}"; fi
}

run() {
    local status=0 tests="$store_tests" page='package(citius-testbed) & test(/^page::/)' tested_code=""
    # Checked before the tests, which may rewrite the page of the under-stores.
    if git diff --quiet HEAD; then tested_code="$(ci/all-servers-code)"; fi
    # SFTP and OpenDAL have unit tests, which only this build includes.
    if is_at_least servers && ! is_chosen quick; then tests+=' | package(citius-network-stores)'; fi
    run_nextest "($tests) & not ($page)" || status=$?
    # The page of under-stores is made of what the other tests record.
    run_nextest "$page" || status=$?
    report_nextest "$status"
    # .ci/run leaves out the tests on all servers while the code that they cover stays the same.
    if is_at_least servers && [ -n "$tested_code" ]; then say "$tested_code" >ci/record/all-servers.txt; fi
}
