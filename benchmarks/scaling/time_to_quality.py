"""Times whole commands with the default and the classic recipe, in one process and on slow emulated hosts, beside PyTorch's DDP.

The floor is four hosts that never communicate: each trains on a quarter of every batch, and counts a quarter of its scoring.
Needs root, iproute2, cgroup v1, PyTorch 2.10 and an idle machine. Every run is appended to the results file, which plot_quality.py draws.
A run that is already there is not repeated, so delete the file after a change to Skein.
"""

import argparse
import itertools
import json
import shlex
import statistics
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from hosts import create_hosts
from jobs import PEER_ALLOCATOR, Measurement, launch, run_job

ROOT = Path(__file__).resolve().parents[2]
HOSTS = 4
CORE_SHARE = 0.45
MEGABITS = 450


@dataclass(frozen=True)
class Model:
    """A model's workload, its classic optimizer, its default recipe's batch size and steps, and the summary's field for its quality."""

    workload: str
    classic: str
    batch: int
    steps: int
    quality: str


@dataclass(frozen=True)
class Case:
    hosts: int = HOSTS
    core_share: float = CORE_SHARE
    is_classic: bool = False


MODELS = {
    "cnn": Model("fashion-mnist", "momentum", 384, 157, "test_accuracy"),
    "gpt-tiny": Model("language-model", "adamw", 48, 300, "test_loss"),
}
CASES = {
    "one-core": Case(hosts=1, core_share=1),
    "one-core-classic": Case(hosts=1, core_share=1, is_classic=True),
    "one-host": Case(hosts=1),
    "four": Case(),
    "four-classic": Case(is_classic=True),
    "pytorch": Case(),
    "floor": Case(),
}
RATIOS = [("four-classic", "four"), ("one-core-classic", "one-core"), ("pytorch", "four"), ("four", "floor"), ("one-host", "four")]


def measure(skein: list[str], name: str, case_name: str, seed: int) -> Measurement:
    model, case = MODELS[name], CASES[case_name]
    train = [*skein, "train", model.workload, "--model", name, "--seed", str(seed)]
    if case.is_classic:
        train += ["--optimizer", model.classic]
    with create_hosts(case.hosts, case.core_share, MEGABITS) as hosts:
        if case_name == "pytorch":
            peer = [*PEER_ALLOCATOR, sys.executable, str(ROOT / "benchmarks" / "peers" / "recipe_torch.py"), "--seed", str(seed)]
            return run_job(hosts, lambda _, run: [*peer, name, str(run)])
        if case_name == "floor":
            train += ["--batch-size", str(model.batch // HOSTS), "--max-steps", str(model.steps)]
            return run_job(hosts, lambda index, run: [*train, "--run-dir", f"{run}{index or ''}"])
        return run_job(hosts, lambda index, run: launch(skein, train, hosts, index, run, latency=None))


def run_case(skein: list[str], name: str, case: str, seed: int) -> dict[str, Any]:
    run = measure(skein, name, case, seed)
    phases = run.summary["phase_seconds"]
    repeated_scoring = phases["score"] * (HOSTS - 1) / HOSTS if case == "floor" else 0
    steps = [line for line in run.metrics if "loss" in line]
    # A run's clock starts with its fit, so the steps are placed by their distance from the command's end.
    first_step = run.seconds - phases["score"] - phases.get("save", 0) - steps[-1]["elapsed_seconds"]
    return {
        "model": name, "case": case, "seed": seed, "seconds": run.seconds - repeated_scoring, "phases": phases,
        "quality": run.summary[MODELS[name].quality],
        "curve": [(round(first_step + step["elapsed_seconds"], 2), step["loss"]) for step in steps],
    }


def read_runs(path: Path, name: str, case: str) -> dict[int, dict[str, Any]]:
    """Returns a case's runs by seed."""
    lines = path.read_text().splitlines() if path.exists() else []
    return {run["seed"]: run for run in map(json.loads, lines) if (run["model"], run["case"]) == (name, case)}


def describe(values: list[float]) -> str:
    return f"{statistics.median(values):.4g} ({min(values):.4g} to {max(values):.4g}, n={len(values)})"


def report(path: Path, name: str) -> None:
    runs = {case: read_runs(path, name, case) for case in CASES}
    for case, by_seed in runs.items():
        if by_seed:
            seconds = describe([run["seconds"] for run in by_seed.values()])
            quality = describe([run["quality"] for run in by_seed.values()])
            print(f"{name}, {case}: {seconds} s, {MODELS[name].quality} {quality}")
    for above, below in RATIOS:
        if seeds := runs[above].keys() & runs[below].keys():
            print(f"{name}, {above} / {below}:", describe([runs[above][seed]["seconds"] / runs[below][seed]["seconds"] for seed in seeds]))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("results", type=Path)
    parser.add_argument("--models", nargs="+", choices=MODELS, default=list(MODELS))
    parser.add_argument("--cases", nargs="+", choices=CASES, default=list(CASES))
    parser.add_argument("--seeds", type=int, nargs="+", default=[0, 1, 2])
    parser.add_argument("--skein", type=shlex.split, default=["skein"], help="default: the installed tool")
    options = parser.parse_args()
    for name in options.models:
        # The cases take turns, so that a drift of the machine affects all alike.
        for seed, case in itertools.product(options.seeds, options.cases):
            if seed in read_runs(options.results, name, case):
                continue
            run = run_case(options.skein, name, case, seed)
            with options.results.open("a") as file:
                print(json.dumps(run), file=file)
        report(options.results, name)


if __name__ == "__main__":
    main()
