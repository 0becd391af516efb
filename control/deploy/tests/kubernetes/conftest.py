"""A Kubernetes without nodes."""

import cluster
import pytest


@pytest.fixture
def control_plane(tmp_path):
    with cluster.control_plane(tmp_path, "statefulset,job,serviceaccount"):
        yield
