"""The Hugging Face Hub as an under-store, and its protocol at the endpoint, against a stand-in."""

import errno
import os
import random
import re
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx2
import pytest
import servers
from conftest import NUMBERS, raises, wait_until
from hub import TOKEN, stand_in
from huggingface_hub import HfApi, errors

WEIGHTS = random.Random(1).randbytes(20 << 20)
MODEL = {
    "config.json": b"{}",
    "empty": b"",
    "a b/c+d%.txt": b"odd",
    "a b/e/f": b"deep",
    "vocabulary": WEIGHTS[: 3 << 20],
    "weights": WEIGHTS,
}


@pytest.fixture
def hub(monkeypatch, tmp_path):
    for name in [name for name in os.environ if name.startswith(("HF_", "HUGGING_FACE_"))]:
        monkeypatch.delenv(name)
    with stand_in() as hub:
        monkeypatch.setenv("HF_ENDPOINT", hub.url)
        monkeypatch.setenv("HF_HOME", str(tmp_path))
        hub.model = hub.add("acme/model", MODEL)
        yield hub


@pytest.fixture
def cluster(hub, tmp_path, monkeypatch):
    """Each test has its own, because the endpoint uses all mounts of the Hub."""
    monkeypatch.setenv("CITIUS_HOME", "")
    monkeypatch.setenv("CITIUS_LOG", "warn,citius_cli::serve::hub_hashes=info")
    with servers.citius_local(tmp_path, 256, "--shards=1", "--hugepage-pool=false") as citius:
        yield citius


@pytest.fixture
def directory(cluster):
    cluster.run("mount", "add", "/hub", "hf://")
    return "/hub"


def files_in(top):
    return {str(path.relative_to(top)): path.read_bytes() for path in Path(top).rglob("*") if path.is_file()}


def output_of(cluster, *arguments):
    return subprocess.check_output([cluster.program, "--home", cluster.home, *arguments])


def error_of(cluster, *arguments):
    ended = subprocess.run([cluster.program, "--home", cluster.home, *arguments], capture_output=True, text=True)
    assert ended.returncode != 0 and not ended.stdout and TOKEN not in ended.stderr
    return ended.stderr


def client_of(cluster, *flags):
    variables = cluster.json("hub", "env", *flags)
    return HfApi(variables["HF_ENDPOINT"], token=variables["HF_TOKEN"])


@pytest.fixture
def download(tmp_path):
    """Returns the files that a new host gets."""
    return lambda client, name, **options: files_in(
        client.snapshot_download(name, cache_dir=tmp_path / str(next(NUMBERS)), **options)
    )


def test_the_mount_shows_models_and_data_sets_and_takes_no_writes(hub, here):
    hub.add("acme/unused", {})
    hub.add("datasets/acme/text", {"train/0.csv": b"1,2"})
    assert os.listdir(here.path) == []
    assert files_in(here / "acme/model") == MODEL and files_in(here / "datasets/acme/text") == {"train/0.csv": b"1,2"}
    assert sorted(os.listdir(here.path)) == ["acme", "datasets"] and sorted(os.listdir(here / "acme")) == [
        "model",
        "unused",
    ]
    assert os.getxattr(here / "acme/model", "user.hub.commit").decode() == hub.model.branches["main"]
    hub.requests.clear()
    assert (
        not any((here / path).exists() for path in [".git", "acme/model/missing", "acme/model/no/such"])
        and not hub.requests
    )
    assert not (here / "acme/typo").exists()
    for change in (
        (here / "acme/model/new").touch,
        (here / "acme/model/weights").unlink,
        lambda: open(here / "acme/model/empty", "a"),
    ):
        with raises(errno.EROFS):
            change()


def test_an_owner_a_repository_or_a_directory_can_be_mounted(hub, cluster, download):
    commit = hub.model.commit({"config.json": b"other"}, "refs/pr/1")
    cluster.run("mount", "add", "/pull", "hf://acme/model@refs%2Fpr%2F1")
    client = client_of(cluster)
    assert download(client, "acme/model", revision="refs/pr/1") == {"config.json": b"other"}
    with pytest.raises(errors.RepositoryNotFoundError, match="citius mount add"):
        download(client, "acme/unmounted")
    cluster.run("mount", "add", "/owner", "hf://acme")
    cluster.run("mount", "add", "/part", "hf://acme/model/a b")
    assert (
        output_of(cluster, "cat", "/pull/config.json", f"/owner/model@{commit}/config.json", "/part/e/f")
        == b"otherotherdeep"
    )
    assert download(client, "acme/model") == MODEL
    cluster.run("mount", "check", "/owner")


