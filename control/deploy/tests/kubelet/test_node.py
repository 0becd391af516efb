"""The chart and its volumes on a real kubelet, and csi-sanity."""

import os
import re
import signal
from pathlib import Path

import pytest
from commands import examples, run, wait_until
from installation import NEXT_IMAGE, citius, create_pod, fetch_token, in_pod, installed, kubectl, start_pod, upgrade

# The others are for capabilities that the driver does not announce.
SANITY_TESTS = 28
# One descriptor stays open all the time. The small file is not passed through, and is read past the kernel's cache.
READER = """cd /data; exec 3<large; large=$(cksum <large); small=$(cksum <small)
    until [ -e /tmp/end ]; do
        [ "$(cksum <large)" = "$large" ]; [ "$(dd if=small iflag=direct bs=1M status=none | cksum)" = "$small" ]
        echo read; sleep 0.5
    done
    [ "$(cksum <&3)" = "$large" ]; echo done; sleep infinity & wait"""
# The log is written by one process, which closes it only at the end.
WRITER = """head -c 1M /dev/urandom >/tmp/file; set -o pipefail
    until [ -e /tmp/end ]; do cp /tmp/file /data/$((++n)); echo $n; sleep 0.5; done | tee /data/log; echo done; sleep infinity"""


@pytest.fixture(scope="module", autouse=True)
def fetches(tmp_path_factory):
    with installed(tmp_path_factory.mktemp("node")) as fetches:
        yield fetches


def pid_of(pattern):
    """The sandbox shows only the processes of these tests."""
    return int(wait_until(lambda: run("pgrep", "--oldest", "--full", pattern, status=None)))


def test_csi_sanity():
    citius("user", "add", "sanity")
    Path("class.yaml").write_text("{user: sanity, parent: /sanity, onDelete: delete}")
    flags = [
        "--csi.endpoint=/var/lib/kubelet/plugins_registry/citius@localhost",
        "--csi.testvolumeparameters=class.yaml",
    ]
    # The driver sees only this folder, from which the kubelet removes all that is no pod.
    pod = next(Path("/var/lib/kubelet/pods").iterdir())
    output = run(
        "csi-sanity", *flags, f"--csi.mountdir={pod}/mount", f"--csi.stagingdir={pod}/staging", "--ginkgo.no-color"
    )
    assert f"SUCCESS! -- {SANITY_TESTS} Passed | 0 Failed" in output[-300:]


def test_metrics_and_s3_have_the_certificate_of_the_secret():
    citius("user", "add", "prometheus", "--role=monitor")
    curl, token = ["curl", "--silent", "--cacert", "tls.crt"], citius("token", "add", "prometheus")
    # A follower knows the token once it has applied the entry.
    wait_until(
        lambda: (
            "# TYPE citius_" in run(*curl, "--oauth2-bearer", token, "https://citius-master.citius.svc:7702/metrics")
        )
    )
    address = kubectl("get", "--namespace=citius", "endpoints/citius-s3", "--output=jsonpath={..ip}")
    assert "AccessDenied" in run(*curl, "--connect-to", f"::{address}:", "https://citius-s3.citius.svc:7703")


def test_a_claim_is_shared_has_a_quota_and_keeps_its_files():
    kubectl("apply", "--filename=-", input=examples("kubernetes", "A new volume")[0].replace("checkpoints", "shared"))
    start_pod("one", "shared"), start_pod("other", {"persistentVolumeClaim": {"claimName": "shared", "readOnly": True}})
    in_pod("one", "echo hello >/data/f")
    assert in_pod("other", "cat /data/f; ! touch /data/g") == "hello"
    volume = kubectl("get", "pvc/shared", "--output=jsonpath={.spec.volumeName}")
    assert re.search(f"{volume} .* 20(.0)? GiB", citius("quota", "ls"))
    assert "owner: default@default.svc" in citius("getfacl", f"/volumes/{volume}/f")
    kubectl("delete", "pod/one", "pod/other", "pvc/shared")
    wait_until(lambda: volume not in kubectl("get", "pv"))
    assert citius("cat", f"/volumes/{volume}/f") == "hello"
    assert volume not in citius("quota", "ls") + Path("/proc/self/mountinfo").read_text()


