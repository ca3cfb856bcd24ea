"""Draws the median times from the lines that slow_links.py has printed. Needs matplotlib."""

import argparse
import json
import statistics
from pathlib import Path
from typing import Any

from matplotlib import pyplot
from matplotlib.axes import Axes

BARS = {
    "ddp": ("PyTorch DDP", "#9aa0a6"),
    "best": ("PyTorch, tuned for the link", "#9aa0a6"),
    "one-host": ("PyTorch on one host", "#9aa0a6"),
    "skein": ("Skein, --strategy auto", "#1a73e8"),
}
MODELS = {"llama": "Llama of 1M parameters", "cnn": "CNN"}


def draw(axes: Axes, runs: list[dict[str, Any]]) -> None:
    minutes = [statistics.median(run["seconds"][name] for run in runs) / 60 for name in BARS]
    labels, colours = zip(*BARS.values(), strict=True)
    bars = axes.barh(labels, minutes, color=colours)
    axes.bar_label(bars, fmt="%.1f min", padding=3)
    title = f"{MODELS[runs[0]['model']]}, {runs[0]['megabits']:.1f} Mbit/s"
    axes.set(title=title, xticks=[], xlim=(0, 1.25 * max(minutes)), ylim=(len(BARS) - 0.5, -0.5))
    axes.spines[["top", "right", "bottom"]].set_visible(False)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("lines", type=Path)
    parser.add_argument("image", type=Path)
    options = parser.parse_args()
    runs = [json.loads(line) for line in options.lines.read_text().splitlines()]
    ratios = sorted({run["ratio"] for run in runs})
    pyplot.rcParams["font.size"] = 9
    figure, panels = pyplot.subplots(len(MODELS), len(ratios), figsize=(8.6, 3.8), layout="constrained", sharey=True, squeeze=False)
    figure.suptitle("Time to the same test loss on four emulated hosts")
    for row, model in zip(panels, MODELS, strict=True):
        for axes, ratio in zip(row, ratios, strict=True):
            draw(axes, [run for run in runs if (run["model"], run["ratio"]) == (model, ratio)])
    figure.savefig(options.image, metadata={"Date": None} if options.image.suffix == ".svg" else None)


if __name__ == "__main__":
    main()