def test_the_endpoint_answers_as_the_hub_does(hub, cluster, directory, download, tmp_path):
    hub.add("datasets/acme/text", {"train/0.csv": b"1,2"})
    hub.model.commit({"config.json": b"other"}, "v2")
    hub.renamed["old"] = "acme/model"
    trees = []
    for client in HfApi(hub.url, token=TOKEN), client_of(cluster):
        assert download(client, "acme/model") == MODEL
        assert download(client, "old", revision="v2") == {"config.json": b"other"}
        assert download(client, "acme/text", repo_type="dataset") == {"train/0.csv": b"1,2"}
        trees.append(
            [
                {entry.path: entry for entry in client.list_repo_tree("acme/model", **options)}
                for options in ({"recursive": True}, {"path_in_repo": "a b"})
            ]
        )
        for error, name, revision in (
            (errors.RepositoryNotFoundError, "typo", None),
            (errors.RevisionNotFoundError, "model", "v3"),
            (errors.RemoteEntryNotFoundError, "model", None),
        ):
            with pytest.raises(error):
                client.hf_hub_download(f"acme/{name}", "missing", revision=revision, cache_dir=tmp_path / "errors")
    assert trees[0] == trees[1]
    for asked, part in ("3-9", WEIGHTS[3:10]), ("-5", WEIGHTS[-5:]), ("9999999-", WEIGHTS[9999999:]):
        headers = {"Authorization": f"Bearer {client.token}", "Range": f"bytes={asked}"}
        assert httpx2.get(f"{client.endpoint}/acme/model/resolve/main/weights", headers=headers).content == part
    with pytest.raises(errors.HfHubHTTPError, match="only lists and downloads"):
        client.delete_repo("acme/model")


def test_descriptions_and_refs_stay_until_an_update(hub, cluster, directory):
    def answers_of(client):
        info = client.model_info("acme/model")
        return info.pipeline_tag, info.library_name, client.list_repo_refs("acme/model")

    hub.model.description = {"pipeline_tag": "text-generation", "library_name": "transformers"}
    hub.model.tags["release/1"] = first = hub.model.commit({"f": b"1"}, "v1")
    real, client = HfApi(hub.url, token=TOKEN), client_of(cluster)
    # llama.cpp sends no other token.
    assert re.fullmatch("hf_[A-Za-z0-9]{34,253}", client.token)
    before = answers_of(real)
    assert answers_of(client) == before and before[0] == "text-generation"
    hub.model.description["pipeline_tag"] = "fill-mask"
    hub.model.commit({"f": b"2"}, "v2")
    assert answers_of(client) == before
    cluster.run("hub", "update", "/hub")
    assert answers_of(client) == answers_of(real) != before
    # The list follows a branch that is pinned apart from `main`.
    second = hub.model.commit({"f": b"3"}, "v1")
    assert client.list_repo_refs("acme/model").branches[1].target_commit == first
    assert output_of(cluster, "cat", "/hub/acme/model@v1/f") == b"3"
    assert client.list_repo_refs("acme/model").branches[1].target_commit == second


def test_paths_are_described_for_python_and_javascript(hub, cluster, directory):
    client = client_of(cluster)
    tree = {entry.path: entry for entry in HfApi(hub.url, token=TOKEN).list_repo_tree("acme/model", recursive=True)}
    paths = ["weights", "a b", "a b/c+d%.txt"]
    assert client.get_paths_info("acme/model", [*paths, "missing", "empty/below"]) == [tree[path] for path in paths]
    with httpx2.Client(base_url=client.endpoint, headers={"Authorization": f"Bearer {client.token}"}) as javascript:
        url = "/api/models/acme/model/paths-info/HEAD"
        assert javascript.post(url, json={"paths": ["weights"]}).json()[0]["lfs"]["size"] == len(WEIGHTS)
        assert javascript.post(url, json={"paths": ["../other/f"]}).status_code == 400
        empty = javascript.get("/acme/model/resolve/main/empty", headers={"Range": "bytes=0-0"})
        assert (empty.status_code, empty.headers["Content-Range"]) == (200, "bytes */0")
    assert httpx2.post(client.endpoint + url, json={"paths": ["weights"]}).status_code == 401


