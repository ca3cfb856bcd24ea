"""Times a training step of Skein beside PyTorch's. Nothing else runs during a measurement."""

import contextlib
import json
import math
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Any

import trial_inputs
from trial_host import PACK, Host, TrialError

# step is an own loop with loop.Step, where skein keeps its own backward and step. The last three are those of peers/gpu_torch.py.
WAYS = ["skein", "unfused", "step", "usual", "tuned", "compiled"]
POLL_SECONDS = 0.2


@dataclass(frozen=True)
class Model:
    name: str
    batch_size: int
    steps: int
    """The measured steps. As many come before them."""
    context: int = 0
    """The tokens of a language model's sample."""
    image_size: int = 0

    @property
    def is_own_loop(self) -> bool:
        return not (self.context or self.image_size)

    @property
    def ways(self) -> list[str]:
        if self.context:
            # The usual Trainer of transformers already has all that tuned would add.
            return ["skein", "unfused", "usual", "compiled"]
        return [way for way in WAYS if way != "unfused" and (way != "step" or self.is_own_loop)]


def list_models(part: str, is_small: bool) -> list[Model]:
    if part == "language":
        large = [Model("qwen2.5-0.5b", 32, 12, context=1024), Model("llama-124m", 32, 20, context=1024)]
        return [Model("tiny", 2, 3, context=64)] if is_small else large
    if part == "images":
        return [Model("photos-32", 4, 2, image_size=32) if is_small else Model("photos-224", 256, 40, image_size=224)]
    loops = [Model("wide-mlp", 256, 300), Model("word-lstm", 64, 100), Model("resnet18", 128, 100), Model("gpt-10m", 64, 100)]
    return [Model(model.name, 2, 1) for model in loops] if is_small else [*loops, Model("gpt-124m", 16, 20)]


