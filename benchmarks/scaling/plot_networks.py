"""Draws the median training speeds in the output of networks.py, each relative to the floor of its workload. Needs matplotlib."""

import argparse
import json
import statistics
from pathlib import Path

from matplotlib import pyplot

HOSTS = 4
BARS = {"pytorch": ("PyTorch DDP", "#9aa0a6"), "default": ("Skein, default", "#1a73e8"), "auto": ("Skein, --strategy auto", "#188038")}


def read_speeds(path: Path) -> dict[str, dict[str, float]]:
    """Returns the median speed of each workload and case, relative to the floor of the same round."""
    lines = [json.loads(line) for line in path.read_text().splitlines()]
    # A run of the floor reports the speed of one of its hosts.
    floors = {(run["workload"], run["seed"]): HOSTS * run["samples_per_second"] for run in lines if run["case"] == "floor"}
    runs: dict[str, dict[str, list[float]]] = {}
    for run in lines:
        if floor := floors.get((run["workload"], run["seed"])):
            runs.setdefault(run["workload"], {}).setdefault(run["case"], []).append(run["samples_per_second"] / floor)
    return {name: {case: statistics.median(speeds) for case, speeds in cases.items()} for name, cases in runs.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("runs", type=Path)
    parser.add_argument("image", type=Path)
    options = parser.parse_args()
    speeds = read_speeds(options.runs)
    figure, axes = pyplot.subplots(figsize=(7, 3), layout="constrained")
    for offset, (case, (label, colour)) in enumerate(BARS.items()):
        shares = {place: cases[case] for place, cases in enumerate(speeds.values()) if case in cases}
        bars = axes.bar([place + 0.27 * (offset - 1) for place in shares], list(shares.values()), 0.25, label=label, color=colour)
        axes.bar_label(bars, fmt="%.2f", fontsize=8)
    axes.axhline(1, color="black", linestyle="--", linewidth=0.8, label="No communication")
    axes.set_xticks(range(len(speeds)), list(speeds))
    axes.set(ylabel="Scaling efficiency on four hosts", ylim=(0, 1.15))
    axes.spines[["top", "right"]].set_visible(False)
    figure.legend(loc="outside upper center", ncols=4, frameon=False, fontsize=8)
    figure.savefig(options.image, metadata={"Date": None} if options.image.suffix == ".svg" else None)


if __name__ == "__main__":
    main()
