"""Measures how whole `skein train` commands scale on one machine; cluster.py emulates several. Needs Linux, pyarrow, lightgbm and Pillow.

wall [TASK...]  The wall-clock time of workers with one thread each.
peer            The wall-clock time from files to saved trees, against pyarrow with lightgbm on the same cores. Skein has a worker
                on each core, and the peer a thread.
"""

import argparse
import contextlib
import json
import os
import shlex
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from generated import dataset

ROOT = Path(__file__).resolve().parents[2]
PEER = ROOT / "benchmarks" / "peers" / "trees_pyarrow.py"
RECOMMEND = "--task recommend --user-column user --item-column item"
TASKS = {
    "trees": ("mixed", 3_000_000, "--target y --model trees --trees 200"),
    "mlp": ("mixed", 1_300_000, "--target y --model mlp --epochs 4"),
    "auto": ("numeric", 64_000, "--target y --model auto"),
    "recommend": ("clicks", 6_000_000, RECOMMEND),
    "forecast": ("sales", 600_000, "--task forecast --target sales --time-column day --group-column shop --horizon 7 "
                 "--known-columns promo"),
    "anomaly": ("numeric", 1_500_000, "--task anomaly --model gaussians --epochs 4"),
    "images": ("images", 6_000, "--epochs 2 --batch-size 256"),
    "users": ("visitors", 40_000_000, f"{RECOMMEND} --iterations 1"),
}


@dataclass
class Usage:
    """The CPU seconds, the bytes read from files, and the peak resident bytes of a process."""

    cpu: float
    read: int
    memory: int


def usage_of(pid: str) -> Usage:
    folder = Path("/proc", pid)
    ticks = (folder / "stat").read_text().rpartition(")")[2].split()[11:13]
    peak = (folder / "status").read_text().split("VmHWM:")[1].split()[0]
    return Usage(sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK"), int((folder / "io").read_text().split()[1]), 1024 * int(peak))


def run(command: list[str], cores: list[int], threads: int, scratch: Path) -> tuple[float, list[Usage]]:
    """Returns a command's wall-clock seconds, and the usage of each rank."""
    variables = {"OMP_NUM_THREADS": str(threads), "XDG_CACHE_HOME": str(scratch), "DOTNET_ThreadPool_UnfairSemaphoreSpinLimit": "0"}
    seen: dict[int, Usage] = {}
    start = time.perf_counter()
    with (scratch / "log").open("w") as log:
        job = subprocess.Popen(["taskset", "-c", ",".join(map(str, cores)), *command], env=os.environ | variables, stdout=log, stderr=log)
    while not (ended := os.wait4(job.pid, os.WNOHANG))[0]:
        # A process may end while it is being read.
        with contextlib.suppress(OSError, IndexError):
            seen[-1] = usage_of(str(job.pid))
            for pid in " ".join(file.read_text() for file in Path(f"/proc/{job.pid}/task").glob("*/children")).split():
                with contextlib.suppress(OSError, IndexError):
                    seen[int((b"\0" + Path("/proc", pid, "environ").read_bytes()).split(b"\0RANK=")[1].split(b"\0")[0])] = usage_of(pid)
        time.sleep(0.25)
    if ended[1]:
        sys.exit(f"{shlex.join(command)} failed:\n{(scratch / 'log').read_text()[-2000:]}")
    ranks = [seen[rank] for rank in sorted(seen) if rank >= 0] or [seen[-1]]
    return time.perf_counter() - start, ranks


def traffic(folder: Path) -> str:
    """Describes rank 0's collectives, from its flight recorder, and the bytes that a worker sent."""
    if not (folder / "rank-1.recorder").exists():
        return "no collectives"
    content = (folder / "rank-0.recorder").read_bytes()
    layout = json.JSONDecoder().raw_decode(content[:4096].decode())[0]
    fit = json.loads((folder / "summary.json").read_text())["bytes_sent_per_worker"]
    calls = struct.unpack_from("<q", content, layout["rank_record"]["offset"])[0]
    return f"{calls} collectives, {fit / 1e6:.0f} MB in the fit"


def scale(options: argparse.Namespace, task: str, cores: list[int]) -> None:
    kind, rows, flags = TASKS[task]
    data = dataset(options.data, kind, int(rows * options.size))
    size, first = sum(file.stat().st_size for file in data.rglob("*.*")), 0.0
    for workers in options.workers:
        with tempfile.TemporaryDirectory() as folder:
            command = [*options.skein, "train", str(data), *flags.split(), "--workers", str(workers), "--run-dir", f"{folder}/run"]
            seconds, ranks = run(command, cores[:workers], 1, Path(folder))
            times, peaks = [rank.cpu for rank in ranks], [rank.memory for rank in ranks]
            first = first or seconds
            print(f"{task} on {data.name}, {workers} worker(s): {seconds:.1f} s, speed-up {first / seconds:.2f}; "
                  f"reads {sum(rank.read for rank in ranks) / size:.2f} of {size / 1e6:.0f} MB; rank 0 over the median: "
                  f"time {times[0] / statistics.median(times):.2f}, memory {peaks[0] / statistics.median(peaks):.2f}; "
                  f"peak {max(peaks) >> 20} MiB; {traffic(Path(folder, 'run'))}", flush=True)


def compare(options: argparse.Namespace, data: Path, cores: list[int]) -> None:
    pairs = []
    for _ in range(options.rounds):
        with tempfile.TemporaryDirectory() as folder:
            own = [*options.skein, "train", str(data), "--target", "y", "--model", "trees", "--trees", "50", "--run-dir", f"{folder}/run"]
            peer = [sys.executable, str(PEER), str(data), f"{folder}/run/model/trees.txt", str(len(cores))]
            own += ["--workers", str(len(cores))]
            pairs.append([run(own, cores, 1, Path(folder))[0], run(peer, cores, len(cores), Path(folder))[0]])
    ratios = [ours / theirs for ours, theirs in pairs]
    ours, theirs = (statistics.median(times) for times in zip(*pairs, strict=True))
    print(f"{data.name} on {len(cores)} core(s): {ours:.1f} s against {theirs:.1f} s; "
          f"ratio {statistics.median(ratios):.2f}, worst {max(ratios):.2f}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("mode", choices=["wall", "peer"])
    parser.add_argument("tasks", nargs="*", help=f"of {', '.join(TASKS)}; by default all but users")
    parser.add_argument("--workers", type=int, nargs="+", default=[1, 2])
    parser.add_argument("--size", type=float, default=1, help="multiplies the number of rows")
    parser.add_argument("--rounds", type=int, default=3, help="of peer")
    parser.add_argument("--data", type=Path, default=ROOT / "artifacts" / "scaling", help="keeps the generated data")
    parser.add_argument("--skein", type=shlex.split, default=["skein"])
    options, cores = parser.parse_args(), sorted(os.sched_getaffinity(0))
    subprocess.run([*options.skein, "--version"], check=True, stdout=subprocess.DEVNULL)
    if options.mode == "peer":
        for kind in "numeric", "mixed":
            for extension in "csv", "parquet":
                compare(options, dataset(options.data, kind, int(2_000_000 * options.size), extension), cores)
    else:
        for task in options.tasks or list(TASKS)[:-1]:
            scale(options, task, cores)


if __name__ == "__main__":
    main()
