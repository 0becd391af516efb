"""Runs `citius csi` and keepers, and calls the driver's socket as a kubelet does. curl speaks HTTP/2 for it."""

import contextlib
import re
import signal
import socket
import subprocess
import time
import urllib.parse

from servers import START_TIMEOUT

READ_ONLY_MANY, READ_WRITE_MANY = 3, 5


class Refused(Exception):
    """Has the code of gRPC, a colon and the message."""


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def encode(fields):
    """A message of protobuf, from its fields by number. A list repeats its field."""
    message = b""
    for number, values in fields.items():
        for value in values if isinstance(values, list) else [values]:
            if isinstance(value, int):
                message += varint(number << 3) + varint(value)
            else:
                data = encode(value) if isinstance(value, dict) else str(value).encode()
                message += varint(number << 3 | 2) + varint(len(data)) + data
    return message


def pairs(mapping):
    return [{1: key, 2: value} for key, value in mapping.items()]


class Service(contextlib.AbstractContextManager):
    """A process that is ready when it listens on a Unix socket."""

    def __init__(self, command, socket_path, kind=socket.SOCK_STREAM, **options):
        self.command, self.socket, self.kind, self.options = command, socket_path, kind, options
        self.start()

    def start(self):
        self.process, deadline = subprocess.Popen(self.command, **self.options), time.monotonic() + START_TIMEOUT
        with socket.socket(socket.AF_UNIX, self.kind) as probe:
            while probe.connect_ex(str(self.socket)):
                assert self.process.poll() is None and time.monotonic() < deadline
                time.sleep(0.01)

    def stop(self, how=signal.SIGKILL):
        self.process.send_signal(how)
        return self.process.wait(START_TIMEOUT)

    def restart(self, how=signal.SIGKILL):
        assert self.stop(how) in (0, -signal.SIGKILL)
        self.start()

    def __exit__(self, *_):
        self.stop()


def keeper(program, home, duration="1h", **options):
    home.mkdir(exist_ok=True)
    command = [program, "keeper", "--standalone", f"--home={home}", f"--keep-memory={duration}"]
    return Service(command, home / "keeper.sock", socket.SOCK_SEQPACKET, **options)


class Driver(Service):
    def __init__(self, cluster, folder, *flags, node=socket.gethostname()):
        self.folder, self.targets = folder, []
        command = [
            cluster.program,
            "csi",
            f"--home={cluster.home}",
            f"--socket={folder}/socket",
            f"--state-dir={folder}/state",
        ]
        super().__init__([*command, f"--node={node}", f"--spool-dir={folder}", *flags], folder / "socket")

    def __exit__(self, *_):
        subprocess.run(
            ["umount", "--force", "--lazy", "--no-canonicalize", *self.targets], capture_output=True, check=False
        )
        self.stop()

    def call(self, method, fields):
        """Returns the bytes of the reply, with its headers."""
        body = encode(fields)
        command = [
            "curl",
            "--silent",
            "--http2-prior-knowledge",
            "--noproxy",
            "*",
            "--unix-socket",
            self.socket,
            "--dump-header",
            "-",
        ]
        command += [
            "--header",
            "content-type: application/grpc",
            "--data-binary",
            "@-",
            f"http://localhost/csi.v1.{method}",
        ]
        reply = subprocess.check_output(command, input=len(body).to_bytes(5) + body, timeout=START_TIMEOUT)
        if code := int(re.search(rb"grpc-status: (\d+)", reply)[1]):
            raise Refused(f"{code}: " + urllib.parse.unquote(re.search(rb"grpc-message: (.*)\r", reply)[1]))
        return reply

    def create(self, name, capacity, **parameters):
        """Returns the id of a volume of the namespace `ml`."""
        parameters["csi.storage.k8s.io/pvc/namespace"] = "ml"
        reply = self.call("Controller/CreateVolume", {1: name, 2: {1: capacity}, 3: {2: {}}, 4: pairs(parameters)})
        return re.search(rb"(keep|delete):[\w/-]+", reply)[0].decode()

    def publish(
        self,
        account="train@ml",
        options=(),
        access=READ_WRITE_MANY,
        read_only=False,
        inline=False,
        secrets={},
        target=None,
        **attributes,
    ):
        self.targets.append(target := target or self.folder / f"volume-{len(self.targets)}")
        facts = zip(["serviceAccount.name", "pod.namespace", "ephemeral"], [*account.split("@"), str(inline).lower()])
        attributes |= {f"csi.storage.k8s.io/{key}": value for key, value in facts}
        capability = {2: {2: list(options)}, 3: {1: access}}
        self.call(
            "Node/NodePublishVolume",
            {1: "id", 4: target, 5: capability, 6: read_only, 7: pairs(secrets), 8: pairs(attributes)},
        )
        return target

    def unpublish(self, target):
        self.call("Node/NodeUnpublishVolume", {1: "id", 2: target})
