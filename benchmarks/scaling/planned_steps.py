"""Compares the step times that `skein plan` predicts on one emulated host with those of its printed commands on several.

Needs root, iproute2, cgroup v1, pyarrow and Pillow.
"""

import argparse
import json
import shlex
import statistics
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from growth_data import prose
from hosts import Host, create_hosts
from jobs import TIMEOUT_SECONDS, launch, run_job

JOB = "--task language-model --model-size 3M --context 128 --batch-size 16 --max-steps 10 --validation-split 0.02"
# The first steps compile code, and Muon tries two ways to divide its work.
WARM_UP_STEPS = 4
# The weight of a process with a niceness of -19. A cgroup competes by its weight, whatever the niceness of its processes.
CPU_SHARES = 71755
# The axis that has all hosts, and the ZeRO stage.
LAYOUTS = {"ddp": ("dp", None), "zero-1": ("dp", 1), "zero-3": ("dp", 3), "pipeline": ("pp", None), "tensor": ("tp", None)}


def predict(options: argparse.Namespace, text: Path, host: Host) -> list[dict[str, Any]]:
    cluster = ["--workers", str(options.hosts), "--bandwidth", f"{options.mbit}Mbit", "--latency", options.latency]
    command = [*options.skein, "plan", str(text), *options.job, *cluster, "--json"]
    output = subprocess.run(host.wrap(command), check=True, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_SECONDS).stdout
    return list(json.loads(output.splitlines()[-1])["plans"])


def measure(skein: list[str], command: str, hosts: list[Host]) -> float:
    train = [*skein, *shlex.split(command)[1:]]
    metrics = run_job(hosts, lambda index, run: launch(skein, train, hosts, index, run, latency=None)).metrics
    seconds = [float(line["step_seconds"]) for line in metrics if "step_seconds" in line]
    return statistics.median(seconds[WARM_UP_STEPS:])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--layouts", nargs="+", choices=list(LAYOUTS), default=["ddp", "zero-3", "pipeline"])
    parser.add_argument("--hosts", type=int, default=4)
    parser.add_argument("--cpu", type=float, default=0.45, help="each host's share of a core")
    parser.add_argument("--mbit", type=float, default=200, help="a link's Mbit/s")
    parser.add_argument("--latency", default="1ms", help="what the planner is told; a message waits for its receiver's CPU quota")
    parser.add_argument("--job", type=shlex.split, default=JOB, help="the options of skein plan")
    parser.add_argument("--skein", type=shlex.split, default=["skein"], help="default: the installed tool")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as folder, create_hosts(options.hosts, options.cpu, options.mbit) as hosts:
        for host in hosts:
            (host.cgroup / "cpu.shares").write_text(str(CPU_SHARES))
        plans = predict(options, prose(Path(folder), kilobytes=100), hosts[0])
        print("| Layout | Predicted, s | Measured, s | Predicted / measured |")
        print("| --- " * 4 + "|")
        for layout in options.layouts:
            axis, zero = LAYOUTS[layout]
            plan = next(plan for plan in plans if f"{axis}={options.hosts}" in plan["mesh"] and plan["zero"] == zero)
            predicted = plan["step_seconds"]
            measured = measure(options.skein, plan["command"], hosts)
            print(f"| {layout} {plan['schedule'] or ''} | {predicted:.2f} | {measured:.2f} | {predicted / measured:.2f} |", flush=True)


if __name__ == "__main__":
    main()
