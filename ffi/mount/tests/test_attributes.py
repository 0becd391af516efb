"""A bucket keeps its tree: modes, links, ACLs and times are the same for another cluster, and no private file opens up."""

import contextlib
import dataclasses
import json
import multiprocessing
import os
import subprocess
import sys
import time

import pytest
from conftest import is_mounted, servers, shell, wait_until

pytestmark = pytest.mark.parametrize("store", ["s3"])


@contextlib.contextmanager
def mounted(citius, path, folder):
    with subprocess.Popen([citius.program, "--home", citius.home, "fuse", folder, "--path", path]) as supervisor:
        try:
            wait_until(lambda: is_mounted(folder))
            yield folder
        finally:
            supervisor.terminate()


def key_of(directory):
    return f".citius-attributes/{directory.removeprefix('/s3/')}/.citius-attributes"


def entries_in(bucket, directory):
    try:
        return json.loads(bucket.Object(key_of(directory)).get()["Body"].read())["entries"]
    except bucket.meta.client.exceptions.NoSuchKey:
        return {}


def attempt(citius, user, *arguments):
    """Runs a command with the rights of a user."""
    return subprocess.run(
        [citius.program, "--home", citius.home, "--act-for", user, *arguments], capture_output=True, text=True
    )


def test_rsync_finds_nothing_to_change_in_a_new_cluster(bucket, directory, here, other, tmp_path):
    shell(
        """mkdir -p tree/bin tree/secret; cd tree; echo 'echo ran' >bin/run; echo key >secret/key; ln -s bin/run link
        chmod 755 bin/run; chmod 600 secret/key; chmod 700 secret; setfacl -m u:daemon:r secret/key
        python3 -c 'import os; os.setxattr("bin/run", "user.origin", b"here")'
        touch -hd '2020-02-02 02:02:02.123456789' bin/run secret/key link bin secret .""",
        tmp_path,
    )
    shell(f"rsync -aAX tree {here.path}", tmp_path)
    for path, name in (
        ("", "tree"),
        ("/tree", "bin"),
        ("/tree", "secret"),
        ("/tree", "link"),
        ("/tree/bin", "run"),
        ("/tree/secret", "key"),
    ):
        wait_until(lambda: "mtime_ms" in entries_in(bucket, directory + path).get(name, {}))
    wait_until(lambda: "mode" in entries_in(bucket, directory + "/tree/bin")["run"])
    other.mount("/s3", bucket.direct, sync_interval="0")
    with mounted(other, directory, tmp_path / "second") as second:
        wait_until(
            lambda: shell(f"rsync -aAX --modify-window=-1 --dry-run --itemize-changes tree {second}", tmp_path) == ""
        )
        assert shell("./link", second / "tree") == "ran\n"
    prefix = directory.removeprefix("/s3/") + "/tree/bin/"
    assert {summary.key for summary in bucket.objects.filter(Prefix=prefix)} <= {prefix, prefix + "run"}


TABLES = """
import sys, duckdb, deltalake, polars, pyarrow.dataset, pyarrow.fs
endpoint, key, secret, region, top = sys.argv[1:]
options = dict(aws_endpoint_url=endpoint, aws_access_key_id=key, aws_secret_access_key=secret, aws_region=region, aws_allow_http="true")
store = pyarrow.fs.S3FileSystem(endpoint_override=endpoint, access_key=key, secret_key=secret, region=region)
plain = pyarrow.dataset.dataset(f"{top}/plain", filesystem=store, partitioning="hive")
print(plain.count_rows(), duckdb.sql("select count(*) from plain").fetchall()[0][0])
print(polars.read_parquet(f"s3://{top}/plain/**/*", storage_options=options).height)
delta = deltalake.QueryBuilder().register("t", deltalake.DeltaTable(f"s3://{top}/delta", storage_options=options))
print(pyarrow.table(delta.execute("select * from t")).num_rows)
"""


