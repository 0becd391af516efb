"""The image alone, and in the trial of docs/quick-start.md, with Docker Compose on the API of Podman."""

import os
import shutil
from pathlib import Path

import pytest
import yaml
from artifacts import IMAGE, NOTICES, RELEASE, TOOLS, VERSION, artifact
from commands import PROJECT, background, examples, run, wait_until

SOCKET = Path("/run/podman.sock")
DOCKER = f"""docker() {{ if [ "$1" = compose ]; then DOCKER_HOST=unix://{SOCKET} "{TOOLS}/bin/docker-compose" "${{@:2}}"; else podman "$@"; fi; }}"""
# Podman leaves health checks to timers of systemd, which the sandbox lacks.
HEALTH_CHECKS = (
    "while sleep 2; do podman ps --quiet --filter=health=starting | xargs -r -n 1 podman healthcheck run; done"
)


def shell(script):
    return run("bash", "-ec", f"{DOCKER}\n{script}", cwd=RELEASE)


@pytest.fixture(scope="module", autouse=True)
def image(podman):
    run("podman", "load", "--input", artifact("citius-image-*"))


@pytest.fixture
def bucket_image(tmp_path):
    """Tests reach no registry. Like the published image, this one runs `weed` and has the wget of BusyBox."""
    name = yaml.safe_load(artifact("compose.yaml").read_text())["services"]["bucket"]["image"]
    assert name.split(":")[1] in run(shutil.copy(f"{os.environ['SEAWEEDFS']}/weed", tmp_path), "version")
    shutil.copy(shutil.which("busybox"), tmp_path / "wget")
    (tmp_path / "Dockerfile").write_text(f'FROM {IMAGE}\nUSER 0\nCOPY weed wget /usr/bin/\nENTRYPOINT ["weed"]')
    run("podman", "build", "--layers=false", "--tag", name, tmp_path)


@pytest.fixture
def engine():
    with (
        background("podman", "system", "service", "--time=0", f"unix://{SOCKET}") as service,
        background("bash", "-c", HEALTH_CHECKS),
    ):
        wait_until(SOCKET.exists, service)
        yield
        print(shell("docker compose logs --tail=40; docker compose down --timeout=0"))


def test_image_has_the_command_certificates_and_licenses():
    start = ["podman", "run", "--rm", "--network=none"]
    assert run(*start, IMAGE, "--version").split()[:2] == ["citius", VERSION]
    run(*start, "--entrypoint=wc", IMAGE, "/etc/ssl/certs/ca-certificates.crt", f"/usr/share/doc/citius/{NOTICES}")


def test_trial_serves_its_bucket_to_the_host_and_survives_a_restart(bucket_image, engine):
    text = (PROJECT / "LICENSE").read_text().strip()
    write, link, variables = examples("../quick-start", "Use the trial")
    shell(*examples("../quick-start", "Start a trial with Compose"))
    shell(write)
    assert shell("docker compose exec bucket wget -q -O - http://127.0.0.1:8888/buckets/lake/LICENSE") == text
    assert "<title>" in run("curl", "--fail", shell(link))

    shell("docker compose down; docker compose up --wait")
    signed = "--aws-sigv4 aws:amz:us-east-1:s3 --user $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY -H x-amz-content-sha256:UNSIGNED-PAYLOAD"
    assert shell(f"{variables}curl --fail-with-body {signed} $AWS_ENDPOINT_URL/lake/LICENSE") == text

    shell(*examples("../quick-start", "Stop the trial"))
    assert run("podman", "volume", "ls", "--quiet") == ""
