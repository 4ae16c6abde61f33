"""Draws the README's chart from the `--json` files of `busy_day.py --only overload`.

Each bar is the mean of all files. The SVG goes to standard output.
"""

import argparse
import json
from collections.abc import Iterator
from html import escape
from pathlib import Path
from statistics import fmean

from .report import Row

# The benchmark's setups, under the heading of their group.
GROUPS = {
    "Default settings": ["tidegate default", "haproxy default", "nginx default"],
    "Limit sized by hand": ["tidegate fair", "haproxy queue", "nginx cap"],
    "Limit set to auto": ["tidegate auto"],
}
PRODUCTS = {"tidegate": "tidegate", "haproxy": "HAProxy", "nginx": "nginx"}
PANELS = {"surge": "During 30 s at twice the capacity", "after": "In the 20 s afterwards"}

WIDTH, HEIGHT, MARGIN = 800, 326, 16
BARS_LEFT, BARS_TOP, BARS_BOTTOM = 236, 76, 296
PANEL_WIDTH, PIXELS_PER_PERCENT = 280, 2.3
ROW_HEIGHT, BAR_HEIGHT, GROUP_GAP = 26, 18, 18
STYLE = """
svg { font: 13px system-ui, sans-serif; fill: #1f2328 }
.background { fill: #fff } .bar { fill: #8c959f } .tidegate { fill: #0969da }
.title { font-size: 15px } .title, .heading { font-weight: 600 }
.product { text-anchor: end } .ideal { text-anchor: middle }
line { stroke: #8c959f; stroke-dasharray: 3 }
@media (prefers-color-scheme: dark) {
  svg { fill: #e6edf3 } .background { fill: #0d1117 } .tidegate { fill: #4493f8 }
}
"""


def text(x: float, y: float, content: str, style: str) -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" dy="1em" class="{style}">{escape(content)}</text>'


def on_time(rows: list[Row], setup: str, flow: str) -> float:
    values = [row["flows"][flow]["on_time"] for row in rows if row["setup"] == setup]
    if not values:
        raise SystemExit(f"the results have no row for '{setup}'; run the benchmark with it")
    return fmean(values)


def draw_panels(rows: list[Row]) -> Iterator[str]:
    for index, heading in enumerate(PANELS.values()):
        yield text(BARS_LEFT + index * PANEL_WIDTH, BARS_TOP - ROW_HEIGHT, heading, "heading")
    ideal = on_time(rows, "ideal", "surge")
    x = round(BARS_LEFT + ideal * PIXELS_PER_PERCENT)
    yield f'<line x1="{x}" x2="{x}" y1="{BARS_TOP}" y2="{BARS_BOTTOM}"/>'
    yield text(x, BARS_BOTTOM, f"ideal queue: {ideal:.0f}%", "ideal")


def draw_setup(rows: list[Row], setup: str, y: int) -> Iterator[str]:
    product = setup.split()[0]
    yield text(BARS_LEFT - 8, y, PRODUCTS[product], "product")
    for index, flow in enumerate(PANELS):
        left, percent = BARS_LEFT + index * PANEL_WIDTH, on_time(rows, setup, flow)
        size = f'width="{max(1, percent * PIXELS_PER_PERCENT):.0f}" height="{BAR_HEIGHT}"'
        yield f'<rect x="{left}" y="{y}" {size} class="bar {product}"/>'
        # A label that would cross the line of the ideal goes behind it.
        ideal = on_time(rows, "ideal", "surge")
        end = ideal if 0 < ideal - percent < 18 else percent
        yield text(left + end * PIXELS_PER_PERCENT + 6, y, f"{percent:.0f}%", "value")


def draw_chart(rows: list[Row]) -> Iterator[str]:
    yield f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" viewBox="0 0 {WIDTH} {HEIGHT}">'
    yield f"<style>{STYLE}</style>"
    yield '<rect width="100%" height="100%" class="background"/>'
    title = f"Requests served in time by overloaded backends ({rows[0]['nodes']}-node setups)"
    yield text(MARGIN, MARGIN, title, "title")
    yield from draw_panels(rows)
    y = BARS_TOP
    for heading, setups in GROUPS.items():
        yield text(MARGIN, y, heading, "heading")
        for setup in setups:
            yield from draw_setup(rows, setup, y)
            y += ROW_HEIGHT
        y += GROUP_GAP
    yield "</svg>"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("results", type=Path, nargs="+", help="read these JSON files")
    rows: list[Row] = []
    for file in parser.parse_args().results:
        rows += [row for row in json.loads(file.read_text()) if row["scenario"] == "overload"]
    if len({row["nodes"] for row in rows}) != 1:
        parser.error("the files must have results of `overload` for one number of nodes")
    print("\n".join(draw_chart(rows)))


if __name__ == "__main__":
    main()
