"""Compares the step times that `skein plan` predicts on one core with those of its printed commands on time-dilated hosts.

Needs a Release build, root, iproute2, cgroup v1, NumPy, pyarrow and Pillow.
"""

import argparse
import json
import os
import shlex
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from dilation import CPU_WEIGHT, MEGABITS, create_dilated_hosts, find_built, time_steps
from growth_data import prose
from jobs import TIMEOUT_SECONDS

JOB = "--task language-model --model-size 3M --context 128 --batch-size 32 --max-steps 100 --validation-split 0.02"
# The first steps compile code, and Muon tries two ways to divide its work.
WARM_UP_STEPS, TIMED_STEPS = 4, 3
# The axis that has all hosts, and the ZeRO stage.
LAYOUTS = {
    "ddp": ("dp", None), "zero-1": ("dp", 1), "zero-2": ("dp", 2), "zero-3": ("dp", 3), "pipeline": ("pp", None), "tensor": ("tp", None),
}


def predict(options: argparse.Namespace, data: Path) -> list[dict[str, Any]]:
    cluster = ["--workers", str(options.hosts), "--bandwidth", f"{MEGABITS}Mbit", "--latency", options.latency]
    command = [*options.skein, "plan", str(data), *options.job, *cluster, "--json"]
    with create_dilated_hosts(1, options.share) as [host]:
        (host.cgroup / "cpu.shares").write_text(str(CPU_WEIGHT))
        variables = os.environ | {"OMP_NUM_THREADS": "1"}
        result = subprocess.run(host.wrap(command), check=True, stdout=subprocess.PIPE, env=variables, timeout=TIMEOUT_SECONDS)
    return list(json.loads(result.stdout.splitlines()[-1])["plans"])


def find_plan(plans: list[dict[str, Any]], layout: str, hosts: int) -> dict[str, Any]:
    if layout == "best":
        return plans[0]
    axis, zero = LAYOUTS[layout]
    return next(plan for plan in plans if f"{axis}={hosts}" in plan["mesh"] and plan["zero"] == zero)


def measure(options: argparse.Namespace, command: str) -> float:
    train = [*options.skein, *shlex.split(command)[1:]]
    return time_steps(options.hosts, options.share, lambda run: [*train, "--run-dir", str(run)], WARM_UP_STEPS, TIMED_STEPS).seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--layouts", nargs="+", choices=[*LAYOUTS, "best"], default=["ddp", "zero-1", "zero-3", "best"])
    parser.add_argument("--hosts", type=int, default=16)
    parser.add_argument("--share", type=float, default=0.1, help="each host's share of a core")
    parser.add_argument("--latency", default="0.8ms", help="what the planner is told; a message waits for its receiver's CPU quota")
    parser.add_argument("--data", type=Path, help="default: a generated text")
    parser.add_argument("--job", type=shlex.split, default=JOB, help="the options of skein plan")
    parser.add_argument("--skein", type=shlex.split, default=find_built("Skein.Cli"), help="default: this checkout's build")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as folder:
        plans = predict(options, options.data or prose(Path(folder), kilobytes=400))
        print("| Layout | Predicted, ms | Measured, ms | Error |")
        print("| --- " * 4 + "|")
        for layout in options.layouts:
            plan = find_plan(plans, layout, options.hosts)
            predicted = plan["step_seconds"]
            measured = measure(options, plan["command"])
            figures = f"{1000 * predicted:.0f} | {1000 * measured:.0f} | {predicted / measured - 1:+.0%}"
            print(f"| {layout}: {plan['mesh']}, ZeRO {plan['zero'] or 0} {plan['schedule'] or ''} | {figures} |", flush=True)


if __name__ == "__main__":
    main()
