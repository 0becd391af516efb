"""The user data of the guides for EC2 and Google Cloud, run by cloud-init while a machine boots."""

import re
import secrets
from concurrent.futures import ThreadPoolExecutor

import cloud_stand_in
import pytest
from commands import PROJECT, Client, examples, run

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


def write_user_data(guide, master, folder):
    script = examples(guide, "Make the user data")[0].replace("10.0.0.10", master.address)
    script = re.sub(r'"\w+://my-data/citius"(\noptions.*)*', '"/shared"', script)
    (folder / "control").symlink_to(PROJECT / "control")
    run("bash", "-ec", script, cwd=folder)


def launch(machine, user_data, certificate):
    text = user_data.read_text()
    assert len(text) < USER_DATA_BYTES_MAX
    machine.write(f"{SEED}/user-data", text)
    machine.write(f"{SEED}/meta-data", f"instance-id: {machine.name}")
    machine.write("/etc/cloud/cloud.cfg.d/99-test.cfg", IMAGE_SETTINGS)
    machine.write("/etc/hosts", f"127.0.0.1 localhost {machine.name}\n{cloud_stand_in.ADDRESS} {' '.join(cloud_stand_in.NAMES)}\n")
    machine.write("/etc/ssl/certs/ca-certificates.crt", certificate)
    trust = "[Service]\nEnvironment=AWS_CA_BUNDLE=/etc/ssl/certs/ca-certificates.crt\n"
    machine.write("/etc/systemd/system/cloud-final.service.d/trust.conf", trust)
    machine.boot()


@pytest.mark.parametrize("guide", ["ec2", "google-cloud"])
def test_new_machines_form_a_cluster(guide, new_machine, package, shared, tmp_path):
    machines = {"master": new_machine(), "worker": new_machine()}
    write_user_data(guide, machines["master"], tmp_path)

    def launch_and_check(role):
        machine = machines[role]
        launch(machine, tmp_path / f"{role}.yaml", certificate)
        assert "Valid" in machine(f"cloud-init schema --config-file {SEED}/user-data")
        machine(f"systemctl is-active cloud-final; systemctl is-enabled citius-{role}")
        assert TOKEN not in machine("cat /var/log/cloud-init*.log; journalctl")

    with cloud_stand_in.serve({"citius.deb": package.read_bytes(), "token": TOKEN}, tmp_path) as certificate:
        with ThreadPoolExecutor() as pool:
            list(pool.map(launch_and_check, machines))
    client = Client(machines["master"].address, TOKEN, tmp_path)
    client.wait_for_workers(1)
    client.check_round_trip(shared, "file")


def test_refused_download_fails_the_boot_and_its_advice_works(new_machine, package, tmp_path):
    machine, objects = new_machine(), {"citius.deb": package.read_bytes()}
    write_user_data("google-cloud", machine, tmp_path)
    with cloud_stand_in.serve(objects, tmp_path) as certificate:
        launch(machine, tmp_path / "master.yaml", certificate)
        machine("systemctl is-failed cloud-final; test ! -e /usr/bin/citius")
        objects["token"] = TOKEN
        machine(machine("sed -n 's/.*then run: //p' /var/log/cloud-init-output.log"))
    machine("systemctl is-active citius-master")
