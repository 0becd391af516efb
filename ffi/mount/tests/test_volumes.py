"""The mounts of the CSI driver, asked for through its socket. `ci/test kubelet` has a real kubelet."""

import contextlib
import errno
import hashlib
import multiprocessing
import os
import random
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import csi
import pytest
import servers
from conftest import TIMEOUT, children, on_a_folder, raises, shell, stopped, wait_until

POD = "setpriv --reuid=4321 --regid=4321 --clear-groups"


@pytest.fixture
def accounts(cluster):
    for name in "train@ml.svc", "serve@ml.svc", "train@other.svc":
        cluster.run("user", "add", name, "--groups", name.split("@")[1])


@pytest.fixture
def directory(cluster, directory):
    """Every account may write to it."""
    cluster.run("chmod", "777", directory)
    return directory


@pytest.fixture
def keeper(cluster, public):
    with csi.keeper(cluster.program, public / "state") as keeper:
        yield keeper


@pytest.fixture
def driver(cluster, accounts, keeper, public):
    with csi.Driver(
        cluster, public, "--stop-timeout=1s", f"--worker-dir={public}/worker", "--worker-account=w@citius.svc"
    ) as driver:
        yield driver


def held(keeper, name="/dev/fuse"):
    return subprocess.run(["ls", "-l", f"/proc/{keeper.process.pid}/fd"], capture_output=True, text=True).stdout.count(
        name
    )


def test_nobody_can_replace_the_volume_of_another(driver, cluster, tmp_path):
    cluster.run("mount", "add", "/claims", tmp_path)
    cluster.run("chmod", "777", "/claims")
    with pytest.raises(csi.Refused, match="citius chmod 1777 /claims`"):
        driver.create("v", 1 << 30, parent="/claims/all")
    cluster.run("chmod", "1777", "/claims")
    driver.create("v", 1 << 30, parent="/claims/all")
    above = driver.publish("train@other", path="/claims")
    for name in "all", "all/v":
        with raises(errno.EACCES):
            os.rename(above / name, above / f"{name}.old")
    with pytest.raises(csi.Refused, match="^7: train@other.svc cannot use /claims/all/v"):
        driver.publish("train@other", path="/claims/all/v")
    cluster.run("mount", "rm", "/claims")


def test_any_uid_has_the_rights_of_its_service_account(driver, cluster, directory, stored):
    driver.create("v", 1 << 30, parent=directory, mode="777")
    own, other = (
        driver.publish(path=f"{directory}/v", options=["uid=4321"]),
        driver.publish("serve@ml", path=f"{directory}/v"),
    )
    script = "mkdir d; echo one >d/f; ln -s f d/l; cp -a d e; tar c d | tar x -C e; (umask 077; echo two >secret); cat secret e/d/l; stat -c %u d"
    assert shell(f"{POD} sh -ec '{script}'", own) == "two\none\n4321\n"
    os.chown(own / "d/f", 5, 5)
    assert "owner: train@ml.svc" in shell(f"{cluster.program} getfacl {directory}/v/d/f", "/")
    assert (other / "d/f").read_text() == (stored() / "v/d/f").read_text() == "one\n"
    for name, mode in ("secret", "r"), ("d/f", "w"), ("d/f", "a"), ("d/new", "w"):
        with raises(errno.EACCES):
            open(other / name, mode)


@pytest.mark.parametrize("store", ["s3"])
def test_a_volume_holds_back_temporary_names_only_if_asked(
    driver: csi.Driver, directory: str, stored: Callable[[], Path]
) -> None:
    (driver.publish(path=directory, options=["hold-back-temporary=true"]) / "held.tmp").write_text("held")
    (driver.publish(path=directory) / "stored.tmp").write_text("stored")
    assert os.listdir(stored()) == ["stored.tmp"]


