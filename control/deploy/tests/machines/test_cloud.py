"""The user data of the guides for EC2 and Google Cloud, run by cloud-init while a machine boots."""

import re
import secrets
import shutil
from concurrent.futures import ThreadPoolExecutor

import cloud_stand_in
import pytest
from commands import DEPLOY, PROJECT, Client, examples, run, wait_until
from masters import MastersClient

SEED = "/var/lib/cloud/seed/nocloud"
TOKEN = secrets.token_hex(32)
USER_DATA_BYTES_MAX = 16 << 10  # On EC2.
# Other modules would resize the host's disk, or only cost time.
IMAGE_SETTINGS = """
datasource_list: [NoCloud]
network: {config: disabled}
cloud_init_modules: [write-files]
cloud_config_modules: [runcmd]
cloud_final_modules: [scripts-user]
"""


def write_user_data(cloud, masters, folder):
    addresses = ",".join(master.address for master in masters)
    script = examples("machines", cloud)[1].replace("10.0.0.10,10.0.0.11,10.0.0.12", addresses)
    script = re.sub(r'"\w+://my-data/citius"(\noptions.*)*', '"/shared"', script)
    (folder / "control").symlink_to(PROJECT / "control")
    run("bash", "-ec", script, cwd=folder)


def launch(machine, user_data, certificate):
    text = user_data.read_text()
    assert len(text) < USER_DATA_BYTES_MAX
    machine.write(f"{SEED}/user-data", text)
    machine.write(f"{SEED}/meta-data", f"instance-id: {machine.name}")
    machine.write("/etc/cloud/cloud.cfg.d/99-test.cfg", IMAGE_SETTINGS)
    machine.write(
        "/etc/hosts", f"127.0.0.1 localhost {machine.name}\n{cloud_stand_in.ADDRESS} {' '.join(cloud_stand_in.NAMES)}\n"
    )
    machine.write("/etc/ssl/certs/ca-certificates.crt", certificate)
    trust = "[Service]\nEnvironment=AWS_CA_BUNDLE=/etc/ssl/certs/ca-certificates.crt\n"
    machine.write("/etc/systemd/system/cloud-final.service.d/trust.conf", trust)
    machine.boot()


def launch_and_check(machine, user_data, certificate):
    launch(machine, user_data, certificate)
    assert "Valid" in machine(f"cloud-init schema --config-file {SEED}/user-data")
    machine(
        f"systemctl is-active cloud-final; systemctl is-enabled citius-{user_data.stem.replace('founder', 'master')}"
    )
    assert TOKEN not in machine("cat /var/log/cloud-init*.log; journalctl")


def is_listening(master):
    return run("nsenter", f"--net={master.host.namespace}", "ss", "--no-header", "--listening", "--tcp", "sport = 7700")


@pytest.fixture
def start_launch(package, new_machine, tmp_path):
    """A function that boots a machine in a role, and returns a future. All boots end before `new_machine` cleans up."""
    with cloud_stand_in.serve({"citius.deb": package.read_bytes(), "token": TOKEN}, tmp_path) as certificate:
        with ThreadPoolExecutor() as pool:
            yield lambda machine, role: pool.submit(launch_and_check, machine, tmp_path / f"{role}.yaml", certificate)


def test_one_master_and_a_worker_form_a_cluster(start_launch, new_machine, shared, tmp_path):
    master = new_machine()
    write_user_data("Amazon EC2", [master], tmp_path)
    for boot in start_launch(master, "founder"), start_launch(new_machine(), "worker"):
        boot.result()
    client = Client(master.address, TOKEN, tmp_path)
    client.wait_for_workers(1)
    client.check_round_trip(shared, "file")
    master("systemctl restart citius-master")
    wait_until(lambda: client.cached_bytes("/file") == 1 << 20)


def test_three_masters_form_one_cluster_and_survive_losses(start_launch, new_machine, package, shared, tmp_path):
    founder, second, third = masters = [new_machine() for _ in range(3)]
    write_user_data("Google Cloud", masters, tmp_path)
    # The founder boots last, and the third master gets the founder's user data by mistake.
    boots = [start_launch(new_machine(), "worker"), start_launch(second, "master"), start_launch(third, "founder")]
    boots[0].result()
    wait_until(lambda: is_listening(second) and is_listening(third))
    for boot in start_launch(founder, "founder"), *boots:
        boot.result()
    client = MastersClient(masters, TOKEN, tmp_path)
    ids = client.wait_for_masters()
    client.wait_for_workers(1)
    client.check_round_trip(shared, "before")
    client.mark()

    leader = client.leader()
    leader("systemctl kill --signal KILL --kill-whom main citius-master; systemctl stop citius-master")
    client.check_round_trip(shared, "after")
    leader("systemctl start citius-master")
    shutil.copy(package, shared)
    second("dpkg --install /shared/citius.deb")
    assert client.wait_for_masters() == ids

    for master in masters:
        master("systemctl stop citius-master")
    assert "Assertion failed" in founder("rm -r /var/lib/citius/master; systemctl start citius-master", status=1)
    for master in third, second:
        master("systemctl start citius-master")
    client("masters", "rm", f"{founder.address}:7700")
    founder(examples("../masters", "Change the members")[-1])
    assert len(client.wait_for_masters().items() & ids.items()) == 2
    assert client.has_mark()
    wait_until(lambda: client.cached_bytes("/before") == 1 << 20)


def test_refused_download_fails_the_boot_and_its_advice_works(new_machine, package, tmp_path):
    machine, objects = new_machine(), {"citius.deb": package.read_bytes()}
    write_user_data("Google Cloud", [machine], tmp_path)
    with cloud_stand_in.serve(objects, tmp_path) as certificate:
        launch(machine, tmp_path / "founder.yaml", certificate)
        machine("systemctl is-failed cloud-final; test ! -e /usr/bin/citius")
        objects["token"] = TOKEN
        machine(machine("sed -n 's/.*then run: //p' /var/log/cloud-init-output.log"))
    machine("systemctl is-active citius-master")


def test_master_at_an_unlisted_address_fails_the_boot(new_machine, new_host, tmp_path):
    machine = new_machine()
    write_user_data("Google Cloud", [new_host()], tmp_path)
    launch(machine, tmp_path / "founder.yaml", certificate="")
    assert "is none of the masters" in machine("systemctl is-failed cloud-final; cat /var/log/cloud-init-output.log")


@pytest.mark.parametrize(
    ("role", "settings", "source", "masters", "error"),
    [
        ("leader", "", "s3://setup", "a", "must be founder, master or worker"),
        ("master", "", "setup", "a", "must be s3://BUCKET"),
        ("master", "", "s3://setup", "a,,b", "must be HOST[:PORT]"),
        ("master", "", "s3://setup", "a,b,a:7800", "a is listed twice"),
        ("master", 'root = "/r"\nfounder = "b:7700"', "s3://setup", "a,b", "remove the key founder"),
        ("worker", 'master = "a:7700"', "s3://setup", "a", "remove the key master"),
    ],
)
def test_invalid_input_is_refused(role, settings, source, masters, error, tmp_path):
    (tmp_path / "settings").write_text(settings)
    assert error in run(DEPLOY / "cloud/user-data", role, tmp_path / "settings", source, masters, status=2)
