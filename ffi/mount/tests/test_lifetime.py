"""Starting and ending a mount, upgrades, and faults of the cluster."""

import contextlib
import errno
import os
import random
import shutil
import signal
import subprocess

import pytest
import servers
from conftest import TIMEOUT, children, is_mounted, on_a_folder, raises, shell, stopped, wait_until

pytestmark = on_a_folder


def test_an_upgrade_passes_drafts_on_and_a_stop_waits_for_them(here, stored):
    with open(here / "f", "wb", buffering=0) as file:
        file.write(b"1")
        first = here.server()
        here.supervisor.send_signal(signal.SIGHUP)
        [file.write(b"2") for _ in range(500)]
        wait_until(lambda: first not in children(here.supervisor.pid))
        file.write(b"3")
        here.supervisor.terminate()
        wait_until(lambda: "waiting for programs" in here.log.read_text())
        assert not is_mounted(here.path) and not os.listdir(stored())
    assert here.supervisor.wait(TIMEOUT) == 0
    assert (stored() / "f").read_bytes() == b"1" + b"2" * 500 + b"3"


@pytest.mark.parametrize("installed", ["exit 1", "ulimit -c 0; kill -ILL $$", None])
def test_a_mount_and_its_drafts_outlast_an_upgrade_to_a_program_that_cannot_take_them_over(
    fuse, cluster, stored, tmp_path, installed
):
    """A release with another format of the saved nodes ended the mount."""
    program = tmp_path / "citius"
    shutil.copy(cluster.program, program)
    here = fuse(program=program)
    with open(here / "f", "wb", buffering=0) as file:
        file.write(b"1")
        program.unlink()
        if installed:
            program.write_text(f"#!/bin/sh\n{installed}\n")
            program.chmod(0o755)
        for replace in here.upgrade, here.kill_server:
            replace()
            file.write(b"2")
    assert (stored() / "f").read_bytes() == b"122" and "cannot take this mount over" in here.log.read_text()


def test_an_upgrade_waits_for_a_draft_that_does_not_fit_into_the_spool(fuse, stored):
    here = fuse("--spool-size=1B")
    with open(here / "f", "wb", buffering=0) as file:
        file.write(b"11")
        first = here.server()
        here.supervisor.send_signal(signal.SIGHUP)
        [file.write(b"2") for _ in range(500)]
        os.fsync(file)
        wait_until(lambda: first not in children(here.supervisor.pid))
        file.write(b"3")
    assert (stored() / "f").read_bytes() == b"11" + b"2" * 500 + b"3"


def test_without_a_master_calls_wait_time_out_or_are_interrupted(fuse, cluster):
    patient, hasty = fuse("--timeout=1h"), fuse("--timeout=3s")
    patient.server(), hasty.server()
    with stopped(int((cluster.home / "lock").read_text())):
        waiting, killed = [subprocess.Popen(["mkdir", patient / name]) for name in "ab"]
        with raises(errno.ETIMEDOUT):
            os.stat(hasty / "x")
        killed.terminate()
        assert (killed.wait(TIMEOUT), waiting.poll()) == (-signal.SIGTERM, None)
    assert waiting.wait(TIMEOUT) == 0
    assert (cluster.home / "endpoint").read_text().strip() in hasty.log.read_text()


def test_bad_places_are_refused(here, cluster, stored, tmp_path):
    (here / "f").touch()
    for arguments, reason in [
        ([here.path], "mounted there already"),
        ([tmp_path], "empty directory"),
        ([stored() / "inside"], "lies in the under-store"),
        ([tmp_path / "new", "--path=/missing"], "/missing"),
        ([tmp_path / "new", "--spool-dir=/missing"], "--spool-dir"),
    ]:
        refused = subprocess.run([cluster.program, "fuse", *arguments], capture_output=True, text=True, timeout=TIMEOUT)
        assert refused.returncode != 0 and reason in refused.stderr


def test_fstab_and_a_user_without_root(cluster, directory, stored):
    master = (cluster.home / "endpoint").read_text().strip()
    user = "setpriv --reuid=nobody --regid=nogroup --clear-groups"
    # Its own namespace of mounts has a device that all may open, and the program where mount(8) finds it.
    script = f"""mount -t tmpfs none /usr/local/sbin; cd /usr/local/sbin; PATH=$PWD:$PATH
        mknod -m 666 fuse c 10 229; mount --bind fuse /dev/fuse; touch citius; mount --bind {cluster.program} citius
        install -m 644 {cluster.home}/token token; mkdir listed; trap 'umount -q own listed || true' EXIT
        {user} citius fuse own --background --path={directory} --master={master} --token-file=token --log-file=own.log --spool-dir=.
        {user} sh -ec 'echo hello >own/f; fusermount3 -u own'
        echo citius://{master}{directory} $PWD/listed fuse.citius ro,_netdev,token_file=$PWD/token,log_file=$PWD/log 0 0 >fstab
        mount --fstab fstab $PWD/listed; cat listed/f; touch listed/g 2>&1 || true"""
    said = subprocess.check_output(
        ["unshare", "--mount", "bash", "-ec", script], text=True, env={**os.environ, "LC_ALL": "C"}
    )
    assert said.startswith("hello\n") and "Read-only file system" in said and os.listdir(stored()) == ["f"]


