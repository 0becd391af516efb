"""The lineage runner `kubernetes`, with the template of its guide. The test does the work of the missing kubelet."""

import json

from commands import CITIUS, examples, local_with_runner, run, wait_until


def get(*arguments):
    return json.loads(run("kubectl", "get", *arguments, "--output=json"))["items"]


def end_pod(phase, action=lambda container: None):
    (pod,) = wait_until(lambda: get("pods", "--field-selector=status.phase=Pending"))
    action(pod["spec"]["containers"][0])
    run(
        "kubectl",
        "patch",
        "pod",
        pod["metadata"]["name"],
        "--subresource=status",
        "--patch",
        json.dumps({"status": {"phase": phase}}),
    )


def test_jobs_are_attached_to_repeated_failed_and_deleted(control_plane, tmp_path):
    def execute(container):
        variables = {variable["name"]: variable["value"] for variable in container["env"]}
        variables |= {"CITIUS_MASTER": "127.0.0.1:7700", "CITIUS_TOKEN_FILE": str(tmp_path / "token")}
        run(*(word.replace("$$", "$") for word in container["command"]), env=variables)

    (tmp_path / "job.json").write_text(examples("../lineage", "A template for Kubernetes")[0])
    runner = f"kubernetes={tmp_path}/job.json --namespace default"
    create = ["lineage", "create", "--detach", "--runner=kubernetes", "--checkpoint-delay=1h"]
    with local_with_runner(tmp_path, runner) as client:
        client(
            *create,
            "--output=/out",
            "--",
            "sh",
            "-c",
            f"echo made | {CITIUS} cp --write-type must-cache file:/dev/stdin $CITIUS_OUTPUT",
        )
        wait_until(lambda: get("jobs"))
    # The first restart finds the Job, and the second has lost its output.
    for jobs in [1, 2]:
        with local_with_runner(tmp_path, runner) as client:
            client("lineage", "recompute", "--detach", "1")
            end_pod("Succeeded", execute)
            client("lineage", "recompute", "1")
            assert (client("cat", "/out"), len(get("jobs"))) == ("made", jobs)
    with local_with_runner(tmp_path, runner) as client:
        client(*create, "--output=/other", "--", "false")
        end_pod("Failed")
        wait_until(lambda: "has failed in Kubernetes" in client("lineage", "show", "2"))
        client("lineage", "recompute", "--detach", "2")
        wait_until(lambda: len(get("jobs")) == 4)
        client("lineage", "rm", "2")
        wait_until(lambda: len(get("jobs")) == 3)