def test_tables_are_read_straight_from_a_bucket_with_attributes(bucket, directory, here):
    """The pattern of polars takes every object, so it would fail on one of Citius."""
    write = """import deltalake, pyarrow, pyarrow.parquet
rows = pyarrow.table({"day": [1, 1, 2], "value": [3, 4, 5]})
pyarrow.parquet.write_to_dataset(rows, "plain", ["day"]); deltalake.write_deltalake("delta", rows, partition_by="day")"""
    subprocess.run([sys.executable, "-c", write], cwd=here.path, umask=0o077, check=True)
    for path in "plain", "plain/day=1", "delta", "delta/_delta_log":
        wait_until(lambda: entries_in(bucket, f"{directory}/{path}"))
    direct = bucket.direct
    arguments = [
        direct.endpoint,
        direct.key,
        direct.secret,
        direct.region,
        f"{bucket.name}{directory.removeprefix('/s3')}",
    ]
    assert subprocess.check_output([sys.executable, "-c", TABLES, *arguments], text=True).split() == ["3"] * 4


def test_private_files_are_private_as_soon_as_they_are_there(bucket, directory, here, other):
    """The bucket has the rights right after the content has come, as if this cluster were lost then."""
    other.run("user", "add", "eve")
    scripts = {
        "new": "umask 077; echo secret >new",
        "d/inside": "mkdir -m 700 d; echo secret >d/inside",
        "e/moved": "mkdir e; mv new e/moved",
        "e/linked": "ln e/moved e/linked",
    }
    for name, script in scripts.items():
        shell(script, here.path)
        if name == "d/inside":
            assert entries_in(bucket, directory)["d"]["mode"] == "700"
        else:
            assert bucket.Object(f"{directory.removeprefix('/s3/')}/{name}").metadata["mode"] == "0100600", name
    shell("echo public >open", here.path)
    other.mount("/s3", bucket.direct)
    other.mount("/part", dataclasses.replace(bucket.direct, name=f"{bucket.name}{directory.removeprefix('/s3')}/d"))
    assert attempt(other, "eve", "cat", f"{directory}/open").stdout == "public\n"
    for path in f"{directory}/d/inside", f"{directory}/e/moved", "/part/inside":
        assert "eve lacks the right" in attempt(other, "eve", "cat", path).stderr, path
    # The other cluster has listed the attribute objects before this file was there.
    shell("mkdir later; umask 077; echo secret >later/file", here.path)
    assert "eve lacks the right" in attempt(other, "eve", "cat", f"{directory}/later/file").stderr


def test_a_rename_keeps_the_rights_that_another_cluster_has_just_given(bucket, directory, here, other):
    other.run("user", "add", "eve")
    other.mount("/s3", bucket.direct)
    for name, moved in ("f", "f2"), ("d", "d2/f"):
        other.run("ls", directory)
        shell("umask 077; echo secret >f" if name == "f" else "mkdir d; umask 077; echo secret >d/f", here.path)
        other.run("mv", f"{directory}/{name}", f"{directory}/{name}2")
        assert "eve lacks the right" in attempt(other, "eve", "cat", f"{directory}/{moved}").stderr, name


def test_a_part_of_a_bucket_and_the_whole_follow_each_others_rights(bucket, cluster, directory, here, other):
    shell("mkdir ours theirs; echo text | tee ours/f >theirs/f; chmod 700 ours", here.path)
    wait_until(lambda: entries_in(bucket, directory).get("ours", {}).get("mode") == "700")
    other.run("user", "add", "eve")
    for name in "ours", "theirs":
        other.mount(
            f"/{name}",
            dataclasses.replace(bucket.direct, name=f"{bucket.name}{directory.removeprefix('/s3')}/{name}"),
            sync_interval="0",
        )
    assert "eve lacks the right" in attempt(other, "eve", "cat", "/ours/f").stderr
    other.run("chmod", "644", "/ours/f")
    wait_until(lambda: "f" in entries_in(bucket, f"{directory}/ours"))
    cluster.run("chmod", "755", f"{directory}/ours")
    wait_until(lambda: attempt(other, "eve", "cat", "/ours/f").stdout == "text\n")
    other.run("chmod", "700", "/theirs")
    wait_until(
        lambda: (
            cluster.run("ls", f"{directory}/theirs")
            or entries_in(bucket, directory).get("theirs", {}).get("mode") == "700"
        )
    )