def test_a_line_of_fstab_with_the_usual_options_mounts_before_the_master_runs(store, tmp_path, monkeypatch):
    monkeypatch.setenv("CITIUS_HOME", "")
    address = f"127.0.0.1:{servers.free_ports(1)[0]}"
    flags = ["--shards=1", "--data-listen=127.0.0.1:0", "--http-listen=127.0.0.1:0"]
    (tmp_path / "script").write_text("#!/bin/sh\n")
    with servers.citius_local(tmp_path, 64, *flags, address=address) as local:
        local.run("cp", f"file:{tmp_path}/script", "/script")
    (local.home / "endpoint").unlink()
    options = (
        f"_netdev,nofail,user,nodiratime,comment=x,uid=1234,gid=5678,token_file={local.home}/token,log_file=$PWD/log"
    )
    script = f"""mount -t tmpfs none /usr/local/sbin; cd /usr/local/sbin; ln -s {local.program} citius; mkdir mnt
        trap 'umount -l mnt' EXIT; echo citius://{address} $PWD/mnt fuse.citius {options} 0 0 >fstab
        mount -n -T fstab -a; mount -n -T fstab -a; grep -c "$PWD/mnt .*noexec" /proc/mounts; stat -c %u:%g mnt/script"""
    with subprocess.Popen(["unshare", "--mount", "bash", "-ec", script], text=True, stdout=subprocess.PIPE) as boot:
        assert boot.stdout.readline() == "1\n"
        with servers.citius_local(tmp_path, 64, *flags, address=address):
            assert (boot.stdout.read(), boot.wait()) == ("1234:5678\n", 0)


def test_local_mounts_and_unmounts(store, tmp_path, monkeypatch):
    # The other cluster changes it.
    monkeypatch.setenv("CITIUS_HOME", "")
    with servers.citius_local(tmp_path, 64, "--shards=1", f"--fuse={tmp_path}/mount") as local:
        try:
            shell("echo hello >mount/f", tmp_path)
            assert subprocess.check_output([local.program, "cat", "/f"]) == b"hello\n"
        finally:
            os.kill(int((local.home / "lock").read_text()), signal.SIGTERM)
            wait_until(lambda: not is_mounted(tmp_path / "mount"))


def test_open_files_outlive_a_restart_of_the_cluster(store, tmp_path, monkeypatch):
    monkeypatch.setenv("CITIUS_HOME", "")
    address, data = f"127.0.0.1:{servers.free_ports(1)[0]}", random.randbytes(5 << 20)
    flags = ["--shards=1", "--data-listen=127.0.0.1:0", "--http-listen=127.0.0.1:0"]
    with contextlib.ExitStack() as stack:
        with servers.citius_local(tmp_path, 256, *flags, address=address) as local:
            local.run("fuse", tmp_path / "mount", "--background", f"--log-file={tmp_path}/log")
            stack.callback(shell, "umount --lazy mount", tmp_path)
            small, large = [
                stack.enter_context(open(tmp_path / "mount" / name, "wb", buffering=0)) for name in ["small", "large"]
            ]
            small.write(b"abc"), large.write(data)
        (local.home / "endpoint").unlink()
        with servers.citius_local(tmp_path, 256, *flags, address=address):
            small.close(), large.write(data), large.close()
            assert subprocess.check_output([local.program, "cat", "/small", "/large"]) == b"abc" + data * 2


def test_the_last_traffic_of_a_mount_is_counted(cluster, here):
    def written():
        return sum(row["written_bytes"] for row in cluster.json("cluster")["interfaces"])

    before = written()
    (here / "last").write_bytes(bytes(12345))
    cluster.run("umount", here.path)
    wait_until(lambda: written() >= before + 12345)


def test_umount_says_when_the_mount_lives_on_elsewhere(cluster, here, tmp_path):
    (bound := tmp_path / "bound").mkdir()
    subprocess.run(["mount", "--bind", here.path, bound], check=True)
    try:
        ended = subprocess.run([cluster.program, "--timeout=1s", "umount", here.path], capture_output=True, text=True)
    finally:
        subprocess.run(["umount", bound], check=True)
    assert ended.returncode != 0 and "unmounted here, but another mount namespace or a bind mount" in ended.stderr
    assert here.supervisor.wait(TIMEOUT) == 0
