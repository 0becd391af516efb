"""Builds the documentation site from docs/ with Zensical: `python build.py FOLDER`. A broken link fails the build.

Pages link to files all over the repository. Those files become pages too, below `source/`, so the site stands alone.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parent.parent
IMAGES = {".png", ".jpg", ".svg", ".webp"}
# Code comes first, so that nothing in it is taken for a link.
CODE_OR_LINK = re.compile(r"(?P<ticks>`+).*?(?P=ticks)|\]\((?P<target>[^)#:\s]+)(?=[)#])", re.DOTALL)
# Python-Markdown knows a language after a fence, but not rustdoc's attributes.
FENCE_ATTRIBUTES = re.compile(r"^(```\w+),.*$", re.MULTILINE)
NOT_SEARCHED = "---\nsearch:\n  exclude: true\n---\n"


class SiteError(Exception):
    """A mistake in the pages."""


def page_of(source: Path) -> Path:
    """The place in the site of a file or folder of the repository."""
    page = source.relative_to("docs") if source.is_relative_to("docs") else "source" / source
    return page if page.suffix in {".md", *IMAGES} else page.with_name(page.name + ".md")


def markdown_of(root: Path, source: Path) -> str:
    path = root / source
    if source.suffix == ".md":
        return FENCE_ATTRIBUTES.sub(r"\1", path.read_text())
    if path.is_dir():
        names = subprocess.check_output(["git", "ls-files"], cwd=path, text=True)
        return f"{NOT_SEARCHED}# {source}/\n\nThis folder of the repository contains:\n\n```text\n{names}```\n"
    return f"{NOT_SEARCHED}# {source}\n\n`````{source.suffix[1:]}\n{path.read_text()}\n`````\n"


def copy_page(root: Path, source: Path, pages: Path) -> set[Path]:
    """Copies one file with its links adjusted, and returns their targets."""
    page, targets = pages / page_of(source), set()

    def relink(match: re.Match) -> str:
        if not match["target"]:
            return match[0]
        target = Path(os.path.normpath(source.parent / match["target"]))
        if target.is_absolute() or ".." in target.parts or not (root / target).exists():
            raise SiteError(f"{source} links to {match['target']}, which is not in the repository")
        targets.add(target)
        return "](" + os.path.relpath(pages / page_of(target), page.parent)

    page.parent.mkdir(parents=True, exist_ok=True)
    if source.suffix in IMAGES:
        shutil.copy(root / source, page)
    else:
        page.write_text(CODE_OR_LINK.sub(relink, markdown_of(root, source)))
    return targets


def navigation(index: str) -> str:
    """The navigation as TOML: a section for each heading of the index, with the links that begin its list items."""
    sections = ['{ Home = "index.md" }']
    for section in index.split("\n## ")[1:]:
        links = re.findall(r"^- \[(.+?)\]\((.+?)\)", section, re.MULTILINE)
        entries = ", ".join(f"{{ {json.dumps(title)} = {json.dumps(page)} }}" for title, page in links)
        sections.append(f"{{ {json.dumps(section.splitlines()[0])} = [{entries}] }}")
    return f"nav = [{', '.join(sections)}]\n"


def build(root: Path, output: Path) -> None:
    with tempfile.TemporaryDirectory() as folder:
        project, copied = Path(folder), {Path("docs/index.md")}
        wanted = copy_page(root, Path("docs/index.md"), project / "docs")
        if unlisted := {page.relative_to(root) for page in root.glob("docs/**/*.md")} - wanted - copied:
            raise SiteError(f"add these pages to docs/index.md: {', '.join(sorted(map(str, unlisted)))}")
        while remaining := wanted - copied:
            copied |= remaining
            wanted = wanted.union(*(copy_page(root, source, project / "docs") for source in remaining))

        shutil.copy(HERE / "site.css", project / "docs")
        settings = (HERE / "zensical.toml").read_text() + navigation((project / "docs/index.md").read_text())
        (project / "zensical.toml").write_text(settings)
        command = [sys.executable, "-m", "zensical", "build", "--strict"]
        done = subprocess.run(command, cwd=project, capture_output=True, text=True)
        if done.returncode != 0:
            raise SiteError(done.stdout + done.stderr)
        shutil.copytree(project / "site", output, dirs_exist_ok=True)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    try:
        build(REPOSITORY, Path(sys.argv[1]))
    except SiteError as error:
        sys.exit(f"cannot build the site: {error}")
