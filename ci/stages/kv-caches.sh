# The file storage classes of LMCache, SGLang and vLLM on two mounts of a scratch directory.

needs() {
    need_root
    need_further_packages kv-caches ffi/mount/tests/training/kv-requirements.txt
}

run() {
    PYTHONPATH="$packages" run_mounting_tests mount ffi/mount/tests/training/kv_caches.py
}
