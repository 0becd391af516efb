"""Programs that take only the name of a repository, against a stand-in for the Hub. `ci/test training` runs it."""
# ruff: noqa: F401, F811 (fixtures are imported)

import json
import os
import subprocess
import sys

from test_hub import cluster, directory, files_in, hub

SAVE = """
import sys, transformers
config = transformers.BertConfig(vocab_size=6, hidden_size=4, num_hidden_layers=1, num_attention_heads=1)
transformers.BertForSequenceClassification(config).save_pretrained(sys.argv[1])
words = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "far"]
transformers.BertTokenizer({word: index for index, word in enumerate(words)}).save_pretrained(sys.argv[1])
"""
KERNEL = {
    "name": "relu",
    "id": "_relu_cpu_1",
    "version": 1,
    "license": "Apache-2.0",
    "python-depends": [],
    "backend": {"type": "cpu"},
}


def run(script, cluster):
    variables = os.environ | cluster.json("hub", "env")
    return subprocess.run([sys.executable, "-c", script], env=variables, capture_output=True, text=True)


def test_a_pipeline_finds_its_task(hub, cluster, directory, tmp_path):
    subprocess.run([sys.executable, "-c", SAVE, tmp_path / "saved"], check=True)
    model = hub.add("acme/tiny", files_in(tmp_path / "saved"))
    model.description = {"pipeline_tag": "text-classification", "library_name": "transformers"}
    ended = run("import transformers; print(transformers.pipeline(model='acme/tiny')('far'))", cluster)
    assert "LABEL_" in ended.stdout, ended.stderr


def test_a_kernel_is_loaded_only_from_a_trusted_publisher(hub, cluster, directory):
    files = {"__init__.py": b"ANSWER = 42", "metadata.json": json.dumps(KERNEL).encode()}
    hub.add("kernels/acme/relu", {}).commit({f"build/torch-cpu/{name}": files[name] for name in files}, "v1")
    script = "import kernels; print(kernels.get_kernel('acme/relu', version=1).ANSWER)"
    assert "not from a trusted publisher" in run(script, cluster).stderr
    hub.trusted_publishers.add("acme")
    ended = run(script, cluster)
    assert ended.stdout == "42\n", ended.stderr
