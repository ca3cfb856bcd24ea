"""Measures greedy generation beside transformers, on a Llama of 110 million random float32 parameters.

Usage: python benchmarks/language/generate.py {limit,one,batch,workers} FOLDER [--skein COMMAND] [--tokens N] [--runs N]

limit    the tokens per second that reading the weights once for each token allows
one      skein generate and transformers continue one prompt
batch    skein predict and transformers continue 16 prompts of 8 to 68 tokens
workers  skein predict --workers 2 answers 32 prompts, and two simultaneous commands answer 16 each

It needs torch and transformers, and writes the model into FOLDER unless it is there. Both sides use all cores. Tokens per second include
reading the prompts, but not loading the model; workers times whole commands. The sides take turns, and each figure is a median.
"""

import argparse
import json
import random
import shlex
import statistics
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

VOCABULARY = 32_000
SPECIAL = ["<unk>", "<s>", "</s>"]

# The answers, and the tokens per second.
Result = tuple[list[str], float]


def write_model(folder: Path) -> None:
    import tokenizers
    import torch
    import transformers

    torch.manual_seed(0)
    # Without an end-of-sequence token, every answer has the full length. The wide weights keep the text from repeating one token.
    config = transformers.LlamaConfig(
        vocab_size=VOCABULARY, hidden_size=768, intermediate_size=2048, num_hidden_layers=12, num_attention_heads=12,
        max_position_embeddings=1024, tie_word_embeddings=True, eos_token_id=None, initializer_range=0.05)
    transformers.LlamaForCausalLM(config).save_pretrained(folder)
    words = [*SPECIAL, *(f"w{token}" for token in range(len(SPECIAL), VOCABULARY))]
    tokenizer = tokenizers.Tokenizer(tokenizers.models.WordLevel({word: token for token, word in enumerate(words)}, "<unk>"))
    tokenizer.pre_tokenizer = tokenizers.pre_tokenizers.WhitespaceSplit()
    transformers.PreTrainedTokenizerFast(tokenizer_object=tokenizer, pad_token="<unk>").save_pretrained(folder)


def make_prompts(count: int) -> list[str]:
    generator = random.Random(1)
    lengths = [8 + 4 * (7 * row % 16) for row in range(count)]
    return [" ".join(f"w{generator.randrange(len(SPECIAL), VOCABULARY)}" for _ in range(length)) for length in lengths]


def run_json(command: list[str]) -> Any:
    return json.loads(subprocess.run([*command, "--json"], capture_output=True, text=True, check=True).stdout.splitlines()[-1])


class Skein:
    """The commands of Skein for one model."""

    def __init__(self, command: str, folder: Path, tokens: int) -> None:
        self.command = shlex.split(command)
        self.folder = folder
        self.tokens = ["--tokens", str(tokens)]

    def generate(self, prompt: str) -> Result:
        result = run_json([*self.command, "generate", str(self.folder), "--prompt", prompt, *self.tokens])
        return [result["text"].strip()], result["tokens_per_second"]

    def prepare(self, name: str, prompts: list[str]) -> list[str]:
        """Writes the prompts, and returns the command that answers them."""
        file = self.folder / f"{name}.jsonl"
        file.write_text("".join(json.dumps({"prompt": prompt}) + "\n" for prompt in prompts))
        output = self.folder / f"{name}-answers.jsonl"
        return [*self.command, "predict", str(self.folder), str(file), "--output", str(output), *self.tokens]

    def read_answers(self, name: str) -> list[str]:
        return [json.loads(line)["prediction"].strip() for line in (self.folder / f"{name}-answers.jsonl").read_text().splitlines()]

    def predict(self, prompts: list[str]) -> Result:
        result = run_json(self.prepare("batch", prompts))
        return self.read_answers("batch"), result["tokens_per_second"]


