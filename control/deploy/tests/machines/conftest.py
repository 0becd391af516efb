"""Debian machines: each boots systemd in a container, on an overlay of the same clean installation."""

import os
import resource
from contextlib import ExitStack
from pathlib import Path

import pytest
from commands import CITIUS, DEPLOY, background, run, wait_until

# They would act on the kernel or the disks, which belong to the host, or only cost time.
MASKED_UNITS = ["systemd-sysctl.service", "systemd-binfmt.service", "timers.target", "getty.target"]


class Machine:
    def __init__(self, host, folder, shared, cleanup):
        self.host, self.shared, self.cleanup = host, shared, cleanup
        self.address, self.name = host.address, folder.name
        self.root, upper, work = folder / "root", folder / "upper", folder / "work"
        for path in self.root, upper, work:
            path.mkdir(parents=True)
        layers = f"lowerdir={os.environ['DEBIAN_ROOT']},upperdir={upper},workdir={work}"
        run("mount", "-t", "overlay", "-o", layers, "overlay", self.root)
        cleanup.callback(run, "umount", "--lazy", self.root)
        self.write("/etc/hostname", self.name)
        self.write("/etc/hosts", f"127.0.0.1 localhost {self.name}\n")
        self.write("/etc/resolv.conf", "")
        # A worker starts only if its deployment raises this limit.
        self.write("/etc/systemd/system.conf.d/limits.conf", "[Manager]\nDefaultLimitMEMLOCK=64K:8M\n")

    def write(self, path, text):
        """Creates a file, before or after the boot."""
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

    def boot(self):
        cgroup = Path("/sys/fs/cgroup") / self.name
        cgroup.mkdir()
        nspawn = ["systemd-nspawn", "--quiet", "--boot", "--register=no", "--keep-unit", "--console=passive"]
        nspawn += ["--link-journal=no", "--resolv-conf=off", "--kill-signal=SIGKILL", f"--machine={self.name}"]
        nspawn += [
            f"--directory={self.root}",
            f"--bind={self.shared}:/shared",
            f"--network-namespace-path={self.host.namespace}",
        ]
        # Even root may be unable to raise hard limits, so nspawn must not lower them.
        nspawn.append(f"--rlimit=NOFILE={resource.getrlimit(resource.RLIMIT_NOFILE)[1]}")
        nspawn.append("--rlimit=MEMLOCK=8M")
        nspawn += ["systemd.show_status=no", *(f"systemd.mask={unit}" for unit in MASKED_UNITS)]
        process = self.cleanup.enter_context(
            background("sh", "-c", f'echo $$ >{cgroup}/cgroup.procs && exec "$@"', "-", *nspawn)
        )
        init = cgroup / "payload/init.scope/cgroup.procs"
        self.pid = min(wait_until(lambda: init.exists() and init.read_text().split(), process), key=int)
        self.cleanup.callback(
            lambda: print(self("journalctl --unit 'citius-*' --unit cloud-final --lines 60", status=None))
        )
        wait_until(lambda: self("systemctl is-system-running --wait", status=None) in ("running", "degraded"), process)
        return self

    def __call__(self, script, **options):
        """Runs a script as root."""
        enter = ["nsenter", "--all", "--target", self.pid, "env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin"]
        return run(*enter, "bash", "-eo", "pipefail", "-c", script, **options)


@pytest.fixture
def new_machine(new_host, shared, tmp_path):
    """A function that returns a machine, not yet booted."""

    def create():
        host = new_host()
        return Machine(host, tmp_path / Path(host.namespace).name, shared, cleanup)

    with ExitStack() as cleanup:
        yield create


@pytest.fixture(scope="session")
def package(tmp_path_factory):
    path = tmp_path_factory.mktemp("package") / "citius.deb"
    run(DEPLOY / "debian/build", CITIUS, path, env=os.environ | {"DPKG_DEB_COMPRESSOR_TYPE": "none"})
    return path
