"""Measures fine-tuning MiniLM: tokens per second against transformers with peft, and the accuracy on Banking77.

Usage: python benchmarks/language/fine-tune.py speed MINILM [--skein COMMAND] [--steps N]
       python benchmarks/language/fine-tune.py accuracy MINILM BANKING77 [--skein COMMAND] [-- OPTIONS OF SKEIN TRAIN]

speed needs torch, transformers and peft. Both sides train on one thread, on batches of the same shape, with AdamW and clipping; the
figure is tokens per second of CPU time, from the median step.
"""

import argparse
import json
import os
import random
import statistics
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

WARM_UP = 3
RANK = 8
WORDS = ["card", "money", "lost", "where", "is", "my", "new", "bank", "pay", "late", "why", "the", "account", "fee", "not", "can"]


def train(skein: str, arguments: list[str]) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """Runs skein train, and returns its summary and rank 0's steps."""
    with tempfile.TemporaryDirectory() as run:
        command = [skein, "train", *arguments, "--run-dir", run, "--json"]
        output = subprocess.run(command, env=os.environ | {"OMP_NUM_THREADS": "1"}, stdout=subprocess.PIPE, text=True, check=True).stdout
        lines = [json.loads(line) for line in Path(run, "metrics.jsonl").read_text().splitlines()]
        return json.loads(output.splitlines()[-1]), [line for line in lines if "cpu_seconds" in line]


def peer_seconds(folder: Path, shape: tuple[int, int], lora: bool, steps: int) -> float:
    import peft
    import torch
    import transformers

    torch.set_num_threads(1)
    model = transformers.AutoModelForSequenceClassification.from_pretrained(folder, num_labels=2)
    if lora:
        model = peft.get_peft_model(model, peft.LoraConfig(r=RANK, lora_alpha=2 * RANK, target_modules="all-linear", task_type="SEQ_CLS"))
    parameters = [parameter for parameter in model.train().parameters() if parameter.requires_grad]
    optimizer = torch.optim.AdamW(parameters, 1e-4, fused=True)
    seconds = []
    for _ in range(steps):
        ids = torch.randint(1, 4096, shape)
        start = time.process_time()
        labels = torch.randint(2, shape[:1])
        model(input_ids=ids, attention_mask=torch.ones_like(ids), labels=labels).loss.backward()
        torch.nn.utils.clip_grad_norm_(parameters, 1)
        optimizer.step()
        optimizer.zero_grad()
        seconds.append(time.process_time() - start)
    return statistics.median(seconds[WARM_UP:])


def speed(skein: str, minilm: Path, steps: int, work: Path) -> None:
    batch, length = 32, 16
    for name, lora in (("MiniLM, LoRA", True), ("MiniLM, all weights", False)):
        # BERT adds two special tokens.
        texts = [" ".join(random.choices(WORDS, k=length - 2)) for _ in range(batch * (steps + 1))]
        rows = [json.dumps({"text": text, "label": at % 2}) + "\n" for at, text in enumerate(texts)]
        (work / "data.jsonl").write_text("".join(rows))
        options = ["--target", "label", *(["--lora", str(RANK)] if lora else [])]
        _, lines = train(skein, [
            str(work / "data.jsonl"), "--model", str(minilm), *options, "--batch-size", str(batch), "--max-steps", str(steps),
            "--validation-split", "0.01"])
        own = statistics.median(line["cpu_seconds"] for line in lines[WARM_UP:])
        peer = peer_seconds(minilm, (batch, length), lora, steps)
        tokens = batch * length
        print(f"{name}: Skein {tokens / own:.0f} tokens/s, transformers {tokens / peer:.0f}; ratio {peer / own:.2f}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("mode", choices=["speed", "accuracy"])
    parser.add_argument("minilm", type=Path)
    parser.add_argument("rest", nargs="*")
    parser.add_argument("--skein", default="skein")
    parser.add_argument("--steps", type=int, default=24)
    asked = parser.parse_intermixed_args()
    if asked.mode == "speed":
        with tempfile.TemporaryDirectory() as work:
            speed(asked.skein, asked.minilm, asked.steps, Path(work))
        return
    if not asked.rest:
        parser.error("accuracy needs the folder with Banking77's train.csv and test.csv")
    data, *options = asked.rest
    summary, lines = train(asked.skein, [
        f"{data}/train.csv", "--target", "category", "--test-data", f"{data}/test.csv", "--model", str(asked.minilm), "--workers", "2",
        *options])
    step = statistics.median(line["cpu_seconds"] for line in lines)
    print(f"accuracy {summary['test_metrics']['accuracy']:.4f} after {summary['steps']} steps of {step:.2f} CPU seconds per worker")


if __name__ == "__main__":
    main()
