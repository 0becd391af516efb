"""The command that writes the page of figures, perf/python/figures.py."""

import subprocess
import sys
from xml.etree import ElementTree

import figures_page
from figures_page import BUCKET, CITIUS, Row, Run, Sample
from servers import PROJECT


def samples(*speeds):
    return [Sample(speed, requests=7) for speed in speeds]


def test_the_page_has_medians_losses_and_missing_peers():
    results = {
        Row("Reads", "Won", "files"): {BUCKET: samples(10, 10, 10), CITIUS: samples(900, 20, 30)},
        Row("Reads", "Lost", "MiB"): {CITIUS: samples(50, 50, 50), BUCKET: samples(10, 10, 10), "rclone": samples(100)},
        Row("Writes", "Alone", "files"): {CITIUS: samples(20, 20, 20)},
    }
    modes = {CITIUS: {"Reads": "", "Writes": "--write-back"}, "rclone": {"Reads": ""}}
    page = figures_page.page(results, Run("", "", "", "", "", 3, {CITIUS: "1", "rclone": "2"}, modes))
    assert "| Won, files/s | 30 (20 to 900) | 10 (10 to 10) |  | 3.0x |" in page
    assert "| **Lost**, MiB/s |" in page and "| **0.50x** |" in page and "It loses 1 of the 3 rows" in page
    assert (
        "Missing from this run: JuiceFS, GeeseFS." in page and "| Writes | `--write-back` | has no such mode |" in page
    )
    chart = ElementTree.fromstring(figures_page.chart(results))
    assert {"Won", "Lost (a loss)", "Alone"} <= {shape.text for shape in chart}
    bars = [int(shape.get("width")) for shape in chart if shape.get("x") and shape.tag.endswith("rect")]
    assert bars == [250, 83, 125, 25, 250, 250]


def test_the_command_measures_every_row(tmp_path):
    command = [sys.executable, "-B", PROJECT / "perf/python/figures.py", "--scale=0.01", f"--output={tmp_path}"]
    assert subprocess.check_output(command, text=True).count(f": {CITIUS}: ") == 3 * 14
    assert "of the 14 rows" in (tmp_path / "figures.md").read_text()
    ElementTree.parse(tmp_path / "figures.svg")
