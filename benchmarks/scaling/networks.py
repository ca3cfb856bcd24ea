"""Times whole `skein train` commands for networks on four slow emulated hosts, against their floor and PyTorch's DDP.

The floor is four hosts that never communicate, each with a quarter of the batch. Each of them scores all test samples, so the report also
gives the time with a quarter of that scoring. Needs root, iproute2, cgroup v1, pyarrow, Pillow and an idle machine. The case `pytorch`
needs PyTorch and torchvision, and the workload `bert` needs --bert and --banking77.
Round r has the seed r. Every run is appended to --output as a line of JSON, which plot_networks.py draws.
"""

import argparse
import csv
import gzip
import json
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from generated import dataset
from hosts import Host, create_hosts
from jobs import PEER_ALLOCATOR, TIMEOUT_SECONDS, Measurement, launch, run_job
from PIL import Image

ROOT = Path(__file__).resolve().parents[2]
FASHION = Path("/usr/share/datasets/fashion-mnist")
HOSTS = 4
CORE_SHARE = 0.45


@dataclass(frozen=True)
class Workload:
    arguments: str
    batch: int
    steps: int
    peer: str | None = None


@dataclass(frozen=True)
class Case:
    """The options of a job, and its cluster. Links are in Mbit/s for each whole core. A case that measures only a speed is shorter."""

    flags: str = ""
    mbit: float = 1000
    latency: str | None = None
    last_speed: float = 1
    batch_factor: float = 1
    length: float = 1


WORKLOADS = {
    "cnn": Workload("fashion-mnist --model cnn --epochs 2 --optimizer momentum", 96, 1250, peer="cnn"),
    "gpt-tiny": Workload("language-model --text {text} --model gpt-tiny --optimizer adamw", 24, 250, peer="gpt-tiny"),
    "resnet18": Workload("{images} --model resnet18 --epochs 1 --optimizer adamw", 48, 15, peer="resnet18"),
    "bert": Workload("{intents} --target category --model {bert} --epochs 3", 32, 50),
    "table": Workload("{table} --target y --model mlp", 1024, 2000),
}
CASES = {
    # One process on the whole machine, for the quality that the others should keep.
    "one": Case(),
    "floor": Case(batch_factor=1 / HOSTS),
    "default": Case(length=0.4),
    "pytorch": Case(length=0.4),
    "auto": Case("--strategy auto"),
    "auto-slow": Case("--strategy auto", mbit=100, latency="5ms"),
    "sharded": Case("--strategy sharded", length=0.4),
    "fast": Case(mbit=20_000, length=0.4),
    "unequal": Case(mbit=20_000, last_speed=0.5, length=0.4),
}


def write_fashion_folder(folder: Path, count: int = 1000) -> Path:
    """Returns a folder with the first images of Fashion-MNIST as PNG files, which the first call writes."""
    if folder.exists():
        return folder
    pixels = gzip.decompress((FASHION / "train-images-idx3-ubyte.gz").read_bytes())[16:]
    labels = gzip.decompress((FASHION / "train-labels-idx1-ubyte.gz").read_bytes())[8:]
    partial = folder.with_suffix(".partial")
    for index, label in enumerate(labels[:count]):
        (partial / str(label)).mkdir(parents=True, exist_ok=True)
        Image.frombytes("L", (28, 28), pixels[index * 784:(index + 1) * 784]).save(partial / str(label) / f"{index}.png")
    return partial.rename(folder)


def write_text(path: Path, characters: int = 1 << 20) -> Path:
    """Writes the start of the King James Bible."""
    path.write_bytes(gzip.decompress((ROOT / "data" / "kjv.txt.gz").read_bytes())[:characters])
    return path


def write_intents(banking77: Path, path: Path, count: int = 10) -> Path:
    """Writes the training texts of Banking77's first intents, which a short fine-tune can learn."""
    with (banking77 / "train.csv").open(newline="") as source:
        rows = list(csv.DictReader(source))
    kept = list(dict.fromkeys(row["category"] for row in rows))[:count]
    with path.open("w", newline="") as target:
        writer = csv.DictWriter(target, list(rows[0]))
        writer.writeheader()
        writer.writerows(row for row in rows if row["category"] in kept)
    return path


def list_arguments(options: argparse.Namespace, name: str) -> list[str]:
    """Returns a workload's data and options. The first call writes any generated data."""
    options.data.mkdir(parents=True, exist_ok=True)
    paths = {"bert": options.bert}
    if name == "gpt-tiny":
        paths["text"] = write_text(options.data / "kjv-start.txt")
    if name == "bert":
        paths["intents"] = write_intents(options.banking77, options.data / "intents.csv")
    if name == "resnet18":
        paths["images"] = write_fashion_folder(options.data / "fashion-png")
    if name == "table":
        paths["table"] = dataset(options.data, "numeric", 240_000)
    return [word.format(**paths) for word in WORKLOADS[name].arguments.split()]