def test_kernels_are_served_with_the_trust_that_the_hub_gives(hub, cluster, directory, download):
    def is_trusted(owner):
        return client.get_organization_overview(owner).trustedKernelPublisher

    def first_version():
        branches = client.list_repo_refs("acme/relu", repo_type="kernel").branches
        (commit,) = [branch.target_commit for branch in branches if branch.name == "v1"]
        return download(client, "acme/relu", repo_type="kernel", revision=commit)

    files = {"build/torch-cpu/__init__.py": b"pass"}
    hub.add("kernels/acme/relu", {}).commit(files, "v1")
    hub.trusted_publishers = {"acme", "former"}
    client = client_of(cluster)
    assert list(map(is_trusted, ["acme", "former", "other"])) == [True, True, False]
    hub.trusted_publishers.remove("former")
    assert not is_trusted("former") and first_version() == files
    hub.turn_off()
    assert is_trusted("acme") and not is_trusted("former") and first_version() == files
    with pytest.raises(errors.HfHubHTTPError, match="does not say whether it trusts"):
        is_trusted("other")


def test_a_mirror_is_asked_for_all_pages_and_needs_no_refs(hub, cluster, download):
    with stand_in() as behind_the_mirror:
        hub.url_in_links, hub.missing_calls = behind_the_mirror.url, ["refs"]
        cluster.run("mount", "add", "/hub", "hf://", f"--option=hf_token={TOKEN}")
        client = client_of(cluster)
        assert download(client, "acme/model") == MODEL and not behind_the_mirror.requests
    (main,) = client.list_repo_refs("acme/model").branches
    assert (main.name, main.target_commit) == ("main", hub.model.branches["main"])


def test_a_cluster_downloads_each_file_once(hub, cluster, here, download, tmp_path):
    (tmp_path / "second").mkdir()
    with (
        servers.citius_worker(cluster, tmp_path / "second", 256, "--shards=1", "--hugepage-pool=false"),
        ThreadPoolExecutor() as hosts,
    ):
        assert all(files == MODEL for files in hosts.map(download, [client_of(cluster)] * 3, ["acme/model"] * 3))
        assert (
            sum(hub.sent) == sum(map(len, MODEL.values()))
            and hub.requests.count("/api/models/acme/model/revision/main") == 1
        )
        hub.turn_off()
        script = (
            f'eval "$({cluster.program} hub env)" && {Path(sys.executable).with_name("hf")} download --quiet acme/model'
        )
        printed = subprocess.check_output(
            script, shell=True, text=True, env=os.environ | {"HF_HUB_DISABLE_UPDATE_CHECK": "1"}
        )
        assert files_in(printed.strip()) == files_in(here / "acme/model") == MODEL


def test_cached_files_outlast_a_restart_while_the_hub_is_away(hub, download, tmp_path, monkeypatch):
    monkeypatch.setenv("CITIUS_HOME", "")
    flags = ["--shards=1", "--hugepage-pool=false", "--mount=/hub=hf://"]
    for _ in range(2):
        (tmp_path / "home/endpoint").unlink(missing_ok=True)
        with servers.citius_local(tmp_path, 256, *flags, keep_memory="60s") as cluster:
            assert download(client_of(cluster), "acme/model") == MODEL
            assert output_of(cluster, "ls", "/hub/acme") == b"model/\n"
            hub.turn_off()
            os.kill(cluster.pid, signal.SIGTERM)
            os.waitid(os.P_PID, cluster.pid, os.WEXITED | os.WNOWAIT)
    # This ends the keeper.
    (tmp_path / "home/keeper.sock").unlink()


def test_a_branch_moves_only_by_an_update_which_keeps_unchanged_files(hub, cluster, here, download):
    first = hub.model.branches["main"]
    assert (here / "acme/model/weights").read_bytes() == WEIGHTS
    newer = MODEL | {"config.json": b"[]", "a b/e/f": b"new"}
    second = hub.model.commit(newer)
    assert files_in(here / "acme/model") == MODEL
    hub.status = 429
    assert "rate limit" in error_of(cluster, "hub", "update", "/hub")
    assert download(client_of(cluster), "acme/model") == MODEL
    hub.status = None
    hub.sent.clear()
    assert cluster.json("hub", "update", "/hub") == {"path": "/hub/acme/model", "commit": second}
    assert files_in(here / "acme/model") == newer and sorted(hub.sent) == [2, 3]
    assert download(client_of(cluster), "acme/model", revision=first) == MODEL
    # The owner squashes the history.
    hub.model.commits.clear()
    hub.model.commit(newer)
    cluster.run("free", "/hub/acme/model")
    cluster.run("hub", "update", "/hub/acme/model")
    assert files_in(here / "acme/model") == newer


