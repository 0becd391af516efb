"""The built site, which CITIUS_SITE names, and the mistakes that must fail a build. Run by `ci/test site`."""

import os
import tempfile
import unittest
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

from build import SiteError, build

SITE = Path(os.environ["CITIUS_SITE"])


class References(HTMLParser):
    """The URLs of a page, each with its tag."""

    def __init__(self, page):
        super().__init__()
        self.urls = []
        self.feed(page.read_text())

    def handle_starttag(self, tag, attrs):
        self.urls += [(tag, urlsplit(value)) for name, value in attrs if name in ("href", "src")]


class Site(unittest.TestCase):
    def setUp(self):
        self.pages = [page for page in SITE.rglob("*.html") if page.name != "404.html"]
        self.assertIn(SITE / "reference/commands.html", self.pages)

    def test_links_lead_to_files_and_nothing_is_loaded_from_other_origins(self):
        for page in self.pages:
            for tag, url in References(page).urls:
                is_valid = tag == "a" if url.netloc else (page.parent / unquote(url.path)).exists()
                self.assertTrue(is_valid, f"{page}: <{tag}> {url.geturl()}")

    def test_no_table_is_shown_as_text(self):
        self.assertEqual([page for page in self.pages if "\n|---|" in page.read_text()], [])


class Mistakes(unittest.TestCase):
    def test_missing_files_missing_anchors_and_unlisted_pages_fail_the_build(self):
        for item, error in [("[A](b.md)", "b.md"), ("[A](a.md), [x](a.md#nowhere)", "anchor"), ("none", "docs/a.md")]:
            with self.subTest(item), tempfile.TemporaryDirectory() as folder:
                root = Path(folder)
                (root / "docs").mkdir()
                (root / "docs/a.md").write_text("# A\n")
                (root / "docs/index.md").write_text(f"# Home\n\n## Pages\n\n- {item}\n")
                self.assertRaisesRegex(SiteError, error, build, root, root / "site")