def test_a_bucket_that_refuses_for_a_while_opens_no_file(bucket, directory, here, other):
    shell("umask 077; echo secret >f", here.path)
    wait_until(lambda: time.time() > (here / "f").stat().st_mtime + 4)
    other.run("user", "add", "eve")
    refuses = multiprocessing.Value("b", False)
    with servers.delayed(bucket.direct, 0, refuses=refuses) as proxy:
        other.mount("/s3", proxy)
        refuses.value = True
        assert attempt(other, "eve", "cat", f"{directory}/f").returncode != 0
        refuses.value = False
        assert "eve lacks the right" in attempt(other, "eve", "cat", f"{directory}/f").stderr


def test_a_damaged_index_closes_only_its_directory_and_only_to_users(bucket, directory, other):
    top = directory.removeprefix("/s3/")
    for name, metadata in ("damaged/f", {"mode": "33152"}), ("damaged/open", {}), ("intact/f", {}):
        bucket.put_object(Key=f"{top}/{name}", Body=b"a", Metadata=metadata)
    bucket.put_object(Key=key_of(f"{directory}/damaged"), Body=b'{"format":1,"entries":{"f":{"mode":')
    other.run("user", "add", "eve")
    other.mount("/s3", bucket.direct)
    for command in ("cat", f"{directory}/damaged/open"), ("ls", f"{directory}/damaged"):
        refused = attempt(other, "eve", *command)
        assert "--repair" in refused.stderr and not refused.stdout
    assert attempt(other, "eve", "cat", f"{directory}/intact/f").stdout == "a"
    assert attempt(other, "admin", "cat", f"{directory}/damaged/f").stdout == "a"
    for command in "cluster", "doctor":
        told = attempt(other, "admin", command)
        assert f"{directory}/damaged below" in told.stdout + told.stderr, command
    assert "could open it to users" in attempt(other, "admin", "mv", f"{directory}/damaged/f", directory).stderr

    assert "add --force" in attempt(other, "admin", "mount", "attributes", directory, "--repair").stderr
    other.run("mount", "attributes", directory, "--repair", "--force")
    assert entries_in(bucket, f"{directory}/damaged")["f"]["mode"] == "600"
    assert attempt(other, "eve", "cat", f"{directory}/damaged/open").stdout == "a"
    assert "eve lacks the right" in attempt(other, "eve", "cat", f"{directory}/damaged/f").stderr


def test_two_clusters_keep_each_others_modes(bucket, cluster, directory, here, other):
    names = [f"f{number}" for number in range(6)]
    shell(f"touch {' '.join(names)}", here.path)
    other.mount("/s3", bucket.direct)
    for number, name in enumerate(names):
        [cluster, other][number % 2].run("chmod", "640", f"{directory}/{name}")
    wait_until(
        lambda: [entries_in(bucket, directory).get(name, {}).get("mode") for name in names] == ["640"] * len(names)
    )


def test_the_attribute_objects_of_a_deleted_directory_go(bucket, cluster, directory, here):
    shell("mkdir -p d/e; umask 077; echo secret >d/e/f; mv d moved", here.path)
    wait_until(lambda: not entries_in(bucket, f"{directory}/d/e"))
    assert entries_in(bucket, f"{directory}/moved/e")["f"]["mode"] == "600"
    cluster.run("rm", "-r", f"{directory}/moved")
    wait_until(lambda: not entries_in(bucket, f"{directory}/moved/e"))


def test_with_attributes_in_the_masters_the_bucket_has_only_files(bucket, directory, other, tmp_path):
    other.mount("/s3", bucket.direct, attributes="masters")
    with mounted(other, directory, tmp_path / "second") as second:
        assert shell("mkdir d; umask 077; echo secret >d/f; mv d/f d/g; stat -c %a d/g", second) == "600\n"
    removed = subprocess.run(
        [other.program, "--home", other.home, "mount", "rm", "/s3"], capture_output=True, text=True, check=True
    )
    assert "owners, modes" in removed.stderr
    assert not list(bucket.objects.filter(Prefix=key_of(directory).rpartition("/")[0] + "/"))


def test_a_cold_walk_reads_each_attribute_object_once(bucket, directory, here, other):
    shell("umask 022; for d in a b c d; do mkdir $d; echo x >$d/f; done; chmod 600 a/f b/f", here.path)
    wait_until(lambda: all(entries_in(bucket, f"{directory}/{name}") for name in "ab"))
    fetches = multiprocessing.Value("q", 0)
    with servers.delayed(bucket.direct, 0, attribute_fetches=fetches) as counted:
        other.mount("/part", dataclasses.replace(counted, name=bucket.name + directory.removeprefix("/s3")))
        before = fetches.value
        for _ in range(2):
            other.run("ls", "-lR", "/part")
        assert fetches.value - before == 2
    assert other.json("getfacl", "/part/b/f")["mode"] == 0o600


