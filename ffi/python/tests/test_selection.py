"""The fsspec methods that change files act on the right ones, and lose none."""

import errno
import os
import pathlib
import pickle
import shutil

import fsspec
import pytest


@pytest.fixture
def fs(server):
    return fsspec.filesystem("citius")


def create(fs, folder, names):
    """Each file contains its first name."""
    fs.pipe({f"{folder}/{name}": name.encode() for name in names.split()})


def files(fs, folder):
    """The names of all files, as `new<old` if they were copied or moved."""
    found = {path.removeprefix(f"{folder}/"): fs.cat_file(path).decode() for path in fs.find(folder)}
    return " ".join(name if name == first else f"{name}<{first}" for name, first in found.items())


def call(fs, folder, method, arguments, **options):
    def absolute(name):
        return [*map(absolute, name)] if isinstance(name, list) else f"{folder}/{name}"

    getattr(fs, method)(*map(absolute, arguments), **options)


@pytest.mark.parametrize(
    "before, method, arguments, options, after",
    [
        ("x1 x[1]", "rm", ["x[1]"], {}, "x1"),
        ("a* ab", "rm", [["a*"]], {}, "ab"),
        ("r1/a r[1]/a", "rm", ["r[1]"], {"recursive": True}, "r1/a"),
        ("r1/a r[1]/a r[1]/b", "rm", ["r[1]/a*"], {}, "r1/a r[1]/b"),
        ("d/e/a x", "rm", ["d/**"], {"recursive": True}, "x"),
        ("d/a d1 d[1]/a", "rm", ["d[1]"], {"recursive": True, "maxdepth": 1}, "d/a d1"),
        ("s/a s/d/b", "rm", ["s/*/"], {"recursive": True}, "s/a"),
        ("s/a s/d/b", "mv", ["s/*/", "t/"], {"recursive": True}, "s/a t/d/b<s/d/b"),
        ("d/a.csv", "mv", ["d/*.csv", "d/"], {}, "d/a.csv"),
        ("d/a d/b", "mv", ["d/*", "./d//"], {}, "d/a d/b"),
        ("a d/b", "mv", [["a", "d/b"], "d/"], {}, "d/a<a d/b"),
        ("a b", "mv", [["b", "a"], ["c", "b"]], {}, "b<a c<b"),
        ("d/a d/e/b", "mv", ["d/*", "t/"], {}, "d/e/b t/a<d/a"),
        ("d/a d/e/b", "mv", ["d/*", "t/"], {"recursive": True}, "t/a<d/a t/e/b<d/e/b"),
        ("d/a d/b d/e/c", "mv", ["d", "t"], {"recursive": True, "maxdepth": 1}, "d/e/c t/a<d/a t/b<d/b"),
        ("s/a s/d/b", "mv", ["s", "t"], {"recursive": True, "maxdepth": 1}, "s/d/b t/a<s/a"),
        ("s/a s/d/b", "mv", ["s/**", "t"], {"recursive": True}, "t/a<s/a t/d/b<s/d/b"),
        ("d/a e/a", "mv", [["d", "e"], "t"], {"recursive": True}, "t/d/a<d/a t/e/a<e/a"),
        ("a b", "copy", [["b", "a"], ["c", "b"]], {}, "a b<a c<b"),
        ("d/a d/e/b x", "rm", [["d", "d/e/b", "d/a", "d/e"]], {}, "x"),
        ("a d/b", "mv", [["d", "a"], ["e", "e/a"]], {}, "e/a<a e/b<d/b"),
        ("x1 x[1]", "copy", ["x[1]", "y"], {}, "x1 x[1] y<x[1]"),
        ("x1 x3", "copy", ["x[12]", "t/"], {}, "t/x1<x1 x1 x3"),
        ("r1/a r[1]/a t/b", "copy", ["r[1]", "t"], {"recursive": True}, "r1/a r[1]/a t/b t/r[1]/a<r[1]/a"),
    ],
)
def test_acts_on_the_right_files(fs, folder, before, method, arguments, options, after):
    create(fs, folder, before)
    call(fs, folder, method, arguments, **options)
    assert files(fs, folder) == after


