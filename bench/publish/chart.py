"""Renders the README's bar chart as SVG. Each panel has its own linear axis that starts at zero."""
import html
import math
import statistics
from typing import NamedTuple

from publish.results import Run, Unpublishable
from publish.summary import DELIVERIES, RECORDS, RESPONSES, rounded

WIDTH, MARGIN = 760, 20
AXIS_START, AXIS_WIDTH = 250, 410
ROW_HEIGHT, BAR_HEIGHT = 22, 15
# The picture has its own background, so it stays legible on a page that does not follow the preferred color scheme.
STYLE = """\
text { font: 13px system-ui, "Segoe UI", Helvetica, Arial, sans-serif; fill: #1f2328 }
.title { font-weight: 600; font-size: 14px }
.note { font-size: 12px; font-weight: 400; fill: #59636e }
.background { fill: #ffffff; stroke: #d1d9e0 }
.grid { stroke: #d1d9e0 }
.range { stroke: #1f2328; fill: none }
.ours { fill: #3d8bf2 }
.other { fill: #aab2bb }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc }
  .note { fill: #a5adb7 }
  .background { fill: #0d1117; stroke: #3d444d }
  .grid { stroke: #3d444d }
  .range { stroke: #f0f6fc }
  .other { fill: #656c76 }
}"""


class Panel(NamedTuple):
    title: str
    unit: str
    bars: dict[str, list[float]]
    """The results of every run, by the name of the bar."""


def panel(run: Run, title: str, unit: str, benchmark: str, key: str, prefixes: dict[str, str]) -> Panel:
    """Shows each system in its fastest configuration among the rows that start with its prefix."""
    results = run[benchmark]
    return Panel(title, unit, {name: results.values(results.best(start, key), key) for name, start in prefixes.items()})


def appends(run: Run) -> Panel:
    return panel(run, "Appends of 1 KiB from 256 clients", "appends/s", "append", RESPONSES, {
        "Millrace, synced": "millrace, 256", "Redis, synced": "Redis XADD always, 256",
        "JetStream, synced": "JetStream R1 always, 256",
        "JetStream, not synced (default)": "JetStream R1 default, 256"})


def realistic_appends(run: Run) -> Panel:
    return panel(run, "Appends of 1 KiB from 256 clients to 8 shards", "appends/s", "realistic-append", RESPONSES, {
        "Millrace, plain requests": "plain, 256", "Millrace, with token and keys": "all three, 256"})


def batches(run: Run) -> Panel:
    return panel(run, "Records of 256 B, batched or pipelined, two cores", "records/s", "batch", RECORDS, {
        "Millrace, synced": "millrace", "JetStream, synced": "JetStream R1 always",
        "JetStream, not synced (default)": "JetStream R1 default"})


def fanout(run: Run) -> Panel:
    return panel(run, "Live events to 2,000 readers, one at a time", "deliveries/s", "fanout", DELIVERIES, {
        "Millrace": "millrace, 2,000 readers, single", "nchan": "nchan, 2,000 readers, single"})


def cluster(run: Run) -> Panel:
    return panel(run, "Three nodes on two cores, 8 shards, 1 KiB per request", "records/s", "cluster", RECORDS, {
        "Millrace on JetStream, synced": "millrace, 8 shards, requests of 1 KiB",
        "JetStream directly, synced": "JetStream R3 always, 8 shards, messages of 1 KiB"})


def ticks(highest: float) -> list[float]:
    """Returns at most six round values from zero to at least `highest`."""
    magnitude = 10 ** math.floor(math.log10(highest / 5))
    step = next(magnitude * factor for factor in (1, 2, 2.5, 5, 10) if magnitude * factor * 5 >= highest)
    return [step * index for index in range(math.ceil(highest / step) + 1)]


def text(x: float, y: float, content: str, style: str = "", anchor: str = "start") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" class="{style}" text-anchor="{anchor}">{html.escape(content)}</text>'


def draw(chart: Panel, top: int) -> tuple[list[str], int]:
    """Returns the panel's elements and the position of its lower edge."""
    marks = ticks(max(map(max, chart.bars.values())))
    scale = AXIS_WIDTH / marks[-1]
    first = top + 26
    bottom = first + ROW_HEIGHT * len(chart.bars)
    elements = [
        text(MARGIN, top + 14, chart.title, "title"), text(WIDTH - MARGIN, top + 14, chart.unit, "note", "end")]
    for mark in marks:
        x = AXIS_START + mark * scale
        elements += [f'<path class="grid" d="M{x:.1f} {first}V{bottom}"/>',
                     text(x, bottom + 14, f"{mark:,.0f}", "note", "middle")]
    for index, (name, values) in enumerate(chart.bars.items()):
        middle = first + ROW_HEIGHT * (index + 0.5)
        median = statistics.median(values)
        low, high = (AXIS_START + extreme(values) * scale for extreme in (min, max))
        elements += [
            text(AXIS_START - 10, middle + 4, name, anchor="end"),
            f'<rect class="{"ours" if name.startswith("Millrace") else "other"}" x="{AXIS_START}" '
            f'y="{middle - BAR_HEIGHT / 2}" width="{median * scale:.1f}" height="{BAR_HEIGHT}"/>',
            f'<path class="range" d="M{low:.1f} {middle - 3}v6m0 -3H{high:.1f}m0 -3v6"/>',
            text(WIDTH - MARGIN, middle + 4, rounded(median), anchor="end")]
    return elements, bottom + 32


def svg(run: Run) -> str:
    panels = list(run.available("chart panel", [appends, realistic_appends, batches, fanout, cluster]))
    if not panels:
        raise Unpublishable("The results have nothing to chart. Run `bench/run.sh append` first.")
    elements, top = [], MARGIN
    for one in panels:
        drawn, top = draw(one, top)
        elements += drawn
    versions = [f"{name} {run.peers[name]}" for name in ("Redis", "nats-server", "nchan") if name in run.peers]
    notes = [
        "Longer is better. Bars are medians, and lines span the slowest to the fastest run. Each panel has its own "
        "scale.",
        f"The server has one core unless stated otherwise. {', '.join([f'Millrace {run.commit}', *versions])}."]
    elements += [text(MARGIN, top + 8 + 17 * index, note, "note") for index, note in enumerate(notes)]
    height = top + 25 + MARGIN
    description = " ".join(
        f"{one.title}, in {one.unit}: "
        + "; ".join(f"{name} {rounded(statistics.median(values))}" for name, values in one.bars.items()) + "."
        for one in panels)
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" '
        'role="img">',
        "<title>Throughput of Millrace and other systems</title>", f"<desc>{html.escape(description)}</desc>",
        f"<style>\n{STYLE}\n</style>",
        f'<rect class="background" x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="6"/>',
        *elements, "</svg>", ""])