def test_times_follow_content_and_entries_on_every_host(bucket, cluster, directory, here, there):
    began = time.time() - 1
    shell("mkdir old new; echo a >old/f", here.path)
    written, created = (there / "old/f").stat().st_mtime_ns, (there / "old").stat().st_mtime_ns
    assert min(written, created) > began * 1e9
    wait_until(lambda: time.time() > written / 1e9 + 1.1)
    shell("mv old/f new/f; mv new newer", here.path)
    assert (there / "newer/f").stat().st_mtime_ns == written
    wait_until(lambda: (there / "old").stat().st_mtime_ns > created)
    bucket.put_object(Key=directory.removeprefix("/s3/") + "/foreign/f", Body=b"x")
    wait_until(lambda: cluster.run("ls", directory) or (there / "foreign").exists())
    assert (there / "foreign").stat().st_mtime > began


def test_an_object_that_replaces_a_link_is_a_file(bucket, cluster, directory, here, there):
    os.symlink("target", here / "config")
    bucket.put_object(Key=directory.removeprefix("/s3/") + "/config", Body=b"{}")
    cluster.run("ls", directory)
    assert not (there / "config").is_symlink() and (there / "config").read_text() == "{}"
    (there / "config").chmod(0o600)
    assert cluster.json("getfacl", f"{directory}/config")["mode"] == 0o600


def test_objects_keep_their_metadata_through_appends_edits_and_renames(bucket, directory, here):
    prefix = directory.removeprefix("/s3/")
    bucket.put_object(
        Key=f"{prefix}/theirs",
        Body=b"one",
        ContentType="text/x-own",
        Metadata={"key": "abc"},
        Tagging="team=a",
        StorageClass="STANDARD_IA",
    )
    shell(
        "printf ' two' >>theirs; printf O | dd of=theirs conv=notrunc status=none; mv theirs moved; echo >page.html; ln moved linked",
        here.path,
    )
    for name in "moved", "linked":
        found = bucket.Object(f"{prefix}/{name}").get()
        assert (found["Body"].read(), found["ContentType"], found["Metadata"]["key"]) == (
            b"One two",
            "text/x-own",
            "abc",
        )
        assert found["StorageClass"] == "STANDARD_IA"
        assert bucket.meta.client.get_object_tagging(Bucket=bucket.name, Key=f"{prefix}/{name}")["TagSet"] == [
            {"Key": "team", "Value": "a"}
        ]
    assert bucket.Object(f"{prefix}/page.html").content_type == "text/html"


def test_linked_names_are_one_inode_until_either_is_replaced(here):
    identity = lambda name: ((here / name).stat().st_ino, (here / name).stat().st_nlink)  # noqa: E731
    for number, change in enumerate(["echo new >c; mv c a{0}", "echo new >c; mv c b{0}", "rm a{0}; echo new >a{0}"]):
        shell(f"echo old >a{number}; ln a{number} b{number}", here.path)
        assert identity(f"b{number}") == (identity(f"a{number}")[0], 2)
        shell(change.format(number), here.path)
        assert identity(f"a{number}")[0] != identity(f"b{number}")[0] and identity(f"b{number}")[1] == 1


def test_touch_and_chmod_record_only_what_changes_a_file(bucket, directory, other, tmp_path):
    other.mount("/s3", bucket.direct, sync_interval="0")
    with mounted(other, directory, tmp_path / "second") as second:
        shell(
            """umask 022; touch new; touch -d 2001-02-03 dated; mkdir d; chmod 755 d
            echo x >same; chmod 644 same; echo x >reopened; chmod 600 reopened; chmod 644 reopened""",
            second,
        )
        assert shell("stat -c %a new same reopened d", second).split() == ["644", "644", "644", "755"]
    other.run("persist", directory)
    entries = entries_in(bucket, directory)
    assert {name for name, entry in entries.items() if entry.keys() - {"stamp"}} == {"dated", "reopened"}
