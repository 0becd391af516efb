"""The image, run by Podman with the arguments, volumes and security contexts of the rendered pods."""

import base64
import os
import shutil
from contextlib import ExitStack

import pytest
from chart import REQUIRED, pod_of, render
from commands import CITIUS, DEPLOY, Client, background, run, wait_until

PODMAN = ["podman", "--runtime=crun", "--cgroup-manager=cgroupfs", "--events-backend=none", "--storage-driver=overlay"]
PODMAN += ["--network-config-dir=/run/networks"]


@pytest.fixture(scope="module", autouse=True)
def image(tmp_path_factory):
    # Podman keeps its state there.
    run("mount", "-t", "tmpfs", "tmpfs", "/var/lib")
    context = tmp_path_factory.mktemp("image")
    base = context.parent / "base.tar"
    run("tar", "--create", "--file", base, "--exclude=python3*", "--directory", os.environ["DEBIAN_ROOT"], ".")
    run(*PODMAN, "import", base, "localhost/base")
    shutil.copy(CITIUS, context / "citius")
    options = ["--isolation=chroot", "--layers=false", "--ulimit=nofile=1024", "--ulimit=nproc=1024", "--build-arg=BASE=localhost/base"]
    run(*PODMAN, "build", *options, "--tag", REQUIRED["image"], "--file", DEPLOY / "kubernetes/Dockerfile", context)
    yield
    run("umount", "--lazy", "/var/lib")


class Release:
    def __init__(self, worker, master_host, shared, folder):
        volumes = [{"name": "shared", "hostPath": {"path": str(shared)}}]
        mounts = [{"name": "shared", "mountPath": "/shared"}]
        self.objects = render({"volumes": volumes, "volumeMounts": mounts, "worker": worker})
        self.master_host, self.folder = master_host, folder
        token = base64.b64decode(self.objects["Secret", "citius-token"]["data"]["token"]).decode()
        self.client = Client(master_host.address, token, folder)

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
        security = pod["securityContext"] | container["securityContext"]
        assert security["seccompProfile"] == {"type": "RuntimeDefault"}
        service = self.objects["StatefulSet", "citius-master"]["spec"]["serviceName"]
        return [
            *PODMAN,
            *["run", "--rm", "--cgroups=disabled", "--ulimit=host", "--log-driver=none", "--read-only-tmpfs=false"],
            *[f"--name={name}", f"--hostname={name}", f"--network=ns:{host.namespace}"],
            f"--add-host=citius-master-0.{service}:{self.master_host.address}",
            f"--user={security['runAsUser']}:{security['runAsGroup']}",
            f"--read-only={security['readOnlyRootFilesystem']}",
            f"--cap-drop={','.join(security['capabilities']['drop'])}",
            *([] if security["allowPrivilegeEscalation"] else ["--security-opt=no-new-privileges"]),
            *[f"--env={variable['name']}={variable['value']}" for variable in container["env"]],
            *[f"--volume={self.volume(pod, name, mount['name'])}:{mount['mountPath']}" for mount in container["volumeMounts"]],
            container["image"],
            *container["args"],
        ]

    def wait_for_probes(self, master):
        (container,) = pod_of(self.objects, "master")["containers"]
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        for probe in "startupProbe", "livenessProbe", "readinessProbe":
            request = container[probe]["httpGet"]
            url = f"http://{self.master_host.address}:{ports[request['port']]}{request['path']}"
            wait_until(lambda: run("curl", "--silent", "--output", os.devnull, "-w", "%{http_code}", url, status=None) == "200", master)


def test_pods_form_a_cluster_and_come_back_at_other_addresses(new_host, shared, tmp_path):
    release = Release({"args": ["--tier=ssd=/var/lib/citius/ssd:1GiB"]}, new_host(), shared, tmp_path)
    identities = []
    for name in "first", "second":
        hosts = [new_host(), new_host()]
        with ExitStack() as pods:
            master = pods.enter_context(background(*release.command("master", 0, release.master_host)))
            for ordinal, host in enumerate(hosts):
                pods.enter_context(background(*release.command("worker", ordinal, host)))
            release.wait_for_probes(master)
            wait_until(lambda: {worker["data"] for worker in release.client.workers()} == {f"{host.address}:7701" for host in hosts})
            release.client.check_round_trip(shared, name)
            identities.append({worker["id"] for worker in release.client.workers()})
            assert hosts[0].address in run(*PODMAN, "exec", "citius-master-0", "citius", "cluster")
            link = run(*PODMAN, "exec", "citius-master-0", "citius", "--master", "127.0.0.1:7700", "ui")
            assert link.startswith("http://127.0.0.1:7702/")
        assert master.returncode == 0
    assert identities[0] == identities[1]


def test_local_serves_a_file_under_the_default_seccomp_profile(new_host, shared, tmp_path):
    (shared / "file").write_text(content := "0123456789" * 500_000)
    limits = ["--ulimit=memlock=65536", "--ulimit=nofile=1024", "--ulimit=nproc=1024", "--cap-drop=ALL", "--security-opt=no-new-privileges"]
    options = ["--rm", "--cgroups=disabled", "--log-driver=none", "--name=local", f"--network=ns:{new_host().namespace}"]
    command = [*PODMAN, "run", *options, *limits, f"--volume={shared}:/shared", REQUIRED["image"], "local", "--mount=/data=/shared"]
    with (tmp_path / "log").open("w") as log, background(*command, stderr=log) as server:
        wait_until(lambda: "shards use epoll, because" in (tmp_path / "log").read_text(), server)
        assert run(*PODMAN, "exec", "local", "citius", "cat", "/data/file") == content
