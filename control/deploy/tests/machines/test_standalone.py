"""citius-cluster, against the OpenSSH servers of machines on which nothing of Citius is installed."""

import os

import pytest
from commands import CITIUS, DEPLOY, Client, run, wait_until
from masters import MastersClient

SCRIPT = DEPLOY / "standalone/citius-cluster"
MASTER_HOME = "~ada/citius-cluster/master-7700"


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

    def write_hosts(self, masters, worker):
        lines = [f"master ada@{master.address} --root /shared\n" for master in masters]
        self.hosts.write_text("".join(lines) + f"worker ada@{worker.address} --memory 256MiB --shards 1\n")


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


def test_three_masters_survive_a_lost_leader_an_upgrade_and_a_lost_home(new_machine, shared, tmp_path):
    first, second, third = machines = [new_machine() for _ in range(3)]
    cluster = Cluster(machines, tmp_path)
    cluster.write_hosts(machines, worker=third)
    assert cluster("start").count("started") == 4
    token = cluster("token")
    client = MastersClient(machines, token, tmp_path)
    ids = client.wait_for_masters()
    client.mark()

    leader = client.leader()
    leader(f"systemctl stop ssh; cd {MASTER_HOME}; kill -9 $(cat lock); flock lock true")
    client.check_round_trip(shared, "file")
    assert token in cluster("token")
    leader("systemctl start ssh")

    with cluster.program.open("ab") as program:
        program.write(b"new release")
    assert cluster("restart").count("started") == 4
    for machine in machines:
        assert machine(f"tail -c 11 /proc/$(cat {MASTER_HOME}/lock)/exe") == "new release"
        assert token not in machine("ps -eww -o args; cat ~ada/citius-cluster/*.log")
    assert client.wait_for_masters() == ids
    wait_until(lambda: client.cached_bytes("/file") == 1 << 20)

    # No master answers now, and the first one must not found another cluster.
    cluster("stop")
    first(f"rm -r {MASTER_HOME}")
    output = cluster("start", status=1)
    assert f"citius masters rm {first.address}:7700" in output and f"worker {third.address}:7701: started" in output
    client("masters", "rm", f"{first.address}:7700")
    cluster("start")
    assert len(client.wait_for_masters().items() & ids.items()) == 2
    assert client.has_mark()


def test_one_master_grows_to_three_and_no_second_cluster_is_founded(new_machine, tmp_path):
    first, second, founder = machines = [new_machine() for _ in range(3)]
    cluster = Cluster(machines, tmp_path)
    cluster.write_hosts([founder], worker=second)
    assert "run citius-cluster start" in cluster("token", status=1)
    cluster("start")
    client = MastersClient(machines, cluster("token"), tmp_path)
    client.mark()
    cluster("stop")

    cluster.write_hosts([first], worker=second)
    assert "no master in the file holds the cluster of these workers" in cluster("start", status=1)

    cluster.write_hosts(machines, worker=second)
    founder("systemctl stop ssh")
    assert f"cannot tell whether {founder.address}:7700 already holds a cluster" in cluster("start", status=1)
    first(f"test ! -e {MASTER_HOME}")
    founder("systemctl start ssh")
    assert cluster("start").count("started") == 4
    client.wait_for_masters()

    cluster("stop")
    founder("systemctl stop ssh")
    assert cluster("start", status=1).count(": started") == 3
    assert client.has_mark()

    first(f"printf %064d 0 >{MASTER_HOME}/token")
    assert "belong to different clusters" in cluster("restart", status=1)
    assert client.has_mark()


def test_failures_are_reported_and_do_not_stop_other_workers(cluster):
    first, second = cluster.machines
    second("systemctl stop ssh")
    workers = f"worker ada@{second.address}\nworker ada@{first.address}:7801 --memory 1KiB\nworker ada@{first.address} --shards 1\n"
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
        ("worker a", "has no master"),
        ("master a\nmaster a", "line 2: a:7700 is used twice"),
        ("master a\nmaster b --founder=b:7700", "line 2: remove --founder"),
        ("master a\nwoker b", "line 2: the role is 'woker'"),
        ("master -oProxyCommand=x", "line 1: expected [USER@]HOST[:PORT]"),
        ("master a\nworker b\nworker ada@b:7701", "line 3: b:7701 is used twice"),
    ],
)
def test_invalid_file_is_refused(hosts, error, tmp_path):
    (tmp_path / "hosts").write_text(hosts)
    assert error in run(SCRIPT, "start", tmp_path / "hosts", status=1)
