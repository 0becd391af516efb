"""The dashboard and the alert rules, on a real Prometheus that scrapes a real Citius. Run by `ci/test monitoring`."""

import functools
import http.server
import json
import os
import re
import shutil
import subprocess
import tempfile
import threading
import time
import unittest
import urllib.parse
import urllib.request
from pathlib import Path

MONITORING = Path(__file__).resolve().parent.parent
CITIUS = os.environ["CITIUS_BIN"]
TIMEOUT_SECONDS = 60
POLL_INTERVAL_SECONDS = 0.1
SELECTOR = re.compile(r"\b(?:citius_\w+|up\b)(?:\{[^}]*\})?")
WITHOUT_PROXY = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, **options)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def poll(description, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, f"nothing within {TIMEOUT_SECONDS} s: {description}"
        time.sleep(POLL_INTERVAL_SECONDS)
    return result


def get(url, **headers):
    with WITHOUT_PROXY.open(urllib.request.Request(url, headers=headers), timeout=TIMEOUT_SECONDS) as response:
        return response.read().decode()


class Rules(unittest.TestCase):
    def test_each_alert_fires_past_its_limit_and_not_before(self):
        cases = MONITORING / "tests/alerts_test.yml"
        run("promtool", "test", "rules", cases)
        alerts = re.findall(r"alert: (\w+)", (MONITORING / "alerts.yml").read_text())
        self.assertEqual(alerts, re.findall(r'alertname="(\w+)"', cases.read_text()))


class Scraped(unittest.TestCase):
    """A cluster with a disk tier and a remote under-store, so that every kind of series exists."""

    @classmethod
    def setUpClass(cls):
        cls.folder = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.home = cls.folder / "home"
        cls.master = cls.start_citius(cls.start_web_server())
        cls.prometheus = cls.start_prometheus()

    @classmethod
    def start(cls, *command, **options):
        process = cls.enterClassContext(subprocess.Popen(command, **options))
        cls.addClassCleanup(process.kill)

    @classmethod
    def start_web_server(cls):
        files = cls.folder / "web"
        files.mkdir()
        (files / "file").write_text("content")
        handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=files)
        server = cls.enterClassContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler))
        threading.Thread(target=server.serve_forever).start()
        cls.addClassCleanup(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    @classmethod
    def start_citius(cls, under_store):
        citius = (CITIUS, "--home", cls.home)
        flags = "--quiet --ephemeral --listen 127.0.0.1:0 --memory 64MiB --shards 1".split()
        cls.start(*citius, "local", *flags, "--tier", f"ssd={cls.folder}/ssd:256MiB", env={})
        poll("the endpoint of Citius", (cls.home / "endpoint").exists)
        run(*citius, "mount", "add", "/web", under_store, "--read-only", env={})
        run(*citius, "cat", "/web/file", env={})
        return json.loads(run(*citius, "cluster", "--json", env={}))["endpoints"]["http"]

    @classmethod
    def start_prometheus(cls):
        example = (MONITORING / "prometheus.yml").read_text()
        (cls.folder / "prometheus.yml").write_text(example.replace("127.0.0.1:7702", cls.master).replace("15s", "1s"))
        shutil.copy(MONITORING / "alerts.yml", cls.folder)
        citius = (CITIUS, "--home", cls.home)
        run(*citius, "user", "add", "prometheus", "--role=monitor", env={})
        (cls.folder / "prometheus.token").write_text(run(*citius, "token", "add", "prometheus", env={}))
        flags = "--config.file=prometheus.yml --storage.tsdb.path=series --web.listen-address=127.0.0.1:0".split()
        log = cls.folder / "prometheus.log"
        with log.open("w") as output:
            cls.start("prometheus", *flags, cwd=cls.folder, stderr=output)
        poll("Prometheus is ready", lambda: "Server is ready" in log.read_text())
        return poll("its port", lambda: re.search(r"address=(127\.0\.0\.1:[1-9]\d*)", log.read_text()))[1]

    def ask(self, path, **parameters):
        return json.loads(get(f"http://{self.prometheus}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"))["data"]

    def wait_for_series(self, queries):
        self.assertTrue(queries)
        for query in queries:
            poll(query, lambda: self.ask("query", query=query)["result"])

    def test_metrics_follow_the_conventions_of_prometheus(self):
        token = (self.folder / "prometheus.token").read_text().strip()
        run("promtool", "check", "metrics", input=get(f"http://{self.master}/metrics", Authorization=f"Bearer {token}"))

    def test_alerts_select_existing_series_and_are_silent_on_a_healthy_cluster(self):
        (group,) = self.ask("rules")["groups"]
        self.wait_for_series(['up{job="citius"} == 1'])
        for rule in group["rules"]:
            self.wait_for_series(SELECTOR.findall(rule["query"]))
            self.assertEqual(self.ask("query", query=rule["query"])["result"], [], rule["name"])

    def test_every_panel_has_data_with_the_labels_of_its_legend(self):
        panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
        for target in (target for panel in panels if panel["type"] != "row" for target in panel["targets"]):
            query = target["expr"].replace("$master", self.master).replace("$__rate_interval", "1m")
            self.wait_for_series([*SELECTOR.findall(query), query])
            for label in re.findall(r"\{\{(\w+)\}\}", target.get("legendFormat", "")):
                self.assertIn(label, self.ask("query", query=query)["result"][0]["metric"], query)