def test_a_loaded_tag_needs_no_hub_after_an_update_that_misses_another_repository(hub, cluster, directory, download):
    hub.add("acme/deleted", {"f": b"1"})
    hub.model.commit({"d/f": b"kept", "removed": b""}, "v1")
    cluster.run("load", "/hub/acme/deleted", "/hub/acme/model@v1")
    del hub.repositories["acme/deleted"]
    hub.model.commit({"d/f": b"kept"}, "v1")
    assert "acme/deleted" in error_of(cluster, "hub", "update", "/hub")
    cluster.run("mount", "add", "/newer", "hf://acme")
    hub.turn_off()
    assert download(client_of(cluster), "acme/model", revision="v1") == {"d/f": b"kept"}


def test_a_stranger_gets_no_gated_file_and_the_token_stays_with_the_hub(hub, cluster, download, tmp_path):
    hub.model.access = "gated"
    (tmp_path / "token").write_text(TOKEN + "\n")
    cluster.run("mount", "add", "/open", "hf://", "--option=hf_token=")
    cluster.run("mount", "add", "/hub", "hf://")
    assert "its own token" in error_of(cluster, "mount", "set", "/hub", f"--option=hf_endpoint={hub.storage_url}")
    assert download(client_of(cluster), "acme/model") == MODEL and set(hub.tokens_at_storage) == {None}
    cluster.run("user", "add", "eve")
    (tmp_path / "eve").write_bytes(output_of(cluster, "-q", "token", "add", "eve"))
    as_eve = f"--token-file={tmp_path}/eve"
    assert "lacks the right" in error_of(cluster, as_eve, "cat", "/hub/acme/model/config.json")
    assert "is gated" in error_of(cluster, as_eve, "cat", "/open/acme/model/config.json")
    assert "chmod 700" in error_of(cluster, "mount", "set", "/open", f"--option=hf_token={TOKEN}")
    eve = client_of(cluster, as_eve)
    assert re.fullmatch("hf_[A-Za-z0-9]{34,253}", eve.token)
    with pytest.raises(errors.GatedRepoError):
        download(eve, "acme/model")

    def status_with(token):
        return httpx2.get(
            f"{eve.endpoint}/acme/model/resolve/main/config.json", headers={"Authorization": f"Bearer {token}"}
        ).status_code

    cluster.run("setfacl", "-m", "user:eve:rx", "/hub")
    assert [status_with(token) for token in (eve.token, eve.token[:-1], TOKEN)] == [200, 401, 401]
    cluster.run("user", "rm", "eve")
    wait_until(lambda: status_with(eve.token) == 401)
    assert TOKEN.encode() not in output_of(cluster, "--json", "mount", "ls") + (tmp_path / "citius.log").read_bytes()


def test_errors_say_what_is_wrong(hub, cluster, directory, monkeypatch):
    hub.add("acme/gated", MODEL, "gated")
    hub.add("acme/private", MODEL, "private")
    for words, *arguments in [
        ("check the name", "hf://acme/typo"),
        ("check the name", "hf://nobody"),
        ("after the @", "hf://acme/model@v9"),
        ("hf://OWNER/MODEL", "hf://acme/a b"),
        ("is not a folder", "hf://acme/model/weights"),
        ("private repository needs a token", "hf://acme/private"),
        ("accept its terms", "hf://acme/gated"),
        ("token is wrong", "hf://", "--option=hf_token=hf_expired"),
        ("hf_token", "hf://", "--option=hf_tokn=x"),
    ]:
        assert words in error_of(cluster, "mount", "add", "/new", *arguments)
    # The token of a login is not for the server that an option names.
    monkeypatch.setenv("HF_TOKEN", TOKEN)
    assert "needs a token" in error_of(
        cluster, "mount", "add", "/new", "hf://acme/gated", f"--option=hf_endpoint={hub.url}"
    )
    hub.status = 429
    hub.requests.clear()
    assert "rate limit is reached for 240 s" in error_of(cluster, "ls", "/hub/acme/model") and len(hub.requests) == 1


