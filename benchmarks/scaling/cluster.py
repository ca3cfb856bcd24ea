"""Times whole `skein train` commands by the wall clock on slow emulated hosts. Needs root, iproute2, cgroup v1, pyarrow and Pillow.

Every number of hosts gets the same share of a core for each host, so the ratio of two times is a speed-up that includes start-up,
bandwidth, waiting and imbalance. The machine must be idle. The job `peer` is LightGBM's own distributed training, and needs lightgbm.
"""

import argparse
import json
import shlex
import statistics
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from generated import dataset
from hosts import Host, create_hosts
from jobs import TIMEOUT_SECONDS, Measurement, launch, run_job

ROOT = Path(__file__).resolve().parents[2]
FORECAST = "--task forecast --target sales --time-column day --group-column shop --horizon 7 --known-columns promo"
JOBS = {
    "trees": ("numeric", 2_000_000, "--target y --model trees --trees 150"),
    "peer": ("numeric", 2_000_000, "y 150"),
    "mlp": ("numeric", 240_000, "--target y"),
    "auto": ("numeric", 64_000, "--target y --model auto"),
    "small-trees": ("numeric", 64_000, "--target y --model trees"),
    "text-trees": ("reviews", 500_000, "--target y --model trees --trees 150"),
    "text-mlp": ("reviews", 100_000, "--target y"),
    "forecast": ("sales", 800_000, FORECAST),
    "recommend": ("clicks", 6_000_000, "--task recommend --user-column user --item-column item"),
    "anomaly": ("numeric", 560_000, "--task anomaly --ignore y"),
}


def prepare_arguments(options: argparse.Namespace, job: str) -> list[str]:
    """Returns a job's data folder and options. The first call writes the data."""
    kind, rows, flags = JOBS[job]
    return [str(dataset(options.data, kind, int(rows * options.size))), *flags.split()]


def build_command(options: argparse.Namespace, job: str, hosts: list[Host], index: int, run: Path) -> list[str]:
    arguments = prepare_arguments(options, job)
    if job == "peer":
        return [sys.executable, str(options.peer), *arguments]
    train = [*options.skein, "train", *arguments, *options.flags]
    return launch(options.skein, train, hosts, index, run, options.latency)


def measure(options: argparse.Namespace, job: str, hosts: list[Host]) -> Measurement:
    return run_job(hosts, lambda index, run: build_command(options, job, hosts, index, run))


def measure_rounds(options: argparse.Namespace, job: str, count: int) -> list[Measurement]:
    """Runs the rounds of a small cluster side by side, so that the machine is about as busy as with the largest one."""
    runs: list[Measurement] = []
    while len(runs) < options.rounds:
        copies = min(max(options.hosts) // count, options.rounds - len(runs))
        with create_hosts(copies * count, options.cpu, options.mbit * options.cpu) as hosts, ThreadPoolExecutor(copies) as pool:
            running = [pool.submit(measure, options, job, hosts[first:first + count]) for first in range(0, len(hosts), count)]
            runs += [run.result() for run in running]
    return runs


def report(job: str, count: int, runs: list[Measurement], baseline: float) -> None:
    times = [run.seconds for run in runs]
    median = statistics.median(times)
    summary = runs[times.index(statistics.median_low(times))].summary
    phases = " ".join(f"{name} {seconds:.1f}" for name, seconds in summary.get("phase_seconds", {}).items())
    metrics = " ".join(f"{name} {value:.4f}" for name, value in list(summary.get("test_metrics", {}).items())[:2])
    print(f"{job}, {count} hosts: {median:.1f} s (worst {max(times):.1f}), speed-up {baseline / median:.2f}; "
          f"{runs[0].sent / 1e6:.0f} MB from one host; fit workers {summary.get('fit_workers')}; {phases}; {metrics}", flush=True)


def report_plan(options: argparse.Namespace, job: str) -> None:
    """Prints the times that `skein plan` predicts on one of the hosts."""
    megabits = options.mbit * options.cpu
    link = ["--bandwidth", f"{megabits}Mbit", "--latency", options.latency or "0.05ms"]
    command = [*options.skein, "plan", *prepare_arguments(options, job), *options.flags, *link, "--json"]
    with create_hosts(1, options.cpu, megabits) as hosts:
        output = subprocess.run(hosts[0].wrap(command), check=True, capture_output=True, text=True, timeout=TIMEOUT_SECONDS).stdout
    plans = json.loads(output.splitlines()[-1])["machines"]["plans"]
    print(f"{job}, planned: " + ", ".join(f"{plan['seconds']:.1f} s on {plan['machines']}" for plan in plans), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("jobs", nargs="*", default=list(JOBS), help=f"of {', '.join(JOBS)}; by default all")
    parser.add_argument("--hosts", type=int, nargs="+", default=[1, 4], help="speed-ups are relative to the first number")
    parser.add_argument("--cpu", type=float, default=0.45, help="each host's share of a core")
    parser.add_argument("--mbit", type=float, default=1000, help="a link's Mbit/s for each whole core")
    parser.add_argument("--latency", help="a delay that Skein adds to every message, such as 0.5ms")
    parser.add_argument("--plan", action="store_true", help="also print the predictions of skein plan")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--size", type=float, default=1, help="multiplies the number of rows")
    parser.add_argument("--flags", type=shlex.split, default=[], help="further options of skein train")
    parser.add_argument("--data", type=Path, default=ROOT / "artifacts" / "scaling", help="keeps the generated data")
    parser.add_argument("--skein", type=shlex.split, default=["skein"], help="default: the installed tool")
    parser.add_argument("--peer", type=Path, default=ROOT / "benchmarks" / "peers" / "trees_distributed.py")
    options = parser.parse_args()
    subprocess.run([*options.skein, "--version"], check=True, stdout=subprocess.DEVNULL)
    for job in options.jobs:
        prepare_arguments(options, job)
        if options.plan and job != "peer":
            report_plan(options, job)
        baseline = None
        for count in options.hosts:
            runs = measure_rounds(options, job, count)
            baseline = baseline or statistics.median(run.seconds for run in runs)
            report(job, count, runs, baseline)


if __name__ == "__main__":
    main()
