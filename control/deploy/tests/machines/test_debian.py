"""The package and its units under systemd, by the commands of docs/deploy/machines.md."""

import json
import shutil

import pytest
from commands import Client, examples, wait_until

CLI = "citius --home /var/lib/citius/master"
FILE_BYTES = 4 << 20


def install(machine, package):
    shutil.copy(package, machine.root)
    machine.boot()(examples("machines", "Install the Debian package")[1])
    return machine


def wait_for_worker(machine, previous=None):
    """Returns the process id of the ready worker."""
    script = "cd /var/lib/citius/worker; pid=$(cat lock); test -e endpoint; echo $pid"
    return wait_until(lambda: (pid := machine(script, status=None)).isdigit() and pid != previous and pid)


def cached_bytes(machine):
    return json.loads(machine(f"{CLI} --json stat /file"))["cached_bytes"]


@pytest.fixture
def machine(new_machine, package):
    """A master and a worker with the settings of the package, and a cached file."""
    machine = install(new_machine(), package)
    machine(examples("machines", "One machine with systemd")[0])
    wait_for_worker(machine)
    machine(f"head -c {FILE_BYTES} /dev/urandom >/file; {CLI} cp ./file /file")
    return machine


def test_cache_survives_a_restart_a_crash_and_an_upgrade(machine):
    pid = wait_for_worker(machine)
    for event in "systemctl restart citius-worker", "kill -9 {pid}", "dpkg --install citius.deb":
        machine(event.format(pid=pid))
        pid = wait_for_worker(machine, previous=pid)
        wait_until(lambda: cached_bytes(machine) == FILE_BYTES)
        machine(f"{CLI} cat /file | cmp - /file")

    # The same check tells when the keeper has not survived.
    machine.write("/etc/systemd/system/citius-worker.service.d/kill.conf", "[Service]\nKillMode=control-group\n")
    machine("systemctl daemon-reload; systemctl restart citius-worker")
    wait_for_worker(machine, previous=pid)
    assert cached_bytes(machine) == 0


def test_worker_is_confined_and_maps_blocks_for_the_user_that_it_is_given(machine):
    machine.write("/etc/systemd/system/citius-worker.service.d/user.conf", examples("machines", "Mapped reads")[0])
    machine(f"cp /file /shared; {CLI} mount add /data /shared")
    machine(f"useradd spark; {CLI} user add spark; {CLI} token add spark >/token")
    machine("systemctl daemon-reload; systemctl restart citius-worker")
    pid = wait_for_worker(machine)
    assert machine(f"ps -o user= {pid}") == "spark"
    status = machine(f"cat /proc/{pid}/status")
    assert "NoNewPrivs:\t1" in status and "CapBnd:\t0000000000000000" in status
    soft, hard = machine(f"grep 'locked memory' /proc/{pid}/limits").split()[3:5]
    assert soft == hard

    # Without a route to the worker's port, only its Unix socket is left.
    machine("ip rule add priority 1 dport 7701 prohibit; ip rule add priority 2 table local; ip rule del priority 0")
    machine("runuser -u spark -- citius --master 127.0.0.1:7700 --token-file /token cat /data/file | cmp - /file")


def test_a_mount_comes_up_after_the_services_and_goes_down_before_them(machine):
    """The machines have no FUSE, so a tmpfs gets those options of the guide's line that systemd reads."""
    _, point, _, options, *_ = examples("machines", "A POSIX mount at boot")[0].split()
    options = [option for option in options.split(",") if option.startswith(("_netdev", "nofail", "x-systemd"))]
    machine.write("/etc/fstab", f"tmpfs {point} tmpfs {','.join(options)} 0 0\n")
    order = ["citius-master.service", "citius-worker.service", "mnt-citius.mount"]
    # A target puts all units into one transaction, as a boot or a shutdown does.
    units = " ".join([*order, "remote-fs.target"])
    machine.write("/etc/systemd/system/all.target", f"[Unit]\nWants={units}\nAfter={units}\nPropagatesStopTo={units}\n")

    def times(*events):
        show = "systemctl show --value -p {}TimestampMonotonic {}"
        return [[int(machine(show.format(event, unit))) for event in events] for unit in order]

    machine(f"systemctl daemon-reload; systemctl stop {units}; systemctl start all.target")
    starts = sum(times("InactiveExit", "ActiveEnter"), [])
    machine("systemctl stop all.target")
    wait_until(lambda: not machine("systemctl list-jobs --no-legend"))
    stops = sum(reversed(times("ActiveExit", "InactiveEnter")), [])
    assert starts[0] > 0 and starts + stops == sorted(starts + stops)
    assert "ordering cycle" not in machine("journalctl")


def test_purge_ends_all_processes_and_keeps_the_files(machine):
    machine("echo 'keep-memory = \"60m\"' >>/etc/citius/worker.toml; systemctl restart citius-worker")
    wait_for_worker(machine)
    machine(f"{CLI} load /file; pgrep -f '^[/a-z]*citius keeper'; dpkg --purge citius")
    wait_until(lambda: not machine("pgrep -u citius", status=None))
    assert machine("find /etc /usr/bin /lib/systemd -name '*citius*'") == ""
    machine("cmp /file /var/lib/citius/master/root/file")


def test_installation_starts_nothing_and_wrong_settings_fail_once(new_machine, package):
    machine = install(new_machine(), package)
    machine("pgrep -u citius", status=1)
    machine(
        "test -s /usr/share/man/man1/citius-worker.1.gz; . /usr/share/bash-completion/completions/citius; complete -p citius"
    )
    assert machine("stat -c '%U %a %s' /etc/citius/token") == "root 600 65"
    assert machine("systemd-analyze verify citius-master.service citius-worker.service 2>&1") == ""
    machine("echo 'lisen = \"0.0.0.0:7700\"' >>/etc/citius/master.toml; systemctl start citius-master", status=1)
    assert machine("systemctl show --value -p ActiveState citius-master") == "failed"
    wait_until(lambda: "lisen" in machine("journalctl --identifier citius"))


def test_worker_joins_a_master_that_starts_later_on_another_machine(new_machine, package, shared, tmp_path):
    master, worker = install(new_machine(), package), install(new_machine(), package)
    master_settings, worker_settings = examples("machines", "Several machines with systemd")
    token = master("cat /etc/citius/token")
    master.write("/etc/citius/master.toml", master_settings.replace("s3://bucket/prefix", "/shared"))
    worker.write("/etc/citius/worker.toml", worker_settings.replace("10.0.0.10", master.address))
    worker.write("/etc/citius/token", token)
    worker("systemctl enable --now citius-worker")
    master("systemctl enable --now citius-master")
    client = Client(master.address, token, tmp_path)
    assert client.wait_for_workers(1)[0]["data"] == f"{worker.address}:7701"
    client.check_round_trip(shared, "file")
    assert token not in master("journalctl") + worker("journalctl")
