"""An object says what it is: kind, rights and time are in its own metadata, and the indexes only repeat them."""

import contextlib
import dataclasses
import json
import os
import subprocess

import pytest
from conftest import is_mounted, shell, wait_until
from test_attributes import attempt, entries_in, key_of, mounted

pytestmark = pytest.mark.parametrize("store", ["s3"])
PROMISES = ["--write-type=cache-through", "--write-type=async-through", "--write-back"]
TREE = """echo weights >blob; ln -s blob link; (umask 077; echo secret >key); echo true >$SOURCE/run
chmod 755 $SOURCE/run; touch -d '2020-02-02 02:02:02.5Z' $SOURCE/run; cp -p $SOURCE/run run"""


def top_of(directory):
    return directory.removeprefix("/s3/")


def indexes(bucket, directory):
    return [found.key for found in bucket.objects.filter(Prefix=f".citius-attributes/{top_of(directory)}/")]


def part(bucket, directory):
    return dataclasses.replace(bucket.direct, name=f"{bucket.name}/{top_of(directory)}")


def copy_objects(bucket, source, target):
    """Copies the objects of a directory without their index, as `aws s3 sync` of that prefix would."""
    for found in bucket.objects.filter(Prefix=f"{top_of(source)}/"):
        key = found.key.replace(top_of(source), top_of(target), 1)
        if not key.endswith("/"):
            bucket.Object(key).copy_from(CopySource={"Bucket": bucket.name, "Key": found.key})


@pytest.mark.parametrize("promise", PROMISES)
def test_a_copy_without_indexes_keeps_links_rights_and_times(
    bucket, cluster, directory, fuse, promise, other, tmp_path
):
    shell(f"SOURCE={tmp_path}; mkdir tree; cd tree; {TREE}; sync .", fuse(promise).path)
    cluster.run("persist", directory)
    copy = f"{directory}/copy"
    copy_objects(bucket, f"{directory}/tree", copy)
    other.run("user", "add", "eve")
    other.mount("/s3", bucket.direct)
    # After a listing, only the worker's GET shows what an object is.
    other.run("ls", copy)
    assert "eve lacks the right" in attempt(other, "eve", "cat", f"{copy}/key").stderr
    assert attempt(other, "eve", "cat", f"{copy}/link").stdout == "weights\n"
    with mounted(other, copy, tmp_path / "second") as second:
        listed = shell("ls >/dev/null; stat -c '%n %A' *; stat -c %.1Y run; cat key", second)
    assert listed.split("\n") == [
        *("blob -rw-r--r--", "key -rw-------", "link lrwxrwxrwx", "run -rwxr-xr-x"),
        *("1580608922.5", "secret", ""),
    ]
    assert not indexes(bucket, copy), "reading adds nothing to a bucket"


def test_a_listed_link_of_another_program_is_never_read_as_a_file(bucket, cluster, directory, here):
    links = {"s3fs": (b"blob", {"mode": "41471"}), "geesefs": (b"", {"--symlink-target": "blob"})}
    for name, (body, metadata) in links.items():
        for reader in "mount", "library", "copy":
            bucket.put_object(Key=f"{top_of(directory)}/{name}-{reader}/blob", Body=b"weights")
            bucket.put_object(Key=f"{top_of(directory)}/{name}-{reader}/link", Body=body, Metadata=metadata)
        cluster.run("ls", directory)
        assert shell("ls -l >/dev/null; cat link; readlink link", here / f"{name}-mount") == "weightsblob\n"
        cluster.run("ls", f"{directory}/{name}-library")
        assert attempt(cluster, "admin", "cat", f"{directory}/{name}-library/link").stdout == "weights"
        cluster.run("cp", "-r", f"{directory}/{name}-copy", f"{directory}/{name}-copied")
        assert os.readlink(here / f"{name}-copied/link") == "blob"


@pytest.mark.parametrize("read", ["d{:02}/m.py", "y/m{:02}.py"], ids=["tree", "directory"])
@pytest.mark.parametrize("writer", ["s3fs", "only-labels", "geesefs"])
def test_listing_ahead_hides_no_link_and_no_program(bucket, cluster, directory, fuse, writer, read):
    """The reads have the master list the tree or the directory, and the mount cache that listing."""
    plain = {"mode": str(0o100644)} if writer == "s3fs" else {}
    link = (b"", {"--symlink-target": "lib"}) if writer == "geesefs" else (b"lib", {"mode": str(0o120777)})
    # Only s3fs shows on each of these files that another one may be a program.
    program = "z/run.py" if writer == "s3fs" else "z/run.sh"
    reads = [read.format(number) for number in range(40)]
    objects = {name: (b"x", plain) for name in reads} | {"y/lib/m.py": (b"code", plain), "y/lib64": link}
    for name, (body, metadata) in (objects | {program: (b"echo ran", {"mode": str(0o100755)})}).items():
        bucket.put_object(Key=f"{top_of(directory)}/env/{name}", Body=body, Metadata=metadata)
    # Each of the two is the first label that its mount meets.
    for name, command, output in ("link", "cat y/lib64/m.py", "code"), ("program", program, "ran\n"):
        cluster.mount(root := f"/{name}-{top_of(directory)}", part(bucket, directory))
        assert shell(f"cat {' '.join(reads)} >/dev/null; {command}", fuse(root=root) / "env") == output
        cluster.run("mount", "rm", root)


