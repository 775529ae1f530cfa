"""Draws the curves of the benchmark `vectors`: POINTS PICTURE. `scripts/vector-bench` runs it.

A line of POINTS has a data set, a contender, the percentage that the filter keeps, EF, recall, and queries a second.
"""

import collections
import importlib
import pathlib
import sys
from typing import Any

# Imported by name, since the type checker runs without this package.
pyplot, ticker = map(importlib.import_module, ["matplotlib.pyplot", "matplotlib.ticker"])

DATA_SETS = {"fashion": "Fashion-MNIST", "descriptions": "Descriptions"}
FILTERS = {"100": "no filter", "50": "filter keeps 50 %", "1": "filter keeps 1 %"}
STYLES: dict[str, dict[str, Any]] = {
    "dstore": {"label": "DSTORE, index", "color": "#0072b2", "marker": "o", "zorder": 4},
    "dstore-sets": {"label": "DSTORE, vector set", "color": "#56b4e9", "marker": "s", "linestyle": "--", "zorder": 3},
    "pgvector": {"label": "pgvector", "color": "#009e73", "marker": "D"},
    "redis": {"label": "Redis, index", "color": "#d55e00", "marker": "^"},
    "redis-sets": {"label": "Redis, vector set", "color": "#e69f00", "marker": "v", "linestyle": "--"},
}


def draw_panel(panel: Any, points: list[list[str]]) -> None:
    for contender, style in STYLES.items():
        # An exact search is another plan, so no line leads to its point.
        plans = collections.defaultdict(list)
        for name, _, effort, recall, rate in points:
            if name == contender:
                plans[effort == "exact"].append((float(recall), float(rate)))
        for curve in plans.values():
            panel.plot(*zip(*curve, strict=True), markersize=5, **style)
    panel.set(xlim=(0.85, 1.005), xticks=[0.85, 0.9, 0.95, 0.99], yscale="log")
    panel.yaxis.set_major_locator(ticker.LogLocator(subs=(1, 2, 5)))
    panel.yaxis.set_major_formatter("{x:,.0f}")
    panel.minorticks_off()
    panel.grid(color="#e4e4e4")
    panel.spines[["top", "right"]].set_visible(False)


def main() -> None:
    points = [line.split() for line in pathlib.Path(sys.argv[1]).read_text().splitlines()]
    names = [name for name in DATA_SETS if any(point[0] == name for point in points)]
    pyplot.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "", "axes.titlesize": 11})
    figure = pyplot.figure(figsize=(10, 0.7 + 2.9 * len(names)), layout="constrained")
    lines = {}
    for name, row in zip(names, figure.subplots(len(names), len(FILTERS), sharey="row", squeeze=False), strict=True):
        row[0].set_ylabel("queries a second")
        for (percent, title), panel in zip(FILTERS.items(), row, strict=True):
            draw_panel(panel, [point[1:] for point in points if (point[0], point[2]) == (name, percent)])
            panel.set_title(f"{DATA_SETS[name]}, {title}")
            lines.update({line.get_label(): line for line in panel.lines})
    figure.supxlabel("recall of the ten nearest", fontsize=10)
    figure.legend(handles=list(lines.values()), loc="outside upper center", ncols=len(lines), frameon=False)
    figure.savefig(sys.argv[2], metadata={"Date": None, "Creator": None})


if __name__ == "__main__":
    main()
