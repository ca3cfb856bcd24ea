"""Trains small jobs on the GPU in many ways, and compares each with the same job on the CPU."""

import json
import math
import re
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import trial_inputs
from trial_host import CORES, Host, TrialError

THREADS = 2
# The largest relative difference of a step's loss.
FLOAT32, MIXED = 2e-3, 3e-2
STEPS = 12
# The jobs of `skein train`. AdamW magnifies rounding less than Muon does.
JOBS = {
    "digits": "digits --optimizer adamw",
    "table": "penguins.csv --target species --model mlp --batch-size 16",
    "images": "small-photos --augment none --optimizer momentum --learning-rate 0.002 --batch-size 16",
    "lm": "genesis.txt --task language-model --model tiny.json --tokenizer bytes --context 64 --batch-size 8 --optimizer adamw "
    "--learning-rate 0.002 --warmup-steps 2",
    "lora": "answers.jsonl --model runs/lm-cpu --lora 8 --packing --batch-size 8 --learning-rate 0.003 --warmup-steps 2",
}
# The first word of a name is its job. Two workers share a host's only GPU.
CASES = {
    "lm-default": ("", MIXED),
    "lm-fp32": ("--precision fp32", FLOAT32),
    "lm-unfused": ("--unfused", MIXED),
    "lora-default": ("", MIXED),
    "lora-fp32": ("--precision fp32", FLOAT32),
    "digits-default": ("", FLOAT32),
    "table-default": ("", FLOAT32),
    "images-default": ("", MIXED),
    "images-fp32": ("--precision fp32", FLOAT32),
    "lm-fp16": ("--precision fp16-mixed", MIXED),
    "lm-bf16": ("--precision bf16", MIXED),
    "lm-recomputed": ("--activation-checkpointing", MIXED),
    "lm-accumulated": ("--gradient-accumulation 2", MIXED),
    "lm-nccl": ("--strategy ddp --backend nccl", MIXED),
    "lm-ddp": ("--workers 2 --strategy ddp", MIXED),
    "lm-zero3": ("--workers 2 --strategy sharded", MIXED),
    "lm-zero3-fp32": ("--workers 2 --strategy sharded --precision fp32", FLOAT32),
    "lm-offloaded": ("--workers 2 --strategy sharded --offload-optimizer", MIXED),
    "lm-pipeline": ("--workers 2 --strategy pipeline", MIXED),
    "lm-tensor": ("--workers 2 --strategy tensor", MIXED),
}
# Those of OwnProgram.cs without dropout, whose masks differ between devices.
OWN_LOOPS = {"cnn": "own", "lstm": "own", "resnet": "step"}


def compare(actual: list[float], expected: list[float], tolerance: float) -> str:
    if len(actual) != len(expected) or not all(loss is not None and math.isfinite(loss) for loss in actual):
        raise TrialError(f"its losses are {actual}, and the CPU's {expected}")
    difference = max(abs(loss / reference - 1) for loss, reference in zip(actual, expected, strict=True))
    if difference > tolerance:
        raise TrialError(f"a loss differs from the CPU's by {difference:.1e}, but at most {tolerance:.0e} is rounding")
    return f"within {difference:.1e} of the CPU"


