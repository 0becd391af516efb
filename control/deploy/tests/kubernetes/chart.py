"""Renders the Helm chart."""

import yaml
from cluster import IMAGE
from commands import DEPLOY, run

CHART = DEPLOY / "kubernetes/chart"
REQUIRED = {"image": IMAGE, "root": "/shared"}


def render(values):
    """The objects of the release `citius`, by kind and name."""
    text = run("helm", "template", "citius", CHART, "--values", "-", input=yaml.dump(REQUIRED | values))
    return {(item["kind"], item["metadata"]["name"]): item for item in yaml.safe_load_all(text)}


def pod_of(objects, role):
    return objects["StatefulSet", f"citius-{role}"]["spec"]["template"]["spec"]
