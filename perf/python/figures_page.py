"""Turns the samples of figures.py into sections of the page, and a chart. Each measured row is shown, whoever wins it."""

import re
import statistics
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from html import escape
from itertools import groupby

CITIUS, BUCKET, PEERS = "Citius", "the bucket", ("JuiceFS", "GeeseFS", "rclone")
COLOURS = {CITIUS: "#2563eb", BUCKET: "#4b5563"}
PEER_COLOUR, LOSS_COLOUR, TEXT_COLOUR = "#b6bcc6", "#b91c1c", "#111827"
# The chart has two columns of panels. All in pixels.
PANEL_WIDTH, NAME_WIDTH, BAR_WIDTH, LINE, MARGIN = 440, 70, 250, 15, 12

METHOD = """\
### Method

- **The bucket** is SeaweedFS behind a proxy that {run.bucket}.
  Its column is boto3 without a cache, with parallel ranges and parts for the large file. To unpack, it sends one object
  after another, without modes or times.
- **Each figure is the median of {run.rounds} rounds**, with the slowest and the fastest in brackets. The sides take turns in
  each workload, and another one begins in each round. All processes share the cores, so small differences mean little.
- **Each workload has a new mount** with an empty cache. *Again* is the next pass, which the kernel's cache may serve.
- **Only modes with the same promise are compared.** The run fails if the bucket lacks promised bytes. Citius trusts its metadata
  for a second outside a scan, and other mounts of plain objects for {run.metadata_age}. JuiceFS reads a copy in its own format, and has its metadata in a local SQLite
  file, so it never asks the bucket for a listing.
- **Each mount has its defaults**, a folder for its cache, and the options below.
"""


@dataclass(frozen=True)
class Row:
    section: str
    title: str
    unit: str


@dataclass(frozen=True)
class Sample:
    speed: float
    requests: int


@dataclass(frozen=True)
class Run:
    """The circumstances of a measurement, as the page words them."""

    measured: str
    bucket: str
    metadata_age: str
    rounds: int
    versions: dict[str, str]
    # The options of each mount, by section.
    modes: dict[str, dict[str, str]]


@dataclass(frozen=True)
class Text:
    """What a part of figures.py says on the page, and in the README."""

    section: str
    headline: str


Sides = dict[str, list[Sample]]
Results = dict[Row, Sides]


def speed(samples: list[Sample]) -> float:
    return statistics.median(sample.speed for sample in samples)


def ratio(sides: Sides) -> float | None:
    """The speed of Citius as a multiple of the fastest other side, if there is one."""
    others = [speed(samples) for name, samples in sides.items() if name != CITIUS]
    return speed(sides[CITIUS]) / max(others) if others else None


def is_loss(sides: Sides) -> bool:
    return (ratio(sides) or 1) < 1


def number(value: float) -> str:
    return f"{value:,.{0 if value >= 10 else 1 if value >= 1 else 2}f}"


def spread(values: Sequence[float]) -> str:
    return number(statistics.median(values)) + f" ({number(min(values))} to {number(max(values))})" * (len(values) > 1)


def multiple(value: float) -> str:
    """A ratio of speeds, which is bold if it is a loss."""
    bold = "**" * (value < 1)
    return f"{bold}{number(value)}x{bold}"


def names_in(results: Results) -> list[str]:
    return [name for name in [CITIUS, BUCKET, *PEERS] if any(name in sides for sides in results.values())]


def sections(results: Results) -> list[tuple[str, Results]]:
    return [(title, dict(rows)) for title, rows in groupby(results.items(), lambda item: item[0].section)]


def table(head: list[str], rows: Iterable[list[str]], align: str = "--:") -> str:
    lines = [head, ["---", *[align] * (len(head) - 1)], *rows]
    return "".join(f"| {' | '.join(cells)} |\n" for cells in lines)


def cells(sides: Sides, names: list[str], show: Callable[[list[Sample]], str]) -> list[str]:
    return [show(sides[name]) if name in sides else "" for name in names]