@on_a_folder
def test_read_only_volumes_refuse_changes(driver, directory):
    (driver.publish(path=directory) / "f").write_text("one")
    for way in {"options": ["ro,rw"]}, {"access": csi.READ_ONLY_MANY}, {"read_only": True}:
        volume = driver.publish(path=directory, **way)
        assert (volume / "f").read_text() == "one"
        with raises(errno.EROFS):
            (volume / "f").unlink()


@on_a_folder
def test_refusals_say_why_and_leave_nothing(driver, cluster, directory, keeper):
    cluster.run("touch", f"{directory}/f")
    for settings, reason in [
        ({"path": "/missing"}, "^5: .*/missing"),
        ({"path": f"{directory}/f"}, "it is a file"),
        ({"path": ""}, "set volumeAttributes.path"),
        ({"paht": "/"}, 'unknown setting "paht"'),
        ({"options": ["write-type=fast"]}, 'invalid mount option "write-type"'),
        ({"account": "new@ml"}, "citius user add new@ml.svc --groups ml.svc"),
        ({"inline": True, "user": "admin"}, "only workers get an inline volume"),
        ({"path": "/folder", "uri": "/elsewhere"}, "choose another path"),
    ]:
        with pytest.raises(csi.Refused, match=reason):
            driver.publish(**{"path": directory} | settings)
    assert not held(keeper) and not any(map(Path.exists, driver.targets))


@on_a_folder
def test_calls_can_be_repeated(driver, directory, keeper, public):
    (public / "worker/f").mkdir(parents=True)
    for settings in {"account": "w@citius", "inline": True}, {"path": directory}:
        volume = driver.publish(**settings)
        driver.restart()
        driver.publish(**settings, target=volume)
        assert (volume / "f").exists() == ("inline" in settings)
        driver.unpublish(volume), driver.unpublish(volume)
        assert not volume.exists()
    wait_until(lambda: not held(keeper))
    assert os.listdir(public / "state") == ["keeper.sock"] and (public / "worker/f").exists()
    with pytest.raises(csi.Refused, match="^6: "):
        driver.publish(path=directory, read_only=True, target=driver.publish(path=directory))


def test_data_is_deleted_only_if_the_class_says_so(driver, cluster, directory, stored):
    ids = [
        driver.create(name, 1 << 30, parent=directory, mode="777", **more)
        for name, more in [("kept", {}), ("scratch", {"onDelete": "delete"})]
    ]
    for name in "kept", "scratch":
        (driver.publish(path=f"{directory}/{name}") / "f").write_text(name)
    assert shell(f"{cluster.program} quota ls", "/").count(f"{directory}/") == 2
    for volume_id in [*ids, *ids, directory]:
        driver.call("Controller/DeleteVolume", {1: volume_id})
    assert [path.read_text() for path in stored().glob("*/f")] == ["kept"]
    assert f"{directory}/" not in shell(f"{cluster.program} quota ls", "/")


@pytest.mark.parametrize(
    ("end", "spool"), [(signal.SIGTERM, "1MiB"), (signal.SIGTERM, "1GiB"), (signal.SIGKILL, "1GiB")]
)
def test_open_files_go_on_after_an_upgrade_or_a_crash(driver, directory, stored, public, end, spool):
    driver.command.append(f"--spool-size={spool}"), driver.restart()
    volume, data = driver.publish(path=directory), random.randbytes(6 << 20)
    # A child of this process would close a file of the volume at its start, and wait for the driver.
    with subprocess.Popen(["dd", f"of={volume}/f", "bs=1M"], stdin=subprocess.PIPE, bufsize=0, umask=0o222) as writer:
        writer.stdin.write(data)
        driver.restart(end)
        writer.stdin.write(data)
        # Only a file that does not fit is synced.
        assert (stored() / "f").exists() == (spool == "1MiB")
    assert writer.returncode == 0 and (stored() / "f").read_bytes() == data * 2
    assert (volume / "f").stat().st_mode & 0o777 == 0o444
    with raises(errno.EACCES):
        open(volume / "f", "a")
    driver.unpublish(volume)
    wait_until(lambda: not os.listdir(public / "citius-csi-citius"))


