"""Service accounts sign in, with the API server as the OpenID Connect provider."""

from commands import CITIUS, background, run, wait_until


def test_a_service_account_has_the_rights_of_its_user(control_plane, tmp_path):
    def token(account, *flags):
        (tmp_path / account).write_text(run("kubectl", "create", "token", account, *flags))
        return f"--token-file={account}"

    for account in ["master", "train", "other"]:
        run("kubectl", "create", "serviceaccount", account)
    token("master")
    provider = "issuer=https://localhost:6443,audience=citius,ca-file=apiserver.crt,token-file=master"
    citius = [CITIUS, "--home=home"]
    with background(*citius, "local", "--memory=64MiB", "--keep-memory=0", "--oidc", provider) as process:
        wait_until((tmp_path / "home/endpoint").exists, process)
        run(*citius, "user", "add", "train@default.svc")
        (tmp_path / "ca.pem").write_text(run(*citius, "tls", "ca"))
        pod = ["env", "CITIUS_CA_FILE=ca.pem", CITIUS, "--master=127.0.0.1:7700"]
        run(*pod, token("train", "--audience=citius"), "mkdir", "/models")
        assert "owner: train@default.svc" in run(*citius, "getfacl", "/models")
        run(*pod, token("train"), "ls", "/", status=4)
        run(*pod, token("other", "--audience=citius"), "ls", "/", status=4)
