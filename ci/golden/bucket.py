"""A bucket in memory, with as much of S3 as make.py needs. Clients reach it as their HTTP proxy."""

import hashlib
import time
from contextlib import suppress
from dataclasses import dataclass
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.sax.saxutils import escape


@dataclass
class Object:
    content: str
    metadata: dict[str, str]
    etag: str
    modified_s: int


class Bucket(ThreadingHTTPServer):
    """Refuses to change keys with the word `pending`, so that these files stay in the journal."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.objects: dict[str, Object] = {}

    def put(self, key: str, content: str, metadata: dict[str, str]) -> Object:
        etag = f'"{hashlib.md5(content.encode()).hexdigest()}"'
        self.objects[key] = Object(content, metadata, etag, int(time.time()))
        return self.objects[key]

    def listing(self, query: dict[str, str]) -> str:
        prefix, items = query.get("prefix", ""), []
        for key, found in sorted(self.objects.items()):
            if not key.startswith(prefix) or key <= query.get("start-after", ""):
                continue
            name, slash, _ = key.removeprefix(prefix).partition("/")
            if slash and "delimiter" in query:
                items.append(f"<CommonPrefixes><Prefix>{escape(prefix + name)}/</Prefix></CommonPrefixes>")
            else:
                modified = time.strftime("%FT%TZ", time.gmtime(found.modified_s))
                items.append(
                    f"<Contents><Key>{escape(key)}</Key><Size>{len(found.content)}</Size><ETag>{found.etag}</ETag>"
                    f"<LastModified>{modified}</LastModified></Contents>"
                )
        return f"<ListBucketResult>{''.join(dict.fromkeys(items))}</ListBucketResult>"


class Handler(BaseHTTPRequestHandler):
    server: Bucket

    def answer(self) -> tuple[int, dict[str, str], str]:
        url = urlsplit(self.path)
        key, query = unquote(url.path)[1:].partition("/")[2], dict(parse_qsl(url.query, keep_blank_values=True))
        content = self.rfile.read(int(self.headers.get("content-length", 0))).decode()
        found = self.server.objects.get(key)
        if "list-type" in query:
            return 200, {}, self.server.listing(query)
        if self.command in ("PUT", "DELETE") and "pending" in key:
            return 503, {}, ""
        if query or "x-amz-copy-source" in self.headers:
            return 501, {}, ""
        if self.command == "PUT":
            metadata = {name: value for name, value in self.headers.items() if name.startswith("x-amz-meta-")}
            return 200, {"etag": self.server.put(key, content, metadata).etag}, ""
        if self.command == "DELETE":
            self.server.objects.pop(key, None)
            return 204, {}, ""
        if not found:
            return 404, {}, "<Error><Code>NoSuchKey</Code></Error>"
        headers = {"etag": found.etag, "last-modified": formatdate(found.modified_s, usegmt=True), **found.metadata}
        if "range" not in self.headers:
            return 200, headers, found.content
        first, last = map(int, self.headers["range"].removeprefix("bytes=").split("-"))
        part = found.content[first : last + 1]
        return 206, {**headers, "content-range": f"bytes {first}-{first + len(part) - 1}/{len(found.content)}"}, part

    def respond(self) -> None:
        status, headers, content = self.answer()
        self.send_response_only(status)
        for name, value in {**headers, "content-length": str(len(content))}.items():
            self.send_header(name, value)
        # Citius cancels requests, and is killed.
        with suppress(ConnectionError):
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(content.encode())

    do_GET = do_HEAD = do_PUT = do_DELETE = respond
