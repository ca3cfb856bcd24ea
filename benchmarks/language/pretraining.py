"""Measures pretraining on one thread, in CPU seconds of the whole process and in bits per byte of TEST. Unix only.

usage: pretraining.py rates SKEIN TEXT TEST TOKENS SIZE...       the default learning rate, half of it and twice it, at each size
       pretraining.py growth SKEIN TEXT TEST SIZE:TOKENS...      the recipe of a long run against that of a short one, on each budget
       pretraining.py peer SKEIN TEXT TEST TOKENS SIZE RATE...   transformers' Trainer at each rate, and Skein's time to its best result
       pretraining.py guide SKEIN TEXTS BANKING77                the guide's commands on two workers, with intents as the answers

`peer` needs transformers and accelerate.
"""

import csv
import json
import os
import random
import resource
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

SHARES = (0.6, 0.65, 0.7, 0.8)
CHATS, TEST_CHATS = 3000, 500

# It takes the architecture, the tokenizer, the context, the batch and the steps from Skein's run.
PEER = """
import json, math, sys, time, torch
from transformers import AutoConfig, AutoModelForCausalLM, AutoTokenizer, Trainer, TrainingArguments, set_seed
run, text, test, rate = sys.argv[1:]
summary = json.load(open(f"{run}/summary.json"))
config, tokenizer = AutoConfig.from_pretrained(f"{run}/model", use_cache=False), AutoTokenizer.from_pretrained(f"{run}/model")
context, steps = config.max_position_embeddings, summary["steps"]
def encode(path):
    return torch.tensor(tokenizer(open(path, encoding="utf-8").read())["input_ids"])
windows = [{"input_ids": one, "labels": one} for one in encode(text).unfold(0, context, context)]
set_seed(0)
model = AutoModelForCausalLM.from_config(config)
arguments = TrainingArguments(
    f"{run}/peer", max_steps=steps, per_device_train_batch_size=summary["global_batch_size"], learning_rate=float(rate),
    warmup_steps=steps // 10, lr_scheduler_type="warmup_stable_decay",
    lr_scheduler_kwargs={"num_decay_steps": steps // 2, "decay_type": "linear"}, adam_beta2=0.95, weight_decay=0.1,
    optim="adamw_torch_fused", use_cpu=True, save_strategy="no", report_to=[], disable_tqdm=True)
start = time.process_time()
Trainer(model, arguments, train_dataset=windows).train()
seconds = time.process_time() - start
tokens = encode(test)
scored = tokens.unfold(0, context + 1, context)
with torch.no_grad():
    losses = [torch.nn.functional.cross_entropy(model(one[:, :-1]).logits.flatten(0, 1), one[:, 1:].flatten(), reduction="none")
              for one in scored.split(24)]
bits = torch.cat(losses).mean().item() / math.log(2) * len(tokens) / len(open(test, "rb").read())
print(json.dumps({"bits_per_byte": bits, "loop_seconds": seconds}))
"""


def count_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def run(*words: object) -> dict[str, Any]:
    """Runs a command with an empty cache, and returns its JSON with the field cpu_seconds."""
    before = count_cpu_seconds()
    with tempfile.TemporaryDirectory() as cache:
        variables = {"OMP_NUM_THREADS": "1", "RAYON_NUM_THREADS": "1", "HF_HUB_OFFLINE": "1", "XDG_CACHE_HOME": cache}
        done = subprocess.run([str(word) for word in words], capture_output=True, text=True, env=os.environ | variables, check=False)
    if done.returncode != 0:
        sys.exit(done.stderr)
    return {**json.loads(done.stdout.splitlines()[-1]), "cpu_seconds": count_cpu_seconds() - before}


def report(name: str, result: dict[str, Any]) -> None:
    print(f"{name}: {result['bits_per_byte']:.4f} bits per byte, {result['cpu_seconds']:.1f} s", flush=True)


def pretrain(job: list[str], size: str, tokens: int, folder: Path, *options: object) -> dict[str, Any]:
    result = run(*job, "--model-size", size, "--tokens", tokens, "--run-dir", folder, *options)
    result["rate"] = json.loads((folder / "config.json").read_text())["learning_rate"]
    report(f"Skein, {result['parameter_count']:,} parameters, {tokens:,} tokens, rate {result['rate']:.3g}", result)
    return result


