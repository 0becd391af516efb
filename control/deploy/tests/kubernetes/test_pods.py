"""The image, run by Podman with the arguments, volumes and security contexts of the rendered pods."""

import base64
import json
import os
import shutil
import signal
from contextlib import ExitStack

import pytest
from chart import REQUIRED, pod_of, render
from cluster import PODMAN, built_image
from commands import TIMEOUT_SECONDS, Client, background, run, wait_until


@pytest.fixture(scope="module", autouse=True)
def image(tmp_path_factory):
    with built_image(tmp_path_factory.mktemp("image")):
        yield


class Release:
    def __init__(self, worker, master_hosts, shared, folder):
        volumes = [{"name": "shared", "hostPath": {"path": str(shared)}}]
        mounts = [{"name": "shared", "mountPath": "/shared"}]
        self.objects = render({"volumes": volumes, "volumeMounts": mounts, "worker": worker, "csi": {"enabled": False}})
        self.master_hosts, self.folder = master_hosts, folder
        token = base64.b64decode(self.objects["Secret", "citius-token"]["data"]["token"]).decode()
        service = self.objects["StatefulSet", "citius-master"]["spec"]["serviceName"]
        self.masters = [f"citius-master-{ordinal}.{service}.default.svc" for ordinal in range(len(master_hosts))]
        # In the place of the cluster's DNS. Podman copies this file into containers.
        lines = [f"{host.address} {name}\n" for host, name in zip(master_hosts, self.masters)]
        (folder / "hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))
        run("mount", "--bind", folder / "hosts", "/etc/hosts")
        self.client = Client(self.masters[1], token, folder)

    def volume(self, pod, pod_name, name):
        """Prepares a volume as the kubelet does: it belongs to root, and to the pod's group."""
        source = next((volume for volume in pod["volumes"] if volume["name"] == name), {})
        if "hostPath" in source:
            return source["hostPath"]["path"]
        folder = self.folder / pod_name / name
        run("install", "--directory", "--mode=2770", f"--group={pod['securityContext']['fsGroup']}", folder)
        if "secret" in source:
            for key, value in self.objects["Secret", source["secret"]["secretName"]]["data"].items():
                (folder / key).write_bytes(base64.b64decode(value))
        return folder

    def command(self, role, ordinal, host):
        pod, name = pod_of(self.objects, role), f"citius-{role}-{ordinal}"
        (container,) = pod["containers"]
        # The second worker is on a node without a zone.
        fields = {"POD_NAME": name, "CITIUS_ZONE": "" if ordinal else "north"}
        security = pod["securityContext"] | container["securityContext"]
        assert security["seccompProfile"] == {"type": "RuntimeDefault"}
        return [
            *PODMAN,
            *["run", "--rm", "--cgroups=disabled", "--ulimit=host", "--log-driver=none", "--read-only-tmpfs=false"],
            *[f"--name={name}", f"--hostname={name}", f"--network=ns:{host.namespace}"],
            f"--user={security['runAsUser']}:{security['runAsGroup']}",
            f"--read-only={security['readOnlyRootFilesystem']}",
            f"--cap-drop={','.join(security['capabilities']['drop'])}",
            *([] if security["allowPrivilegeEscalation"] else ["--security-opt=no-new-privileges"]),
            *[f"--env={it['name']}={it['value'] if 'value' in it else fields[it['name']]}" for it in container["env"]],
            *[
                f"--volume={self.volume(pod, name, mount['name'])}:{mount['mountPath']}"
                for mount in container["volumeMounts"]
            ],
            container["image"],
            *[argument.replace("$(POD_NAME)", name) for argument in container["args"]],
        ]

    def start_master(self, pods, ordinal):
        return pods.enter_context(background(*self.command("master", ordinal, self.master_hosts[ordinal])))

    def start_masters(self, pods):
        masters = [self.start_master(pods, ordinal) for ordinal in range(len(self.masters))]
        for master, host in zip(masters, self.master_hosts):
            self.wait_for_probes(master, host)
        return masters

    def wait_for_probes(self, master, host):
        (container,) = pod_of(self.objects, "master")["containers"]
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        for probe in "startupProbe", "livenessProbe", "readinessProbe":
            request = container[probe]["httpGet"]
            url = f"http://{host.address}:{ports[request['port']]}{request['path']}"
            wait_until(
                lambda: (
                    run("curl", "--silent", "--output", os.devnull, "-w", "%{http_code}", url, status=None) == "200"
                ),
                master,
            )


def test_pods_form_a_cluster_and_come_back_at_other_addresses(new_host, shared, tmp_path):
    release = Release(
        {"args": ["--tier=ssd=/var/lib/citius/ssd:1GiB"]}, [new_host() for _ in range(3)], shared, tmp_path
    )
    identities = []
    for name in "first", "second":
        hosts = [new_host(), new_host()]
        with ExitStack() as pods:
            masters = release.start_masters(pods)
            for ordinal, host in enumerate(hosts):
                pods.enter_context(background(*release.command("worker", ordinal, host)))
            wait_until(
                lambda: (
                    {worker["data"] for worker in release.client.workers()}
                    == {f"{host.address}:7701" for host in hosts}
                )
            )
            release.client.check_round_trip(shared, name)
            listed = release.client("--json", "workers", "ls").splitlines()
            assert {json.loads(line)["zone"] for line in listed} == {"north", None}
            identities.append({worker["id"] for worker in release.client.workers()})
            assert hosts[0].address in run(*PODMAN, "exec", "citius-master-0", "citius", "cluster")
            (tmp_path / "ca.pem").write_text(release.client("tls", "ca"))
            s3 = [
                "--cacert",
                tmp_path / "ca.pem",
                "--connect-to",
                f"::{hosts[0].address}:",
                "https://citius-s3.default.svc:7703",
            ]
            assert "AccessDenied" in run("curl", "--silent", *s3)
            links = [
                run(*PODMAN, "exec", f"citius-master-{it}", "citius", "--master", "127.0.0.1:7700", "ui")
                for it in range(3)
            ]
            assert any(link.startswith("http://127.0.0.1:7702/") for link in links)
        assert [master.returncode for master in masters] == [0] * 3
    assert identities[0] == identities[1]


def test_the_first_master_founds_no_second_cluster_when_it_loses_its_volume(new_host, shared, tmp_path):
    release = Release({}, [new_host() for _ in range(3)], shared, tmp_path)
    with ExitStack() as pods:
        masters = release.start_masters(pods)
        release.client("user", "add", "ada")
        for master in masters:
            master.terminate(), master.wait(TIMEOUT_SECONDS)
        shutil.rmtree(tmp_path / "citius-master-0/state")
        with (
            (tmp_path / "log").open("w") as log,
            background(*release.command("master", 0, release.master_hosts[0]), stderr=log) as first,
        ):
            wait_until(lambda: "may hold a cluster already" in (tmp_path / "log").read_text(), first)
            # Regression: as the first process of its container, a service that was still starting lost SIGTERM.
            first.terminate()
            assert first.wait(TIMEOUT_SECONDS) == 128 + signal.SIGTERM
        for master, host in zip(
            [release.start_master(pods, 1), release.start_master(pods, 2)], release.master_hosts[1:]
        ):
            release.wait_for_probes(master, host)
        release.client("masters", "rm", f"{release.masters[0]}:7700")
        release.wait_for_probes(release.start_master(pods, 0), release.master_hosts[0])
        assert "ada" in run(*PODMAN, "exec", "citius-master-0", "citius", "--master", "127.0.0.1:7700", "user", "ls")


def test_local_serves_a_file_under_the_default_seccomp_profile(new_host, shared, tmp_path):
    (shared / "file").write_text(content := "0123456789" * 500_000)
    limits = [
        "--ulimit=memlock=65536",
        "--ulimit=nofile=1024",
        "--ulimit=nproc=1024",
        "--cap-drop=ALL",
        "--security-opt=no-new-privileges",
    ]
    options = [
        "--rm",
        "--cgroups=disabled",
        "--log-driver=none",
        "--name=local",
        f"--network=ns:{new_host().namespace}",
    ]
    command = [
        *PODMAN,
        "run",
        *options,
        *limits,
        f"--volume={shared}:/shared",
        REQUIRED["image"],
        "local",
        "--mount=/data=/shared",
    ]
    with (tmp_path / "log").open("w") as log, background(*command, stderr=log) as server:
        wait_until(lambda: "shards use epoll, because" in (tmp_path / "log").read_text(), server)
        assert run(*PODMAN, "exec", "local", "citius", "cat", "/data/file") == content
