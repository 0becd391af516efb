"""As test_programs.py, for the libraries that need PyTorch or JAX. `ci/test training` runs it."""

import hashlib
import http.server
import threading

import numpy
import pytest
from test_programs import write_and_read_back

LIBRARIES = {
    "torch": ("torch.save(torch.from_numpy(a), p)", "torch.load(p, mmap=True)"),
    "torch.distributed.checkpoint": (
        "torch.distributed.checkpoint.save({'a': torch.from_numpy(a)}, checkpoint_id=p)",
        "torch.distributed.checkpoint.load(s := {'a': torch.zeros(len(a), dtype=torch.int32)}, checkpoint_id=p) or s['a']",
    ),
    # Large enough to be passed through.
    "transformers": (
        "m = transformers.GPT2Model(transformers.GPT2Config(n_layer=1, n_head=1, n_embd=64)); m.save_pretrained(p)\n"
        "a = m.wte.weight.detach()",
        "transformers.GPT2Model.from_pretrained(p).wte.weight.detach()",
    ),
    # `map` writes its result beside its input.
    "datasets": (
        "datasets.Dataset.from_dict({'b': a}).save_to_disk(p)",
        "datasets.load_from_disk(p).map(lambda rows: {'a': rows['b']}, batched=True)[:]['a']",
    ),
    "litdata": (
        "c = litdata.streaming.Cache(p, chunk_size=1); c[0] = a; c.done(); c.merge()",
        "litdata.StreamingDataset(p)[0]",
    ),
    "streaming": (
        "with streaming.MDSWriter(out=p, columns={'a': 'ndarray'}) as w: w.write({'a': a})",
        "streaming.LocalDataset(p)[0]['a']",
    ),
    "orbax.checkpoint": (
        "[orbax.checkpoint.PyTreeCheckpointer().save(p, {'a': it}, force=True) for it in (-a, a)]",
        "orbax.checkpoint.PyTreeCheckpointer().restore(p)['a']",
    ),
}


class Hub(http.server.BaseHTTPRequestHandler):
    """A model hub in which every file is the array `a`."""

    content = numpy.arange(100_000, dtype="int32").tobytes()

    def do_HEAD(self):
        self.send_response(200)
        self.send_header("Content-Length", len(self.content))
        self.send_header("ETag", hashlib.sha256(self.content).hexdigest())
        self.send_header("X-Repo-Commit", "1" * 40)
        self.end_headers()

    def do_GET(self):
        self.do_HEAD()
        self.wfile.write(self.content)


@pytest.mark.parametrize("name", LIBRARIES)
def test_library(name, here, there, stored, monkeypatch):
    monkeypatch.setenv("HF_HUB_OFFLINE", "1")
    write_and_read_back(name, *LIBRARIES[name], here, there, stored)


@pytest.mark.parametrize("place", ["cache_dir", "local_dir"])
def test_huggingface_hub(place, here, there, stored, monkeypatch):
    download = f"huggingface_hub.hf_hub_download('a/b', 'c', {place}=p"
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Hub) as hub:
        threading.Thread(target=hub.serve_forever, daemon=True).start()
        monkeypatch.setenv("HF_ENDPOINT", f"http://127.0.0.1:{hub.server_port}")
        # The cache consists of symbolic links, which only a mount can follow.
        third = stored if place == "local_dir" else lambda: there
        read = f"numpy.fromfile({download}, local_files_only=True), 'int32')"
        write_and_read_back("huggingface_hub", f"{download})", read, here, there, third)
        hub.shutdown()
