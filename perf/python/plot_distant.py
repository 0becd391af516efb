#!/usr/bin/env python3
"""Draws the table of distant.py, each speed as a multiple of going straight to the bucket. Needs matplotlib.

perf/python/plot_distant.py RECORD.md      # writes RECORD.svg
"""

import re
import sys
from collections import defaultdict
from pathlib import Path

from matplotlib import pyplot

BASELINES = "boto3", "straight from S3", "S3A"
ROW = re.compile(r"^\| ([^|]+) \| ([^|]+) \| ([\d,.]+) (files/s|MiB/s|ms) \|", re.MULTILINE)


def ratios(table: str) -> dict[str, dict[str, float]]:
    """By workload and side. Workloads without a baseline are left out."""
    speeds, baselines = defaultdict(dict), {}
    for workload, side, number, unit in ROW.findall(table):
        speed = float(number.replace(",", "")) ** (-1 if unit == "ms" else 1)
        if side.startswith(BASELINES):
            baselines[workload] = speed
        else:
            speeds[workload][side] = speed
    return {
        name: {side: speed / baseline for side, speed in speeds[name].items()} for name, baseline in baselines.items()
    }


def main() -> None:
    record = Path(sys.argv[1]) if len(sys.argv) == 2 else sys.exit(__doc__)
    workloads = ratios(record.read_text())
    heights = [len(sides) for sides in workloads.values()]
    pyplot.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "", "font.size": 9, "xtick.minor.bottom": False})
    size = 7.5, 0.5 + 0.2 * sum(heights) + 0.3 * len(heights)
    figure, _ = pyplot.subplots(len(heights), sharex=True, height_ratios=heights, figsize=size, layout="constrained")
    for axes, (workload, sides) in zip(figure.axes, workloads.items()):
        colors = ["#2563eb" if side.startswith("citius") else "#9ca3af" for side in sides]
        bars = axes.barh(list(sides), [ratio - 1 for ratio in sides.values()], left=1, color=colors)
        axes.bar_label(bars, [f"{ratio:.{0 if ratio >= 10 else 2}f}x" for ratio in sides.values()], padding=3)
        axes.set(xscale="log", xlim=(0.2, 4000), xticks=[], frame_on=False)
        axes.set_title(workload, loc="left", fontsize=9, fontweight="bold")
        axes.axvline(1, color="black", linewidth=0.8)
        axes.invert_yaxis()
    figure.supxlabel("speed as a multiple of going straight to the bucket, on a logarithmic scale", fontsize=9)
    figure.savefig(record.with_suffix(".svg"), metadata={"Date": None})


if __name__ == "__main__":
    main()
