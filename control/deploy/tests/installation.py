"""The chart, installed on a node with a real kubelet, over a bucket that is 20 ms away."""

import json
import multiprocessing
import os
import shutil
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import cluster
import yaml
from commands import CITIUS, DEPLOY, PROJECT, examples, run

sys.path.append(str(PROJECT / "perf/python"))
import servers  # noqa: E402

PROVISIONER, NEXT_IMAGE = "localhost/provisioner:test", "localhost/citius:next"
CONTROLLERS = "statefulset,daemonset,deployment,replicaset,serviceaccount,root-ca-cert-publisher,endpoint,endpointslice,nodelifecycle"
CONTROLLERS += ",persistentvolume-binder,pvc-protection,pv-protection"
RESTRICTED = {
    "runAsNonRoot": True,
    "runAsUser": 4321,
    "allowPrivilegeEscalation": False,
    "capabilities": {"drop": ["ALL"]},
    "seccompProfile": {"type": "RuntimeDefault"},
}


def kubectl(*arguments, **options):
    return run("kubectl", *arguments, **options)


def apply(kind, name, **fields):
    kubectl(
        "apply",
        "--filename=-",
        input=json.dumps({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}),
    )


def citius(*arguments):
    return run(CITIUS, "--master=citius-master.citius.svc:7700", "--token-file=token", *arguments)


def create_pod(name, claim, script="sleep infinity", **more):
    """Its volume is at /data."""
    container = {
        "name": "main",
        "image": cluster.IMAGE,
        "command": ["bash", "-ec", script],
        "securityContext": RESTRICTED,
    }
    container["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    volumes = [
        {"name": "data", **({"persistentVolumeClaim": {"claimName": claim}} if isinstance(claim, str) else claim)}
    ]
    apply(
        "Pod",
        name,
        spec={
            "containers": [container],
            "volumes": volumes,
            "restartPolicy": "Never",
            "terminationGracePeriodSeconds": 1,
            **more,
        },
    )


def start_pod(name, *arguments):
    create_pod(name, *arguments)
    kubectl("wait", "--for=condition=Ready", "--timeout=200s", "pod", name)


def in_pod(name, script):
    return kubectl("exec", name, "--", "bash", "-ec", script)


def upgrade(image):
    run(
        "helm",
        "upgrade",
        "--install",
        "citius",
        DEPLOY / "kubernetes/chart",
        "--namespace=citius",
        "--values=values.yaml",
        f"--set=image={image}",
    )
    for name in (
        "daemonset/citius-csi",
        "statefulset/citius-master",
        "statefulset/citius-worker",
        "deployment/citius-csi-controller",
    ):
        kubectl("rollout", "status", "--namespace", "citius" if "stateful" in name else "kube-system", name)


def fetch_token():
    Path("token").write_text(
        kubectl("get", "--namespace=citius", "secret/citius-token", "--output=go-template={{base64decode .data.token}}")
    )


def options_of(bucket):
    return {
        "aws_endpoint": bucket.endpoint,
        "aws_allow_http": "true",
        "aws_access_key_id": bucket.key,
        "aws_secret_access_key": bucket.secret,
    }


def install(root, lake):
    kubectl("create", "namespace", "citius")
    kubectl("label", "namespace", "citius", "default", "pod-security.kubernetes.io/enforce=restricted")
    anywhere = {
        "required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}]}
    }
    for number in range(4):
        os.mkdir(path := f"/var/lib/disk{number}")
        disk = {
            "capacity": {"storage": "20Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": path},
            "nodeAffinity": anywhere,
        }
        apply("PersistentVolume", f"disk{number}", spec=disk)
    run(
        *"openssl req -x509 -noenc -subj /CN=test -addext subjectAltName=DNS:*.citius.svc -keyout tls.key -out tls.crt".split()
    )
    kubectl("create", "secret", "tls", "own", "--namespace=citius", "--cert=tls.crt", "--key=tls.key")
    values = {
        "tls": {"secret": "own"},
        "root": f"s3://{root.name}/root",
        "rootOptions": options_of(root) | {"aws_region": root.region},
        # The worker asks for two cores, which may be all.
        "master": {"resources": None},
        "worker": {"replicas": 1},
        # The guide's volume mounts its bucket, which the default token of nodes may not do.
        "csi": {"resources": None, "nodeTokenSecret": "citius-csi-token", "provisionerImage": PROVISIONER},
    }
    Path("values.yaml").write_text(yaml.dump(values))
    upgrade(cluster.IMAGE)
    fetch_token()
    run("bash", "-ec", examples("kubernetes", "Volumes")[0])
    apply("Secret", "lake-keys", stringData=options_of(lake))
    for heading in "A new volume", "A directory or a bucket that exists":
        kubectl(
            "apply",
            "--filename=-",
            input=examples("kubernetes", heading)[0].replace("s3://bucket", f"s3://{lake.name}"),
        )


@contextmanager
def installed(folder):
    """Has the claims `checkpoints` and `lake` of the guide. Yields the counter of the reads from the bucket of the latter."""
    fetches = multiprocessing.Value("q")
    (context := folder / "image").mkdir()
    cluster.create_pod_network()
    with ExitStack() as stack:
        enter = stack.enter_context
        bucket = enter(servers.seaweedfs(folder))
        root, lake = [
            enter(servers.delayed(bucket, 0.02, fetches=it, address=cluster.NODE_ADDRESS)) for it in (None, fetches)
        ]
        enter(cluster.built_image(context))
        shutil.copy(shutil.which("csi-provisioner"), context)
        (context / "Dockerfile").write_text('FROM scratch\nCOPY csi-provisioner /\nENTRYPOINT ["/csi-provisioner"]')
        run(*cluster.BUILD, "--tag", PROVISIONER, context)
        run(*cluster.PODMAN, "tag", cluster.IMAGE, NEXT_IMAGE)
        enter(cluster.control_plane(folder, CONTROLLERS))
        enter(cluster.node([cluster.IMAGE, NEXT_IMAGE, PROVISIONER]))
        try:
            install(root, lake)
            yield fetches
        finally:
            print(kubectl("get", "pods,events", "--all-namespaces")[:4000])
            print(run("sh", "-c", "tail /var/log/containers/*", status=None))