class Timings:
    def __init__(self, host: Host, ways: list[str]) -> None:
        self.host = host
        self.ways = ways
        self.seconds: dict[Model, dict[str, float]] = {}
        self.failed: list[str] = []

    def run(self, models: list[Model], only: str) -> None:
        models = [model for model in models if re.search(only, model.name)]
        for model in models:
            self.seconds[model] = {}
            if model.image_size:
                # No image comes twice, so every step decodes its files.
                count = max(100, 3 * model.steps * model.batch_size)
                trial_inputs.write_photos(self.host.folder / model.name, count, side=model.image_size * 8 // 7)
            for way in model.ways:
                if way in self.ways and way != "compiled":
                    self.record(model, way, partial(self.measure, model, way))
        # Last, because compiling takes longer than all else.
        if "compiled" in self.ways:
            self.measure_compiled(models)

    def summarize(self) -> Iterator[str]:
        if not self.seconds:
            return
        others = WAYS[1:]
        yield "Skein's step, and its speed over each other way (above 1, Skein is faster):"
        yield f"{'':24}{'ms':>9}{'per second':>16}" + "".join(f"{way:>10}" for way in others)
        for model, seconds in self.seconds.items():
            step = seconds.get("skein", math.nan)
            rate = f"{model.batch_size * (model.context or 1) / step:,.0f} {'tokens' if model.context else 'samples'}"
            ratios = [seconds.get(way, math.nan) / step for way in others]
            yield f"{f'{model.name} x {model.batch_size}':24}{1000 * step:9.2f}{rate:>16}{format_ratios(ratios)}"
        loops = [seconds for model, seconds in self.seconds.items() if model.is_own_loop]
        if len(loops) > 1:
            means = [statistics.fmean(math.log(one.get(way, math.nan) / one.get("skein", math.nan)) for one in loops) for way in others]
            yield f"{'own loops, geometric mean':49}{format_ratios([math.exp(mean) for mean in means])}"
        if self.failed:
            yield f"FAILED: {', '.join(self.failed)}"

    def record(self, model: Model, way: str, measure: Callable[[], tuple[float, float]]) -> None:
        name = f"{model.name}-{way}"
        try:
            seconds, loss = measure()
            if not math.isfinite(loss):
                raise TrialError(f"its loss is {loss}")
            self.seconds[model][way] = seconds
            print(f"{name:24}{1000 * seconds:9.2f} ms, loss {loss:.4f}", flush=True)
        except TrialError as error:
            self.failed.append(name)
            print(f"{name:24} FAILED, {error}", flush=True)
        for line in self.host.read_log(name):
            if re.search(r"\b(note|warning):", line):
                print(f"    {line[:200]}")

    def measure(self, model: Model, way: str) -> tuple[float, float]:
        name = f"{model.name}-{way}"
        if way in ("usual", "tuned"):
            command = describe_peer(model, way)
        elif model.is_own_loop:
            options = f"--device {self.host.device} --batch-size {model.batch_size}"
            command = self.host.own_loop(model.name, "own" if way == "skein" else way, options)
        else:
            return self.measure_command(name, model, "--unfused" if way == "unfused" else "")
        with self.host.start(name, command) as process:
            return self.measure_turns(name, process, model)

    def measure_turns(self, name: str, process: subprocess.Popen[str], model: Model) -> tuple[float, float]:
        """Returns the faster of two turns, which follow one that warms up."""
        return min([self.host.take_turn(name, process, model.steps) for _ in range(3)][1:])

    def measure_compiled(self, models: list[Model]) -> None:
        """The peers compile side by side, in a first turn. A failure there shows again in their next turn."""
        with contextlib.ExitStack() as stack:
            names = [f"{model.name}-compiled" for model in models]
            commands = [describe_peer(model, "compiled") for model in models]
            processes = list(map(stack.enter_context, map(self.host.start, names, commands)))
            with ThreadPoolExecutor(max(1, len(models))) as pool:
                for name, process in zip(names, processes, strict=True):
                    pool.submit(self.host.take_turn, name, process, steps=1)
            for model, name, process in zip(models, names, processes, strict=True):
                self.record(model, "compiled", partial(self.measure_turns, name, process, model))
                process.kill()

    def measure_command(self, name: str, model: Model, options: str) -> tuple[float, float]:
        """Reads the times from the metrics of `skein train`, and stops it before it scores or saves anything."""
        if model.context:
            job = f"bible.txt --task language-model --model {model.name}.json --tokenizer bytes --context {model.context}"
        else:
            job = f"{model.name} --model resnet18 --image-size {model.image_size} --augment flip"
        common = f"--batch-size {model.batch_size} --optimizer adamw --epochs 10 --evaluate-every 100000 --device {self.host.device}"
        with self.host.start(name, self.host.skein(f"train {job} {common} {options} --run-dir runs/{name}")) as process:
            while 2 * model.steps not in (lines := self.read_metrics(name)):
                if process.poll() is not None:
                    raise self.host.explain_end(name, process)
                time.sleep(POLL_SECONDS)
        first, last = lines[model.steps], lines[2 * model.steps]
        return (last["elapsed_seconds"] - first["elapsed_seconds"]) / model.steps, math.nan if last["loss"] is None else last["loss"]

    def read_metrics(self, name: str) -> dict[int, Any]:
        file = self.host.folder / "runs" / name / "metrics.jsonl"
        complete = file.read_text().split("\n")[:-1] if file.exists() else []
        return {line["step"]: line for line in map(json.loads, complete)}


def describe_peer(model: Model, way: str) -> list[str]:
    command = [sys.executable, str(PACK / "gpu_torch.py"), "--batch-size", str(model.batch_size)]
    if model.context:
        return [*command, "--text", "bible.txt", f"{model.name}.json", way]
    return [*command, "--image-size", str(model.image_size), model.name, way]


def format_ratios(ratios: list[float]) -> str:
    return "".join(f"{'-' if math.isnan(ratio) else f'{ratio:.2f}':>10}" for ratio in ratios)
