"""Times a step on one thread with each way to multiply matrices: MKL, Skein's default in float32, and --precision bf16-mixed.

The default differs from MKL only on an AMD processor with AVX-512, where it may use oneDNN. bf16-mixed needs AMX or AVX512-BF16.
The fine-tuned models have random weights, since those do not change the speed. Needs NumPy, safetensors and an idle machine.
"""

import argparse
import gzip
import json
import os
import shlex
import shutil
import statistics
import subprocess
import tempfile
from pathlib import Path

import numpy
from safetensors.numpy import load_file, save_file

ROOT = Path(__file__).resolve().parents[2]
TINY_BERT = ROOT / "tests" / "Skein.Workloads.Tests" / "Pretrained" / "fixtures" / "bert"
MINILM_SIZES = {"hidden_size": 384, "intermediate_size": 1536}
WARM_STEPS = 3
TIMEOUT_SECONDS = 900
# The value of SKEIN_ONEDNN, and the precision.
WAYS = {"MKL": ("off", "fp32"), "default": ("auto", "fp32"), "bf16-mixed": ("auto", "bf16-mixed")}


def train(skein: list[str], arguments: list[str], run: Path, onednn: str = "auto") -> list[float]:
    """Returns the CPU seconds of each step."""
    environment = os.environ | {"OMP_NUM_THREADS": "1", "SKEIN_ONEDNN": onednn}
    command = [*skein, "train", *arguments, "--run-dir", str(run)]
    subprocess.run(command, env=environment, check=True, stdout=subprocess.DEVNULL, timeout=TIMEOUT_SECONDS)
    lines = map(json.loads, (run / "metrics.jsonl").read_text().splitlines())
    return [line["cpu_seconds"] for line in lines if "cpu_seconds" in line]


def write_bert(folder: Path) -> None:
    """Widens the tests' BERT to two blocks of MiniLM."""
    shutil.copytree(TINY_BERT, folder)
    config = json.loads((folder / "config.json").read_text())
    widened = {config[name]: size for name, size in MINILM_SIZES.items()}
    (folder / "config.json").write_text(json.dumps(config | MINILM_SIZES | {"num_attention_heads": 12}))
    random = numpy.random.default_rng(0)
    weights = {
        name: random.normal(0, 0.02, [widened.get(size, size) for size in weight.shape]).astype(numpy.float32)
        for name, weight in load_file(folder / "model.safetensors").items()
    }
    save_file(weights, folder / "model.safetensors")


def write_jobs(skein: list[str], work: Path) -> dict[str, list[str]]:
    verses = gzip.decompress((ROOT / "data" / "kjv.txt.gz").read_bytes()).decode().splitlines()[:3000]
    (work / "bible.txt").write_text("\n".join(verses))
    rows = [json.dumps({"text": verse, "label": index % 2}) for index, verse in enumerate(verses)]
    (work / "verses.jsonl").write_text("\n".join(rows))
    text = [str(work / "bible.txt"), "--task", "language-model", "--context", "256", "--batch-size", "4", "--validation-split", "0.02"]
    train(skein, [*text, "--model-size", "20M", "--max-steps", "1"], work / "base")
    write_bert(work / "bert")
    llama = [*text, "--model", str(work / "base" / "model"), "--max-steps", "9"]
    bert = [str(work / "verses.jsonl"), "--target", "label", "--model", str(work / "bert"), "--max-steps", "20"]
    return {
        "new Llama, 5M": [*text, "--model-size", "5M", "--max-steps", "12"],
        "new Llama, 20M": [*text, "--model-size", "20M", "--max-steps", "9"],
        "Llama, all weights": llama,
        "Llama, LoRA": [*llama, "--lora", "8"],
        "BERT, all weights": bert,
        "BERT, LoRA": [*bert, "--lora", "8"],
        "cnn": ["fashion-mnist", "--model", "cnn", "--max-steps", "100"],
    }


def time_step(skein: list[str], job: list[str], way: str) -> float:
    onednn, precision = WAYS[way]
    with tempfile.TemporaryDirectory() as run:
        seconds = train(skein, [*job, "--precision", precision], Path(run), onednn)
    return statistics.median(seconds[WARM_STEPS:])


def describe_speedup(rounds: list[dict[str, float]], way: str, over: str) -> str:
    ratios = [seconds[over] / seconds[way] for seconds in rounds]
    return f"{way} over {over} {statistics.median(ratios):.2f} ({min(ratios):.2f})"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--skein", type=shlex.split, default="skein")
    parser.add_argument("--rounds", type=int, default=3)
    asked = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        for name, job in write_jobs(asked.skein, Path(work)).items():
            rounds = [{way: time_step(asked.skein, job, way) for way in WAYS} for _ in range(asked.rounds)]
            speedups = [describe_speedup(rounds, "default", "MKL"), describe_speedup(rounds, "bf16-mixed", "default")]
            print(name, *speedups, sep="; ", flush=True)


if __name__ == "__main__":
    main()
