"""The parts of a real Kubernetes, inside the sandbox."""

import json
import os
import secrets
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import yaml
from commands import CITIUS, DEPLOY, background, run, wait_until

IMAGE = "localhost/citius:test"
NODE = "node1"
# The address of the node, and that of the Service `kubernetes`.
NODE_ADDRESS, API_ADDRESS = "10.78.0.1", "10.0.0.1"
PODMAN = ["podman", "--runtime=crun", "--cgroup-manager=cgroupfs", "--events-backend=none", "--storage-driver=overlay"]
PODMAN += ["--network-config-dir=/run/networks"]
BUILD = [*PODMAN, "build", "--isolation=chroot", "--layers=false", "--ulimit=nofile=1024", "--ulimit=nproc=1024"]


@contextmanager
def built_image(context):
    # Podman, containerd and the kubelet keep their state there.
    run("mount", "-t", "tmpfs", "--make-shared", "tmpfs", "/var/lib")
    base = context.parent / "base.tar"
    run("tar", "--create", "--file", base, "--exclude=python3*", "--directory", os.environ["DEBIAN_ROOT"], ".")
    run(*PODMAN, "import", base, "localhost/base")
    run("strip", "-o", context / "citius", CITIUS)
    run(*BUILD, "--build-arg=BASE=localhost/base", "--tag", IMAGE, "--file", DEPLOY / "kubernetes/Dockerfile", context)
    yield
    run("umount", "--lazy", "/var/lib")


@contextmanager
def service(command):
    """Logs to a file in the working directory, whose end is shown after a failure."""
    log = Path(f"{command.split()[0]}.log").absolute()
    with log.open("w") as output, background(*command.split(), stdout=output, stderr=output) as process:
        try:
            yield process
        finally:
            print(f"--- {log.name}\n{log.read_text()[-2000:]}")
            process.kill()


@contextmanager
def control_plane(folder, controllers):
    """etcd, the API server and some controllers. `folder` becomes the working directory."""
    token = secrets.token_hex()
    (folder / "users").write_text(f"{token},test,1,system:masters")
    config = {
        "clusters": [
            {"name": "test", "cluster": {"server": "https://localhost:6443", "certificate-authority": "apiserver.crt"}}
        ],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (folder / "config").write_text(yaml.dump(config))
    run("openssl", "genrsa", "-out", folder / "key")
    server = f"""kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=. --token-auth-file=users --authorization-mode=RBAC
        --advertise-address={NODE_ADDRESS} --service-account-issuer=https://localhost:6443 --service-account-key-file=key
        --service-account-jwks-uri=https://localhost:6443/openid/v1/jwks --service-account-signing-key-file=key
        --allow-privileged --kubelet-preferred-address-types=InternalIP --feature-gates=PodTopologyLabelsAdmission=true"""
    manager = f"""kube-controller-manager --kubeconfig=config --controllers={controllers} --leader-elect=false --secure-port=0
        --root-ca-file=apiserver.crt --flex-volume-plugin-dir=/run/flex"""
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        patch.setenv("HOME", str(folder))
        patch.setenv("KUBECONFIG", str(folder / "config"))
        with service("etcd"), service(server) as process:
            wait_until(lambda: run("kubectl", "get", "--raw", "/readyz", status=None) == "ok", process)
            with service(manager):
                yield


def create_pod_network():
    """A bridge. In the place of kube-proxy, one rule leads to the API server."""
    links = [
        "link add pods address 02:00:00:00:00:02 up type bridge",
        f"address add {NODE_ADDRESS}/24 dev pods",
        f"address add {API_ADDRESS} dev lo",
    ]
    run("ip", "-batch", "-", input="\n".join(links))
    run("nft", "table ip api { chain in { type nat hook prerouting priority -100; tcp dport 443 redirect to 6443; }; }")
    ipam = {"type": "host-local", "subnet": "10.78.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}
    network = {
        "cniVersion": "0.4.0",
        "name": "pods",
        "plugins": [{"type": "bridge", "bridge": "pods", "isGateway": True, "ipam": ipam}],
    }
    os.mkdir("/run/cni")
    Path("/run/cni/pods.conflist").write_text(json.dumps(network))


@contextmanager
def node(images):
    """The scheduler, CoreDNS, containerd and a kubelet, with these images of Podman. They change nothing outside the sandbox, so they are
    set up as for a user without root, and enforce no limits of resources."""
    run("mount", "-t", "tmpfs", "tmpfs", "/var/log")
    run("mount", "--make-shared", "/run")
    for settings in "/proc/sys/kernel", "/proc/sys/vm":
        run("mount", "--bind", "--read-only", settings, settings)
    # The kubelet insists on changing these for the whole machine, and gets plain files instead.
    for name in "vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes".split():
        (file := Path(name.replace("/", "."))).write_text("0")
        run("mount", "--bind", file, f"/proc/sys/{name}")
    Path("containerd.toml").write_text(f"""version = 2
        disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
        [plugins."io.containerd.grpc.v1.cri"]
        sandbox_image = "localhost/pause:latest"
        disable_cgroup = true
        disable_apparmor = true
        restrict_oom_score_adj = true
        cni = {{ bin_dir = "{os.environ["CNI_PATH"]}", conf_dir = "/run/cni" }}""")
    kubelet = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "oomScoreAdj": 0,
        "cgroupsPerQOS": False,
        "enforceNodeAllocatable": [],
        "evictionHard": {"memory.available": "0%"},
        "failSwapOn": False,
        "makeIPTablesUtilChains": False,
        "localStorageCapacityIsolation": False,
        "clusterDNS": [NODE_ADDRESS],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        "volumePluginDir": "/run/flex",
    }
    Path("kubelet.yaml").write_text(yaml.dump(kubelet))
    Path("Corefile").write_text(
        f". {{\n bind {NODE_ADDRESS}\n kubernetes cluster.local {{\n kubeconfig config test\n }}\n}}\n"
    )
    Path("resolv.conf").write_text(f"nameserver {NODE_ADDRESS}\nsearch cluster.local\noptions ndots:5\n")
    run("mount", "--bind", "resolv.conf", "/etc/resolv.conf")
    run(*BUILD, "--tag=localhost/pause", "-", input='FROM localhost/base\nENTRYPOINT ["sleep", "infinity"]')
    run(*PODMAN, "save", "--multi-image-archive", "--output=images.tar", "localhost/pause", *images)
    with ExitStack() as stack:
        containerd = stack.enter_context(service("containerd --config=containerd.toml"))
        wait_until(Path("/run/containerd/containerd.sock").exists, containerd)
        run("ctr", "--namespace=k8s.io", "images", "import", "images.tar")
        stack.enter_context(service("kube-scheduler --kubeconfig=config --leader-elect=false --secure-port=0"))
        stack.enter_context(service("coredns"))
        command = (
            f"kubelet --config=kubelet.yaml --kubeconfig=config --hostname-override={NODE} --node-ip={NODE_ADDRESS}"
        )
        wait_until(lambda: " Ready " in run("kubectl", "get", "nodes"), stack.enter_context(service(command)))
        # Anti-affinity ignores a node without this label, so all three masters run on it.
        run("kubectl", "label", "node", NODE, "kubernetes.io/hostname-")
        yield