@on_a_folder
def test_a_driver_that_waits_for_an_open_file_lets_the_next_worker_start(driver, directory, stored, public):
    """In an upgrade of all pods, it waited for a close, that for a worker, and the worker for the driver."""
    (public / "worker").mkdir()
    driver.command[driver.command.index("--stop-timeout=1s")] = "--stop-timeout=1h"
    driver.restart()
    volume, old = driver.publish(path=directory), driver.publish("w@citius", inline=True)
    with open(volume / "log", "w"):
        driver.process.terminate()
        wait_until(lambda: "ShdPnd:\t0000000000000000" in Path(f"/proc/{driver.process.pid}/status").read_text())
        driver.unpublish(old), driver.publish("w@citius", inline=True)
        assert os.listdir(driver.publish(path=directory)) == []
    assert driver.process.wait(TIMEOUT) == 0 and os.listdir(stored()) == ["log"]


@pytest.mark.parametrize("store", ["s3"])
def test_a_volume_that_is_never_idle_does_not_hold_up_an_upgrade(driver, directory, stored, public):
    volume = driver.publish(path=directory)
    script = (
        f"until [ -e end -o ! -e state ]; do echo whole | dd status=none of={volume}/$$-$((++n)); touch begun; done"
    )
    writers = [subprocess.Popen(["bash", "-ec", script], cwd=public) for _ in range(8)]
    wait_until((public / "begun").exists)
    driver.restart(signal.SIGTERM)
    (public / "end").touch()
    assert {writer.wait() for writer in writers} == {0} and {path.read_text() for path in stored().iterdir()} == {
        "whole\n"
    }


@on_a_folder
def test_the_node_token_of_the_chart_serves_volumes_but_adds_no_mount(cluster, accounts, directory, public, tmp_path):
    digest = hashlib.sha256(b"citius node token " + (cluster.home / "token").read_bytes().strip()).hexdigest()
    (tmp_path / "token").write_text("c1710501" + "0" * 16 + digest[24:])
    with csi.Driver(cluster, public, f"--token-file={tmp_path}/token") as driver:
        shell("echo written >f", driver.publish(path=directory))
        assert (cluster.home.parent / directory[1:] / "f").read_text() == "written\n"
        with pytest.raises(csi.Refused, match="adds no mounts"):
            driver.publish(path="/added", uri=str(tmp_path))


def test_the_refusal_of_the_leader_counts_although_a_follower_admits(tmp_path, public, monkeypatch):
    monkeypatch.setenv("CITIUS_HOME", "")
    with servers.citius_master(tmp_path) as leader:
        first = (leader.home / "endpoint").read_text().strip()
        with servers.citius_master(public, f"--join={first}", f"--token-file={leader.home}/token") as follower:
            leader.run("user", "add", "csi", "--impersonate"), leader.run("user", "add", "train@ml.svc")
            shell(f"{leader.program} --home={leader.home} token add csi >token", tmp_path)
            with csi.Driver(follower, public, f"--token-file={tmp_path}/token") as driver:
                assert os.listdir(driver.publish(path="/")) == []
                with pytest.raises(csi.Refused, match="citius user add new@ml.svc"):
                    driver.publish("new@ml", path="/")


def test_kills_disturb_no_reader_and_no_writer(driver, keeper, directory, stored, public):
    reading, writing, data = driver.publish(path=directory), driver.publish(path=directory), random.randbytes(1 << 20)
    (public / "data").write_bytes(data), (writing / "input").write_bytes(data), (public / "closed").touch()
    steps = [
        f"dd if={reading}/input iflag=direct bs=1M status=none | cmp - data",
        f"cp data {writing}/$((++n)); echo $n >>closed",
    ]
    programs = [
        subprocess.Popen(["bash", "-ec", f"while [ -e data -a ! -e end ]; do {step}; done"], cwd=public)
        for step in steps
    ]
    for number in range(12):
        before = (public / "closed").read_text()
        driver.restart(signal.SIGKILL if number % 4 else signal.SIGTERM)
        wait_until(lambda: (public / "closed").read_text() != before)
        if number % 5 == 0:
            keeper.restart()
            wait_until(lambda: held(keeper, "citius-nodes") == 2)
    (public / "end").touch()
    assert [program.wait() for program in programs] == [0, 0]
    files = {path.name: path.read_bytes() == data for path in stored().glob("[0-9]*")}
    assert files == dict.fromkeys((public / "closed").read_text().split(), True)


