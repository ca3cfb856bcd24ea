"""Disturbs real training jobs at a random step, and counts those that end right. It needs Linux.

    python3 benchmarks/training/chaos.py NEW_FOLDER

A trial ends right if its job finishes, or saves near the fault's step and finishes with --resume. The model must be accurate, the exit
code and status.json must be true, and no process may remain. Each trial's output and run directory stay in the folder.
"""

import argparse
import contextlib
import itertools
import json
import os
import random
import re
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import lossy_quality

STRATEGIES = lossy_quality.STRATEGIES | {
    "ddp": "ddp",
    "int8": "ddp --compression int8",
    "sharded": "sharded --zero 2",
    "bsp": "parameter-server --consistency bsp",
}
SERVED = {"bsp", "ssp", "async"}
FAULTS = ["kill", "freeze", "sigterm", "freeze+sigterm", "slow"]
STEPS = 300
MOST_LOST_STEPS = 16
LEAST_ACCURACY = 0.9
GRACE_SECONDS = 40
PEER_TIMEOUT_SECONDS = 45
JOB_TIMEOUT_SECONDS = 240
EXIT_SAVED = 75


class WrongEnd(Exception):
    """A trial has not ended right."""


@dataclass(frozen=True)
class Trial:
    number: int
    strategy: str
    fault: str
    workers: int
    victim: int
    step: int
    is_elastic: bool