@pytest.mark.parametrize(
    "before, method, arguments, message",
    [
        ("x1", "rm", ["x[1]"], "pass fs.glob"),
        ("x1", "mv", ["x[1]", "y"], "pass fs.glob"),
        ("a", "mv", [["a", "missing"], "t/"], "missing"),
        ("d/a e/a", "mv", [["d/a", "e/a"], "t/"], "would both become"),
        ("d/a e/a", "copy", [["d/a", "e/a"], "t/"], "would both become"),
        ("a b", "mv", [["a", "b"], ["b", "a"]], "a source too"),
        ("a b", "mv", [["a", "b"], ["d/../b", "c"]], "a source too"),
        ("d/a", "copy", ["d", "e/../d/e"], "inside it"),
        ("d/a d/e/b", "rm", ["d/*/.."], "without `..`"),
        ("a b", "mv", [["a", "b"], ["c"]], "shorter"),
        ("d/a d/e/b", "mv", ["d/*", "d/e/"], "inside it"),
        ("d/a", "copy", ["d", "d/e"], "inside it"),
    ],
)
def test_refuses_before_it_changes_anything(fs, folder, before, method, arguments, message):
    create(fs, folder, before)
    with pytest.raises((FileNotFoundError, ValueError), match=message):
        call(fs, folder, method, arguments, recursive=True)
    assert files(fs, folder) == before


def test_move_between_mounts(fs, folder):
    create(fs, folder, "d/a x1 x[1]")
    target = f"/other{folder}"
    fs.mv(f"{folder}/x[1]", f"{target}/y")
    fs.mv(f"{folder}/d", target)
    assert (fs.ls(folder, detail=False), files(fs, target)) == ([f"{folder}/x1"], "d/a y<x[1]")


def test_put_get_and_mapper_take_names_literally(fs, folder, tmp_path):
    for name in ["x1", "x[1]"]:
        (tmp_path / name).write_text(name)
    fs.put(f"{tmp_path}/x[1]", f"{folder}/")
    create(fs, folder, "x1")
    fs.get(f"{folder}/x[1]", f"{tmp_path}/y")
    assert (tmp_path / "y").read_text() == "x[1]"
    mapper = fs.get_mapper(folder)
    assert mapper.pop("x[1]") == b"x[1]"
    with pytest.raises(KeyError):
        del mapper["x[1]"]
    assert files(fs, folder) == "x1"


@pytest.mark.parametrize("key", ["a*", "a?"])
def test_missing_key_of_a_mapper_is_no_pattern(fs, folder, key):
    create(fs, folder, "a1")
    own = fs.get_mapper(folder)
    for mapper in [own, pickle.loads(pickle.dumps(own)), fsspec.get_mapper(f"citius://{folder}")]:
        with pytest.raises(KeyError):
            del mapper[key]
        with pytest.raises(FileNotFoundError):
            mapper.delitems([key])
        assert (mapper.get(key), mapper.getitems([key], on_error="omit")) == (None, {})
    assert files(fs, folder) == "a1"


@pytest.fixture
def ways(server, folder):
    """Three paths of one directory: in two mounts, and on this machine."""
    return {"mount": f"/other{folder}", "alias": f"/alias{folder}", "local": f"{server.other}{folder}"}


@pytest.mark.parametrize(
    "method, source, target",
    [("mv", "mount", "alias"), ("copy", "mount", "alias"), ("put", "local", "mount"), ("get", "mount", "local")],
)
def test_another_way_to_the_sources_is_refused(fs, ways, method, source, target):
    create(fs, ways["mount"], "a b")
    source, target = ways[source], ways[target]
    with pytest.raises(ValueError, match="a source too"):
        getattr(fs, method)([f"{source}/a", f"{source}/b"], [f"{target}/b", f"{target}/c"])
    with pytest.raises((ValueError, OSError), match="inside it|into itself"):
        getattr(fs, method)(source, f"{target}/in", recursive=True)
    assert (files(fs, ways["mount"]), sorted(os.listdir(ways["local"]))) == ("a b", ["a", "b"])


def test_a_second_mount_is_found_although_its_metadata_differs(fs, ways, monkeypatch):
    # As in a bucket, where only the mount that wrote a file knows the time of its close.
    monkeypatch.setattr("citius.overlap._looks", lambda fs, path: path)
    monkeypatch.setattr("citius.overlap._looks_of_all", lambda fs, paths: paths)
    create(fs, ways["mount"], "a b")
    source, target = ways["mount"], ways["alias"]
    with pytest.raises(ValueError, match="a source too"):
        fs.copy([f"{source}/a", f"{source}/b"], [f"{target}/b", f"{target}/c"])
    with pytest.raises(ValueError, match="inside it"):
        fs.copy(source, f"{target}/in", recursive=True)
    assert files(fs, source) == "a b"


