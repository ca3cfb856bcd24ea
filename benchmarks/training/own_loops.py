"""Times eight programs under DistributedLoop, with loop.Step and with their own optimizer.step(), beside usual and tuned PyTorch.

All four run on one thread, and take turns. Needs a Release build of Skein.Benchmarks, and PyTorch 2.10 in this Python.
"""

import argparse
import contextlib
import os
import random
import socket
import statistics
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
WORKER = ROOT / "artifacts" / "bin" / "Skein.Benchmarks" / "release" / "Skein.Benchmarks.dll"
PEER = ROOT / "benchmarks" / "peers" / "own_loops_torch.py"
# The steps of a turn. Skein's rules were chosen on the first group alone.
GROUPS = {
    "tuned on": {"mlp": 20, "cnn": 3, "transformer": 1, "lstm": 1},
    "held out": {"tabular": 60, "vgg": 4, "resnet": 4, "gpt": 3},
}
PAIRS = [("step", "usual"), ("step", "tuned"), ("own", "usual"), ("own", "tuned")]
ALLOCATOR = {"MALLOC_MMAP_MAX_": "0", "MALLOC_TRIM_THRESHOLD_": "4294967296"}
WARM_TURNS = 2
TIMEOUT_SECONDS = 60


def describe_rank() -> dict[str, str]:
    """Returns a launcher's variables for a job of one rank. Without tiers, the JIT has finished before the first measured turn."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = str(server.getsockname()[1])
    return {"RANK": "0", "WORLD_SIZE": "1", "MASTER_ADDR": "127.0.0.1", "MASTER_PORT": port, "DOTNET_TieredCompilation": "0"}


def start(way: str, program: str) -> subprocess.Popen[str]:
    if way in ("step", "own"):
        command, variables = ["dotnet", str(WORKER), "own-loop-worker"], describe_rank()
    else:
        command, variables = [sys.executable, str(PEER)], ALLOCATOR if way == "tuned" else {}
    environment = os.environ | variables | {"OMP_NUM_THREADS": "1"}
    return subprocess.Popen([*command, program, way], env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


def stop(process: subprocess.Popen[str]) -> None:
    try:
        process.communicate(timeout=TIMEOUT_SECONDS)
    finally:
        process.kill()


def take_turn(process: subprocess.Popen[str], steps: int) -> float:
    assert process.stdin and process.stdout
    print(steps, file=process.stdin, flush=True)
    return float(process.stdout.readline().split()[0])


def measure(program: str, steps: int, rounds: int) -> list[dict[str, float]]:
    """Returns the CPU seconds of each way's step in each round."""
    with contextlib.ExitStack() as stack:
        processes = {way: start(way, program) for way in ("usual", "tuned", "step", "own")}
        for process in processes.values():
            stack.callback(stop, process)
        orders = [random.sample(list(processes), len(processes)) for _ in range(WARM_TURNS + rounds)]
        return [{way: take_turn(processes[way], steps) for way in order} for order in orders][WARM_TURNS:]


def describe(speedups: list[float]) -> str:
    return "; ".join(f"{port} over {peer} {speedup:.2f}" for (port, peer), speedup in zip(PAIRS, speedups, strict=True))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    asked = parser.parse_args()
    for group, programs in GROUPS.items():
        rows = []
        for program, steps in programs.items():
            rounds = measure(program, steps, asked.rounds)
            rows.append([statistics.median(seconds[peer] / seconds[port] for seconds in rounds) for port, peer in PAIRS])
            milliseconds = 1000 * statistics.median(seconds["step"] for seconds in rounds)
            print(f"{program}: {milliseconds:.1f} ms; {describe(rows[-1])}", flush=True)
        print(f"geometric mean, {group}: {describe([statistics.geometric_mean(column) for column in zip(*rows, strict=True)])}", flush=True)


if __name__ == "__main__":
    main()
