"""Measures the time to an equal test loss on four emulated hosts with slow links: `--strategy auto` against PyTorch.

The link makes one float32 exchange take 10 or 30 times the computation of a step in PyTorch. Skein's whole command runs on that link,
and its test loss is the goal. PyTorch gets the same recipe, in DDP, on one host, and with the best of its tools for that link.

PyTorch's losses do not depend on the link, and its runs would take hours there. So it trains without limits, for two lengths on either
side of the goal, and the length that reaches the goal is interpolated. The fp16 hook counts as lossless. A short command on the link then
gives the time of its start, its scoring and each step. The best tool is searched on other data, with a model of the time.

Needs root, iproute2, cgroup v1, PyTorch 2.10, tokenizers and an idle machine. Every run is appended to the results file, and is not
repeated, so delete Skein's lines after a change to it. plot_slow_links.py draws the lines that this program prints.
"""

import argparse
import gzip
import json
import math
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from hosts import create_hosts
from jobs import PEER_ALLOCATOR, TIMEOUT_SECONDS, launch, run_job

ROOT = Path(__file__).resolve().parents[2]
HOSTS = 4
CORE_SHARE = 0.45
FAST_MEGABITS = 20_000
PARAMETERS = {"llama": 1_016_960, "cnn": 206_922}
TEXT_BYTES, TEST_BYTES = 1_500_000, 60_000
# In place of a seed, this selects the tuning data.
TUNING = None
# Multiples of the recipe's samples.
LENGTHS = [0.18, 0.25, 0.35, 0.5, 0.71, 1, 1.41, 2]
# The first steps of a short command are not timed, because DDP rebuilds its buckets, and the lossy tools are still exact.
WARM_STEPS = 6


@dataclass(frozen=True)
class Choice:
    """A way to train in PyTorch. The tools are those of peers/links_torch.py."""

    tool: str = "ddp"
    batch_factor: int = 1
    rate_factor: float = 1
    hosts: int = HOSTS

    @property
    def is_lossless(self) -> bool:
        return self.tool in ("ddp", "fp16")

    def list_arguments(self) -> list[str]:
        return ["--tool", self.tool, "--batch-factor", str(self.batch_factor), "--rate-factor", str(self.rate_factor)]


DDP = Choice()
ONE_HOST = Choice(hosts=1)
CANDIDATES = [
    Choice("fp16"), Choice("fp16", 2, 1.19), Choice("fp16", 4), Choice("fp16", 4, 1.41), Choice("fp16", 4, 2), Choice("fp16", 8, 1.68),
    Choice("powersgd:4"), Choice("powersgd:16", 2, 1.19), Choice("local:8"),
]


