"""The chart of connections.py: median throughput, with whiskers for the range."""

from pathlib import Path
from statistics import median

import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from rounds import RATE, Results

TITLES = {"put": "Synced puts", "get": "Linearizable gets"}
COLORS = {"zraft": "#2f81f7", "etcd": "#d9822b"}
INK = "#757e89"  # the background is transparent, and this gray is readable on both white and black
BAR_WIDTH = 0.42


def draw(results: Results, operations: list[str], counts: list[str], stores: list[str], path: Path) -> None:
    matplotlib.rc("font", size=11)
    matplotlib.rc("svg", hashsalt="zraft")  # the same figures then give the same file
    matplotlib.rc(("text", "xtick", "ytick"), color=INK)
    matplotlib.rc("axes", edgecolor=INK, labelcolor=INK)
    matplotlib.rc("axes.spines", top=False, right=False, left=False)
    figure = Figure(figsize=(9, 3.6), layout="constrained")
    panels = figure.subplots(1, len(operations), sharey=True, squeeze=False)[0]
    for axes, operation in zip(panels, operations, strict=True):
        for number, store in enumerate(stores):
            samples = [results.values((operation, count, store), RATE) for count in counts]
            _draw_bars(axes, store, samples, offset=(number - (len(stores) - 1) / 2) * BAR_WIDTH)
        axes.set_title(TITLES[operation], weight="bold")
        axes.set_xticks(range(len(counts)), counts)
        axes.set(xlabel="connections, one request in flight each", yticks=[], ymargin=0.12)
    panels[0].set_ylabel("thousand operations per second")
    panels[0].legend(frameon=False, loc="upper left")
    figure.savefig(path, transparent=True, metadata={"Date": None})


def _draw_bars(axes: Axes, store: str, samples: list[list[float]], offset: float) -> None:
    positions = [index + offset for index in range(len(samples))]
    axes.bar(positions, [median(rates) for rates in samples], BAR_WIDTH * 0.94, color=COLORS[store], label=store)
    for position, rates in zip(positions, samples, strict=True):
        axes.vlines(position, min(rates), max(rates), color=INK, linewidth=1.2)
        label = f"{median(rates) / 1000:.1f}"
        axes.annotate(label, (position, max(rates)), (0, 3), textcoords="offset points", ha="center", size=10)
