"""A stand-in for the Hugging Face Hub, with a second host for its large files. test_hub.py shows that huggingface_hub
takes it for the Hub."""

import contextlib
import hashlib
import http.server
import json
import re
import threading
from dataclasses import dataclass, field
from urllib.parse import parse_qs, quote, unquote, urlsplit

TOKEN = "hf_of_the_stand_in"
LFS_BYTES_MIN = 1 << 20
PAGE_ENTRIES = 3
API = re.compile(
    r"/api/(?P<kind>models|datasets|kernels)/(?P<id>.+?)"
    r"(/(?P<call>revision|tree|auth-check|refs)(/(?P<revision>[^/]+)/?(?P<path>.*))?)?"
)
FILE = re.compile(r"/((?P<kind>datasets|kernels)/)?(?P<id>.+?)/(?P<call>resolve)/(?P<revision>[^/]+)/(?P<path>.+)")


@dataclass
class Repository:
    access: str = "public"  # Or gated, or private.
    branches: dict = field(default_factory=dict)
    commits: dict = field(default_factory=dict)
    tags: dict = field(default_factory=dict)
    description: dict = field(default_factory=dict)

    def commit(self, files, branch="main"):
        commit = hashlib.sha1(repr((self.branches, sorted(files))).encode()).hexdigest()
        self.commits[commit] = files
        self.branches[branch] = commit
        return commit


@dataclass
class Hub:
    url: str = ""
    storage_url: str = ""
    repositories: dict = field(default_factory=dict)
    renamed: dict = field(default_factory=dict)
    trusted_publishers: set = field(default_factory=set)
    # A mirror names the Hub in the links to further pages, and may lack calls.
    url_in_links: str = ""
    missing_calls: tuple = ()
    # The faults. `broken_bodies` counts down the downloads that stall halfway.
    status: int | None = None
    window_s: int = 240
    sends_wrong_bytes: bool = False
    broken_bodies: int = 0
    signature: str = "first"
    # The observations.
    requests: list = field(default_factory=list)
    tokens_at_storage: list = field(default_factory=list)
    sent: list = field(default_factory=list)
    servers: list = field(default_factory=list)
    is_off: threading.Event = field(default_factory=threading.Event)

    def add(self, name, files, access="public"):
        self.repositories[name] = Repository(access)
        self.repositories[name].commit(files)
        return self.repositories[name]

    def turn_off(self):
        self.is_off.set()
        while self.servers:
            with self.servers.pop() as server:
                server.shutdown()


