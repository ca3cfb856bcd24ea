"""Measures how many more samples a batch of 2 and 4 times needs for the default's test loss, on one process.

A larger batch gets the rate that Skein's rules give it. It trains for growing multiples of the default's length until it reaches the
default's mean test loss, and the multiple is interpolated between the last two. Every run is appended to the results file, and is not
repeated. The gain on a cluster is the gain in samples per second, divided by that multiple.
Needs NumPy, Pillow and Debian's dataset-fashion-mnist.
"""

import argparse
import gzip
import json
import math
import os
import shlex
import statistics
import subprocess
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from PIL import Image

ROOT = Path(__file__).resolve().parents[2]
FASHION = Path("/usr/share/datasets/fashion-mnist")
RATINGS = ROOT / "data" / "insteval.csv.gz"
TOKENS = 800_000


def read_fashion(part: str) -> tuple[Any, Any]:
    images = np.frombuffer(gzip.decompress((FASHION / f"{part}-images-idx3-ubyte.gz").read_bytes()), np.uint8, offset=16)
    labels = np.frombuffer(gzip.decompress((FASHION / f"{part}-labels-idx1-ubyte.gz").read_bytes()), np.uint8, offset=8)
    return images.reshape(-1, 28, 28), labels


def write_text(folder: Path) -> list[str]:
    # The first 1.5 MB are the tuning data of slow_links.py.
    lines = gzip.decompress((ROOT / "data" / "kjv.txt.gz").read_bytes())[1_500_000:].splitlines(keepends=True)
    (folder / "train.txt").write_bytes(b"".join(line for index, line in enumerate(lines) if index // 20 % 40))
    (folder / "test.txt").write_bytes(b"".join(line for index, line in enumerate(lines) if not index // 20 % 40))
    model = ["--task", "language-model", "--model-size", "100K", "--context", "32"]
    return [str(folder / "train.txt"), "--test-data", str(folder / "test.txt"), *model]


def write_pixel_table(folder: Path) -> list[str]:
    header = ",".join([*(f"p{index}" for index in range(49)), "label"])
    for part in ("train", "t10k"):
        images, labels = read_fashion(part)
        pooled = images.reshape(-1, 7, 4, 7, 4).mean(axis=(2, 4)).reshape(-1, 49)
        np.savetxt(folder / f"{part}.csv", np.column_stack([pooled, labels]), fmt="%.4g", delimiter=",", header=header, comments="")
    model = ["--target", "label", "--task", "classification", "--model", "mlp"]
    return [str(folder / "train.csv"), "--test-data", str(folder / "t10k.csv"), *model]


def write_small_images(folder: Path) -> list[str]:
    for part, count in (("train", 4000), ("t10k", 1500)):
        images, labels = read_fashion(part)
        for index in range(count):
            file = folder / part / str(labels[index]) / f"{index}.png"
            file.parent.mkdir(parents=True, exist_ok=True)
            Image.fromarray(images[index]).resize((8, 8), Image.Resampling.BOX).save(file)
    return [str(folder / "train"), "--test-data", str(folder / "t10k"), "--model", "resnet18", "--image-size", "8"]


@dataclass(frozen=True)
class Job:
    """The arguments that name the data and the model, the multiples of the length to try, and the length unless it is the default."""

    prepare: Callable[[Path], list[str]]
    multiples: list[float]
    seeds: int = 1
    length: tuple[str, int] | None = None


JOBS = {
    "table": Job(write_pixel_table, [1, 1.5, 2, 3], seeds=2),
    "llama": Job(write_text, [1, 1.5, 2.25], length=("--tokens", TOKENS)),
    "cnn": Job(lambda _: ["fashion-mnist", "--model", "cnn"], [1, 2, 3, 4]),
    "resnet18": Job(write_small_images, [1.75, 2.5], length=("--epochs", 8)),
    "ratings-table": Job(lambda _: [str(RATINGS), "--target", "y", "--task", "regression", "--model", "mlp"], [1, 1.75, 3], seeds=2),
}


def train(skein: list[str], arguments: list[str], results: Path) -> dict[str, Any]:
    lines = results.read_text().splitlines() if results.exists() else []
    known: dict[str, Any] | None = next((run for run in map(json.loads, lines) if run["arguments"] == arguments), None)
    if known is None:
        with tempfile.TemporaryDirectory() as run:
            command = [*skein, "train", *arguments, "--json", "--run-dir", f"{run}/run"]
            output = subprocess.run(command, check=True, stdout=subprocess.PIPE, env=os.environ | {"OMP_NUM_THREADS": "1"}).stdout
        known = {"arguments": arguments, **json.loads(output.splitlines()[-1])}
        with results.open("a") as file:
            print(json.dumps(known), file=file)
    return known


def enlarge(plan: dict[str, Any], factor: int) -> list[str]:
    """Returns the options for a multiple of a plan's batch, by the rules of Recipe.Enlarge for Muon and of TableBatchSize for AdamW."""
    is_muon = plan["optimizer"] == "muon"
    rate_factor = factor ** (0.25 if is_muon else 0.5)
    options = ["--optimizer", plan["optimizer"], "--batch-size", str(factor * plan["batch_size"])]
    options += ["--learning-rate", str(rate_factor * plan["learning_rate"]), "--warmup-steps", str(plan["warmup_steps"])]
    if plan.get("weight_decay"):
        options += ["--weight-decay", str(factor / rate_factor * plan["weight_decay"])]
    return options


def find_multiple(measure_loss: Callable[[float], float], multiples: list[float], goal: float) -> float:
    """Returns the multiple of the length that reaches a loss: at least 1, and infinite if none of the multiples does."""
    shorter: tuple[float, float] | None = None
    for multiple in multiples:
        loss = measure_loss(multiple)
        if loss <= goal:
            if shorter is None:
                return multiple
            part = (shorter[1] - goal) / (shorter[1] - loss)
            return shorter[0] * math.pow(multiple / shorter[0], part)
        shorter = (multiple, loss)
    return math.inf


def measure(name: str, factors: list[int], skein: list[str], folder: Path) -> None:
    job = JOBS[name]
    (folder / name).mkdir(parents=True, exist_ok=True)
    data = job.prepare(folder / name)

    def train_seeds(options: list[str]) -> tuple[float, dict[str, Any]]:
        runs = [train(skein, [*data, *options, "--seed", str(seed)], folder / "results.jsonl") for seed in range(job.seeds)]
        return statistics.mean(run["test_loss"] for run in runs), runs[0]["training_plan"]

    goal, plan = train_seeds([job.length[0], str(job.length[1])] if job.length else [])
    option, length = job.length or ("--epochs", plan["epochs"])
    print(f"{name}: {plan['steps']} steps of {plan['batch_size']} end at {goal:.4f}", flush=True)
    for factor in factors:
        def measure_loss(multiple: float, factor: int = factor) -> float:
            loss, _ = train_seeds([*enlarge(plan, factor), option, str(round(multiple * length))])
            print(f"  batch x {factor}, samples x {multiple}: {loss:.4f}", flush=True)
            return loss

        print(f"{name}: batch x {factor} needs samples x {find_multiple(measure_loss, job.multiples, goal):.2f}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="keeps the data and the results")
    parser.add_argument("--jobs", nargs="+", choices=JOBS, default=list(JOBS))
    parser.add_argument("--factors", type=int, nargs="+", default=[2, 4])
    parser.add_argument("--skein", type=shlex.split, default=["skein"], help="default: the installed tool")
    options = parser.parse_args()
    for name in options.jobs:
        measure(name, options.factors, options.skein, options.folder.resolve())


if __name__ == "__main__":
    main()
