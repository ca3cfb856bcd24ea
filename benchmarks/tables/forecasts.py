"""Measures --window on C-MAPSS, and draws a forecast.

usage: forecasts.py FOLDER [--skein COMMAND] [--plot FILE]
FOLDER has airline-passengers.csv of jbrownlee/Datasets, and NASA's train_FD001.txt, test_FD001.txt and
RUL_FD001.txt. --plot draws the last backtest forecast of the airline passengers as SVG.
"""

import argparse
import csv
import json
import math
import shlex
import subprocess
import tempfile
from pathlib import Path
from typing import Any

LONGEST_LIFE = 125


def run(skein: str, *arguments: object) -> Any:
    done = subprocess.run([*shlex.split(skein), *map(str, arguments), "--json"], check=True, stdout=subprocess.PIPE, text=True)
    return json.loads(done.stdout.splitlines()[-1])


def draw(chart: Any, file: Path) -> None:
    actual, steps = chart["actual"], len(chart["prediction"])
    low, high = 0.9 * min(actual), 1.05 * max(actual + chart["upper"])

    def y_of(value: float) -> float:
        return float(230 - 200 * (value - low) / (high - low))

    def points(values: list[float]) -> list[str]:
        first = len(actual) - len(values)
        return [f"{45 + 580 * (first + at) / (len(actual) - 1):.0f},{y_of(value):.0f}" for at, value in enumerate(values)]

    parts = [f'<polygon points="{" ".join(points(chart["lower"]) + points(chart["upper"])[::-1])}" fill="#2563eb" opacity="0.2"/>']
    for tick in range(100 * math.ceil(low / 100), int(high), 100):
        parts.append(f'<path d="M45 {y_of(tick):.0f}h580" stroke="#ddd"/><text x="14" y="{y_of(tick) + 4:.0f}">{tick}</text>')
    lines = [("actual", "Passengers", "#222"), ("baseline", "Seasonal naive", "#d97706"), ("prediction", "Forecast, 80 %", "#2563eb")]
    for at, (key, label, color) in enumerate(lines):
        parts.append(f'<polyline points="{" ".join(points(chart[key]))}" fill="none" stroke="{color}" stroke-width="2"/>')
        parts.append(f'<text x="{45 + 110 * at}" y="18" fill="{color}">{label}</text>')
    parts.append(f'<text x="625" y="250" text-anchor="end">{steps} months after {chart["origin"]}</text>')
    frame = '<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 640 260" font-family="sans-serif" font-size="12">'
    file.write_text("\n".join([frame, '<rect width="640" height="260" fill="#fff"/>', *parts, "</svg>\n"]))


def engines(skein: str, folder: Path, work: Path) -> None:
    """Prints the error of the remaining cycles at the last row of each test engine."""
    for split in ("train", "test"):
        rows = [line.split() for line in (folder / f"{split}_FD001.txt").read_text().splitlines()]
        last = {row[0]: int(row[1]) for row in rows}
        with (work / f"{split}.csv").open("w", newline="") as file:
            csv.writer(file).writerows(
                [["engine", "cycle", *(f"s{i}" for i in range(24)), "rul"]]
                + [[*row, min(LONGEST_LIFE, last[row[0]] - int(row[1])) if split == "train" else ""] for row in rows]
            )
    truth = [min(LONGEST_LIFE, int(word)) for word in (folder / "RUL_FD001.txt").read_text().split()]
    series = ["--window", 30, "--group-column", "engine", "--time-column", "cycle"]
    for model in ("mlp", "trees"):
        run(skein, "train", work / "train.csv", "--target", "rul", "--model", model, *series, "--run-dir", work / model)
        run(skein, "predict", work / model, work / "test.csv", "--copy", "engine", "--output", work / "lives.csv")
        with (work / "lives.csv").open() as file:
            errors = {row["engine"]: float(row["prediction"]) - truth[int(row["engine"]) - 1] for row in csv.DictReader(file)}
        print(f"C-MAPSS FD001, {model}: RMSE {math.sqrt(sum(error**2 for error in errors.values()) / len(errors)):.1f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--skein", default="skein")
    parser.add_argument("--plot", type=Path)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        if options.plot:
            task = ["--task", "forecast", "--target", "Passengers", "--time-column", "Month", "--horizon", 12]
            result = run(options.skein, "train", options.folder / "airline-passengers.csv", *task, "--run-dir", Path(work, "airline"))
            draw(result["task_charts"]["forecast"], options.plot)
        if (options.folder / "train_FD001.txt").exists():
            engines(options.skein, options.folder, Path(work))


if __name__ == "__main__":
    main()