def entry_of(path, content):
    if content is None:
        return {"type": "directory", "path": path, "size": 0, "oid": "0" * 40}
    entry = {"type": "file", "path": path, "size": len(content)}
    if len(content) >= LFS_BYTES_MIN:
        digest = hashlib.sha256(content).hexdigest()
        content = f"version https://git-lfs.github.com/spec/v1\noid sha256:{digest}\nsize {len(content)}\n".encode()
        entry["lfs"] = {"oid": digest, "size": entry["size"], "pointerSize": len(content)}
    return entry | {"oid": hashlib.sha1(b"blob %d\0" % len(content) + content).hexdigest()}


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.hub = self.server.hub
        url = urlsplit(self.path)
        self.query = {name: values[0] for name, values in parse_qs(url.query).items()}
        with contextlib.suppress(ConnectionError):
            self.answer_as_storage() if self.server.is_storage else self.answer_as_hub(url.path)

    do_HEAD = do_GET

    def answer_as_storage(self):
        self.hub.tokens_at_storage.append(self.headers["Authorization"])
        # A URL that was resolved with a range serves only that range. Source: "invalid range" in xet-core, issue 897.
        is_other_range = self.query.get("range", self.headers["Range"]) != self.headers["Range"]
        if self.query["signature"] != self.hub.signature or is_other_range:
            return self.reply(403)
        self.send_file(self.hub.repositories[self.query["name"]].commits[self.query["commit"]][self.query["path"]], {})

    def answer_as_hub(self, path):
        self.hub.requests.append(path)
        token = self.headers["Authorization"]
        if self.hub.status:
            return self.reply(self.hub.status, {"RateLimit": f'"api";r=0;t={self.hub.window_s}'})
        if token not in (None, f"Bearer {TOKEN}"):
            return self.reply(401, {"X-Error-Message": "Invalid credentials in Authorization header"})
        if path == "/api/whoami-v2":
            return self.reply(200 if token else 401)
        if path == "/api/models":
            names = [name for name, found in self.hub.repositories.items() if token or found.access != "private"]
            return self.send_page([{"id": name} for name in names if name.startswith(self.query["author"] + "/")])
        if owner := re.fullmatch("/api/organizations/(.+)/overview", path):
            return self.send_json({"trustedKernelPublisher": True} if owner[1] in self.hub.trusted_publishers else {})
        asked = API.fullmatch(path) or FILE.fullmatch(path)
        if not asked or asked["call"] in self.hub.missing_calls:
            return self.reply(404)
        if asked["id"] in self.hub.renamed:
            return self.reply(307, {"Location": self.path.replace(asked["id"], self.hub.renamed[asked["id"]], 1)})
        name = asked["id"] if asked["kind"] in (None, "models") else f"{asked['kind']}/{asked['id']}"
        repository = self.hub.repositories.get(name)
        if not repository or repository.access == "private" and not token:
            return self.reply(404, {"X-Error-Code": "RepoNotFound"}) if token else self.reply(401)
        if repository.access == "gated" and not token and asked["call"] in ("resolve", "auth-check"):
            return self.reply(401, {"X-Error-Code": "GatedRepo"})
        revision = unquote(asked["revision"] or "main")
        commit = (repository.branches | repository.tags).get(revision, revision)
        if commit not in repository.commits:
            return self.reply(404, {"X-Error-Code": "RevisionNotFound"})
        if asked["call"] == "tree":
            return self.send_tree(repository.commits[commit], unquote(asked["path"]))
        if asked["call"] == "resolve":
            return self.resolve(name, commit, unquote(asked["path"]))
        if asked["call"] == "refs":
            return self.send_refs(repository)
        expanded = parse_qs(urlsplit(self.path).query).get("expand", repository.description)
        described = {name: value for name, value in repository.description.items() if name in expanded}
        self.send_json({"id": asked["id"], "sha": commit, "lastModified": "2026-01-02T03:04:05.000Z"} | described)

    def send_refs(self, repository):
        def listed(prefix, refs):
            return [{"name": name, "ref": prefix + name, "targetCommit": commit} for name, commit in refs.items()]

        branches, tags = listed("refs/heads/", repository.branches), listed("refs/tags/", repository.tags)
        self.send_json({"branches": branches, "tags": tags, "converts": []})

    def send_json(self, document):
        self.reply(200, {}, json.dumps(document).encode())

    def resolve(self, name, commit, path):
        content = self.hub.repositories[name].commits[commit].get(path)
        if content is None:
            return self.reply(404, {"X-Error-Code": "EntryNotFound"})
        entry = entry_of(path, content)
        if "lfs" not in entry:
            return self.send_file(content, {"X-Repo-Commit": commit, "ETag": entry["oid"]})
        location = (
            f"{self.hub.storage_url}/?name={name}&commit={commit}&path={quote(path)}&signature={self.hub.signature}"
        )
        if asked := self.headers["Range"]:
            location += f"&range={quote(asked)}"
        self.reply(
            302,
            {
                "X-Repo-Commit": commit,
                "X-Linked-Etag": entry["lfs"]["oid"],
                "X-Linked-Size": len(content),
                "Location": location,
            },
        )

    def send_tree(self, files, directory):
        paths = {*files, *(path[: slash.start()] for path in files for slash in re.finditer("/", path))}
        if self.query.get("recursive") != "true":
            paths = {path for path in paths if path.rpartition("/")[0] == directory}
        self.send_page([entry_of(path, files.get(path)) for path in sorted(paths)])

    def send_page(self, entries):
        end = int(self.query.pop("cursor", 0)) + PAGE_ENTRIES
        query = "".join(f"&{name}={value}" for name, value in self.query.items())
        origin = self.hub.url_in_links or self.hub.url
        link = {"Link": f'<{origin}{urlsplit(self.path).path}?cursor={end}{query}>; rel="next"'}
        self.reply(200, link if end < len(entries) else {}, json.dumps(entries[end - PAGE_ENTRIES : end]).encode())

    def send_file(self, content, headers):
        if asked := self.headers["Range"]:
            first, last = map(int, re.findall(r"\d+", asked))
            headers["Content-Range"] = f"bytes {first}-{last}/{len(content)}"
            content = content[first : last + 1]
        if self.hub.sends_wrong_bytes:
            content = bytes([content[0] ^ 1]) + content[1:]
        headers["Content-Length"] = len(content)
        if stalls := self.hub.broken_bodies > 0:
            self.hub.broken_bodies -= 1
            content = content[: len(content) // 2]
        self.hub.sent.append(len(content))
        self.reply(206 if asked else 200, headers, content)
        if stalls:
            self.hub.is_off.wait()

    def reply(self, status, headers={}, body=b""):
        self.send_response(status)
        for name, value in ({"Content-Length": len(body)} | headers).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    def log_message(self, *_):
        pass


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, hub, is_storage):
        super().__init__(("127.0.0.1", 0), Handler)
        self.hub = hub
        self.is_storage = is_storage
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()


@contextlib.contextmanager
def stand_in():
    hub = Hub()
    hub.servers = [Server(hub, is_storage=False), Server(hub, is_storage=True)]
    hub.url = f"http://127.0.0.1:{hub.servers[0].server_port}"
    hub.storage_url = f"http://localhost:{hub.servers[1].server_port}"
    try:
        yield hub
    finally:
        hub.turn_off()
