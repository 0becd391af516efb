# The Python package with PyTorch and Hugging Face datasets.

needs() {
    need_environment torch ffi/python/tests/slow/requirements.txt
}

run() {
    run_package_tests ffi/python/tests/slow/*.py
}
