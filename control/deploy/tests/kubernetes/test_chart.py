"""The chart, checked by Helm, by the published schemas and by a real API server."""

import secrets

import kubernetes_validate
import pytest
import yaml
from chart import CHART, REQUIRED, pod_of, render
from commands import CITIUS, PROJECT, background, examples, run, wait_until

PLACEMENT = {
    "nodeSelector": {"pool": "cache"},
    "tolerations": [{"key": "cache", "operator": "Exists"}],
    "storage": {"className": "fast"},
    "seccompProfile": {"type": "Localhost", "localhostProfile": "citius.json"},
}
OPTIONAL = {
    "imagePullSecrets": [{"name": "registry"}],
    "rootOptions": {"flag": True, "number": 100_000_000, "text": 'a: "b"'},
    "tokenSecret": "mine",
    "serviceAccountName": "citius",
    "envFrom": [{"secretRef": {"name": "keys"}}],
    "volumes": [{"name": "data", "nfs": {"server": "nas", "path": "/"}}],
    "volumeMounts": [{"name": "data", "mountPath": "/shared"}],
    "master": PLACEMENT | {"args": ["--mount=/data=/shared/data"]},
    "worker": PLACEMENT | {"args": ["--eviction=lru"], "cacheMiB": 2_000_000},
}


def test_lint_and_version():
    run("helm", "lint", "--strict", CHART, "--values", "-", input=yaml.dump(REQUIRED))
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == run(CITIUS, "--version").split()[1]


@pytest.mark.parametrize("name", REQUIRED)
def test_missing_value_is_named(name):
    assert f"set {name} to" in run("helm", "template", CHART, "--values", "-", input=yaml.dump(REQUIRED | {name: ""}), status=1)


@pytest.mark.parametrize("version", ["1.33", "1.37"])
@pytest.mark.parametrize("values", [{}, OPTIONAL], ids=["default", "optional"])
def test_objects_match_the_published_schemas(values, version):
    objects = render(values)
    for item in objects.values():
        kubernetes_validate.validate(item, version, strict=True)
    pod_of(objects, "worker")["tolerances"] = []
    with pytest.raises(kubernetes_validate.ValidationError):
        kubernetes_validate.validate(objects["StatefulSet", "citius-worker"], version, strict=True)


def test_values_keep_their_form():
    """Helm reads numbers as floats, and would print large ones with an exponent."""
    objects = render(OPTIONAL)
    (master,), (worker,) = pod_of(objects, "master")["containers"], pod_of(objects, "worker")["containers"]
    assert master["args"][-5:-1] == ["--root=/shared", "--option=flag=true", "--option=number=100000000", '--option=text=a: "b"']
    assert "--memory=2000000MiB" in worker["args"]
    assert worker["resources"]["limits"] == {"cpu": 2, "memory": "2001024Mi"}
    assert "Secret" not in [kind for kind, _ in objects]


@pytest.fixture
def control_plane(tmp_path, monkeypatch):
    """etcd, the API server and the controllers that create pods. There is no node to run them."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
    token = secrets.token_hex()
    (tmp_path / "users").write_text(f"{token},test,1,system:masters")
    config = {
        "clusters": [{"name": "test", "cluster": {"server": "https://127.0.0.1:6443", "certificate-authority": "apiserver.crt"}}],
        "users": [{"name": "test", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    (tmp_path / "config").write_text(yaml.dump(config))
    run("openssl", "genrsa", "-out", "key")
    server = """kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=. --token-auth-file=users --bind-address=127.0.0.1
        --advertise-address=10.77.0.1 --service-account-issuer=test --service-account-key-file=key
        --service-account-signing-key-file=key --shutdown-send-retry-after"""
    controllers = """kube-controller-manager --kubeconfig=config --controllers=statefulset,serviceaccount --leader-elect=false
        --secure-port=0"""
    with background("etcd"), background(*server.split()) as process:
        wait_until(lambda: run("kubectl", "get", "--raw", "/readyz", status=None) == "ok", process)
        with background(*controllers.split()):
            yield


def test_install_creates_the_pods_and_an_upgrade_keeps_the_token(control_plane, tmp_path):
    def get(*arguments):
        return run("kubectl", "--namespace", "citius", "get", *arguments)

    def token():
        return get("secret", "citius-token", "--output", "go-template={{base64decode .data.token}}")

    values, install = examples("kubernetes", "Install")
    (tmp_path / "citius.yaml").write_text(values)
    (tmp_path / "control").symlink_to(PROJECT / "control")
    run("bash", "-ec", install)
    pods = ["pod/citius-master-0", "pod/citius-worker-0", "pod/citius-worker-1", "pod/citius-worker-2"]
    wait_until(lambda: get("pods", "--output", "name").split() == pods)
    assert get(pods[1], "--output", "jsonpath={.status.qosClass}") == "Guaranteed"
    before = token()
    assert len(bytes.fromhex(before)) == 32
    run("bash", "-ec", install)
    assert token() == before

    label = "pod-security.kubernetes.io/enforce=restricted"
    warnings = run("kubectl", "label", "--dry-run=server", "namespace", "citius", label, status=None)
    assert "citius-worker-0 (and 2 other pods): seccompProfile\n" in f"{warnings}\n" and "master" not in warnings