def test_faithful_copy_is_not_taken_for_its_original(fs, ways):
    top = ways["mount"]
    create(fs, top, "d/a d/b")
    shutil.copytree(f"{ways['local']}/d", f"{ways['local']}/e")
    fs.copy(f"{top}/d", f"{top}/e/in", recursive=True)
    fs.mv([f"{top}/d/a", f"{top}/d/b"], [f"{top}/e/b", f"{top}/e/c"])
    assert files(fs, top) == "e/a<d/a e/b<d/a e/c<d/b e/in/a<d/a e/in/b<d/b"
    assert sorted(os.listdir(f"{ways['local']}/e")) == ["a", "b", "c", "in"]


def test_rm_with_a_depth_removes_a_link_and_not_what_is_behind_it(fs, ways):
    create(fs, ways["mount"], "d/a real/b")
    os.symlink("../real", f"{ways['local']}/d/link")
    with pytest.raises(OSError, match="below maxdepth"):
        fs.rm(f"{ways['mount']}/d", recursive=True, maxdepth=1)
    fs.rm(f"{ways['mount']}/d", recursive=True, maxdepth=5)
    assert files(fs, ways["mount"]) == "real/b"


def test_a_marker_is_copied_last_and_not_after_a_failure(fs, folder, tmp_path):
    create(fs, folder, "t/_SUCCESS t/day/_SUCCESS t/day/part t/part")
    fs.get(f"{folder}/t", f"{tmp_path}/t", recursive=True)
    # A directory is in the way of the last file.
    fs.makedirs(f"{folder}/up/t/part"), fs.makedirs(f"{folder}/copy/t/part"), os.makedirs(tmp_path / "down/t/part")
    for method, source, target in [
        (fs.put, f"{tmp_path}/t", f"{folder}/up"),
        (fs.copy, f"{folder}/t", f"{folder}/copy"),
        (fs.get, f"{folder}/t", f"{tmp_path}/down"),
    ]:
        with pytest.raises(OSError):
            method(source, target, recursive=True)
    fs.copy([f"{folder}/t/_SUCCESS", f"{folder}/gone"], [f"{folder}/up/_SUCCESS", f"{folder}/up/x"], on_error="ignore")
    assert fs.glob(f"{folder}/**/_SUCCESS") == [f"{folder}/t/_SUCCESS", f"{folder}/t/day/_SUCCESS"]
    assert (tmp_path / "t/_SUCCESS").exists() and not list((tmp_path / "down").rglob("_SUCCESS"))


@pytest.mark.parametrize("one_by_one", [False, True])
def test_a_copy_of_what_is_private_is_private(fs, folder, tmp_path, one_by_one):
    modes = {"t": 0o755, "t/closed": 0o700, "t/key": 0o600, "t/open": 0o644}
    for name, mode in modes.items():
        (tmp_path / name).mkdir() if mode & 0o100 else (tmp_path / name).write_text(name)
        (tmp_path / name).chmod(mode)
    (tmp_path / "down").mkdir()
    for many, one, source, target in [
        (fs.put, fs.put_file, tmp_path, f"{folder}/up"),
        (fs.copy, fs.cp_file, f"{folder}/up", f"{folder}/copy"),
        (fs.get, fs.get_file, f"{folder}/copy", tmp_path / "down"),
    ]:
        for name in modes if one_by_one else []:
            one(f"{source}/{name}", f"{target}/{name}")
        if not one_by_one:
            many(f"{source}/t", f"{target}/t", recursive=True)
    assert {name: (tmp_path / "down" / name).stat().st_mode & 0o777 for name in modes} == modes


def test_the_buffer_of_a_cache_does_not_make_its_file_private(fs, folder):
    with fsspec.open(f"simplecache::citius://{folder}/shared", "wb") as file:
        file.write(b"for all")
    assert fs.client.stat(f"{folder}/shared").mode in (None, 0o644)


def test_get_onto_its_source_keeps_it(fs, ways):
    # Not through Citius, whose cache would hide a loss.
    os.makedirs(f"{ways['local']}/d")
    for name in ["d/a", "x"]:
        pathlib.Path(ways["local"], name).write_text(name)
    fs.get(f"{ways['mount']}/x", f"{ways['local']}/x")
    fs.get(f"{ways['mount']}/d", ways["local"], recursive=True)
    assert files(fs, ways["mount"]) == "d/a x"