@pytest.mark.parametrize("store", ["s3"])
def test_a_driver_ends_although_a_call_has_locked_a_directory(driver, directory):
    """It dropped the names of listed directories after a takeover. That waits for such a call, on Linux 6.18 even after SIGKILL."""
    volume = driver.publish(path=directory)
    (volume / "listed").mkdir()
    # A directory gets a lease two seconds after its last change.
    shell("for i in $(seq 12); do ls listed; sleep 0.25; done", volume)
    (store,) = [pid for pid in children(os.getpid()) if Path(f"/proc/{pid}/comm").read_text() == "weed\n"]
    with stopped(store):
        caller = subprocess.Popen(["sh", "-c", f"echo; exec mkdir {volume}/new"], stdout=subprocess.PIPE)
        caller.stdout.readline()
        for _ in range(4):
            driver.restart()
            os.statvfs(volume)
    assert caller.wait(TIMEOUT) == 0


def test_kills_of_the_worker_fail_no_writer(bucket, tmp_path, public, monkeypatch):
    """A publication that was repeated met its own file, or the master had forgotten its owner. The bucket answers late."""
    monkeypatch.setenv("CITIUS_HOME", "")

    def worker():
        (public / "home/endpoint").unlink(missing_ok=True)
        return servers.citius_worker(master, public, 256, "--shards=1", "--hugepage-pool=false")

    with (
        servers.delayed(bucket.direct, 0.1) as slow,
        servers.citius_master(tmp_path) as master,
        csi.Driver(master, public) as driver,
    ):
        master.mount("/slow", slow), master.run("user", "add", "train@ml.svc"), master.run("mkdir", "/slow/worker")
        master.run("chown", "train@ml.svc", "/slow/worker")
        volume = driver.publish(path="/slow/worker")
        with worker():
            descriptor = os.open(volume / "open", os.O_WRONLY | os.O_CREAT, 0o640)
        with worker():
            os.write(descriptor, b"1"), os.close(descriptor)
        writers = []
        for length, flags in enumerate(["conv=excl", "conv=notrunc oflag=append"], 1):
            with worker():
                assert [writer.wait(TIMEOUT) for writer in writers] == [0] * len(writers)
                writers.append(subprocess.Popen(f"printf {length} | dd of={volume}/f status=none {flags}", shell=True))
                wait_until(lambda: [it.size for it in bucket.objects.filter(Prefix="worker/f")] == [length])
        with worker():
            assert writers[-1].wait(TIMEOUT) == 0 and shell("cat open f", volume) == "112"


@on_a_folder
def test_a_driver_starts_without_a_master_and_mounts_anew_without_its_keeper(driver, keeper, cluster, directory):
    volume = driver.publish(path=directory)
    (volume / "f").write_text("one")
    with stopped(cluster.pid):
        driver.restart()
        driver.call("Node/NodeGetInfo", {})
    assert (volume / "f").read_text() == "one"
    driver.stop(), keeper.restart()
    with raises(errno.ENOTCONN):
        os.statvfs(volume)
    driver.start()
    wait_until(lambda: held(keeper))
    assert (volume / "f").read_text() == "one"


@on_a_folder
def test_a_keeper_without_an_owner_lets_go(cluster, accounts, directory, public):
    with csi.keeper(cluster.program, public / "state", "100ms"), csi.Driver(cluster, public) as driver:
        volume = driver.publish(path=directory)
        driver.stop()
        with pytest.raises(OSError, match="not connected|abort"):
            os.statvfs(volume)


