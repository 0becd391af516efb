"""citius-cluster, against the OpenSSH servers of two machines on which nothing of Citius is installed."""

import os

import pytest
from commands import CITIUS, DEPLOY, Client, run, wait_until

SCRIPT = DEPLOY / "standalone/citius-cluster"


class Cluster:
    def __init__(self, machines, folder):
        self.machines, self.hosts, self.program = machines, folder / "hosts", folder / "citius"
        run("strip", "-o", self.program, CITIUS)
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", folder / "key")
        for machine in machines:
            machine.boot()("useradd --create-home ada")
            machine("mkdir ~ada/.ssh; cat >~ada/.ssh/authorized_keys", input=(folder / "key.pub").read_text())
        known = [f"{machine.address} {machine('cat /etc/ssh/ssh_host_ed25519_key.pub')}\n" for machine in machines]
        (folder / "known").write_text("".join(known))
        ssh = f"ssh -F none -i {folder}/key -o UserKnownHostsFile={folder}/known -o KexAlgorithms=curve25519-sha256"
        self.environment = os.environ | {"CITIUS_BIN": str(self.program), "CITIUS_SSH": ssh}

    def __call__(self, command, **options):
        return run(SCRIPT, command, self.hosts, env=self.environment, **options)


@pytest.fixture
def cluster(new_machine, tmp_path):
    return Cluster([new_machine(), new_machine()], tmp_path)


def test_start_repair_upgrade_and_stop(cluster, shared, tmp_path):
    first, second = cluster.machines
    root = shared / "two words"
    first("install -d -o ada '/shared/two words'")
    cluster.hosts.write_text(
        f"# A comment.\n\nmaster ada@{first.address} --root '/shared/two words'  # Another one.\n"
        f"worker ada@{first.address} --memory 256MiB --shards 1\nworker ada@{second.address}:7801 --memory 256MiB --shards 1"
    )
    assert cluster("start").count("started") == 3
    client = Client(first.address, cluster("token"), tmp_path)
    assert {worker["data"] for worker in client.workers()} == {f"{first.address}:7701", f"{second.address}:7801"}
    client.check_round_trip(root, "file")
    assert second("stat -c %a ~ada/citius-cluster/token") == "600"

    second("cd ~ada/citius-cluster/worker-7801; kill -9 $(cat lock); flock lock true")
    assert f"worker {second.address}:7801: stopped" in cluster("status", status=1)
    repaired = cluster("start")
    assert (repaired.count("started"), repaired.count("running")) == (1, 2)

    with cluster.program.open("ab") as program:
        program.write(b"new release")
    assert cluster("restart").count("started") == 3
    assert second("tail -c 11 /proc/$(cat ~ada/citius-cluster/worker-7801/lock)/exe") == "new release"
    wait_until(lambda: client.cached_bytes("/file") == 1 << 20)
    assert "took over" in cluster("logs")
    assert cluster("status").count("running") == 3

    cluster("stop")
    for machine in first, second:
        assert machine("ss --no-header --listening --tcp 'sport != 22'") == ""


def test_failures_are_reported_and_do_not_stop_other_workers(cluster):
    first, second = cluster.machines
    second("systemctl stop ssh")
    workers = (
        f"worker ada@{second.address}\nworker ada@{first.address}:7801 --memory 1KiB\nworker ada@{first.address} --shards 1\n"
    )
    cluster.hosts.write_text(f"master ada@{first.address} --root /missing\n{workers}")
    assert "no worker was started" in cluster("start", status=1)

    cluster.hosts.write_text(f"master ada@{first.address} --root /shared\n{workers}")
    output = cluster("start", status=1)
    assert f"worker {second.address}:7701: ssh: connect" in output
    assert f"worker {first.address}:7801: did not become ready" in output and "too small" in output
    assert f"worker {first.address}:7701: started" in output


@pytest.mark.parametrize(
    ("hosts", "error"),
    [
        ("worker a", "has 0 masters"),
        ("master a\nmaster b", "has 2 masters"),
        ("master a\nwoker b", "line 2: the role is 'woker'"),
        ("master -oProxyCommand=x", "line 1: expected [USER@]HOST[:PORT]"),
        ("master a\nworker b\nworker ada@b:7701", "line 3: b:7701 is used twice"),
    ],
)
def test_invalid_file_is_refused(hosts, error, tmp_path):
    (tmp_path / "hosts").write_text(hosts)
    assert error in run(SCRIPT, "start", tmp_path / "hosts", status=1)