def draw_trials(seed: int) -> Iterator[Trial]:
    """Yields every pair of a strategy and a fault once, in random order."""
    draw = random.Random(seed)
    pairs = list(itertools.product(STRATEGIES, FAULTS))
    draw.shuffle(pairs)
    for number, (strategy, fault) in enumerate(pairs):
        workers = draw.choice([2, 3])
        is_elastic = strategy not in {*SERVED, "push"} and draw.random() < 0.4
        yield Trial(number, strategy, fault, workers, draw.randrange(workers), draw.randrange(40, STEPS // 2), is_elastic)


def require(condition: bool, problem: str) -> None:
    if not condition:
        raise WrongEnd(problem)


def wait_until(condition: Callable[[], bool], seconds: float, problem: str) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        require(time.monotonic() < deadline, problem)
        time.sleep(0.01)


def find_processes(folder: Path) -> list[int]:
    """Finds a trial's processes, orphans included, by the empty working directory that only they have."""
    found = []
    for process in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if os.readlink(f"/proc/{process}/cwd") == f"{folder}/.cwd":
                found.append(int(process))
    return found


def find_worker(folder: Path, rank: int) -> int:
    for process in find_processes(folder):
        with contextlib.suppress(OSError):
            if f"RANK={rank}".encode() in Path(f"/proc/{process}/environ").read_bytes().split(b"\0"):
                return process
    raise WrongEnd(f"rank {rank} ended before the fault")


def start_job(skein: list[str], trial: Trial, folder: Path, flags: list[str]) -> subprocess.Popen[bytes]:
    # The smallest range: one port for each rank, two for a server and one for its coordinator.
    ports = trial.workers + (3 if trial.strategy in SERVED else 0)
    first_port = 21000 + 10 * trial.number
    variables = {"SKEIN_PORTS": f"{first_port}-{first_port + ports - 1}", "SKEIN_TIMEOUT_SECONDS": str(PEER_TIMEOUT_SECONDS)}
    if trial.strategy == "auto":
        variables |= lossy_quality.SLOW_LINK
    command = [*skein, "train", "digits", "--max-steps", str(STEPS), "--run-dir", str(folder / "run"), *flags]
    with (folder / "log").open("a") as log:
        print(shlex.join(command), file=log, flush=True)
        return subprocess.Popen(command, cwd=folder / ".cwd", env=os.environ | variables, stdout=log, stderr=log)


def check_end(job: subprocess.Popen[bytes], folder: Path) -> str:
    """Waits for the job, and returns its state."""
    code = job.wait(JOB_TIMEOUT_SECONDS)
    wait_until(lambda: not find_processes(folder), 10, "a process has outlived the job")
    state: str = json.loads((folder / "run/status.json").read_text())["state"]
    require(state == {0: "done", EXIT_SAVED: "saved"}.get(code, "failed"), f"the exit code is {code}, but the state is {state}")
    return state


def disturb(skein: list[str], trial: Trial, folder: Path, flags: list[str]) -> str:
    """Runs the job into its fault, and returns its state."""
    # Metrics are buffered, but faults.jsonl appears at once. So a brief slowdown marks the step for the signals.
    chaos = ";".join(f"slow:rank={rank},step={trial.step},factor=8,for=1s" for rank in range(trial.workers))
    if trial.fault == "slow":
        chaos = f"slow:rank={trial.victim},step={trial.step},factor=8"
    job = start_job(skein, trial, folder, [*flags, "--chaos", chaos])
    marker = folder / "run/faults.jsonl"
    wait_until(lambda: marker.exists() or job.poll() is not None, JOB_TIMEOUT_SECONDS, "the job did not reach the fault's step")
    require(marker.exists(), "the job ended before the fault")
    if trial.fault == "kill":
        os.kill(find_worker(folder, trial.victim), signal.SIGKILL)
    if "freeze" in trial.fault:
        os.kill(find_worker(folder, trial.victim), signal.SIGSTOP)
    if "sigterm" in trial.fault:
        job.terminate()
    return check_end(job, folder)


def predict_state(trial: Trial) -> str:
    if "sigterm" in trial.fault:
        return "saved"
    survives = trial.fault == "slow" or trial.is_elastic or (trial.strategy == "push" and trial.victim != 0)
    return "done" if survives else "failed"


def find_step_of_model(folder: Path) -> int:
    """Returns the last step in a saved model whose checkpoint resumes earlier, at a lagging worker's batch; 0 for any other."""
    logs = "".join(log.read_text() for log in folder.glob("run/rank-*.log"))
    return max(map(int, re.findall(r"reached step (\d+), and a resume repeats only", logs)), default=0)


def check_trial(skein: list[str], trial: Trial, folder: Path) -> str:
    """Runs the trial, and describes its right end."""
    flags = f"--strategy {STRATEGIES[trial.strategy]} --workers {trial.workers} --grace {GRACE_SECONDS}".split()
    if trial.is_elastic:
        flags += ["--elastic", f"1:{trial.workers}"]
    state = disturb(skein, trial, folder, flags)
    require(state == predict_state(trial), f"the state is {state} instead of {predict_state(trial)}")
    reached = find_step_of_model(folder)
    if state != "done":
        resumed = start_job(skein, trial, folder, ["--resume"])
        require(check_end(resumed, folder) == "done", "the resumed job failed")

    summary = json.loads((folder / "run/summary.json").read_text())
    saved = summary.get("resumed_from_step")
    accuracy = summary["test_accuracy"]
    if state != "done":
        require(saved is not None, "the job saved nothing")
        require(max(saved, reached) >= trial.step - MOST_LOST_STEPS, f"the job resumed from step {saved}")
    require(summary["steps"] == STEPS, f"the job ended after step {summary['steps']}")
    require(accuracy >= LEAST_ACCURACY, f"the accuracy is {accuracy:.3f}")
    end = "finished" if saved is None else f"resumed from step {saved}"
    return f"{end}, accuracy {accuracy:.3f}"


def run_trial(skein: list[str], trial: Trial, parent: Path) -> bool:
    folder = parent.resolve() / str(trial.number)
    (folder / ".cwd").mkdir(parents=True)
    try:
        print(f"right: {trial}: {check_trial(skein, trial, folder)}", flush=True)
        return True
    except (WrongEnd, OSError, subprocess.TimeoutExpired) as error:
        print(f"WRONG: {trial}: {error}", flush=True)
        return False
    finally:
        for process in find_processes(folder):
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--skein", type=shlex.split, default=["skein"], help="a command with absolute paths")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--trials", nargs="+", type=int, default=range(40), help="their numbers; by default 0 to 39")
    parser.add_argument("--parallel", type=int, default=6, help="trials at a time")
    options = parser.parse_args()
    subprocess.run([*options.skein, "--version"], check=True, stdout=subprocess.DEVNULL)
    trials = [trial for trial in draw_trials(options.seed) if trial.number in options.trials]
    with ThreadPoolExecutor(options.parallel) as pool:
        right = sum(pool.map(lambda trial: run_trial(options.skein, trial, options.folder), trials))
    print(f"{right} of {len(trials)} trials ended right")
    sys.exit(right < len(trials))


if __name__ == "__main__":
    main()
