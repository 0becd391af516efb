"""`citius.safetensors`, compared with the format's own library."""

import errno
import json
import random
import struct

import numpy
import pytest
import safetensors.numpy

import citius.safetensors

TYPES = ["bool", "u1", "i1", "u2", "i2", "f2", "u4", "i4", "f4", "u8", "i8", "f8"]


def encode(header, data=b""):
    text = header if isinstance(header, bytes) else json.dumps(header).encode()
    return struct.pack("<Q", len(text)) + text + data


def random_tensors():
    chance = numpy.random.default_rng(1)
    tensors = {f"matrix of {kind}": chance.integers(0, 2, (30, 7)).astype(kind) for kind in TYPES}
    return tensors | {"scalar": numpy.array(1.5), "empty": numpy.zeros((0, 5), "f4")}


def content_of(tensors):
    return {name: (array.dtype, array.shape, array.tobytes()) for name, array in tensors.items()}


def test_loads_what_the_library_saves(server, client, folder):
    expected = random_tensors()
    with client.open(f"{folder}/x", "wb") as file:
        file.write(safetensors.numpy.save(expected, {"format": "np"}))
    for tensors in [
        citius.safetensors.load(f"{folder}/x", client, framework="numpy"),
        citius.safetensors.load(f"citius://{server.address}{folder}/x", framework="numpy"),
    ]:
        client.free(f"{folder}/x")
        assert tensors.keys() == expected.keys()
        for name, array in expected.items():
            assert (tensors[name].dtype, tensors[name].shape) == (array.dtype, array.shape)
            assert (tensors[name] == array).all()
            assert not tensors[name].flags.writeable


def test_reads_the_file_where_it_cannot_be_mapped(client, folder, monkeypatch):
    def refuse(file):
        raise OSError(errno.ENOTSUP, "no worker runs on this host")

    with client.open(f"{folder}/x", "wb") as file:
        file.write(safetensors.numpy.save(random_tensors()))
    # A file that was changed in the last 20 ms is not cached.
    client.rename(f"{folder}/x", f"{folder}/y")
    assert content_of(citius.safetensors.load(f"{folder}/y", client, framework="numpy")) == content_of(random_tensors())
    monkeypatch.setattr(citius.File, "map", refuse)
    assert content_of(citius.safetensors.load(f"{folder}/y", client, framework="numpy")) == content_of(random_tensors())


def test_refuses_what_the_library_refuses(client, folder):
    """Files that are damaged at random are refused by both, or give the same tensors."""
    small = {"a": numpy.arange(4, dtype="i4"), "b": numpy.ones((2, 3), "f2")}
    good = safetensors.numpy.save(small)
    chance = random.Random(1)
    refused = 0
    for _ in range(3000):
        damaged = bytearray(good)
        for _ in range(chance.choice([1, 1, 2])):
            # Damage of the names would only rename tensors.
            damaged[chance.randrange(len(good))] = chance.choice(b'0123456789,:[]{}" \x00\xff')
        damaged = bytes(damaged[: chance.choice([len(good), len(good), chance.randrange(len(good))])])
        try:
            expected = safetensors.numpy.load(damaged)
        except Exception:
            expected = None
        try:
            found = citius.safetensors.parse(damaged, "numpy")
        except ValueError:
            found = None
            refused += 1
        if expected is None:
            assert found is None, damaged
        elif found is not None:
            assert content_of(found) == content_of(expected), damaged
        else:
            raise AssertionError(f"refused a valid file: {damaged}")
    assert 1000 < refused < 3000


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"", "0 bytes"),
        (b"\xff" * 20, "20 bytes"),
        (encode(b"[]"), "not an object"),
        (encode(b"{"), "Expecting"),
        (encode(b"[" * 100_000), "while decoding a JSON array"),
        (encode({"a": {"dtype": "F32", "shape": [1]}}), "no valid offsets"),
        (encode({"a": {"dtype": "F32", "shape": [1], "data_offsets": [0, 4]}}), "after the file"),
        (encode({"a": {"dtype": "F32", "shape": [2], "data_offsets": [0, 4]}}, b"1234"), "invalid offsets"),
        (encode({"a": {"dtype": "F32", "shape": [-1], "data_offsets": [0, 4]}}, b"1234"), "invalid shape"),
        (encode({"a": {"dtype": "X", "shape": [1], "data_offsets": [0, 4]}}, b"1234"), "unknown type"),
        (encode({}, b"1234"), "4 bytes at the end"),
    ],
)
def test_says_what_is_wrong(client, folder, content, message):
    with client.open(f"{folder}/x", "wb") as file:
        file.write(content)
    with pytest.raises(ValueError, match=message) as caught:
        citius.safetensors.load(f"{folder}/x", client, framework="numpy")
    assert f"{folder}/x" in str(caught.value)
