"""Reports the runs of curve.py, extends them to 64 hosts by a formula, and draws them. Needs matplotlib."""

import argparse
import json
import math
import statistics
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from dilation import MEGABITS
from matplotlib import pyplot

MEASURED = [1, 4, 16]
EXTENDED = [16, 32, 64]
LINES = {"pytorch": ("PyTorch DDP", "#80868b"), "skein": ("Skein", "#1a73e8")}
# The emulated link carries 1,448 bytes of a TCP stream in a frame of 1,514.
MEGABYTES_PER_SECOND = MEGABITS / 8 * 1448 / 1514
HOP_SECONDS = 0.0008
# The share of a host's computation during which the gradients are already being sent.
OVERLAPPING_SHARE = 0.55
# Skein sends small parts with Bruck's algorithm, which uses only this share of the link.
MAX_SMALL_MEGABYTES, BRUCK_SHARE = 0.0655, 0.65


@dataclass(frozen=True)
class Workload:
    title: str
    batch: int
    gradient_megabytes: float
    buckets: int
    # The results of Muon, which Skein's hosts exchange, and PyTorch's all compute.
    result_megabytes: float = 0


WORKLOADS = {
    "llama": Workload("Llama 5M, batch 128", 128, 19.97, 7, 12.6),
    "llama-32": Workload("Llama 5M, batch 32", 32, 19.97, 7, 12.6),
    "resnet18": Workload("ResNet-18, batch 48", 48, 44.7, 8),
    "table": Workload("A table's network, batch 6,144", 6144, 0.39, 1),
    "loop": Workload("Your own loop, batch 2,048", 2048, 7.45, 2),
}
Runs = dict[tuple[str, str, int], list[dict[str, Any]]]


def read_runs(path: Path) -> Runs:
    runs: Runs = {}
    for run in map(json.loads, path.read_text().splitlines()):
        runs.setdefault((run["job"], run["program"], run["hosts"]), []).append(run)
    return runs


def find_median(runs: Runs, job: str, program: str, hosts: int, field: str = "seconds") -> float:
    return float(statistics.median(run[field] for run in runs[job, program, hosts]))


def predict(runs: Runs, job: str, program: str, hosts: int) -> float:
    """Returns a step's seconds on several hosts, from the CPU times on 4 and 16 hosts, the bytes, and the hops."""
    workload = WORKLOADS[job]
    on_4, on_16 = (find_median(runs, job, program, count, "cpu_seconds") for count in (4, 16))
    divided = (on_4 - on_16) / (1 / 4 - 1 / 16)
    computing = on_16 + divided * (math.ceil(workload.batch / hosts) / workload.batch - 1 / 16)

    is_skein = program == "skein"
    uses_bruck = is_skein and hosts > 4 and workload.gradient_megabytes / workload.buckets / hosts <= MAX_SMALL_MEGABYTES
    remote = (1 - 1 / hosts) / MEGABYTES_PER_SECOND
    sending = 2 * workload.gradient_megabytes * remote / (BRUCK_SHARE if uses_bruck else 1)
    waiting = 2 * (math.ceil(math.log2(hosts)) if uses_bruck else hosts - 1) * HOP_SECONDS
    hidden = OVERLAPPING_SHARE * computing if workload.buckets > 1 else 0
    gathering = workload.result_megabytes * remote if is_skein else 0
    return computing + max(0, sending - hidden) + gathering + waiting


def report(runs: Runs) -> None:
    print("| Job | Hosts | Skein, ms | Speed-up | DDP, ms | Speed-up | Skein's speed over DDP | Formula's error: Skein, DDP |")
    print("| --- " * 8 + "|")
    for job, workload in WORKLOADS.items():
        for hosts in MEASURED:
            cells, errors = [], []
            for program in ("skein", "pytorch"):
                seconds = find_median(runs, job, program, hosts)
                cells += [f"{1000 * seconds:,.0f}", f"{find_median(runs, job, program, 1) / seconds:.1f}"]
                errors.append(f"{predict(runs, job, program, hosts) / seconds - 1:+.0%}" if hosts > 1 else "")
            rounds = zip(runs[job, "skein", hosts], runs[job, "pytorch", hosts], strict=True)
            ratios = [peer["seconds"] / own["seconds"] for own, peer in rounds]
            cells += [f"{statistics.median(ratios):.2f} ({min(ratios):.2f})", " ".join(errors)]
            print(f"| {workload.title} | {hosts} | {' | '.join(cells)} |")


def report_throttling(pairs: Runs) -> None:
    print("\n| Job | CPU time with throttling over that without: median (worst) |")
    print("| --- | --- |")
    for (job, _, _), runs in pairs.items():
        throttled = [run["cpu_seconds"] for run in runs if run["share"] < 1]
        free = [run["cpu_seconds"] for run in runs if run["share"] == 1]
        costs = [first / second for first, second in zip(throttled, free, strict=True)]
        print(f"| {WORKLOADS[job].title} | {statistics.median(costs):.2f} ({max(costs):.2f}) |")


def draw(runs: Runs, jobs: list[str], image: Path) -> None:
    figure, panels = pyplot.subplots(1, len(jobs), figsize=(2.6 * len(jobs), 3.4), layout="constrained", squeeze=False)
    for job, axes in zip(jobs, panels[0], strict=True):
        unit = find_median(runs, job, "pytorch", 1)
        extended = [min(hosts, WORKLOADS[job].batch) for hosts in EXTENDED]
        for program, (label, colour) in LINES.items():
            speeds = [unit / find_median(runs, job, program, hosts) for hosts in MEASURED]
            axes.plot(MEASURED, speeds, "o-", color=colour, label=label)
            # The formula continues the measured curve, so its error on 16 hosts does not show as a jump.
            at_16 = speeds[-1] * predict(runs, job, program, 16)
            axes.plot(extended, [at_16 / predict(runs, job, program, hosts) for hosts in extended], "--", color=colour)
        axes.set(xscale="log", xlabel="Hosts", ylim=(0, None))
        axes.set_title(WORKLOADS[job].title, fontsize=9)
        axes.set_xticks([*MEASURED, 64], map(str, [*MEASURED, 64]))
        axes.minorticks_off()
        axes.spines[["top", "right"]].set_visible(False)
    panels[0][0].set_ylabel("Speed (one PyTorch host = 1)")
    handles, labels = panels[0][0].get_legend_handles_labels()
    formula = pyplot.Line2D([], [], linestyle="--", color="black")
    figure.legend([*handles, formula], [*labels, "Formula, not measured"], loc="outside upper center", ncols=3, frameon=False)
    figure.savefig(image, metadata={"Date": None} if image.suffix == ".svg" else None)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("runs", type=Path)
    parser.add_argument("image", type=Path)
    parser.add_argument("--pairs", type=Path, help="runs of one program on one host, with and without throttling")
    options = parser.parse_args()
    runs = read_runs(options.runs)
    report(runs)
    if options.pairs:
        report_throttling(read_runs(options.pairs))
    draw(runs, ["llama", "resnet18", "table", "loop"], options.image)


if __name__ == "__main__":
    main()
