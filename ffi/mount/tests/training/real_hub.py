"""A small model from huggingface.co, with and without Citius. `ci/test training` runs it."""

import os
import subprocess
import sys

import pytest
from conftest import NUMBERS
from hub import stand_in

MODEL = "sentence-transformers/all-MiniLM-L6-v2"
EMBED = """
import sys, transformers
tokens = transformers.AutoTokenizer.from_pretrained(sys.argv[1])("Data that lives far away", return_tensors="pt")
print(transformers.AutoModel.from_pretrained(sys.argv[1])(**tokens).pooler_output.tolist())
"""


@pytest.fixture
def directory(cluster):
    cluster.run("mount", "add", "/hub", "hf://")
    return "/hub"


def test_a_real_model_gives_the_same_output_and_is_downloaded_once(cluster, here, tmp_path):
    def embed_on_a_new_host(name, **variables):
        variables["HF_HOME"] = tmp_path / str(next(NUMBERS))
        return subprocess.check_output([sys.executable, "-c", EMBED, name], env=os.environ | variables)

    expected = embed_on_a_new_host(MODEL)
    assert len(expected.split(b",")) == 384
    assert embed_on_a_new_host(MODEL, **cluster.json("hub", "env")) == expected
    # The stand-in has no such model, and counts requests.
    with stand_in() as hub:
        cluster.run("mount", "set", "/hub", f"--option=hf_endpoint={hub.url}", "--option=hf_token=")
        hub.requests.clear()
        assert embed_on_a_new_host(MODEL, **cluster.json("hub", "env")) == embed_on_a_new_host(here / MODEL) == expected
        assert not hub.requests
