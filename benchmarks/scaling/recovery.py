"""Measures how long the loss of a host pauses an elastic job, on the slow emulated hosts of cluster.py. It has the same needs.

A first run of one step gives the time of the preparation. In each further run, all processes of one host are killed after some steps. The
pause is the summary's recovery_seconds: from the last step before the loss to the end of the first step after it.
"""

import argparse
import contextlib
import json
import os
import secrets
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from cluster import ROOT
from generated import dataset
from hosts import Host, create_hosts
from jobs import TIMEOUT_SECONDS, create_cache

# The options of each job, and the step after which a host is lost.
JOBS = {"trees": ("--target y --model trees", 10), "mlp": ("--target y", 50)}
STEPS_AFTER_LOSS = 20


def has_reached(run: Path, step: int) -> bool:
    metrics = run / "metrics.jsonl"
    return metrics.exists() and f'"step":{step},' in metrics.read_text()


def kill(host: Host) -> None:
    for process in (host.cgroup / "cgroup.procs").read_text().split():
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(process), signal.SIGKILL)


def train(options: argparse.Namespace, job: str, loses_host: bool) -> dict[str, Any]:
    """Returns the job's summary."""
    flags, loss_step = JOBS[job]
    steps = loss_step + STEPS_AFTER_LOSS if loses_host else 1
    command = [*options.skein, "train", str(dataset(options.data, "numeric", options.rows)), *flags.split(), "--max-steps", str(steps)]
    with create_hosts(options.hosts, options.cpu, options.mbit * options.cpu) as hosts, tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        shared = {"SKEIN_JOB_SECRET": secrets.token_hex(32), "SKEIN_TRANSPORT": "tcp", "OMP_NUM_THREADS": "1"}
        launch = f"launch -n 1 --nodes {len(hosts)} --elastic 1:{len(hosts)} --rendezvous {hosts[0].address}:29500".split()
        processes = []
        try:
            with (folder / "log").open("a") as log:
                for index, host in enumerate(hosts):
                    words = [*options.skein, *launch, "--node-rank", str(index), "--run-dir", str(folder / "run"), "--", *command]
                    own = {"XDG_CACHE_HOME": create_cache(folder / f"cache-{index}")}
                    processes.append(subprocess.Popen(host.wrap(words), env=os.environ | shared | own, stdout=log, stderr=log))
            while loses_host and processes[0].poll() is None and not has_reached(folder / "run", loss_step):
                time.sleep(0.05)
            if loses_host:
                kill(hosts[1])
            if processes[0].wait(TIMEOUT_SECONDS):
                sys.exit(f"{job} failed:\n{(folder / 'log').read_text()[-2000:]}")
        finally:
            for process in processes:
                process.terminate()
                process.wait(TIMEOUT_SECONDS)
        summary: dict[str, Any] = json.loads((folder / "run" / "summary.json").read_text())
        return summary


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("jobs", nargs="*", default=list(JOBS), help=f"of {', '.join(JOBS)}; by default all")
    parser.add_argument("--hosts", type=int, default=4)
    parser.add_argument("--rows", type=int, default=2_000_000)
    parser.add_argument("--cpu", type=float, default=0.45, help="each host's share of a core")
    parser.add_argument("--mbit", type=float, default=1000, help="a link's Mbit/s for each whole core")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--data", type=Path, default=ROOT / "artifacts" / "scaling", help="keeps the generated data")
    parser.add_argument("--skein", type=shlex.split, default=["skein"], help="default: the installed tool")
    options = parser.parse_args()
    subprocess.run([*options.skein, "--version"], check=True, stdout=subprocess.DEVNULL)
    for job in options.jobs:
        preparation = train(options, job, loses_host=False)["phase_seconds"]["prepare"]
        print(f"{job}: the first preparation takes {preparation:.1f} s", flush=True)
        for _ in range(options.rounds):
            summary = train(options, job, loses_host=True)
            pause = sum(summary["recovery_seconds"])
            both = summary["phase_seconds"]["prepare"]
            print(f"{job}: a pause of {pause:.1f} s, {pause / preparation:.0%} of it; both preparations take {both:.1f} s", flush=True)


if __name__ == "__main__":
    main()
