"""The unchanged file storage classes of LMCache, SGLang and vLLM behind one interface, for tests and benchmarks.

Each adapter plays the part of the inference engine, without a GPU, and leaves the class its default options. It imports
its library only when it is used, because an import takes seconds. The versions are in
ffi/mount/tests/training/kv-requirements.txt.
"""

import abc
import asyncio
import mmap
import os
import select
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import numpy
import torch

BATCH_PAGES = 16
MODEL = "acme/model"
POLL_INTERVAL = 0.001

os.environ["DO_NOT_TRACK"] = "1"
os.environ.setdefault("LMCACHE_LOG_LEVEL", "ERROR")
# vLLM logs to standard output, where a benchmark prints its table.
os.environ.setdefault("VLLM_LOGGING_STREAM", "ext://sys.stderr")


def new_keys() -> list[bytes]:
    """Returns the keys of one batch. They look like the hashes of tokens that the engines use."""
    return [os.urandom(32) for _ in range(BATCH_PAGES)]


def new_pages(page_bytes: int) -> numpy.ndarray:
    """Returns memory for one batch, with a row for each page. It is aligned for O_DIRECT."""
    memory = mmap.mmap(-1, BATCH_PAGES * page_bytes, flags=mmap.MAP_PRIVATE | mmap.MAP_POPULATE)
    return numpy.frombuffer(memory, numpy.uint8).reshape(BATCH_PAGES, page_bytes)


