"""The launcher, and the commands that read checkpoints and run directories, for features.py."""

import hashlib
import itertools
import sys
from collections.abc import Iterator
from pathlib import Path

import torch
from feature_timing import Feature, Programs, time_calls, time_command
from safetensors.torch import save_file

MEGABYTES, STEPS = (40, 400), (1000, 10_000)
RANKS = 8
# Of the files of two different models.
PREFIXES = ("", "other-")


def hash_files(megabytes: int) -> None:
    with open(f"weights{megabytes}.pt", "rb") as file:
        hashlib.file_digest(file, "sha256")


def convert(megabytes: int) -> None:
    save_file(torch.load(f"weights{megabytes}.pt", mmap=True), "peer.safetensors")


def compare(megabytes: int) -> None:
    first, second = (torch.load(f"{prefix}weights{megabytes}.pt", mmap=True) for prefix in PREFIXES)
    for name, tensor in first.items():
        (tensor - second[name]).abs().max()


def time_torchrun(jobs: int) -> float:
    place = ["--master-addr", "127.0.0.1", "--nproc-per-node", RANKS]
    return sum(time_command([sys.executable, "-m", "torch.distributed.run", *place, "--no-python", "true"]) for _ in range(jobs))


def list_checkpoints(programs: Programs) -> Iterator[Feature]:
    for prefix, megabytes in itertools.product(PREFIXES, MEGABYTES):
        weights = f"{prefix}weights{megabytes}.pt"
        if not Path(weights).exists():
            torch.save({f"layer{index}": torch.randn(1000, 1000) for index in range(megabytes // 4)}, weights)
        programs.prepare(f"{prefix}checkpoint{megabytes}", "checkpoint", "convert", "--from", weights, "--output")
    own = programs.time("checkpoint", "verify", "checkpoint{}")
    yield Feature("`checkpoint verify`", "MB", MEGABYTES, own, "hashlib's SHA-256", time_calls(hash_files))
    own = programs.time("checkpoint", "convert", "checkpoint{}", "--to", "scratch/model.safetensors")
    yield Feature("`checkpoint convert`", "MB", MEGABYTES, own, "PyTorch, safetensors", time_calls(convert))
    own = programs.time("checkpoint", "diff", "checkpoint{}", "other-checkpoint{}")
    yield Feature("`checkpoint diff`", "MB", MEGABYTES, own, "PyTorch", time_calls(compare))
    own = programs.time("checkpoint", "reshard", "checkpoint{}", "--ranks", 4, "--output", "scratch")
    yield Feature("`checkpoint reshard`", "MB", MEGABYTES, own)


def list_features(programs: Programs) -> Iterator[Feature]:
    yield from list_checkpoints(programs)
    for steps in STEPS:
        programs.prepare(f"run{steps}", "train", "digits", "--batch-size", 8, "--epochs", steps, "--max-steps", steps, "--run-dir")
    yield Feature("`report`", "steps", STEPS, programs.time("report", "run{}", "--output", "report.html"))
    yield Feature("`diagnose`", "steps", STEPS, programs.time("diagnose", "run{}"))
    launch = programs.time("launch", "-n", "{}", "--run-dir", "scratch", "--", "true")
    yield Feature(
        f"`launch`, {RANKS} empty ranks", "jobs", (1, 3), lambda jobs: sum(launch(RANKS) for _ in range(jobs)), "torchrun", time_torchrun)