def test_the_rate_limit_is_passed_on_or_waited_for(hub, cluster, here):
    # Without this, the worker would wait out a short window by itself.
    cluster.run("mount", "set", "/hub", "--option=retries_max=0")
    client = client_of(cluster)
    assert (here / "acme/model/config.json").exists()
    hub.status = 429
    for path in "acme/model/resolve/main/config.json", "api/models/acme/other/revision/main":
        answer = httpx2.get(f"{client.endpoint}/{path}", headers={"Authorization": f"Bearer {client.token}"})
        assert (answer.status_code, answer.headers["Retry-After"]) == (429, "240")
    hub.window_s = 2
    hub.requests.clear()
    with ThreadPoolExecutor() as pool:
        content = pool.submit((here / "acme/model/config.json").read_bytes)
        wait_until(lambda: content.done() or sum("/resolve/" in request for request in hub.requests) > 2)
        hub.status = None
        assert content.result() == MODEL["config.json"]


def test_a_missing_repository_may_be_mistyped_or_private(cluster, directory):
    assert "citius mount set /hub --option hf_token" in error_of(cluster, "ls", "/hub/acme/modle")
    assert "hf_token" not in error_of(cluster, "ls", "/other")


def test_wrong_bytes_are_refused(hub, cluster, directory):
    hub.sends_wrong_bytes = True
    for name in "config.json", "vocabulary":
        assert "does not match" in error_of(cluster, "head", "-c1", f"/hub/acme/model/{name}")
    client = client_of(cluster)
    url, headers = f"{client.endpoint}/acme/model/resolve/main/weights", {"Authorization": f"Bearer {client.token}"}
    resumed = headers | {"Range": f"bytes={len(WEIGHTS) - 1}-"}
    with pytest.raises(httpx2.TransportError):
        httpx2.get(url, headers=resumed, timeout=None)
    assert httpx2.get(url, headers=headers | {"Range": "bytes=0-9"}, timeout=None).status_code == 502
    hub.sends_wrong_bytes = False
    assert output_of(cluster, "cat", "/hub/acme/model/config.json") == b"{}"
    # The client may have kept wrong bytes of its first attempt.
    assert httpx2.get(url, headers=resumed, timeout=None).status_code == 409
    assert httpx2.get(url, headers=headers, timeout=None).content == WEIGHTS


def test_a_large_file_that_has_failed_its_hash_is_served_only_verified(hub, tmp_path, monkeypatch):
    monkeypatch.setenv("CITIUS_HOME", "")
    monkeypatch.setenv("CITIUS_LOG", "warn,citius_cli::serve::hub_hashes=info")
    weights, log = "/hub/acme/model/weights", tmp_path / "citius.log"
    hub.sends_wrong_bytes = True
    with servers.citius_local(tmp_path, 256, "--shards=1", "--hugepage-pool=false") as cluster:
        cluster.run("mount", "add", "/hub", "hf://")
        cluster.run("pin", weights)
        wait_until(lambda: "it was dropped from the cache" in log.read_text())
        assert "does not match" in error_of(cluster, "head", "-c1", weights)
    (cluster.home / "endpoint").unlink(missing_ok=True)
    with servers.citius_local(tmp_path, 256, "--shards=1", "--hugepage-pool=false") as cluster:
        assert "does not match" in error_of(cluster, "head", "-c1", weights)
        cluster.run("unpin", weights)
        hub.sends_wrong_bytes = False
        assert output_of(cluster, "cat", weights) == WEIGHTS
        wait_until(lambda: "matches the Hub's hash" in log.read_text())
        cluster.run("free", weights)
        hub.sends_wrong_bytes = True
        assert "does not match" in error_of(cluster, "cat", weights)


def test_downloads_outlast_stalls_and_the_end_of_a_signed_url(hub, cluster):
    cluster.run("mount", "add", "/model", "hf://acme/model", "--option=request_timeout=2s")
    for name in "config.json", "weights":
        hub.broken_bodies = 1
        assert output_of(cluster, "cat", f"/model/{name}") == MODEL[name]
    for hub.signature, asks_the_hub in ("first", False), ("second", True):
        hub.requests.clear()
        cluster.run("free", "/model/weights")
        assert output_of(cluster, "cat", "/model/weights") == WEIGHTS
        # The master also asks for the revision, whenever a sync interval has passed.
        assert any("/resolve/" in path for path in hub.requests) == asks_the_hub


def test_all_ranges_of_a_file_share_one_signed_url(hub, cluster):
    cluster.run("mount", "add", "/model", "hf://acme/model")
    assert output_of(cluster, "head", "-c1", "/model/weights") == WEIGHTS[:1]
    assert output_of(cluster, "cat", "/model/weights") == WEIGHTS
    assert len(hub.sent) > 1 and sum("/resolve/" in path for path in hub.requests) == 1
