"""Times a job on more hosts than this machine has cores, by time dilation (Gupta et al. 2006, "To infinity and beyond").

Each host gets a small share of a core, and a link that is slower by the same factor. A step's wall time, multiplied by that share, is then
its time on hosts with a whole core each. The kernel enforces a quota in ticks of up to 4 ms, which acts as the network's latency.
"""

import contextlib
import json
import os
import secrets
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from hosts import Host, create_hosts, run
from jobs import TIMEOUT_SECONDS, create_cache

# For each whole core. That is the ratio of a host with 8 cores to a network of 10 Gbit/s.
MEGABITS = 1250
# The weight of a process with a niceness of -19, so that a host gets its quota whatever else runs.
CPU_WEIGHT = 71755
POLL_SECONDS = 0.2
METRICS_DELAY_SECONDS = 1.5


@dataclass(frozen=True)
class Step:
    """The mean of a run's warm steps, in seconds on whole cores."""

    seconds: float
    cpu_seconds: float


def find_built(project: str) -> list[str]:
    """Returns the command of a built program. Without tiered compilation, the installed tool would keep its slower precompiled code."""
    return ["dotnet", str(Path(__file__).resolve().parents[2] / "artifacts" / "bin" / project / "release" / f"{project}.dll")]


@contextlib.contextmanager
def create_dilated_hosts(count: int, share: float) -> Iterator[list[Host]]:
    """Yields hosts with their slow links, but without a limit on their CPUs yet, so that a job starts quickly."""
    with create_hosts(count, share, MEGABITS * share) as hosts:
        for host in hosts:
            host.limit_cpu(1)
            # TCP's timers are not dilated. BBR's would expire within a step, and so would the one that restarts an idle connection.
            run(f"ip -n {host.namespace} route change 10.78.0.0/24 dev eth0 congctl cubic")
            run(f"ip netns exec {host.namespace} sysctl net.ipv4.tcp_slow_start_after_idle=0")
        yield hosts


@contextlib.contextmanager
def throttle(hosts: list[Host], share: float) -> Iterator[None]:
    for host in hosts:
        host.limit_cpu(share)
        (host.cgroup / "cpu.shares").write_text(str(CPU_WEIGHT))
    try:
        yield
    finally:
        # A killed process needs CPU time to free its memory.
        for host in hosts:
            host.limit_cpu(1)


@contextlib.contextmanager
def start_ranks(hosts: list[Host], command: list[str], folder: Path) -> Iterator[list[subprocess.Popen[bytes]]]:
    """Runs a command on each host, as a rank without a launcher, and kills what is left of it."""
    shared = {
        "WORLD_SIZE": str(len(hosts)), "LOCAL_RANK": "0", "LOCAL_WORLD_SIZE": "1", "MASTER_ADDR": hosts[0].address, "MASTER_PORT": "29500",
        "HOST_ADDRESSES": ",".join(host.address for host in hosts), "OMP_NUM_THREADS": "1",
        "SKEIN_JOB_SECRET": secrets.token_hex(32), "SKEIN_TRANSPORT": "tcp", "SKEIN_RUN_DIR": str(folder / "run"),
        "SKEIN_TIMEOUT_SECONDS": str(TIMEOUT_SECONDS),
        # The background compiler would take the quota of the few steps that are timed.
        "DOTNET_TieredCompilation": "0",
    }
    processes: list[subprocess.Popen[bytes]] = []
    (folder / "run").mkdir()
    try:
        with (folder / "log").open("a") as log:
            for rank, host in enumerate(hosts):
                local = {"RANK": str(rank), "HOST_INDEX": str(rank), "XDG_CACHE_HOME": create_cache(folder / f"cache-{rank}")}
                processes.append(subprocess.Popen(host.wrap(command), env=os.environ | shared | local, stdout=log, stderr=log))
        yield processes
    finally:
        for process in processes:
            process.kill()
        for process in processes:
            process.wait(TIMEOUT_SECONDS)


def wait_for_steps(count: int, processes: list[subprocess.Popen[bytes]], folder: Path) -> list[dict[str, Any]]:
    """Waits until rank 0 has taken so many steps, and returns the metrics of all that it has taken."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    file = folder / "run" / "metrics.jsonl"
    while time.monotonic() < deadline:
        has_ended = any(process.poll() is not None for process in processes)
        # The last line may be incomplete.
        lines = file.read_text().split("\n")[:-1] if file.exists() else []
        steps = [line for line in map(json.loads, lines) if "cpu_seconds" in line]
        if len(steps) >= count:
            return steps
        if has_ended:
            break
        time.sleep(POLL_SECONDS)
    sys.exit(f"the job did not reach step {count}:\n{(folder / 'log').read_text()[-2000:]}")


def time_steps(count: int, share: float, build_command: Callable[[Path], list[str]], warm_up: int, timed: int) -> Step:
    """Runs the command that build_command returns for a run directory, until it has taken enough steps."""
    with tempfile.TemporaryDirectory() as temporary, create_dilated_hosts(count, share) as hosts:
        folder = Path(temporary)
        with start_ranks(hosts, build_command(folder / "run"), folder) as processes:
            wait_for_steps(1, processes, folder)
            with throttle(hosts, share):
                # Metrics reach their file late, so steps that are not there yet may have run without the limit.
                time.sleep(METRICS_DELAY_SECONDS)
                first = max(warm_up, len(wait_for_steps(1, processes, folder)) + 1)
                steps = wait_for_steps(first + timed, processes, folder)
    seconds = (steps[-1]["elapsed_seconds"] - steps[first - 1]["elapsed_seconds"]) / (len(steps) - first)
    return Step(share * seconds, statistics.mean(step["cpu_seconds"] for step in steps[first:]))


def time_all_reduce(count: int, share: float, worker: list[str], size: int) -> float:
    """Returns the median seconds, on whole cores, in which the benchmark program's worker all-reduces so many bytes."""
    with tempfile.TemporaryDirectory() as temporary, create_dilated_hosts(count, share) as hosts:
        folder = Path(temporary)
        command = [*worker, "allreduce-worker", str(folder / "result"), json.dumps([{"Bytes": size, "Times": 5}])]
        with throttle(hosts, share), start_ranks(hosts, command, folder) as processes:
            if any(process.wait(TIMEOUT_SECONDS) for process in processes):
                sys.exit(f"the all-reduce failed:\n{(folder / 'log').read_text()[-2000:]}")
        return share * float(json.loads((folder / "result").read_text())[0])