class Benchmark:
    """Takes the measurements of one model, and keeps them in a file."""

    def __init__(self, model: str, results: Path, data: Path, skein: list[str]) -> None:
        self.model, self.results, self.data, self.skein = model, results, data, skein

    def remember(self, measure: Callable[[], dict[str, Any]], **key: Any) -> dict[str, Any]:
        key = {"model": self.model, **key}
        lines = self.results.read_text().splitlines() if self.results.exists() else []
        known: dict[str, Any] | None = next((run for run in map(json.loads, lines) if run["key"] == key), None)
        if known is None:
            known = {"key": key, **measure()}
            with self.results.open("a") as file:
                print(json.dumps(known), file=file)
        return known

    def prepare_text(self, is_tuning: bool) -> Path:
        """Returns a folder with the first or the last third of the Bible, and Skein's tokenizer and model configuration for it."""
        folder = self.data / ("bible-start" if is_tuning else "bible-end")
        if (folder / "config.json").exists():
            return folder
        bible = gzip.decompress((ROOT / "data" / "kjv.txt.gz").read_bytes())
        text = bible[:TEXT_BYTES] if is_tuning else bible[-TEXT_BYTES:]
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "train.txt").write_bytes(text[:-TEST_BYTES])
        (folder / "test.txt").write_bytes(text[-TEST_BYTES:])
        first_step = [*self.build_llama_command(folder), "--max-steps", "1", "--run-dir", str(folder / "run")]
        subprocess.run(first_step, check=True, capture_output=True, timeout=TIMEOUT_SECONDS)
        for name in ("tokenizer.json", "config.json"):
            shutil.copy(folder / "run" / "model" / name, folder)
        return folder

    def build_llama_command(self, folder: Path) -> list[str]:
        texts = [str(folder / "train.txt"), "--test-data", str(folder / "test.txt")]
        return [*self.skein, "train", *texts, "--task", "language-model", "--model-size", "1M", "--tokens", "400K"]

    def run_skein(self, ratio: int, seed: int) -> dict[str, Any]:
        def measure() -> dict[str, Any]:
            train = [*self.skein, "train", "fashion-mnist", "--model", "cnn", "--epochs", "1"]
            if self.model == "llama":
                folder = self.prepare_text(is_tuning=False)
                train = [*self.build_llama_command(folder), "--tokenizer", str(folder / "tokenizer.json")]
            train += ["--strategy", "auto", "--seed", str(seed)]
            with create_hosts(HOSTS, CORE_SHARE, self.find_megabits(ratio)) as hosts:
                run = run_job(hosts, lambda index, run: launch(self.skein, train, hosts, index, run, latency=None))
            kept = ["test_loss", "steps", "chosen_strategy", "global_batch_size", "phase_seconds", "communication_seconds"]
            return {"seconds": run.seconds, "sent": run.sent, **{name: run.summary[name] for name in kept}}

        return self.remember(measure, kind="skein", ratio=ratio, seed=seed)

    def run_peer(self, choice: Choice, flags: list[str], core_share: float, megabits: float) -> dict[str, Any]:
        folder = self.prepare_text("--tuning" in flags) if self.model == "llama" else self.data
        peer = [*PEER_ALLOCATOR, sys.executable, str(ROOT / "benchmarks" / "peers" / "links_torch.py"), self.model, str(folder)]
        with create_hosts(choice.hosts, core_share, megabits) as hosts:
            run = run_job(hosts, lambda _, run: [*peer, str(run), *choice.list_arguments(), *flags])
        ends = [step["elapsed_seconds"] for step in run.metrics[WARM_STEPS - 1:]]
        return {**run.summary, "seconds": run.seconds, "sent": run.sent, "step_seconds": (ends[-1] - ends[0]) / (len(ends) - 1)}

    def train_peer(self, choice: Choice, length: float, seed: int | None) -> dict[str, Any]:
        """Trains without limits. Lossless training gives the same loss in one process."""
        if choice.is_lossless:
            choice = replace(choice, tool="ddp", hosts=1)
        flags = ["--length", str(length), *(["--tuning"] if seed is TUNING else ["--seed", str(seed)])]
        share = 1 if choice.hosts == 1 else 0.5
        return self.remember(
            lambda: self.run_peer(choice, flags, share, FAST_MEGABITS), kind="loss", choice=asdict(choice), length=length, seed=seed)

    def time_peer(self, choice: Choice, ratio: int | None) -> dict[str, Any]:
        """Runs a short command on the link of a ratio, or on a fast one."""
        # Shorter steps need more repetitions, and local steps whole rounds.
        steps = WARM_STEPS + (4 if choice.is_lossless and ratio else 24)

        def measure() -> dict[str, Any]:
            megabits = self.find_megabits(ratio) if ratio else FAST_MEGABITS
            return {**self.run_peer(choice, ["--max-steps", str(steps)], CORE_SHARE, megabits), "taken_steps": steps}

        return self.remember(measure, kind="pace", choice=asdict(choice), ratio=ratio)

    def count_exchanged_bytes(self) -> float:
        return 2 * (HOSTS - 1) / HOSTS * 4 * PARAMETERS[self.model]

    def find_megabits(self, ratio: int) -> float:
        computation: float = self.time_peer(DDP, ratio=None)["step_seconds"]
        return round(8 * self.count_exchanged_bytes() / (ratio * computation) / 1e6, 2)

    def find_steps(self, choice: Choice, goal: float, seed: int | None, guessed_length: float = 0.71) -> float:
        """Returns the number of steps with which a choice ends at a test loss."""
        index = min(range(1, len(LENGTHS) - 1), key=lambda index: abs(math.log(LENGTHS[index] / guessed_length)))
        first = self.train_peer(choice, LENGTHS[index], seed)
        direction = 1 if first["test_loss"] > goal else -1
        while True:
            index += direction
            second = self.train_peer(choice, LENGTHS[index], seed)
            if (first["test_loss"] > goal) != (second["test_loss"] > goal) or index in (0, len(LENGTHS) - 1):
                break
            first = second
        part = (goal - first["test_loss"]) / (second["test_loss"] - first["test_loss"])
        return math.exp(math.log(first["steps"]) + part * math.log(second["steps"] / first["steps"]))

    def estimate_cost(self, choice: Choice, ratio: int) -> float:
        """Returns a choice's time on the tuning data, in multiples of exact training without communication."""
        run = self.train_peer(choice, 1, TUNING)
        traffic = 0.5 if choice.tool == "fp16" else run["sent"] / run["steps"] / self.count_exchanged_bytes()
        # One host computes as much as each of four does with a fourfold batch. The optimizer's time does not grow.
        fourfold = self.time_peer(ONE_HOST, ratio=None)["step_seconds"] / self.time_peer(DDP, ratio=None)["step_seconds"]
        computation = 1 + (choice.batch_factor - 1) * (fourfold - 1) / (HOSTS - 1)
        cost: float = run["steps"] * (computation + ratio * traffic)
        return cost / self.find_steps(DDP, run["test_loss"], TUNING)

    def search(self, ratio: int) -> Choice:
        costs = {choice: self.estimate_cost(choice, ratio) for choice in CANDIDATES}
        for choice, cost in costs.items():
            print(f"{self.model}, ratio {ratio}: {cost:.2f} for {choice}", file=sys.stderr)
        return min(costs, key=lambda choice: costs[choice])

    def find_seconds(self, choice: Choice, ratio: int | None, goal: float, seed: int) -> float:
        short = self.time_peer(choice, ratio)
        steps = self.find_steps(DDP, goal, seed)
        if choice not in (DDP, ONE_HOST):
            exact_steps = self.find_steps(DDP, self.train_peer(choice, 1, TUNING)["test_loss"], TUNING)
            steps = self.find_steps(choice, goal, seed, guessed_length=steps / exact_steps)
        seconds: float = short["seconds"] + (steps - short["taken_steps"]) * short["step_seconds"]
        return round(seconds, 1)

    def compare(self, ratio: int, seed: int, best: Choice) -> dict[str, Any]:
        skein = self.run_skein(ratio, seed)
        goal = skein["test_loss"]
        seconds = {
            "skein": round(skein["seconds"], 1),
            "ddp": self.find_seconds(DDP, ratio, goal, seed),
            "best": self.find_seconds(best, ratio, goal, seed),
            "one-host": self.find_seconds(ONE_HOST, None, goal, seed),
        }
        link = {"ratio": ratio, "megabits": self.find_megabits(ratio)}
        return {"model": self.model, **link, "seed": seed, "test_loss": goal, "best_choice": asdict(best), "seconds": seconds}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("results", type=Path)
    parser.add_argument("--models", nargs="+", choices=PARAMETERS, default=list(PARAMETERS))
    parser.add_argument("--ratios", type=int, nargs="+", default=[10, 30])
    parser.add_argument("--seeds", type=int, nargs="+", default=[0, 1, 2])
    parser.add_argument("--data", type=Path, default=ROOT / "artifacts" / "scaling", help="keeps the texts")
    parser.add_argument("--skein", type=shlex.split, default=["skein"], help="default: the installed tool")
    options = parser.parse_args()
    for model in options.models:
        benchmark = Benchmark(model, options.results, options.data, options.skein)
        for ratio in options.ratios:
            best = benchmark.search(ratio)
            for seed in options.seeds:
                print(json.dumps(benchmark.compare(ratio, seed, best)), flush=True)


if __name__ == "__main__":
    main()