def load_peer(folder: Path) -> Callable[[list[str], int], Result]:
    import transformers

    model = transformers.AutoModelForCausalLM.from_pretrained(folder)
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder, padding_side="left")

    def generate(prompts: list[str], tokens: int) -> Result:
        start = time.perf_counter()
        inputs = tokenizer(prompts, return_tensors="pt", padding=True, return_token_type_ids=False)
        output = model.generate(**inputs, max_new_tokens=tokens, do_sample=False, pad_token_id=0)
        texts = tokenizer.batch_decode(output[:, -tokens:], skip_special_tokens=True)
        return texts, len(prompts) * tokens / (time.perf_counter() - start)

    generate(make_prompts(1), 2)
    return generate


def measure_limit(folder: Path) -> None:
    import torch

    size = (folder / "model.safetensors").stat().st_size
    values = torch.ones(size // 4)
    for threads in sorted({1, torch.get_num_threads()}):
        torch.set_num_threads(threads)
        seconds = []
        for _ in range(9):
            start = time.perf_counter()
            values.sum()
            seconds.append(time.perf_counter() - start)
        print(f"{threads} threads read {size / 1e6:.0f} MB at {size / min(seconds) / 1e9:.1f} GB/s: {1 / min(seconds):.1f} passes/s")


def compare(own: Callable[[], Result], peer: Callable[[], Result], runs: int) -> None:
    pairs = [(own(), peer()) for _ in range(runs)]
    (texts, _), (expected, _) = pairs[0]
    same = sum(text == other for text, other in zip(texts, expected, strict=True))
    speed = statistics.median(pair[0][1] for pair in pairs)
    peer_speed = statistics.median(pair[1][1] for pair in pairs)
    print(f"{same} of {len(texts)} texts are equal, with {len(set(' '.join(texts).split()))} different tokens")
    print(f"Skein {speed:.1f} tokens/s, transformers {peer_speed:.1f}; ratio {speed / peer_speed:.2f}")


def time_commands(*commands: list[str]) -> float:
    start = time.perf_counter()
    processes = [subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) for command in commands]
    codes = [process.wait() for process in processes]
    if any(codes):
        raise SystemExit(f"this command failed: {shlex.join(commands[0])}")
    return time.perf_counter() - start


def compare_workers(skein: Skein, runs: int) -> None:
    prompts = make_prompts(32)
    whole = [*skein.prepare("whole", prompts), "--workers", "2"]
    first = [*skein.prepare("first", prompts[:16]), "--workers", "1"]
    second = [*skein.prepare("second", prompts[16:]), "--workers", "1"]
    pairs = [(time_commands(whole), time_commands(first, second)) for _ in range(runs)]
    together = statistics.median(pair[0] for pair in pairs)
    apart = statistics.median(pair[1] for pair in pairs)
    are_equal = skein.read_answers("whole") == skein.read_answers("first") + skein.read_answers("second")
    print(f"the answers are {'equal' if are_equal else 'different'}")
    print(f"two workers {together:.2f} s, two commands {apart:.2f} s; ratio {together / apart:.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("mode", choices=["limit", "one", "batch", "workers"])
    parser.add_argument("folder", type=Path)
    parser.add_argument("--skein", default="skein")
    parser.add_argument("--tokens", type=int, default=48)
    parser.add_argument("--runs", type=int, default=3)
    asked = parser.parse_args()
    if not (asked.folder / "config.json").exists():
        write_model(asked.folder)
    skein = Skein(asked.skein, asked.folder, asked.tokens)
    prompts = make_prompts(16)
    if asked.mode == "limit":
        measure_limit(asked.folder)
    elif asked.mode == "workers":
        compare_workers(skein, asked.runs)
    elif asked.mode == "one":
        peer = load_peer(asked.folder)
        compare(lambda: skein.generate(prompts[1]), lambda: peer([prompts[1]], asked.tokens), asked.runs)
    else:
        peer = load_peer(asked.folder)
        compare(lambda: skein.predict(prompts), lambda: peer(prompts, asked.tokens), asked.runs)


if __name__ == "__main__":
    main()