def speeds_table(results: Results) -> str:
    def show(samples: list[Sample]) -> str:
        return spread([sample.speed for sample in samples])

    names, rows = names_in(results), []
    for row, sides in results.items():
        bold = "**" * is_loss(sides)
        compared = multiple(ratio(sides)) if ratio(sides) else ""
        rows.append([f"{bold}{row.title}{bold}, {row.unit}/s", *cells(sides, names, show), compared])
    return table(["workload", *names, "Citius to the fastest other"], rows)


def requests_table(results: Results) -> str:
    def show(samples: list[Sample]) -> str:
        return f"{statistics.median_low(sample.requests for sample in samples):,}"

    names = names_in(results)
    rows = ([row.title, *cells(sides, names, show)] for row, sides in results.items())
    return table(["requests to the bucket", *names], rows)


def modes_table(results: Results, run: Run) -> str:
    def show(flags: str | None) -> str:
        return "has no such mode" if flags is None else f"`{flags}`" if flags else "its defaults"

    rows = ([title, *(show(modes.get(title)) for modes in run.modes.values())] for title, _ in sections(results))
    return table(["options for", *(f"{name} {run.versions[name]}" for name in run.modes)], rows, "---")


def folder_text(results: Results, run: Run) -> Text:
    missing = [name for name in PEERS if name not in run.versions]
    losses = f"loses {sum(map(is_loss, results.values()))} of the {len(results)}"
    parts = [
        "## Citius as a folder\n",
        f"{run.measured}\n**Citius {losses} rows**, which are bold."
        + (f" Missing from this run: {', '.join(missing)}.\n" if missing else "\n"),
        "![The speed of each side in each workload](figures.svg)\n",
    ]
    for title, rows in sections(results):
        parts += [f"### {title}\n", speeds_table(rows), requests_table(rows)]
    headline = f"As a folder, Citius **{losses} workloads** of this chart to its bucket or to another mount.\n"
    return Text("\n".join([*parts, METHOD.format(run=run), modes_table(results, run)]), headline)


def with_part(page: str, name: str, content: str) -> str:
    """Replaces what stands between the two marks of a part."""
    first, last = f"<!-- figures.py writes the part {name} -->\n", f"<!-- end of the part {name} -->\n"
    filled, count = re.subn(f"{first}.*?{last}", lambda _: f"{first}\n{content}\n{last}", page, flags=re.DOTALL)
    if count != 1:
        raise ValueError(f"a page must have the marks of the part {name} once")
    return filled


def text(x: float, y: float, words: str, colour: str = TEXT_COLOUR, more: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" fill="{colour}" {more}>{escape(words.replace("`", ""))}</text>'


def panel(row: Row, sides: Sides, x: int, y: int) -> list[str]:
    """A title, and a bar for each side. The fastest bar has the full width."""
    fastest, left = max(map(speed, sides.values())), x + NAME_WIDTH
    title, colour = (f"{row.title} (a loss)", LOSS_COLOUR) if is_loss(sides) else (row.title, TEXT_COLOUR)
    shapes = [text(x, y, title, colour, 'font-weight="bold"')]
    for line, name in enumerate(names_in({row: sides}), 1):
        base, width = y + line * LINE, max(1, round(BAR_WIDTH * speed(sides[name]) / fastest))
        shapes += [
            text(x, base, name),
            f'<rect x="{left}" y="{base - 10}" width="{width}" height="11" fill="{COLOURS.get(name, PEER_COLOUR)}"/>',
            text(left + width + 5, base, f"{number(speed(sides[name]))} {row.unit}/s"),
        ]
    return shapes


def chart(results: Results) -> str:
    shapes, y = [], MARGIN
    for title, rows in sections(results):
        shapes.append(text(MARGIN, y + LINE, title, more='font-size="15" font-weight="bold"'))
        y += 2 * LINE
        height = (len(names_in(rows)) + 2) * LINE
        for index, (row, sides) in enumerate(rows.items()):
            shapes += panel(row, sides, MARGIN + index % 2 * PANEL_WIDTH, y + MARGIN + index // 2 * height)
        y += (len(rows) + 1) // 2 * height
    size = f'width="{2 * PANEL_WIDTH + MARGIN}" height="{y}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="11">'
    return "\n".join([head, f'<rect {size} fill="white"/>', *shapes, "</svg>\n"])
