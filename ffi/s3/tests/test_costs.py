"""Calls to the master and requests to the bucket for small objects."""

import costs
from conftest import Place, error_of


def test_an_epoch_over_cached_objects_leaves_master_and_bucket_alone(tmp_path):
    with costs.lake(tmp_path) as lake:
        place = Place(variables := lake.cluster.json("s3", "env"), "lake", "set/")
        costs.check_epoch(
            lake,
            lambda name: Place(variables, "lake", f"set/{name}/").names(),
            place.get,
            lambda name: error_of(place.head, name) is None,
        )
