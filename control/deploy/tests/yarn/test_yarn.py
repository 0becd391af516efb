"""Workers as a YARN service on Hadoop's mini cluster, by the commands of docs/deploy/machines.md; and the lineage runner `yarn`."""

import os
import shutil
from pathlib import Path

import pytest
from commands import CITIUS, DEPLOY, Client, background, examples, local_with_runner, run, wait_until

# Hadoop's scripts are not in its jars. These are the classes that they start.
LAUNCHERS = """
hdfs() { java org.apache.hadoop.fs.FsShell "${@:2}"; }
yarn() {
    if [ "$1" = jar ]; then java org.apache.hadoop.util.RunJar "${@:2}"; else java org.apache.hadoop.yarn.client.cli.ApplicationCLI "$@"; fi
}
"""


@pytest.fixture
def environment(tmp_path):
    """The variables with which programs reach a running mini cluster."""
    libraries, conf = Path(os.environ["HADOOP_LIBRARIES"]), tmp_path / "conf"
    conf.mkdir()
    shutil.copy(libraries / "log4j.properties", conf)
    settings = examples("machines", "On YARN")[0].replace("zookeeper.example.com", "127.0.0.1")
    (conf / "yarn-site.xml").write_text(f"<configuration>{settings}</configuration>")
    environment = os.environ | {
        "CLASSPATH": ":".join(map(str, [conf, *sorted(libraries.glob("jars/*.jar"))])),
        "HADOOP_CONF_DIR": str(conf),
        "JAVA_HOME": str(Path(shutil.which("java")).resolve().parents[1]),
        "JDK_JAVA_OPTIONS": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -XX:-UseContainerSupport "
        f"--add-opens=java.base/java.lang=ALL-UNNAMED -Djava.io.tmpdir={tmp_path} -Dservice.libdir={libraries}/jars",
    }
    with background("java", Path(__file__).with_name("MiniCluster.java"), cwd=tmp_path, env=environment) as cluster:
        wait_until((conf / "core-site.xml").exists, cluster)
        yield environment
        for log in tmp_path.glob("target/**/*logDir*/*/container_*/*.txt"):
            print(log, log.read_text()[-2000:])


@pytest.fixture
def hadoop(environment, tmp_path):
    """A function that runs a script with the commands `hdfs` and `yarn`."""
    return lambda script: run("bash", "-ec", LAUNCHERS + script, cwd=tmp_path, env=environment)


@pytest.fixture
def client(shared, tmp_path):
    home = tmp_path / "master"
    with background(CITIUS, "master", "--home", home, "--root", shared) as master:
        wait_until((home / "endpoint").exists, master)
        yield Client("127.0.0.1", (home / "token").read_text(), tmp_path)


def worker_processes():
    """Only processes of the sandbox are visible."""
    return run("pgrep", "-f", r"^\S*citius worker", status=None).split()


def test_service_starts_replaces_a_worker_grows_and_ends(hadoop, client, shared, tmp_path):
    shutil.copy(CITIUS, tmp_path / "citius")
    service = (DEPLOY / "yarn/citius.json").read_text()
    (tmp_path / "citius.json").write_text(service.replace("master.example.com", "127.0.0.1"))
    hadoop(examples("machines", "Start the YARN service")[0].replace("resourcemanager.example.com", "localhost"))
    workers = client.wait_for_workers(2)
    assert [worker["tiers"]["mem"]["capacity_bytes"] for worker in workers] == [4 << 30] * 2
    client.check_round_trip(shared, "first")

    killed = worker_processes()[0]
    run("kill", "-9", killed)
    addresses = {worker["data"] for worker in workers}
    wait_until(lambda: {worker["data"] for worker in client.workers()} - addresses)
    client.wait_for_workers(2)
    client.check_round_trip(shared, "second")

    grow, end = examples("machines", "Resize or stop the YARN service")
    hadoop(grow)
    client.wait_for_workers(3)
    client.check_round_trip(shared, "third")

    hadoop(end)
    wait_until(lambda: not worker_processes())


def test_lineage_attaches_to_its_application_and_kills_it(environment, hadoop, tmp_path):
    (tmp_path / "yarn").write_text(f'#!/bin/bash{LAUNCHERS}yarn "$@"')
    (tmp_path / "yarn").chmod(0o755)
    classpath = f"<name>yarn.application.classpath</name><value>{environment['CLASSPATH']}</value>"
    (tmp_path / "conf/yarn-site.xml").write_text(f"<configuration><property>{classpath}</property></configuration>")
    (jar,) = Path(os.environ["HADOOP_LIBRARIES"]).glob("jars/*distributedshell*.jar")
    runner = f"yarn={jar} -shell_env CITIUS_MASTER=127.0.0.1:7700 -shell_env CITIUS_TOKEN_FILE={tmp_path}/token"
    variables = environment | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    runs, go = tmp_path / "runs", tmp_path / "go"
    script = f"""echo run >>{runs}; until [ -e {go} ]; do sleep 0.2; done
        echo "$WORD" | {CITIUS} cp --write-type must-cache file:/dev/stdin {{output}}"""
    with local_with_runner(tmp_path, runner, env=variables) as client:
        options = ["--detach", "--runner=yarn", "--output=/out", "--checkpoint-delay=1h", "--env=WORD=it's $HOME"]
        client("lineage", "create", *options, "--", "sh", "-c", script)
        wait_until(lambda: runs.exists() or "failed" in client("lineage", "ls"))
        assert runs.exists(), client("lineage", "show", "1")
    with local_with_runner(tmp_path, runner, env=variables) as client:
        go.touch()
        client("lineage", "recompute", "1")
        assert (client("cat", "/out"), runs.read_text()) == ("it's $HOME", "run\n")
    go.unlink()
    with local_with_runner(tmp_path, runner, env=variables) as client:
        client("lineage", "recompute", "--detach", "1")
        wait_until(lambda: runs.read_text() == "run\nrun\n")
        client("rm", "/out")
        client("lineage", "rm", "1")
        wait_until(lambda: not run("pgrep", "-f", "^sh -c echo run", status=None))
        assert "citius-" in hadoop("yarn application -list -appStates KILLED")