def test_events_say_what_is_wrong():
    static = re.sub(
        r".*(uri|option|SecretRef).*\n", "", examples("kubernetes", "A directory or a bucket that exists")[0]
    )
    kubectl("apply", "--filename=-", input=static.replace("lake", "missing"))
    citius("user", "add", "stranger@default.svc")
    kubectl("create", "serviceaccount", "unknown"), kubectl("create", "serviceaccount", "stranger")
    claims = {
        "path": "/",
        "user": "admin",
        "csi.storage.k8s.io/ephemeral": "false",
        "csi.storage.k8s.io/pod.namespace": "citius",
    }
    # One by one: the kubelet backs off for a volume, not for a pod.
    for claim, account, reason in [
        ("missing", "default", "NotFound desc = default@default.svc cannot use /missing"),
        ("checkpoints", "unknown", "citius user add unknown@default.svc"),
        ("checkpoints", "stranger", "PermissionDenied desc = stranger@default.svc cannot use /volumes/"),
        ({"csi": {"driver": "citius", "volumeAttributes": claims}}, "default", "only workers get an inline volume"),
    ]:
        create_pod("refused", claim, serviceAccountName=account)
        wait_until(lambda: reason in kubectl("describe", "pod/refused"))
        kubectl("delete", "pod/refused")


def test_pods_go_on_through_an_upgrade_and_kills(fetches):
    def wait_for_progress():
        for pod in "reader", "writer":
            lines = len(kubectl("logs", pod).split())
            wait_until(lambda: len(kubectl("logs", pod).split()) > lines + 2 or "Error" in kubectl("get", "pod", pod))
            assert "Running" in kubectl("get", "pod", pod), kubectl("logs", pod)
        assert (
            set(kubectl("logs", "reader").split()) == {"read"} and kubectl("logs", "writer").replace("\n", "").isdigit()
        )
        assert fetches.value == 0

    start_pod("loader", "lake")
    in_pod("loader", "head -c 100M /dev/urandom >/data/large; head -c 6M /dev/urandom >/data/small")
    citius("free", "/lake"), citius("load", "/lake")
    assert fetches.value > 0
    fetches.value = 0
    start_pod("reader", "lake", READER), start_pod("writer", "checkpoints", WRITER)
    wait_for_progress()
    assert os.getxattr(f"/proc/{pid_of('^bash -ec cd /data')}/fd/3", "user.citius.passthrough") == b"1"

    servers = ["^citius csi .*--node", "^citius worker"]
    before = set(map(pid_of, servers))
    upgrade(NEXT_IMAGE)
    assert not before & set(map(pid_of, servers))
    wait_for_progress()
    kubectl("delete", "pod", "--namespace=kube-system", "--selector=app.kubernetes.io/component=keeper")
    for owner in ["--namespace=kube-system", "daemonset/citius-csi"], ["--namespace=citius", "citius-worker-0"]:
        wait_until(lambda: "the keeper is back" in kubectl("logs", *owner))
    for victims in servers[:1], servers[1:], servers:
        [os.kill(pid, signal.SIGKILL) for pid in list(map(pid_of, victims))]
        wait_for_progress()

    for pod in "reader", "writer":
        in_pod(pod, "touch /tmp/end")
        wait_until(lambda: kubectl("logs", pod).endswith("done"))
    with open(f"/proc/{pid_of('^bash -ec cd /data')}/root/data/small", "rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        assert file.read() and "memfd:citius-block" in Path(f"/proc/{pid_of(servers[0])}/maps").read_text()
    citius("free", "/volumes")
    start_pod("checker", "checkpoints")
    closed = [line for line in kubectl("logs", "writer").splitlines() if line.isdigit()]
    assert in_pod("checker", "cat /data/log").split() == closed
    sums = in_pod("checker", f"for name in {' '.join(closed)}; do cksum </data/$name; done")
    assert sums.splitlines() == [in_pod("writer", "cksum </tmp/file")] * len(closed)


def test_the_token_is_replaced_as_the_guide_says():
    start_pod("before", "checkpoints")
    in_pod("before", "echo kept >/data/token-test")
    kubectl("delete", "pod", "--all")
    run("bash", "-ec", examples("kubernetes", "Replace the token")[0])
    upgrade(NEXT_IMAGE)
    with pytest.raises(AssertionError, match="the token is not valid for this cluster"):
        citius("ls", "/")
    fetch_token()
    start_pod("after", "checkpoints")
    assert in_pod("after", "cat /data/token-test; echo new >/data/token-test") == "kept"
    assert "token-test" in citius("ls", "--recursive", "/volumes")
