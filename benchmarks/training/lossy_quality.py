"""Compares each lossy strategy's model with that of one process, on a table, images and a corpus, with the strategy's default options.

    python3 benchmarks/training/lossy_quality.py fraud_oracle.csv results.jsonl

The table is Kaggle's "Vehicle Claim Fraud Detection". Each run is appended to the results file, and a run that is already there is not
repeated, so delete the file after a change to Skein.
"""

import argparse
import gzip
import itertools
import json
import os
import shlex
import statistics
import subprocess
import sys
import tempfile
from dataclasses import asdict, dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CORPUS_BYTES = 120_000
TIMEOUT_SECONDS = 1800
SINGLE = "single"
STRATEGIES = {
    "local-sgd": "local-sgd",
    "diloco": "local-sgd --outer diloco",
    "gossip": "gossip",
    "push": "gossip --gossip push",
    "async": "parameter-server --consistency async",
    "ssp": "parameter-server --consistency ssp:3",
    "auto": "auto --transport tcp",
}
# Parameter servers cannot run Muon, the corpus's default, so they are also compared with one process that has their recipe.
CLASSIC = "single --optimizer adamw"
SERVERS = ["async", "ssp"]
# On a fast link, `auto` would stay exact.
SLOW_LINK = {"SKEIN_EMULATE_LATENCY": "10ms", "SKEIN_EMULATE_BANDWIDTH": "50Mbit"}


@dataclass(frozen=True)
class Run:
    data: str
    strategy: str
    workers: int
    seed: int


@dataclass(frozen=True)
class Result:
    """The test loss, the AUC or accuracy if the task has one, and the method with which `auto` ended."""

    loss: float
    score: float | None
    method: str | None


def list_data(claims: Path, folder: Path) -> dict[str, list[str]]:
    """Returns the arguments of `skein train` that select each data set."""
    corpus = folder / "corpus.txt"
    with gzip.open(ROOT / "data" / "kjv.txt.gz") as bible:
        corpus.write_bytes(bible.read(CORPUS_BYTES))
    return {
        "table": [str(claims), "--target", "FraudFound_P", "--model", "mlp"],
        "images": ["digits"],
        "corpus": [str(corpus), "--task", "language-model", "--model", "gpt-tiny", "--context", "16"],
    }


def train(skein: list[str], data: list[str], run: Run) -> Result:
    strategy = STRATEGIES.get(run.strategy, run.strategy)
    options = f"--strategy {strategy} --workers {run.workers} --seed {run.seed} --json".split()
    environment = os.environ | {"OMP_NUM_THREADS": "1"}
    if run.strategy == "auto":
        environment |= SLOW_LINK
    with tempfile.TemporaryDirectory() as folder:
        command = [*skein, "train", *data, *options, "--run-dir", folder]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
    if done.returncode != 0:
        sys.exit(f"{shlex.join(command)} exited with {done.returncode}:\n{done.stderr}")
    summary = json.loads(done.stdout.splitlines()[-1])
    score = summary["test_metrics"]["auc"] if run.data == "table" else summary["test_accuracy"]
    return Result(summary["test_loss"], score, summary.get("chosen_strategy"))


def read_results(path: Path) -> dict[Run, Result]:
    lines = path.read_text().splitlines() if path.exists() else []
    return {Run(**run): Result(**result) for run, result in map(json.loads, lines)}


def compare(results: list[Result], alone: list[Result]) -> str:
    """Returns the change of the mean score in points or, for a task without a score, that of the mean loss in percent."""
    if alone[0].score is None:
        ratio = statistics.mean(result.loss for result in results) / statistics.mean(result.loss for result in alone)
        return f"{ratio - 1:+.1%}"
    change = statistics.mean(result.score or 0 for result in results) - statistics.mean(result.score or 0 for result in alone)
    return f"{100 * change:+.1f}"


def print_table(arguments: argparse.Namespace) -> None:
    results = read_results(arguments.results)

    def select(data: str, strategy: str, workers: int) -> list[Result]:
        return [results[Run(data, strategy, workers, seed)] for seed in range(arguments.seeds)]

    def list_changes(data: str, strategy: str, alone: str) -> str:
        return ", ".join(compare(select(data, strategy, workers), select(data, alone, 1)) for workers in arguments.workers)

    print("| Strategy |", " | ".join(arguments.data), "|")
    for strategy in arguments.strategies:
        cells = []
        for data in arguments.data:
            cell = list_changes(data, strategy, SINGLE)
            if data == "corpus" and strategy in SERVERS:
                cell += f" (from AdamW: {list_changes(data, strategy, CLASSIC)})"
            cells.append(cell)
        print(f"| {strategy} |", " | ".join(cells), "|")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("claims", type=Path)
    parser.add_argument("results", type=Path)
    parser.add_argument("--skein", type=shlex.split, default=["skein"])
    parser.add_argument("--strategies", nargs="+", choices=STRATEGIES, default=list(STRATEGIES))
    parser.add_argument("--data", nargs="+", choices=["table", "images", "corpus"], default=["table", "images", "corpus"])
    parser.add_argument("--workers", nargs="+", type=int, default=[2, 4, 8])
    parser.add_argument("--seeds", type=int, default=3)
    arguments = parser.parse_args()

    teams = [(SINGLE, 1), (CLASSIC, 1), *itertools.product(arguments.strategies, arguments.workers)]
    with tempfile.TemporaryDirectory() as folder:
        data_arguments = list_data(arguments.claims, Path(folder))
        for seed, data, (strategy, workers) in itertools.product(range(arguments.seeds), arguments.data, teams):
            run = Run(data, strategy, workers, seed)
            if run in read_results(arguments.results) or (strategy == CLASSIC and data != "corpus"):
                continue
            result = train(arguments.skein, data_arguments[data], run)
            print(run, result, file=sys.stderr)
            with arguments.results.open("a") as file:
                print(json.dumps([asdict(run), asdict(result)]), file=file)
    print_table(arguments)


if __name__ == "__main__":
    main()
