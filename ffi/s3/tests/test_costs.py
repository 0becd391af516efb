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


def test_a_recursive_listing_asks_for_a_directory_and_its_subdirectories_at_once(tmp_path):
    with costs.lake(tmp_path, delay=1) as lake:
        keys = {"AWS_ACCESS_KEY_ID": lake.direct.key, "AWS_SECRET_ACCESS_KEY": lake.direct.secret}
        direct = Place({**keys, "AWS_ENDPOINT_URL": lake.direct.endpoint}, lake.direct.name, "table/")
        for name in (names := [f"day={day}/part" for day in range(9)]):
            direct.put(name)
        place, listed = Place(lake.cluster.json("s3", "env"), "lake", "table/"), []
        lake.cluster.run("ls", "/lake")
        at_once = []
        cost = lake.cost(lambda: at_once.append(lake.requests_at_once(lambda: listed.extend(place.names()))))
        assert (listed, cost.requests, at_once) == (names, 2, [2])