class Checks:
    def __init__(self, host: Host) -> None:
        self.host = host
        self.passed: list[str] = []
        self.failed: list[str] = []
        self.unfinished: set[str] = set()
        self.references: dict[str, list[float]] = {}
        self.locks = {job: threading.Lock() for job in JOBS}

    def run(self, only: str) -> None:
        trial_inputs.write_photos(self.host.folder / "small-photos", count=300, side=32)
        checks: dict[str, Callable[[], str]] = {"doctor": self.check_doctor}
        checks |= {name: partial(self.check_case, name) for name in CASES}
        checks |= {f"loop-{program}": partial(self.check_own_loop, program) for program in OWN_LOOPS}
        checks |= {"lm-resumed": self.check_resume, "lm-generated": self.check_generation}
        names = [name for name in checks if re.search(only, name)]
        self.unfinished.update(names)
        with ThreadPoolExecutor(max(1, CORES // THREADS)) as pool:
            list(pool.map(lambda name: self.report(name, checks[name]), names))

    def summarize(self) -> list[str]:
        others = [f"; {label}: {', '.join(names)}" for label, names in [("FAILED", self.failed), ("not run", self.unfinished)] if names]
        return [f"{len(self.passed)} checks passed{''.join(others)}"] if self.passed or others else []

    def report(self, name: str, check: Callable[[], str]) -> None:
        try:
            outcome = f"ok      {name:16} {check()}"
            self.passed.append(name)
        except TrialError as error:
            outcome = f"FAILED  {name:16} {error}"
            self.failed.append(name)
        self.unfinished.remove(name)
        print(f"{outcome}\n", end="", flush=True)

    def ask(self, name: str, arguments: str) -> Any:
        return json.loads(self.host.run(name, self.host.skein(f"{arguments} --json"), THREADS).splitlines()[-1])

    def train(self, name: str, job: str, options: str, steps: int = STEPS) -> Any:
        return self.ask(name, f"train {JOBS[job]} --max-steps {steps} --run-dir runs/{name} {options}")

    def train_on_cpu(self, job: str) -> list[float]:
        """Returns the losses of the job's reference run, which the first caller trains."""
        if job == "lora":
            self.train_on_cpu("lm")
        with self.locks[job]:
            if job not in self.references:
                self.references[job] = list_losses(self.train(f"{job}-cpu", job, ""))
            return self.references[job]

    def check_doctor(self) -> str:
        findings = self.ask("doctor", f"doctor --device {self.host.device}")
        if broken := [f"{patch['name']}: {patch['detail']}" for patch in findings["patches"] if patch["status"] != "ok"]:
            raise TrialError("; ".join(broken))
        return next(str(check["detail"]) for check in findings["checks"] if check["name"] == "libtorch")

    def check_case(self, name: str) -> str:
        job = name.split("-")[0]
        options, tolerance = CASES[name]
        expected = self.train_on_cpu(job)
        return compare(list_losses(self.train(name, job, f"--device {self.host.device} {options}")), expected, tolerance)

    def check_own_loop(self, program: str) -> str:
        losses = {}
        for device in "cpu", self.host.device:
            name = f"loop-{program}-{device}"
            with self.host.start(name, self.host.own_loop(program, OWN_LOOPS[program], f"--device {device}"), THREADS) as process:
                losses[device] = [self.host.take_turn(name, process, steps=1)[1] for _ in range(STEPS // 2)]
        return compare(losses[self.host.device], losses["cpu"], FLOAT32)

    def check_resume(self) -> str:
        options = f"--device {self.host.device} --deterministic --checkpoint-every {STEPS // 2}"
        whole = self.train("lm-uninterrupted", "lm", options)
        self.train("lm-resumed", "lm", options, STEPS // 2)
        resumed = self.train("lm-resumed", "lm", f"{options} --resume")
        if resumed["parameter_checksum"] != whole["parameter_checksum"]:
            raise TrialError(f"it ends with other weights, at a loss of {resumed['train_loss']} instead of {whole['train_loss']}")
        return "with the bits of an uninterrupted run"

    def check_generation(self) -> str:
        self.train_on_cpu("lm")
        generate = "generate runs/lm-cpu --prompt 'And God said' --tokens 8 --temperature 0"
        expected = self.ask("lm-generated-cpu", generate)["text"]
        text = self.ask("lm-generated", f"{generate} --device {self.host.device}")["text"]
        if text != expected:
            raise TrialError(f"it writes {text!r}, and the CPU {expected!r}")
        return "the CPU's text"


def list_losses(summary: Any) -> list[float]:
    return [*summary["loss_history"], summary["test_loss"]]
