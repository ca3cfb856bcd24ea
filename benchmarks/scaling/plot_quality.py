"""Draws the loss over the command's time from the results of time_to_quality.py, for each case's median run. Needs matplotlib."""

import argparse
import math
import statistics
from pathlib import Path

from matplotlib import pyplot
from matplotlib.axes import Axes
from time_to_quality import read_runs

POINTS = 20
LINES = {
    "four": ("Skein, four hosts", "#1a73e8", "-"),
    "pytorch": ("PyTorch DDP, four hosts", "#e8710a", "-"),
    "one-host": ("Skein, one host", "#188038", "-"),
    "four-classic": ("Skein, four hosts, classic recipe", "#80868b", "--"),
}
PANELS = {"cnn": ("CNN on Fashion-MNIST", (0.15, 0.8)), "gpt-tiny": ("gpt-tiny on the Bible", (1.1, 2.4))}


def draw(axes: Axes, results: Path, model: str) -> None:
    for case, (label, colour, style) in LINES.items():
        runs = sorted(read_runs(results, model, case).values(), key=lambda run: run["seconds"])
        run = runs[len(runs) // 2]
        size = math.ceil(len(run["curve"]) / POINTS)
        windows = [run["curve"][start:start + size] for start in range(0, len(run["curve"]), size)]
        times = [window[-1][0] for window in windows]
        losses = [statistics.mean(loss for _, loss in window) for window in windows]
        quality = f"{run['quality']:.1%}" if model == "cnn" else f"perplexity {math.exp(run['quality']):.2f}"
        # The dot marks the end of the command, after scoring and saving.
        axes.plot([*times, run["seconds"]], [*losses, losses[-1]], style, color=colour, marker="o", markevery=[-1], markersize=4,
                  label=f"{label}: {run['seconds']:.0f} s, {quality}")
    title, limits = PANELS[model]
    axes.set(title=title, xlabel="Seconds since the command started", ylabel="Training loss", xlim=0, ylim=limits)
    axes.spines[["top", "right"]].set_visible(False)
    axes.legend(loc="upper left", bbox_to_anchor=(-0.1, -0.22), frameon=False)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("results", type=Path)
    parser.add_argument("image", type=Path)
    options = parser.parse_args()
    pyplot.rcParams["font.size"] = 9
    figure, panels = pyplot.subplots(1, len(PANELS), figsize=(8.6, 3.8), layout="constrained")
    for axes, model in zip(panels, PANELS, strict=True):
        draw(axes, options.results, model)
    figure.savefig(options.image, metadata={"Date": None} if options.image.suffix == ".svg" else None)


if __name__ == "__main__":
    main()
