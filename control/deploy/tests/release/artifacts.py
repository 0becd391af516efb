"""The files that ci/release has written, and the tools that test them."""

import os
import tomllib
from pathlib import Path

from commands import PROJECT

RELEASE = Path(os.environ["RELEASE"])
TOOLS = Path(os.environ["RELEASE_TOOLS"])
VERSION = tomllib.loads((PROJECT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
IMAGE = f"localhost/citius:{VERSION}"
NOTICES = "THIRD-PARTY-LICENSES.txt"


def artifact(pattern):
    (path,) = RELEASE.glob(pattern)
    return path
