# The POSIX mount with PyTorch, transformers, datasets, huggingface_hub, kernels, litdata, Mosaic's streaming, Orbax, and a model from the Hub.

needs() {
    need_root
    need_servers seaweedfs
    need_training_environment
}

run() {
    run_mounting_tests mount ffi/mount/tests/training/{programs,hub_clients,real_hub}.py
}