class Storage(abc.ABC):
    """One engine's view of a folder. Each call returns when the library reports that it has finished."""

    def __init__(self, page_bytes: int):
        self.pages = new_pages(page_bytes)

    def fill(self, keys: list[bytes]) -> None:
        """Fills `pages` with the content that belongs to these keys."""
        for key, page in zip(keys, self.pages, strict=True):
            page.view(numpy.uint64)[:] = numpy.random.PCG64(int.from_bytes(key)).random_raw(len(page) // 8)

    @abc.abstractmethod
    def store(self, keys: list[bytes]) -> None:
        """Stores `pages` under these keys."""

    @abc.abstractmethod
    def contains(self, key: bytes) -> bool:
        """Looks the key up, as the engine does for a new request."""

    @abc.abstractmethod
    def load(self, keys: list[bytes]) -> list[numpy.ndarray]:
        """Returns the pages that could be loaded. They are valid until the next call."""

    def close(self) -> None:
        """Stops the library's threads."""


def lmcache_allocator(pages: numpy.ndarray):
    from lmcache.v1.memory_allocators.tensor_memory_allocator import TensorMemoryAllocator

    return TensorMemoryAllocator(torch.from_numpy(pages))


def lmcache_objects(pages: numpy.ndarray) -> list:
    """Wraps each page in a `MemoryObj`, without a copy."""
    return [lmcache_allocator(page).allocate(torch.Size([2, 1, 1, len(page) // 2]), torch.uint8) for page in pages]


class LMCacheConnector(Storage):
    """`FSConnector`, which LMCache uses when it runs inside the engine."""

    def __init__(self, folder: Path, page_bytes: int):
        from lmcache.inprocess.v1.config import LMCacheEngineConfig
        from lmcache.inprocess.v1.metadata import LMCacheMetadata
        from lmcache.inprocess.v1.storage_backend.connector import ConnectorContext
        from lmcache.inprocess.v1.storage_backend.connector.fs_adapter import FsConnectorAdapter
        from lmcache.inprocess.v1.storage_backend.local_cpu_backend import LocalCPUBackend
        from lmcache.utils import CacheEngineKey

        super().__init__(page_bytes)
        config = LMCacheEngineConfig.from_defaults(remote_url=f"fs://localhost:0{folder}")
        ranks = {"world_size": 1, "worker_id": 0}
        shape = (1, 2, config.chunk_size, 1, page_bytes // 2 // config.chunk_size)
        metadata = LMCacheMetadata(
            MODEL, **ranks, local_world_size=1, local_worker_id=0, kv_dtype=torch.uint8, kv_shape=shape
        )
        backend = LocalCPUBackend(config, metadata, memory_allocator=lmcache_allocator(new_pages(page_bytes)))
        self.loop = asyncio.new_event_loop()
        context = ConnectorContext(config.remote_url, self.loop, backend, config, metadata)
        self.connector = FsConnectorAdapter().create_connector(context)
        self.name = lambda key: CacheEngineKey(MODEL, **ranks, chunk_hash=int.from_bytes(key[:8]), dtype=torch.uint8)
        self.objects = lmcache_objects(self.pages)
        self.loaded = []

    def store(self, keys):
        for key, page in zip(keys, self.objects):
            self.loop.run_until_complete(self.connector.put(self.name(key), page))

    def contains(self, key):
        return self.connector.exists_sync(self.name(key))

    def load(self, keys):
        for page in self.loaded:
            page.ref_count_down()
        results = [self.loop.run_until_complete(self.connector.get(self.name(key))) for key in keys]
        self.loaded = [page for page in results if page is not None]
        return [numpy.frombuffer(page.byte_array, numpy.uint8) for page in self.loaded]

    def close(self):
        self.loop.run_until_complete(self.connector.close())
        self.loop.close()


class LMCacheServer(Storage):
    """`FSL2Adapter`, which `lmcache server` uses."""

    def __init__(self, folder: Path, page_bytes: int):
        from lmcache.v1.distributed.api import ObjectKey
        from lmcache.v1.distributed.l2_adapters.fs_l2_adapter import FSL2Adapter, FSL2AdapterConfig

        super().__init__(page_bytes)
        self.adapter = FSL2Adapter(FSL2AdapterConfig.from_dict({"base_path": str(folder)}))
        self.names = lambda keys: [ObjectKey(key, MODEL, kv_rank=0) for key in keys]
        self.objects = lmcache_objects(self.pages)

    def store(self, keys):
        task = self.adapter.submit_store_task(self.names(keys), self.objects)
        self._wait(self.adapter.get_store_event_fd())
        assert self.adapter.pop_completed_store_tasks()[task].is_successful()

    def contains(self, key):
        task = self.adapter.submit_lookup_and_lock_task(self.names([key]), {})
        self._wait(self.adapter.get_lookup_and_lock_event_fd())
        return self.adapter.query_lookup_and_lock_result(task).test(0)

    def load(self, keys):
        task = self.adapter.submit_load_task(self.names(keys), self.objects)
        self._wait(self.adapter.get_load_event_fd())
        hits = self.adapter.query_load_result(task)
        return [self.pages[index] for index in range(len(keys)) if hits.test(index)]

    def close(self):
        self.adapter.close()

    @staticmethod
    def _wait(event_fd: int) -> None:
        select.select([event_fd], [], [])
        os.eventfd_read(event_fd)


class SGLang(Storage):
    """`HiCacheFile`, the storage backend `file` of SGLang's hierarchical cache."""

    def __init__(self, folder: Path, page_bytes: int):
        from sglang.srt.mem_cache.hicache_storage import HiCacheFile, HiCacheStorageConfig

        super().__init__(page_bytes)
        ranks = {"tp_rank": 0, "tp_size": 1, "pp_rank": 0, "pp_size": 1, "attn_cp_rank": 0, "attn_cp_size": 1}
        config = HiCacheStorageConfig(
            **ranks,
            is_mla_model=False,
            enable_storage_metrics=False,
            is_page_first_layout=True,
            model_name=MODEL,
            extra_config={"file_storage_path": str(folder)},
        )
        self.backend = HiCacheFile(config)
        self.tensors = list(torch.from_numpy(self.pages))

    def store(self, keys):
        assert self.backend.batch_set([key.hex() for key in keys], self.tensors)

    def contains(self, key):
        return self.backend.exists(key.hex())

    def load(self, keys):
        results = self.backend.batch_get([key.hex() for key in keys], self.tensors)
        return [page.numpy() for page in results if page is not None]


class VLLM(Storage):
    """`FileSystemTierManager`, the tier `fs` of vLLM's KV offloading. A batch is one job, which one thread runs.

    vLLM's C extension for these files links to CUDA. Without CUDA, the tier uses vLLM's Python code for the same steps.
    """

    def __init__(self, folder: Path, page_bytes: int):
        from vllm.v1.kv_offload.base import ReqContext, make_offload_key
        from vllm.v1.kv_offload.tiering.base import ParentContext
        from vllm.v1.kv_offload.tiering.factory import SecondaryTierFactory
        from vllm.v1.kv_offload.tiering.manager import TieringTransferJob

        super().__init__(page_bytes)
        # The tier uses the engine's configuration only to name its directory.
        config = SimpleNamespace(
            groups=[],
            model=SimpleNamespace(name=MODEL, dtype="uint8"),
            cache=SimpleNamespace(tokens_per_hash=16),
            parallel=SimpleNamespace(
                rank=0, tp_size=1, pp_size=1, pcp_size=1, dcp_size=1, is_parallelism_agnostic=True
            ),
            canonical_layout=False,
            replicated_layout=False,
        )
        self.tier = SecondaryTierFactory.create_secondary_tier(
            {"type": "fs", "root_dir": str(folder)},
            ParentContext(threading.Lock(), memoryview(self.pages)),
            SimpleNamespace(config=config, blocks_per_chunk=1),
        )
        self.request = ReqContext("request")
        self.name = lambda key: make_offload_key(key, 0)
        self.job = lambda keys, **options: TieringTransferJob(0, self.request, list(map(self.name, keys)), **options)

    def store(self, keys):
        self.tier.submit_store(self.job(keys, is_promotion=False, chunk_ids=numpy.arange(len(keys))))
        assert self._wait().success

    def contains(self, key):
        from vllm.v1.kv_offload.base import LookupResult, ScheduleEndContext

        while (result := self.tier.lookup(self.name(key), self.request)) is LookupResult.RETRY:
            self.tier.on_schedule_end(ScheduleEndContext([], [], []))
            time.sleep(POLL_INTERVAL)
        # The tier remembers the result until the request ends.
        self.tier.on_request_finished(self.request)
        return result is LookupResult.HIT

    def load(self, keys):
        started = threading.Event()

        def allocate(names, _request):
            started.set()
            return names, numpy.arange(len(names))

        self.tier.submit_load(self.job(keys, is_promotion=True, alloc_fn=allocate))
        # Draining the tier would cancel a load that has not started.
        started.wait()
        result = self._wait()
        loaded = keys if result.success else result.successful_keys or []
        return list(self.pages[: len(loaded)])

    def close(self):
        self.tier.shutdown()

    def _wait(self):
        self.tier.drain_jobs()
        [result] = self.tier.get_finished_jobs()
        return result


STORAGES = {"lmcache": LMCacheConnector, "lmcache-server": LMCacheServer, "sglang": SGLang, "vllm": VLLM}