def compare_rates(job: list[str], size: str, tokens: int, folder: Path) -> None:
    default = pretrain(job, size, tokens, folder / size)
    others = [
        pretrain(job, size, tokens, folder / f"{size}-{factor}", "--optimizer", "muon", "--learning-rate", factor * default["rate"])
        for factor in (0.5, 2)
    ]
    best = min(result["bits_per_byte"] for result in [default, *others])
    print(f"{size}: the default is {default['bits_per_byte'] / best - 1:.1%} above the best")


def compare_growth(job: list[str], size: str, tokens: int, folder: Path) -> None:
    # Short windows let the batch grow on a budget that a CPU can train.
    job = [*job, "--context", "16"]
    short = run(*job, "--model-size", size, "--tokens", 1000, "--run-dir", folder / f"{size}-plan")["training_plan"]
    names = ("batch_size", "learning_rate", "warmup_steps", "lr_decay", "weight_decay")
    config = folder / f"{size}-fixed.json"
    config.write_text(json.dumps({"resolved": {name.replace("_", "-"): str(short[name]) for name in names}}))
    grown = pretrain(job, size, tokens, folder / f"{size}-grown")
    fixed = pretrain(job, size, tokens, folder / f"{size}-fixed", "--config", str(config))
    change = grown["bits_per_byte"] / fixed["bits_per_byte"] - 1
    print(f"{size}: a batch of {grown['global_batch_size']} instead of {fixed['global_batch_size']} changes the loss by {change:+.1%}")


def compare_peer(job: list[str], texts: list[str], tokens: int, size: str, rates: list[str], folder: Path) -> None:
    whole = pretrain(job, size, tokens, folder / "whole")
    peers = []
    for rate in rates:
        peers.append(run(sys.executable, "-c", PEER, folder / "whole", *texts, rate))
        report(f"Trainer, rate {rate}, {peers[-1]['loop_seconds']:.1f} s in its loop", peers[-1])
    target = min(peer["bits_per_byte"] for peer in peers)
    shorter = (pretrain(job, size, int(share * tokens), folder / f"{share}") for share in SHARES)
    equal = next((result for result in shorter if result["bits_per_byte"] <= target), whole)
    if equal["bits_per_byte"] > target:
        sys.exit("Skein has not reached the Trainer's result")
    print(f"Skein is {min(peer['cpu_seconds'] for peer in peers) / equal['cpu_seconds']:.2f} times as fast")


def write_chats(table: Path, count: int, output: Path) -> Path:
    with table.open(encoding="utf-8", newline="") as file:
        rows = random.Random(0).sample(list(csv.DictReader(file)), count)
    with output.open("w", encoding="utf-8") as file:
        for row in rows:
            answer = f"Topic: {row['category'].replace('_', ' ')}."
            messages = [{"role": "user", "content": row["text"]}, {"role": "assistant", "content": answer}]
            print(json.dumps({"messages": messages}), file=file)
    return output


def follow_guide(skein: str, texts: str, banking: Path, folder: Path) -> None:
    chats = write_chats(banking / "train.csv", CHATS, folder / "chats.jsonl")
    test = write_chats(banking / "test.csv", TEST_CHATS, folder / "test.jsonl")
    base, chat = folder / "base", folder / "chat"
    commands: list[list[object]] = [
        ["train", texts, "--task", "language-model", "--model-size", "500K", "--tokens", "1M", "--workers", 2, "--run-dir", base],
        ["generate", base, "--prompt", "The city", "--tokens", 40, "--top-k", 10],
        ["train", chats, "--model", base, "--workers", 2, "--run-dir", chat],
        ["evaluate", chat, test, "--generate"],
    ]
    for command in commands:
        result = run(skein, *command, "--json")
        print(command[0], {name: result[name] for name in ("cpu_seconds", "bits_per_byte", "text", "metrics") if name in result})


def main(folder: Path) -> None:
    match sys.argv[1:]:
        case ["guide", skein, texts, banking]:
            follow_guide(skein, texts, Path(banking), folder)
        case ["rates" | "peer" as mode, skein, text, test, tokens, size, *rest]:
            job = [skein, "train", text, "--task", "language-model", "--test-data", test, "--json"]
            if mode == "peer":
                compare_peer(job, [text, test], int(tokens), size, rest, folder)
                return
            for one in [size, *rest]:
                compare_rates(job, one, int(tokens), folder)
        case ["growth", skein, text, test, *pairs]:
            job = [skein, "train", text, "--task", "language-model", "--test-data", test, "--json"]
            for pair in pairs:
                size, tokens = pair.split(":")
                compare_growth(job, size, int(tokens), folder)
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        main(Path(scratch))
