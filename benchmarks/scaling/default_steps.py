"""Times warm steps of the default recipes at real sizes, beside PyTorch: on one core, and on four slow emulated hosts.

The floor is four hosts that never communicate, each with a quarter of the batch.
Needs root, iproute2, cgroup v1, PyTorch 2.10 with torchvision, a C++ compiler and an idle machine.
"""

import argparse
import itertools
import json
import random
import shlex
import statistics
import sys
from dataclasses import dataclass
from pathlib import Path

from hosts import create_hosts
from jobs import PEER_ALLOCATOR, Measurement, launch, run_job
from PIL import Image, ImageDraw
from time_to_quality import CORE_SHARE, HOSTS, MEGABITS, ROOT, describe

CONTEXT = 256
ONE_CORE = ["skein", "eager", "compiled"]
FOUR_HOSTS = ["four", "ddp", "floor"]
RATIOS = [("eager", "skein"), ("compiled", "skein"), ("ddp", "four"), ("four", "floor")]
LLAMA_FIELDS = ["hidden_size", "intermediate_size", "num_hidden_layers", "num_attention_heads", "vocab_size"]
# The shapes that --model-size gives with these vocabularies.
LLAMAS = {"llama-5M": [224, 640, 5, 4, 4096], "llama-20M": [384, 960, 8, 8, 8192], "llama-100M": [768, 2048, 7, 8, 32768]}
# The default batch size, and the number of steps.
MODELS = {"llama-5M": (24, 4), "llama-20M": (24, 3), "llama-100M": (24, 2), "resnet18": (48, 3), "unet": (8, 20)}


@dataclass(frozen=True)
class Job:
    """The arguments of skein train that name the data and the model, and the peer's name for that model."""

    train: list[str]
    peer_model: str


def write_language_job(folder: Path, shape: list[int], scale: int) -> Job:
    words = ["".join(random.choices("etaoinshrdlu", k=4)) for _ in range(500)]
    (folder / "text.txt").write_text("\n".join(" ".join(random.choices(words, k=12)) for _ in range(2400 * scale)))
    config = folder / "config.json"
    fields = dict(zip(LLAMA_FIELDS, shape, strict=True))
    config.write_text(json.dumps({"model_type": "llama", "max_position_embeddings": CONTEXT, **fields}))
    return Job([str(folder / "text.txt"), "--task", "language-model", "--model", str(config), "--context", str(CONTEXT)], str(config))


def write_image_job(folder: Path, model: str, scale: int) -> Job:
    side = 256 if model == "unet" else 224
    # The U-Net's images are decoded in its first epoch, which must be a small part of the steps.
    for index in range(scale * (50 if model == "unet" else 200)):
        mask = Image.new("L", (side, side))
        ImageDraw.Draw(mask).circle((random.randrange(side), random.randrange(side)), side // 3, fill=255)
        image = Image.merge("RGB", [mask, Image.effect_noise(mask.size, 40), Image.effect_noise(mask.size, 40)])
        files = {"images": image, "masks": mask} if model == "unet" else {f"class-{index % 2}": image}
        for name, content in files.items():
            (folder / name).mkdir(exist_ok=True)
            content.save(folder / name / f"{index}.png", compress_level=0)
    config = folder.with_suffix(".json")
    config.write_text(json.dumps({"resolved": {"patch": side}}))
    choice = ["--task", "segmentation", "--config", str(config)] if model == "unet" else ["--model", model]
    return Job([str(folder), *choice, "--image-size", str(side)], model)


def write_job(folder: Path, model: str, scale: int = 1) -> Job:
    """Writes a model's data, or a multiple of it."""
    folder.mkdir(parents=True, exist_ok=True)
    random.seed(0)
    return write_language_job(folder, LLAMAS[model], scale) if model in LLAMAS else write_image_job(folder, model, scale)


def measure(skein: list[str], job: Job, case: str, batch: int, steps: int) -> Measurement:
    train = [*skein, "train", *job.train, "--max-steps", str(steps)]
    peer = [*PEER_ALLOCATOR, sys.executable, str(ROOT / "benchmarks" / "peers" / "steps_torch.py"), job.peer_model]
    peer += ["--batch-size", str(batch), "--max-steps", str(steps), *(["--compile"] if case == "compiled" else [])]
    count, share = (1, 1.0) if case in ONE_CORE else (HOSTS, CORE_SHARE)
    with create_hosts(count, share, MEGABITS) as hosts:
        if case == "floor":
            return run_job(hosts, lambda index, run: [*train, "--batch-size", str(batch // HOSTS), "--run-dir", f"{run}{index or ''}"])
        if case in ("skein", "four"):
            return run_job(hosts, lambda index, run: launch(skein, train, hosts, index, run, latency=None))
        return run_job(hosts, lambda _, run: [*peer, str(run)])


def report_run(name: str, run: Measurement) -> float:
    """Prints a run's figures, and returns the median seconds of its steps after the first."""
    steps = [line for line in run.metrics if "cpu_seconds" in line]
    seconds: list[float] = [after["elapsed_seconds"] - before["elapsed_seconds"] for before, after in itertools.pairwise(steps)]
    text = f"{name}: {describe(seconds)} s a step, {run.seconds:.0f} s in all"
    if run.summary:
        system_share = statistics.median(step["kernel_seconds"] / step["cpu_seconds"] for step in steps[1:])
        text += f", {system_share:.1%} in the operating system, {run.summary['peak_rss_bytes'] >> 20} MiB"
    print(text, flush=True)
    return statistics.median(seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="for the generated data")
    parser.add_argument("--models", nargs="+", choices=MODELS, default=list(MODELS))
    parser.add_argument("--cases", nargs="+", choices=ONE_CORE + FOUR_HOSTS, default=ONE_CORE)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--skein", type=shlex.split, default=["skein"], help="default: the installed tool")
    options = parser.parse_args()
    for model in options.models:
        job = write_job(options.folder.resolve() / model, model)
        seconds: dict[str, list[float]] = {case: [] for case in options.cases}
        # The cases take turns, so that a drift of the machine affects all alike.
        for case in options.cases * options.rounds:
            run = measure(options.skein, job, case, *MODELS[model])
            seconds[case].append(report_run(f"{model}, {case}", run))
        for above, below in RATIOS:
            if above in seconds and below in seconds:
                print(f"{model}, {above} / {below}:", describe([a / b for a, b in zip(seconds[above], seconds[below], strict=True)]))


if __name__ == "__main__":
    main()
