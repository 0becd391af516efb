"""A read-only S3 bucket with any number of objects, which costs little CPU. It answers each request after a delay."""

import bisect
import contextlib
import multiprocessing
import time
import urllib.parse
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from multiprocessing.sharedctypes import Synchronized

from servers import Bucket

PAGE_KEYS = 1000
CONTENT = bytes(1000)
LISTED = f'<LastModified>2020-01-01T00:00:00.000Z</LastModified><ETag>"1"</ETag><Size>{len(CONTENT)}</Size>'
HEADERS = {"ETag": '"1"', "Last-Modified": "Wed, 01 Jan 2020 00:00:00 GMT"}


@dataclass(frozen=True)
class ListedBucket:
    bucket: Bucket
    requests: Synchronized[int]


def page(keys: Sequence[str], query: dict[str, str]) -> str:
    """The answer to ListObjectsV2. The keys are sorted, and need no escaping."""
    prefix, entries = query.get("prefix", ""), list[str]()
    at = max(bisect.bisect_left(keys, prefix), bisect.bisect_right(keys, query.get("start-after", "")))
    at, end = int(query.get("continuation-token", at)), bisect.bisect_left(keys, prefix + "\U0010ffff")
    entries_max = min(PAGE_KEYS, int(query.get("max-keys", PAGE_KEYS)))
    while at < end and len(entries) < entries_max:
        slash = keys[at].find("/", len(prefix)) if query.get("delimiter") else -1
        if slash < 0:
            entries.append(f"<Contents><Key>{keys[at]}</Key>{LISTED}</Contents>")
            at += 1
        else:
            entries.append(f"<CommonPrefixes><Prefix>{keys[at][: slash + 1]}</Prefix></CommonPrefixes>")
            at = bisect.bisect_left(keys, keys[at][:slash] + "0")
    # S3 sends the objects first.
    entries.sort(key=lambda entry: entry.startswith("<CommonPrefixes>"))
    token = f"<NextContinuationToken>{at}</NextContinuationToken>" if at < end else ""
    is_truncated = f"<IsTruncated>{str(at < end).lower()}</IsTruncated>"
    return f"<ListBucketResult><KeyCount>{len(entries)}</KeyCount>{is_truncated}{token}{''.join(entries)}</ListBucketResult>"


@contextlib.contextmanager
def listed_bucket(names: Sequence[str], delay: float) -> Iterator[ListedBucket]:
    keys, existing = sorted(names), set(names)
    requests = multiprocessing.Value("q")

    class Handler(BaseHTTPRequestHandler):
        protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

        def do_GET(self) -> None:
            with requests.get_lock():
                requests.value += 1
            time.sleep(delay)
            path, _, query = self.path.partition("?")
            key = path[1:].partition("/")[2]
            if not key:
                self.answer(200, page(keys, dict(urllib.parse.parse_qsl(query))).encode(), {})
            elif key not in existing:
                self.answer(404, b"<Error><Code>NoSuchKey</Code></Error>", {})
            elif "Range" in self.headers:
                self.answer(206, CONTENT, {**HEADERS, "Content-Range": f"bytes 0-{len(CONTENT) - 1}/{len(CONTENT)}"})
            else:
                self.answer(200, CONTENT, HEADERS)

        do_HEAD = do_GET

        def answer(self, status: int, body: bytes, headers: dict[str, str]) -> None:
            self.send_response_only(status)
            for name, value in {**headers, "Content-Length": str(len(body))}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body if self.command == "GET" else b"")

    class Server(ThreadingHTTPServer):
        request_queue_size = 1024

        def handle_error(self, *_: object) -> None:
            """Clients hang up on requests that they no longer need."""

    with Server(("127.0.0.1", 0), Handler) as server:
        process = multiprocessing.get_context("fork").Process(target=server.serve_forever, daemon=True)
        process.start()
        try:
            yield ListedBucket(Bucket(f"http://127.0.0.1:{server.server_port}", "key", "secret"), requests)
        finally:
            process.kill()