def test_get_replaces_a_file_only_when_it_is_complete(fs, folder, tmp_path):
    class Interrupt(fsspec.Callback):
        def relative_update(self, inc=1):
            raise KeyboardInterrupt

    create(fs, folder, "x")
    old, link = tmp_path / "old", tmp_path / "link"
    old.write_text("old")
    old.chmod(0o600)
    link.symlink_to(old)
    for target in [old, tmp_path / "new"]:
        with pytest.raises(KeyboardInterrupt):
            fs.get_file(f"{folder}/x", target, callback=Interrupt())
    assert (old.read_text(), sorted(tmp_path.iterdir())) == ("old", [link, old])
    fs.get(f"{folder}/x", link)
    assert (old.read_text(), old.stat().st_mode & 0o777, link.is_symlink()) == ("x", 0o600, True)


def test_put_and_get_report_each_file_and_its_bytes(fs, folder, tmp_path):
    class Progress(fsspec.Callback):
        def branched(self, source, target, **options):
            return children.setdefault(os.path.basename(source), fsspec.Callback())

    sizes = {"empty": 0, "small": 5, "chunk": 4 << 20, "large": (9 << 20) + 1}
    (tmp_path / "up").mkdir()
    for name, size in sizes.items():
        (tmp_path / "up" / name).write_bytes(os.urandom(size))
    for method, source, target in (
        (fs.put, f"{tmp_path}/up", f"{folder}/d"),
        (fs.get, f"{folder}/d", f"{tmp_path}/down"),
    ):
        children, progress = {}, Progress()
        method(source, target, recursive=True, callback=progress)
        assert (progress.size, progress.value) == (5, 5)
        assert {name: (child.size, child.value) for name, child in children.items()} == {
            name: (size, size) for name, size in sizes.items()
        }
    assert all((tmp_path / "up" / name).read_bytes() == (tmp_path / "down" / name).read_bytes() for name in sizes)


def test_an_interrupted_put_or_get_leaves_no_part_of_a_file(fs, folder, tmp_path):
    class Interrupt(fsspec.Callback):
        def branched(self, source, target, **options):
            return self

        def relative_update(self, inc=1):
            if inc > 1:
                raise KeyboardInterrupt

    create(fs, folder, "one two")
    names = ["one", "two"]
    local, remote = [f"{tmp_path}/{name}" for name in names], [f"{folder}/{name}" for name in names]
    for path in local:
        pathlib.Path(path).write_text("local")
    for method, sources, targets in (fs.put, local, remote), (fs.get, remote, local):
        with pytest.raises(KeyboardInterrupt):
            method(sources, targets, callback=Interrupt())
    assert files(fs, folder) == "one two"
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == dict.fromkeys(names, "local")


def test_reads_of_many_files_return_omit_or_raise_their_errors(fs, folder):
    create(fs, folder, "abc xyz")
    paths = [f"{folder}/{name}" for name in ["abc", "gone", "xyz", "abc"]]
    first, missing, *rest = fs.cat_ranges(paths, [1, 0, -1, 2], [None, 1, 9, 1])
    assert (first, type(missing), rest) == (b"bc", FileNotFoundError, [b"z", b""])
    assert fs.cat(paths, on_error="omit") == {paths[0]: b"abc", paths[2]: b"xyz"}
    assert isinstance(fs.cat(paths, on_error="return")[paths[1]], FileNotFoundError)
    assert fs.sizes(paths[2:]) == [3, 3]
    for call in fs.cat, fs.sizes, lambda paths: fs.cat_ranges(paths, 0, 1, on_error="raise"):
        with pytest.raises(FileNotFoundError):
            call(paths)


def test_touch_and_exclusive_put_keep_an_existing_file(fs, folder):
    create(fs, folder, "x")
    fs.client.utime(f"{folder}/x", (1, 1))
    fs.touch(f"{folder}/x", truncate=False)
    fs.touch(f"{folder}/y", truncate=False)
    with pytest.raises(FileExistsError):
        fs.put_file(os.devnull, f"{folder}/x", mode="create")
    assert files(fs, folder) == "x y<"
    assert fs.info(f"{folder}/x")["mtime"] > 1


def test_copy_fails_if_a_directory_cannot_be_listed(fs, folder, monkeypatch):
    """fsspec leaves such a directory out."""
    create(fs, folder, "d/a d/e/b")
    ls = fs.ls

    def failing_ls(path, **options):
        if path.endswith("/e"):
            raise OSError(errno.ETIMEDOUT, "no answer")
        return ls(path, **options)

    monkeypatch.setattr(fs, "ls", failing_ls)
    with pytest.raises(TimeoutError):
        fs.copy(f"{folder}/d", f"{folder}/t", recursive=True)
