"""Writes DEPENDENCIES.tsv and THIRD-PARTY-LICENSES.txt for ci/release: `python dependencies.py FOLDER CARGO_FLAG...`.

They cover the crates of the build with these flags, and the packages in the bundle of the web UI. Macros and build scripts are not shipped.
"""

import json
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

UI = Path(__file__).resolve().parents[2] / "ui"
LICENSE_FILE = re.compile(r"(licen[cs]e|copying|copyright|notice)(?!.*\.rs$)", re.IGNORECASE)


class Dependency(NamedTuple):
    kind: str
    name: str
    version: str
    license: str
    texts: list[str]


def output_of(*command: str) -> str:
    return subprocess.check_output(command, text=True)


def license_texts(package: dict) -> list[str]:
    # Subfolders have the licenses of code that a crate has taken from others, such as C libraries.
    paths = sorted(Path(package["manifest_path"]).parent.rglob("*"))
    texts = [path.read_text("utf-8", "replace") for path in paths if LICENSE_FILE.match(path.name) and path.is_file()]
    origin = ", ".join(filter(None, [*package["authors"], package["repository"]]))
    return texts or [f"{package['license']}. The crate has no license file. It is from {origin}"]


def crates(flags: list[str]) -> Iterator[Dependency]:
    # `cargo metadata` alone would list the dependencies of the whole workspace and its tests.
    tree = output_of("cargo", "tree", *flags, "--edges=normal,no-proc-macro", "--prefix=none")
    shipped = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    metadata = output_of(
        "cargo", "metadata", "--locked", "--all-features", "--filter-platform=host-tuple", "--format-version=1"
    )
    packages = {(package["name"], package["version"]): package for package in json.loads(metadata)["packages"]}
    for name, version in sorted(shipped):
        if (package := packages[name, version])["source"]:
            yield Dependency("cargo", name, version, package["license"], license_texts(package))


def ui_packages() -> Iterator[Dependency]:
    locked = json.loads((UI / "package-lock.json").read_bytes())["packages"]
    _, *parts = re.split(r"^==== (\S+) (\S+) ====$", (UI / "site/LICENSES.txt").read_text("utf-8"), flags=re.MULTILINE)
    for name, version, text in zip(parts[::3], parts[1::3], parts[2::3]):
        yield Dependency("npm", name, version, locked[f"node_modules/{name}"]["license"], [text])


def write(folder: Path, flags: list[str]) -> None:
    standard_library = Dependency("rust", "std", output_of("rustc", "--version").split()[1], "MIT OR Apache-2.0", [])
    rows, names_by_text = ["kind\tname\tversion\tlicense\n"], defaultdict(set)
    for dependency in [standard_library, *crates(flags), *ui_packages()]:
        rows.append("\t".join(dependency[:4]) + "\n")
        for text in dependency.texts:
            names_by_text[text.strip()].add(f"{dependency.name} {dependency.version}")
    sections = [f"==== {', '.join(sorted(names))} ====\n\n{text}\n" for text, names in names_by_text.items()]
    (folder / "DEPENDENCIES.tsv").write_text("".join(rows), "utf-8")
    (folder / "THIRD-PARTY-LICENSES.txt").write_text("\n".join(sections), "utf-8")


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    write(Path(sys.argv[1]), sys.argv[2:])
