"""Unchanged programs write into a mount. They read the result on another host, and from the under-store without Citius."""

import subprocess
import sys
import zipfile

import pytest
from conftest import shell

# Each writes `a`, an array, or `t`, a table of it, to the path `p`; and reads the array back.
LIBRARIES = {
    "numpy": ("numpy.save(p, a)", "numpy.load(p + '.npy', mmap_mode='r')"),
    "numpy savez": ("numpy.savez(p, a=a, large=numpy.zeros(1 << 20))", "numpy.load(p + '.npz')['a']"),
    "numpy memmap": (
        "m = numpy.lib.format.open_memmap(p, 'w+', a.dtype, a.shape); m[:] = a; m.flush()",
        "numpy.load(p)",
    ),
    "pyarrow.parquet": ("pyarrow.parquet.write_table(t, p)", "pyarrow.parquet.read_table(p)['a']"),
    "polars": ("polars.DataFrame(t).write_parquet(p)", "polars.read_parquet(p)['a']"),
    "duckdb": (
        "[duckdb.sql(f\"copy t to '{p}' (format parquet)\") for _ in 'twice']",
        "duckdb.read_parquet(p).fetchnumpy()['a']",
    ),
    "duckdb database": (
        "duckdb.connect(p).execute('create table u as from t').close()",
        "duckdb.connect(p, read_only=True).table('u').fetchnumpy()['a']",
    ),
    "safetensors.numpy": ("safetensors.numpy.save_file({'a': a}, p)", "safetensors.numpy.load_file(p)['a']"),
    "deltalake": (
        "[deltalake.write_deltalake(p, part, mode='overwrite') for part in (t[:1], t)]",
        "pyarrow.table(deltalake.QueryBuilder().register('t', deltalake.DeltaTable(p)).execute('select a from t order by a'))['a']",
    ),
    "lance": (
        "lance.write_dataset(t[:1], p); lance.write_dataset(t[1:], p, mode='append')",
        "lance.dataset(p).to_table()['a']",
    ),
    "zarr": ("zarr.create_array(p, name='group/a', data=a, chunks=(20_000,))", "zarr.open(p, mode='r')['group/a'][:]"),
    "icechunk,zarr": (
        "s = icechunk.Repository.create(icechunk.local_filesystem_storage(p)).writable_session('main')\n"
        "zarr.create_array(s.store, data=a); s.commit('a')",
        "zarr.open_array(icechunk.Repository.open(icechunk.local_filesystem_storage(p)).readonly_session('main').store, mode='r')[:]",
    ),
    "tensorstore": (
        "tensorstore.open({'driver': 'zarr3', 'kvstore': f'file://{p}'}, create=True, dtype=a.dtype, shape=a.shape).result()[:] = a",
        "tensorstore.open({'driver': 'zarr3', 'kvstore': f'file://{p}'}).result().read().result()",
    ),
    "h5py": ("h5py.File(p, 'w').close()\nwith h5py.File(p, 'a') as f: f['a'] = a", "h5py.File(p)['a'][:]"),
    **{
        f"rasterio {driver}": (
            f"with rasterio.open(p, 'w', '{driver}', 1000, 100, 1, dtype=a.dtype) as f: f.write(a.reshape(100, -1), 1)",
            "rasterio.open(p).read(1).ravel()",
        )
        for driver in ["GTiff", "COG"]
    },
    "webdataset": (
        "with webdataset.TarWriter(p) as f: f.write({'__key__': 'a', 'npy': a})",
        "next(iter(webdataset.WebDataset(p, shardshuffle=False).decode()))['npy']",
    ),
    "tensorboard.summary,tensorboard.backend.event_processing.event_accumulator": (
        "a = a[:20]; w = tensorboard.summary.Writer(p); [w.add_scalar('a', 0.5, int(step)) for step in a]; w.close()",
        "[it.step for it in tensorboard.backend.event_processing.event_accumulator.EventAccumulator(p, {'tensors': 0}).Reload().Tensors('a')]",
    ),
}


@pytest.mark.parametrize("name", LIBRARIES)
def test_library(name, here, there, stored):
    write_and_read_back(name, *LIBRARIES[name], here, there, stored)


def write_and_read_back(name, write, read, here, there, stored):
    script = f"""import numpy, pyarrow, sys, {name.split()[0]}
a = numpy.arange(100_000, dtype="int32"); t = pyarrow.table({{"a": a}}); p = sys.argv[1]
{write}
print("written", flush=True)
for p in sys.stdin.read().splitlines():
    assert numpy.array_equal({read}, a), p
    print("read", flush=True)"""
    with subprocess.Popen(
        [sys.executable, "-c", script, here / "x"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as program:
        assert "written\n" in program.stdout
        said, _ = program.communicate("\n".join(f"{top / 'x'}" for top in (here, there, stored())))
    assert (program.returncode, said.splitlines().count("read")) == (0, 3)


@pytest.fixture
def tree(tmp_path):
    shell(
        "mkdir -p tree/d/empty; cd tree; seq 99999 >d/f; : >none; echo true >run; chmod 700 run; ln -s d/f link",
        tmp_path,
    )
    shell("find tree -exec touch -hd 2020-02-02 {} +", tmp_path)
    return tmp_path / "tree"


def test_git(here, there, stored, tree):
    git = "git -c user.name=Test -c user.email=test@example.com"
    shell(f"git init -q; git add .; {git} commit -qm first", tree)
    shell(f"git clone -q --template= file://{tree} .; echo more >>d/f; {git} commit -qam second; git gc -q", here.path)
    assert shell("git fsck --strict; git status --short; git log --format=%s", there.path) == "second\nfirst\n"
    assert shell("git fsck --strict; git log --format=%s", stored()) == "second\nfirst\n"


@pytest.mark.parametrize("write_type", ["cache-through", "async-through"])
@pytest.mark.parametrize("copy", ["rsync -a {} .", "cp -a {} .", "tar -C {}/.. -c tree | tar -x"])
def test_archive_copy(copy, write_type, fuse, there, tree, cluster, directory):
    shell(copy.format(tree), fuse(f"--write-type={write_type}").path)
    cluster.run("persist", directory)
    # A file that is persisted later changes the time of its directory.
    flags = "--omit-dir-times" if write_type == "async-through" else ""
    assert (
        shell(
            f"rsync -a --checksum --dry-run --itemize-changes {flags} {tree} .; tar -c tree | cat >/dev/null",
            there.path,
        )
        == ""
    )


def test_pip_install(here, there, tmp_path):
    with zipfile.ZipFile(tmp_path / "hello-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("hello/__init__.py", "def main(): print('hello')")
        wheel.writestr("hello-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: hello\nVersion: 1\n")
        wheel.writestr("hello-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("hello-1.dist-info/entry_points.txt", "[console_scripts]\nhello = hello:main\n")
        wheel.writestr("hello-1.dist-info/RECORD", "")
    pip = f"{sys.executable} -m pip --python env/bin/python install --quiet --no-index"
    shell(f"{sys.executable} -m venv --without-pip env; {pip} {wheel.filename}; cp /bin/echo .", here.path)
    assert shell("env/bin/hello; ./echo world", there.path) == "hello\nworld\n"
