"""A Kubernetes without nodes."""

import secrets

import pytest
import yaml
from commands import background, run, wait_until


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
        --advertise-address=10.77.0.1 --service-account-issuer=https://127.0.0.1:6443 --service-account-key-file=key
        --service-account-jwks-uri=https://127.0.0.1:6443/openid/v1/jwks
        --service-account-signing-key-file=key --shutdown-send-retry-after"""
    controllers = """kube-controller-manager --kubeconfig=config --controllers=statefulset,job,serviceaccount --leader-elect=false
        --secure-port=0"""
    with background("etcd"), background(*server.split()) as process:
        wait_until(lambda: run("kubectl", "get", "--raw", "/readyz", status=None) == "ok", process)
        with background(*controllers.split()):
            yield
