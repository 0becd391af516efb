"""Stands in for what a new machine asks of its cloud: credentials from the metadata server, and objects of a private bucket.

It checks that a download carries these credentials, but no signature.
"""

import json
import ssl
import threading
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from commands import run

ADDRESS = "169.254.169.254"
BUCKET = "my-citius-setup"
NAMES = ["metadata.google.internal", "storage.googleapis.com", f"{BUCKET}.s3.eu-central-1.amazonaws.com"]
CREDENTIAL = "of-this-machine"
EC2_METADATA = {
    "/latest/meta-data/placement/availability-zone/": "eu-central-1a",
    "/latest/meta-data/iam/security-credentials/": "citius",
    "/latest/meta-data/iam/security-credentials/citius": json.dumps(
        {"AccessKeyId": "id", "SecretAccessKey": "key", "Token": CREDENTIAL, "Expiration": "2100-01-01T00:00:00Z"}
    ),
}
GOOGLE_METADATA = {
    "/computeMetadata/v1/instance/service-accounts/default/token": json.dumps({"access_token": CREDENTIAL})
}


class Handler(BaseHTTPRequestHandler):
    def visible(self):
        """The bodies, by path, that the headers of the request give access to."""
        if self.command == "PUT":
            return {"/latest/api/token": "session"}
        if self.headers["x-aws-ec2-metadata-token"] == "session":
            return EC2_METADATA
        if self.headers["Metadata-Flavor"] == "Google":
            return GOOGLE_METADATA
        if self.headers["X-Amz-Security-Token"] == CREDENTIAL:
            return {f"/{name}": body for name, body in self.server.objects.items()}
        if self.headers["Authorization"] == f"Bearer {CREDENTIAL}":
            return {f"/{BUCKET}/{name}": body for name, body in self.server.objects.items()}
        return {}

    def answer(self):
        if (body := self.visible().get(self.path)) is None:
            return self.send_error(403)
        if isinstance(body, str):
            body = body.encode()
        if span := self.headers["Range"]:
            first, last = span.removeprefix("bytes=").split("-")
            body = body[int(first) : int(last or len(body)) + 1]
        self.send_response(206 if span else 200)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Last-Modified", self.date_time_string())
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    do_GET = do_HEAD = do_PUT = answer


@contextmanager
def serve(objects, folder):
    """Yields the certificate that machines must trust."""
    key, certificate = folder / "key.pem", folder / "certificate.pem"
    names = "subjectAltName=" + ",".join(f"DNS:{name}" for name in NAMES)
    run(
        "openssl", "req", "-x509", "-nodes", "-subj", "/CN=cloud", "-addext", names, "-keyout", key, "-out", certificate
    )
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    run("ip", "address", "replace", ADDRESS, "dev", "lo")
    with ExitStack() as cleanup:
        for port in 80, 443:
            server = cleanup.enter_context(ThreadingHTTPServer((ADDRESS, port), Handler))
            server.objects = objects
            if port == 443:
                server.socket = tls.wrap_socket(server.socket, server_side=True)
            threading.Thread(target=server.serve_forever).start()
            cleanup.callback(server.shutdown)
        yield certificate.read_text()
