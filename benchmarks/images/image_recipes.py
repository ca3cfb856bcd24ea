"""Compares the default recipe for image folders with AdamW's: the CPU time of the whole command on one thread, and the test scores.

    python3 benchmarks/images/image_recipes.py fashion signs scenes

Each folder has `train` and `test`, with class folders in both. The figures are medians over the seeds.
"""

import argparse
import json
import os
import resource
import shlex
import statistics
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

TIMEOUT_SECONDS = 1800
RECIPES: dict[str, list[str]] = {"adamw": ["--optimizer", "adamw"], "default": []}


@dataclass(frozen=True)
class Result:
    seconds: float
    accuracy: float
    loss: float


def read_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def train(skein: list[str], images: Path, recipe: str, seed: int) -> Result:
    environment = os.environ | {"OMP_NUM_THREADS": "1"}
    start = read_cpu_seconds()
    with tempfile.TemporaryDirectory() as run:
        command = [*skein, "train", str(images), *RECIPES[recipe], "--seed", str(seed), "--run-dir", run, "--json"]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    if done.returncode != 0:
        sys.exit(f"{shlex.join(command)} exited with {done.returncode}:\n{done.stderr}")
    summary = json.loads(done.stdout.splitlines()[-1])
    result = Result(read_cpu_seconds() - start, summary["test_accuracy"], summary["test_loss"])
    print(f"{images.name}, {recipe}, seed {seed}, {summary['steps']} steps: {result}", file=sys.stderr)
    return result


def format_medians(results: list[Result]) -> str:
    seconds = statistics.median(result.seconds for result in results)
    accuracy = statistics.median(result.accuracy for result in results)
    loss = statistics.median(result.loss for result in results)
    return f"{seconds:.1f} s, accuracy {accuracy:.4f}, loss {loss:.3f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folders", nargs="+", type=Path)
    parser.add_argument("--skein", type=shlex.split, default=["skein"], help="the command to measure")
    parser.add_argument("--seeds", type=int, default=3)
    arguments = parser.parse_args()
    for images in arguments.folders:
        results: dict[str, list[Result]] = {recipe: [] for recipe in RECIPES}
        for seed in range(arguments.seeds):
            for recipe in RECIPES:
                results[recipe].append(train(arguments.skein, images, recipe, seed))
        for recipe in RECIPES:
            print(f"{images.name}, {recipe}: {format_medians(results[recipe])}", flush=True)


if __name__ == "__main__":
    main()