def test_a_stranger_cannot_copy_a_listed_private_object(bucket, directory, other):
    bucket.put_object(Key=f"{top_of(directory)}/d/key", Body=b"secret", Metadata={"mode": "100600", "uid": "0"})
    other.run("user", "add", "eve")
    other.mount("/s3", bucket.direct)
    attempt(other, "eve", "cp", "-r", f"{directory}/d", f"{directory}/hers")
    assert "eve lacks the right" in attempt(other, "eve", "cat", f"{directory}/d/key").stderr
    assert not list(bucket.objects.filter(Prefix=f"{top_of(directory)}/hers/key"))


@contextlib.contextmanager
def s3fs(bucket, directory, folder):
    direct = bucket.direct
    folder.mkdir()
    options = f"url={direct.endpoint},endpoint={direct.region},use_path_request_style"
    keys = {"AWS_ACCESS_KEY_ID": direct.key, "AWS_SECRET_ACCESS_KEY": direct.secret}
    command = ["s3fs", f"{bucket.name}:/{top_of(directory)}", folder, "-f", "-o", options]
    with subprocess.Popen(command, env=os.environ | keys) as program:
        try:
            wait_until(lambda: is_mounted(folder))
            yield folder
        finally:
            program.terminate()


def test_s3fs_and_citius_read_each_others_links_and_modes(bucket, cluster, directory, here, tmp_path):
    show = "readlink link; cat link; stat -c '%n %a' key run"
    expected = "blob\nweights\nkey 600\nrun 755\n"
    shell(f"SOURCE={tmp_path}; mkdir ours; cd ours; {TREE}", here.path)
    with s3fs(bucket, directory, tmp_path / "s3fs") as theirs:
        assert shell(f"{show}; stat -c %Y run", theirs / "ours") == expected + "1580608922\n"
        shell(f"SOURCE={tmp_path}; mkdir theirs; cd theirs; {TREE}", theirs)
    cluster.run("ls", directory)
    assert shell(show, here / "theirs") == expected


@pytest.mark.parametrize("promise", PROMISES)
def test_plain_use_adds_no_index_and_no_metadata(bucket, cluster, directory, fuse, promise):
    script = "umask 022; mkdir d; echo a >d/f; cp d/f d/g; echo b >>d/g; mv d/g d/h; touch d/i; sync d/f d"
    shell(script, fuse(promise).path)
    cluster.run("persist", directory)
    assert not indexes(bucket, directory)
    assert all(bucket.Object(f"{top_of(directory)}/d/{name}").metadata.keys() <= {"citius-file"} for name in "fhi")


def test_fsync_and_an_unmount_wait_for_the_index(bucket, cluster, directory, here, tmp_path):
    shell("echo a | tee f >g; chmod 700 f; sync f", here.path)
    assert entries_in(bucket, directory)["f"]["mode"] == "700"
    with mounted(cluster, directory, tmp_path / "second") as second:
        shell("chmod 710 g", second)
    assert entries_in(bucket, directory)["g"]["mode"] == "710"


def test_an_index_of_0_1_0_is_honoured_and_then_replaced(bucket, directory, other):
    for name in "fg":
        bucket.put_object(Key=f"{top_of(directory)}/{name}", Body=b"x")
    bucket.put_object(
        Key=key_of(directory) + ".json", Body=json.dumps({"format": 1, "entries": {"f": {"mode": "600"}}})
    )
    other.mount("/s3", bucket.direct)
    assert other.json("getfacl", f"{directory}/f")["mode"] == 0o600
    other.run("chmod", "640", f"{directory}/g")
    other.run("persist", directory)
    assert indexes(bucket, directory) == [key_of(directory)]
    assert {name: entry["mode"] for name, entry in entries_in(bucket, directory).items()} == {"f": "600", "g": "640"}


def test_a_deleted_index_is_written_again_for_the_files_that_are_left(bucket, directory, other):
    for name in "fg":
        bucket.put_object(Key=f"{top_of(directory)}/{name}", Body=b"x")
    other.mount("/s3", bucket.direct, sync_interval="0")
    other.run("chmod", "755", f"{directory}/f", f"{directory}/g")
    other.run("persist", directory)
    for key in key_of(directory), f"{top_of(directory)}/g":
        bucket.Object(key).delete()
    wait_until(lambda: other.run("ls", directory) or entries_in(bucket, directory))
    assert entries_in(bucket, directory).keys() == {"f"}