def run_alone(train: list[str]) -> Measurement:
    with tempfile.TemporaryDirectory() as folder:
        start = time.perf_counter()
        done = subprocess.run([*train, "--run-dir", folder, "--json"], check=True, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
        return Measurement(time.perf_counter() - start, 0, json.loads(done.stdout.splitlines()[-1]), done.stderr)


def measure(options: argparse.Namespace, name: str, case_name: str, seed: int, hosts: list[Host]) -> Measurement:
    workload, case = WORKLOADS[name], CASES[case_name]
    batch = int(workload.batch * case.batch_factor)
    steps = int(workload.steps * options.length * case.length)
    if case_name == "pytorch":
        peer = [sys.executable, str(ROOT / "benchmarks" / "peers" / "train_torch.py"), str(workload.peer)]
        return run_job(hosts, lambda _, __: [*PEER_ALLOCATOR, *peer, "--batch-size", str(batch), "--steps", str(steps)])

    sizes = ["--batch-size", str(batch), "--max-steps", str(steps), "--seed", str(seed)]
    train = [*options.skein, "train", *list_arguments(options, name), *sizes, *case.flags.split(), *options.flags]
    if case_name == "one":
        return run_alone(train)
    if case_name == "floor":
        return run_job(hosts, lambda index, run: [*train, "--run-dir", f"{run}{index or ''}"])
    return run_job(hosts, lambda index, run: launch(options.skein, train, hosts, index, run, case.latency))


def run_case(options: argparse.Namespace, name: str, case_name: str, seed: int) -> dict[str, Any]:
    case = CASES[case_name]
    with create_hosts(HOSTS, CORE_SHARE, case.mbit * CORE_SHARE, case.last_speed) as hosts:
        run = measure(options, name, case_name, seed, hosts)
    if options.verbose:
        print(run.output)
    summary = run.summary or next(json.loads(line) for line in run.output.splitlines() if line.startswith("{"))
    kept = ["samples_per_second", "steps", "phase_seconds", "communication_seconds", "test_loss", "test_accuracy", "chosen_strategy",
            "batch_shares", "fit_workers"]
    figures = {field: summary[field] for field in kept if summary.get(field) is not None}
    return {"workload": name, "case": case_name, "seed": seed, "seconds": round(run.seconds, 1), **figures}


def report(name: str, case_name: str, runs: list[dict[str, Any]]) -> None:
    times = [run["seconds"] for run in runs]
    speeds = [run["samples_per_second"] for run in runs]
    quality = " ".join(
        f"{field} {statistics.mean(run[field] for run in runs):.4f}" for field in ("test_loss", "test_accuracy") if field in runs[0])
    if case_name == "floor":
        divided = [run["seconds"] - run["phase_seconds"]["score"] * (HOSTS - 1) / HOSTS for run in runs]
        quality = f"{statistics.median(divided):.1f} s with a quarter of the scoring"
    print(f"{name}, {case_name}: {statistics.median(times):.1f} s (worst {max(times):.1f}), "
          f"{statistics.median(speeds):.1f} samples/s (worst {min(speeds):.1f}); {quality}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("workloads", nargs="+", choices=WORKLOADS)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=["one", "floor", "default", "pytorch", "auto", "auto-slow"])
    parser.add_argument("--seeds", type=int, nargs="+", default=[0, 1, 2], help="one round for each")
    parser.add_argument("--length", type=float, default=1, help="multiplies the number of steps")
    parser.add_argument("--flags", type=shlex.split, default=[], help="further options of skein train")
    parser.add_argument("--bert", type=Path, help="the Hugging Face folder of all-MiniLM-L6-v2")
    parser.add_argument("--banking77", type=Path, help="the folder with Banking77's train.csv")
    parser.add_argument("--data", type=Path, default=ROOT / "artifacts" / "scaling", help="keeps the generated data")
    parser.add_argument("--output", type=Path, default=ROOT / "artifacts" / "scaling" / "networks.jsonl")
    parser.add_argument("--skein", type=shlex.split, default=["skein"], help="default: the installed tool")
    parser.add_argument("--verbose", action="store_true", help="print the output of every job")
    options = parser.parse_args()
    if "bert" in options.workloads and not (options.bert and options.banking77):
        parser.error("the workload bert needs --bert and --banking77")
    subprocess.run([*options.skein, "--version"], check=True, stdout=subprocess.DEVNULL)
    options.output.parent.mkdir(parents=True, exist_ok=True)
    for name in options.workloads:
        runs: dict[str, list[dict[str, Any]]] = {case: [] for case in options.cases if case != "pytorch" or WORKLOADS[name].peer}
        # The cases take turns, so that a drift of the machine affects all alike.
        for seed in options.seeds:
            for case_name, results in runs.items():
                results.append(run_case(options, name, case_name, seed))
                with options.output.open("a") as output:
                    print(json.dumps(results[-1]), file=output)
        for case_name, results in runs.items():
            report(name, case_name, results)


if __name__ == "__main__":
    main()
