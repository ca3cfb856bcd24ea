"""Runs one command on each emulated host, and times them together by the wall clock."""

import json
import os
import secrets
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from hosts import Host

TIMEOUT_SECONDS = 1800
# Without these, PyTorch returns every large tensor to the system, and spends much of a step on page faults.
PEER_ALLOCATOR = ["env", "MALLOC_MMAP_MAX_=0", "MALLOC_TRIM_THRESHOLD_=4294967296"]


@dataclass
class Measurement:
    """The wall-clock seconds of a job, the most bytes that one host sent, the job's summary if it is Skein's, and all its output."""

    seconds: float
    sent: int
    summary: dict[str, Any]
    output: str
    # The lines of the run's metrics.jsonl.
    metrics: list[dict[str, Any]] = field(default_factory=list)


def launch(
    skein: list[str], train: list[str], hosts: list[Host], index: int, run: Path, latency: str | None, flags: Sequence[str] = (),
) -> list[str]:
    """Returns the command line with which one of the hosts takes part in a job. The flags are the launcher's."""
    if len(hosts) == 1:
        return [*train, "--run-dir", str(run)]
    place = f"-n 1 --nodes {len(hosts)} --node-rank {index} --rendezvous {hosts[0].address}:29500".split()
    delay = ["--emulate-latency", latency] if latency else []
    return [*skein, "launch", *place, *delay, *flags, "--run-dir", str(run), "--", *train]


def create_cache(folder: Path) -> str:
    """Returns a cache without rows, but with the native libraries that this user's first run has prepared."""
    (folder / "skein").mkdir(parents=True)
    for entry in (Path.home() / ".cache" / "skein").glob("*"):
        if entry.name != "rows":
            (folder / "skein" / entry.name).symlink_to(entry)
    return str(folder)


def run_job(hosts: list[Host], build_command: Callable[[int, Path], list[str]]) -> Measurement:
    """Runs the command that build_command returns for each host's index and the run directory."""
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        commands = [host.wrap(build_command(index, folder / "run")) for index, host in enumerate(hosts)]
        shared = {
            "SKEIN_JOB_SECRET": secrets.token_hex(32), "SKEIN_TRANSPORT": "tcp", "OMP_NUM_THREADS": "1",
            "HOST_ADDRESSES": ",".join(host.address for host in hosts),
        }
        processes = []
        start = time.perf_counter()
        try:
            with (folder / "log").open("a") as log:
                for index, command in enumerate(commands):
                    local = {"HOST_INDEX": str(index), "XDG_CACHE_HOME": create_cache(folder / f"cache-{index}")}
                    processes.append(subprocess.Popen(command, env=os.environ | shared | local, stdout=log, stderr=log))
            if any(process.wait(TIMEOUT_SECONDS) for process in processes):
                sys.exit(f"the job failed on {len(hosts)} hosts:\n{(folder / 'log').read_text()[-2000:]}")
            seconds = time.perf_counter() - start
        finally:
            for process in processes:
                process.terminate()
                process.wait(TIMEOUT_SECONDS)
        file = folder / "run" / "summary.json"
        summary = json.loads(file.read_text()) if file.exists() else {}
        metrics = [json.loads(line) for file in folder.glob("run/metrics.jsonl") for line in file.read_text().splitlines()]
        return Measurement(seconds, max(host.count_sent_bytes() for host in hosts), summary, (folder / "log").read_text(), metrics)
