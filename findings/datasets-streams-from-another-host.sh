#!/usr/bin/env bash
# Hugging Face datasets 5.2.0: with `streaming=True`, the URL `store:///folder/x` becomes `store://folder/x`, so the first folder is taken for a host.
#
# The URL passes through `pathlib`, which joins slashes. File systems whose URLs may leave out the host, such as `hdfs:///folder/x` for the default
# name node, then connect to a host that does not exist. Reading the same URL with fsspec or pandas works.
#
# Expected: the URL as it was given.
# A file system can accept both forms if its hosts can be told from folders, for example by a port.
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check datasets==5.2.0 fsspec==2026.9.0
HF_HOME="$folder" "$folder/venv/bin/python" - <<'PYTHON'
import datasets
import fsspec
from fsspec.implementations.memory import MemoryFileSystem

asked = []


class Store(MemoryFileSystem):
    """A file system that notes the URLs that it is asked for."""

    protocol = "store"

    @classmethod
    def _strip_protocol(cls, path):
        if path.startswith("store:"):
            asked.append(path)
        return MemoryFileSystem._strip_protocol(path.removeprefix("store://"))


fsspec.register_implementation("store", Store)
url = "store:///folder/x.jsonl"
with fsspec.open(url, "w") as file:
    file.write('{"a": 1}\n')
print("fsspec asks for:  ", *sorted(set(asked)))
asked.clear()
rows = datasets.load_dataset("json", data_files=url, streaming=True)["train"]
print(list(rows))
print("datasets asks for:", *sorted(set(asked)))
assert "store://folder/x.jsonl" in asked
PYTHON
