# Build the documentation site into target/site, and check its links.

needs() {
    need_environment site ci/site/requirements.txt
}

run() {
    export CITIUS_SITE=target/site
    rm -rf "$CITIUS_SITE"
    "$environment/bin/python" ci/site/build.py "$CITIUS_SITE"
    run_unittests "$environment/bin/python" ci/site
}