def test_one_command_shows_rebuilds_and_removes_the_indexes(bucket, directory, other):
    bucket.put_object(Key=f"{top_of(directory)}/d/link", Body=b"f", Metadata={"mode": "41471"})
    bucket.put_object(Key=f"{top_of(directory)}/d/f", Body=b"x")
    other.mount("/s3", bucket.direct)
    scanned = other.json("mount", "attributes", directory, "--scan")
    assert (scanned["indexes"], scanned["entries"], sum(scanned["only_in_indexes"].values())) == (1, 1, 0)
    other.run("chmod", "600", f"{directory}/d/f")
    other.run("persist", directory)
    refused = attempt(other, "admin", "mount", "attributes", directory, "--remove")
    assert "would lose the rights that protect 1 path;" in refused.stderr and indexes(bucket, directory)
    other.run("mount", "attributes", directory, "--remove", "--force")
    assert attempt(other, "admin", "cat", f"{directory}/d/link").stdout == "x"
    other.run("persist", directory)
    assert not indexes(bucket, directory)


def test_a_mount_with_unstored_attributes_is_removed_only_by_force(bucket, directory, other):
    bucket.put_object(Key=f"{top_of(directory)}/f", Body=b"x")
    bucket.put_object(Key=key_of(directory), Body=b"damaged")
    other.mount("/s3", bucket.direct)
    other.run("chmod", "600", f"{directory}/f")
    assert "--force" in attempt(other, "admin", "mount", "rm", "/s3").stderr
    other.run("mount", "rm", "--force", "/s3")
    bucket.Object(key_of(directory)).delete()


def test_an_outer_mount_follows_the_indexes_of_an_inner_one(bucket, directory, other):
    """The tree of the inner mount lies in its own prefix, because that mount came first."""
    inner = f"{directory}/team"
    bucket.put_object(Key=f"{top_of(inner)}/d/f", Body=b"secret")
    own_index = f"{top_of(inner)}/.citius-attributes/.citius-attributes"
    bucket.put_object(Key=own_index, Body=json.dumps({"format": 2, "entries": {"d": {"mode": "700"}}}))
    other.run("user", "add", "eve")
    other.mount("/team", part(bucket, inner))
    other.mount("/s3", bucket.direct)
    assert "eve lacks the right" in attempt(other, "eve", "cat", f"{inner}/d/f").stderr
    other.run("mv", f"{inner}/d", f"{inner}/e")
    assert "eve lacks the right" in attempt(other, "eve", "cat", "/team/e/f").stderr


def test_a_file_that_is_created_where_one_has_just_vanished_gets_its_mode(bucket, directory, other, tmp_path):
    """The mount still knows the old file, so the kernel asks for an open, which carries no mode."""
    key = bucket.put_object(Key=f"{top_of(directory)}/key", Body=b"old")
    other.mount("/s3", bucket.direct)
    with mounted(other, directory, tmp_path / "second") as second:
        shell("ls -l; stat key", second)
        key.delete()
        assert shell("umask 077; echo secret >key; stat -c %a key", second) == "600\n"


def test_a_large_file_gets_the_mode_of_its_open_in_its_label(bucket, directory, here):
    shell("umask 077; head -c 17M /dev/zero >key", here.path)
    assert bucket.Object(f"{top_of(directory)}/key").metadata["mode"] == "0100600"


def test_persist_restores_the_deleted_index_of_an_idle_directory(bucket, directory, other):
    bucket.put_object(Key=f"{top_of(directory)}/idle/private/f", Body=b"x")
    other.mount("/s3", bucket.direct)
    other.run("chmod", "700", f"{directory}/idle/private")
    other.run("persist", directory)
    bucket.Object(key_of(f"{directory}/idle")).delete()
    other.run("persist", directory)
    assert entries_in(bucket, f"{directory}/idle")["private"]["mode"] == "700"


def test_a_stored_chmod_applies_at_once_in_an_overlapping_mount(bucket, directory, other):
    bucket.put_object(Key=f"{top_of(directory)}/f", Body=b"secret")
    other.run("user", "add", "eve")
    other.mount("/s3", bucket.direct, sync_interval="1h")
    other.mount("/team", part(bucket, directory), sync_interval="1h")
    assert attempt(other, "eve", "cat", f"{directory}/f").stdout == "secret"
    other.run("chmod", "600", "/team/f")
    other.run("persist", "/team")
    assert "eve lacks the right" in attempt(other, "eve", "cat", f"{directory}/f").stderr


def test_a_damaged_index_stops_no_write_without_users_and_fails_an_unmount(bucket, directory, other, tmp_path):
    bucket.put_object(Key=f"{top_of(directory)}/d/f", Body=b"x")
    damaged = bucket.put_object(Key=key_of(f"{directory}/d"), Body=b"damaged")
    other.mount("/s3", bucket.direct)
    with mounted(other, directory, tmp_path / "second") as second:
        assert shell("mkdir -m 700 d/private; cp d/f d/private; cat d/private/f", second) == "x"
        assert "not all of its changes" in attempt(other, "admin", "umount", str(second)).stderr
        other.run("mount", "attributes", directory, "--repair")
    damaged.delete()