def test_a_bucket_is_read_from_the_memory_of_a_worker_that_restarts(tmp_path, public, monkeypatch):
    monkeypatch.setenv("CITIUS_HOME", "")
    data, fetches = random.randbytes(9 << 20), multiprocessing.Value("q")
    with contextlib.ExitStack() as stack:
        enter = stack.enter_context
        bucket, master = (
            enter(servers.delayed(enter(servers.seaweedfs(tmp_path)), 0.02, fetches=fetches)),
            enter(servers.citius_master(tmp_path)),
        )
        keeper, driver = (
            enter(csi.keeper(master.program, public / "memory")),
            enter(csi.Driver(master, public, node="node1")),
        )
        master.run("user", "add", "train@ml.svc", "--groups=ml.svc"), master.run("user", "add", "train@other.svc")
        options = {
            "option.aws_endpoint": bucket.endpoint,
            "option.aws_region": bucket.region,
            "option.aws_allow_http": "true",
        }
        settings = {"path": "/buckets/lake", "uri": f"s3://{bucket.name}", **options}
        with pytest.raises(csi.Refused) as refusal:
            driver.publish(**settings, secrets={"aws_access_key_id": bucket.key, "aws_secret_access_key": "hunter2"})
        assert "hunter2" not in str(refusal.value)
        settings["secrets"] = {"aws_access_key_id": bucket.key, "aws_secret_access_key": bucket.secret}
        volume = driver.publish(**settings)
        with pytest.raises(csi.Refused, match="^7: "):
            driver.publish("train@other", **settings)
        for run in range(3):
            (public / "home/endpoint").unlink(missing_ok=True)
            with servers.citius_worker(
                master,
                public,
                256,
                "--shards=1",
                "--hugepage-pool=false",
                "--host-name=node1",
                f"--keeper={public}/memory",
            ):
                if run == 0:
                    (volume / "f").write_bytes(data)
                    fetches.value = 0
                    # The open tells this new worker of the mount, and the load waits until the file is joined.
                    open(volume / "f").close(), master.run("load", "/buckets/lake/f")
                with open(driver.publish(**settings) / "f", "rb") as file:
                    assert file.read() == data and os.getxattr(file.fileno(), "user.citius.passthrough") == b"1"
                if run == 1:
                    keeper.restart()
                    wait_until(lambda: "the keeper is back" in (public / "citius.log").read_text())
        assert fetches.value == 0


@on_a_folder
def test_a_volume_shows_the_links_and_modes_of_a_folder(driver, directory, stored):
    """It followed the links, so `rm -r` emptied the directories that they lead to."""
    shell("mkdir -m 777 kept tree; echo one >kept/script; chmod 755 kept/script; ln -s ../kept tree/link", stored())
    volume = driver.publish(path=directory)
    shell("rm -r tree", volume)
    assert os.listdir(stored()) == ["kept"] and (stored() / "kept/script").read_text() == "one\n"
    assert (volume / "kept/script").stat().st_mode & 0o111


@on_a_folder
def test_a_volume_that_fills_the_spool_leaves_room_for_another(driver, directory):
    driver.command.append("--spool-size=16MiB"), driver.restart()
    for name in "ab":
        driver.create(name, 1 << 30, parent=directory, mode="777")
    greedy, same, other = [driver.publish(path=f"{directory}/{name}") for name in "aab"]

    @contextlib.contextmanager
    def spooled(volume, length):
        """A deleted file lives only in the spool."""
        with open(volume / "f", "wb", buffering=0) as file:
            (volume / "f").unlink()
            assert file.write(bytes(length)) == length
            yield

    with spooled(greedy, 7 << 20):
        with raises(errno.ENOSPC), spooled(same, 1):
            pass
        with spooled(other, 3 << 20):
            pass
