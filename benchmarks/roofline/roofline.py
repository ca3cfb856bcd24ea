"""Models a training step's time on one H200 from the operators and kernels that `skein train` launches on a simulated GPU.

Usage, from the repository's root and after `./test gpu` has built the simulation once: python3 benchmarks/roofline/roofline.py [JOB...]
"""
import collections
import gzip
import json
import math
import os
import random
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, NamedTuple

from prices import Call, Kernel, price, price_product

SIMULATION = Path("artifacts/simulated-gpu").resolve()
COMMAND = Path("artifacts/bin/Skein.Cli/release/Skein.Cli.dll").resolve()
STEPS = 5
TIMEOUT_SECONDS = 900


class Job(NamedTuple):
    model_type: str
    width: int
    inner: int
    layers: int
    heads: int
    key_heads: int
    head_width: int
    vocabulary: int
    context: int
    batch: int
    lora_rank: int = 0

    def describe_config(self) -> dict[str, Any]:
        config = dict(
            model_type=self.model_type, hidden_size=self.width, intermediate_size=self.inner, num_hidden_layers=self.layers,
            num_attention_heads=self.heads, num_key_value_heads=self.key_heads, head_dim=self.head_width, vocab_size=self.vocabulary,
            max_position_embeddings=self.context, rms_norm_eps=1e-6, tie_word_embeddings=True, eos_token_id=256)
        return config | (dict(sliding_window=512, sliding_window_pattern=6) if self.model_type == "gemma3_text" else {})

    def list_matrices(self) -> dict[str, tuple[int, int]]:
        """The outputs and inputs of a block's linear layers."""
        queries, keys = self.heads * self.head_width, self.key_heads * self.head_width
        return {
            "self_attn.q_proj": (queries, self.width), "self_attn.k_proj": (keys, self.width), "self_attn.v_proj": (keys, self.width),
            "self_attn.o_proj": (self.width, queries), "mlp.gate_proj": (self.inner, self.width), "mlp.up_proj": (self.inner, self.width),
            "mlp.down_proj": (self.width, self.inner)}


JOBS = {
    "qwen2.5-0.5b": Job("qwen2", 896, 4864, 24, 14, 2, 64, 151936, context=1024, batch=16),
    "llama-124m": Job("llama", 768, 2048, 12, 12, 12, 64, 50304, context=1024, batch=32),
    "llama-3.2-1b-lora": Job("llama", 2048, 8192, 16, 32, 8, 64, 128256, context=2048, batch=8, lora_rank=16),
    "gemma-3-1b": Job("gemma3_text", 1152, 6912, 26, 4, 1, 256, 262144, context=8192, batch=1),
}


def build_libtorch() -> Path:
    """Returns a copy of the simulation's folder whose GPUs are those of logging-gpu.cpp."""
    folder = Path("artifacts/roofline").resolve()
    folder.mkdir(exist_ok=True)
    library = folder / "libtorch_cuda.so"
    for file in SIMULATION.iterdir():
        if file.name != library.name and not (folder / file.name).exists():
            (folder / file.name).symlink_to(file)
    sources = [Path(__file__).with_name("logging-gpu.cpp"), Path("tests/simulated-operators.cpp")]
    newest = max(file.stat().st_mtime for file in [*sources, Path("tests/simulated-gpu.cpp")])
    if not library.exists() or library.stat().st_mtime < newest:
        options = ["-w", "-std=c++17", "-shared", "-fPIC", "-isystem", "artifacts/tools/include", f"-L{folder}", "-ltorch_cpu", "-lc10"]
        subprocess.run(["g++", *map(str, sources), "-o", str(library), *options], check=True, timeout=TIMEOUT_SECONDS)
    return folder


def write_model(folder: Path, job: Job) -> None:
    """The tokenizer has a token for each byte. The weights of a fine-tune are a sparse file of zeros."""
    (folder / "config.json").write_text(json.dumps(job.describe_config()))
    letters = [*range(33, 127), *range(161, 173), *range(174, 324)]
    step = dict(type="ByteLevel", add_prefix_space=False, trim_offsets=False, use_regex=True)
    end = dict(id=256, content="<|end|>", special=True, single_word=False, lstrip=False, rstrip=False, normalized=False)
    model = dict(type="BPE", merges=[], vocab={chr(letter): number for number, letter in enumerate(letters)})
    tokenizer = dict(version="1.0", added_tokens=[end], pre_tokenizer=step, decoder=step, model=model)
    (folder / "tokenizer.json").write_text(json.dumps(tokenizer))
    if not job.lora_rank:
        return

    block: dict[str, tuple[int, ...]] = {**job.list_matrices(), "input_layernorm": (job.width,), "post_attention_layernorm": (job.width,)}
    shapes: dict[str, tuple[int, ...]] = {"embed_tokens": (job.vocabulary, job.width), "norm": (job.width,)}
    shapes |= {f"layers.{layer}.{name}": shape for layer in range(job.layers) for name, shape in block.items()}
    header, size = {}, 0
    for name, shape in shapes.items():
        header[f"model.{name}.weight"] = dict(dtype="BF16", shape=shape, data_offsets=[size, size := size + 2 * math.prod(shape)])
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)
    with open(folder / "model.safetensors", "wb") as file:
        file.write(struct.pack("<Q", len(text)) + text)
        file.truncate(8 + len(text) + size)


def write_data(folder: Path, job: Job) -> list[str]:
    """Returns the arguments that name the data and the model. The examples of a fine-tune have 50 to 1,500 tokens."""
    text = gzip.open("data/kjv.txt.gz", "rt").read(1_500_000)
    if not job.lora_rank:
        (folder / "text.txt").write_text(text)
        return "text.txt --task language-model --model config.json --tokenizer tokenizer.json".split()
    lengths = random.Random(1)
    examples = [text[start:start + lengths.randint(50, 1500)] for start in range(0, len(text), 1500)]
    (folder / "examples.jsonl").write_text("".join(json.dumps({"text": example}) + "\n" for example in examples))
    return ["examples.jsonl", "--model", str(folder), "--lora", str(job.lora_rank), "--packing"]


def record_steps(job: Job, libtorch: Path) -> list[list[Call]]:
    """Trains for a few steps, and returns the calls from each lookup in the embedding to the next."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        write_model(folder, job)
        log, metrics = folder / "calls.jsonl", folder / "run/metrics.jsonl"
        options = f"--context {job.context} --batch-size {job.batch} --epochs 4 --gradient-accumulation 1 --optimizer adamw --run-dir run"
        command = ["dotnet", str(COMMAND), "train", *write_data(folder, job), *options.split(), "--device", "cuda"]
        variables = dict(
            SKEIN_LIBTORCH=str(libtorch), LD_LIBRARY_PATH=str(libtorch), ROOFLINE_LOG=str(log), CUDA_VISIBLE_DEVICES="0",
            SIMULATED_GPU_MULTIPROCESSORS="132", SIMULATED_GPU_BYTES=str(140 << 30), XDG_CACHE_HOME=name, TMPDIR=name)
        with open(folder / "output", "w") as output:
            process = subprocess.Popen(command, cwd=folder, env=os.environ | variables, stdout=output, stderr=output)
        deadline = time.monotonic() + TIMEOUT_SECONDS
        try:
            while not metrics.exists() or metrics.read_text().count("step_seconds") < STEPS:
                if process.poll() is not None or time.monotonic() > deadline:
                    raise SystemExit(f"skein train has not reached step {STEPS}: {(folder / 'output').read_text()[-2000:]}")
                time.sleep(0.2)
        finally:
            process.kill()
            process.wait()
        for line in {line for line in (folder / "output").read_text().splitlines() if line.startswith(("roofline:", "note:"))}:
            print(line, file=sys.stderr)
        calls = [json.loads(line) for line in log.read_text().split("\n")[:-1]]

    table = [job.vocabulary, job.width]
    starts = [at for at, call in enumerate(calls) if call.get("name") == "index_select" and call["arguments"][0][2]["shape"] == table]
    return [calls[first:end] for first, end in zip(starts, starts[1:], strict=False)]


def list_floor(job: Job, tokens: int, step: list[Kernel]) -> list[Kernel]:
    """The model's products, from its shapes so that they do not move with Skein, and the attention over the step's visible pairs."""
    # A frozen weight needs no gradient.
    passes = 2 if job.lora_rank else 3
    block = [price_product(tokens, inputs, outputs) for outputs, inputs in job.list_matrices().values()] * passes
    if job.lora_rank:
        block += [price_product(tokens, job.lora_rank, size) for shape in job.list_matrices().values() for size in shape] * 3
    attention = [kernel for kernel in step if kernel.group == "attention"]
    return block * job.layers + [price_product(tokens, job.width, job.vocabulary)] * passes + attention


def report(name: str, libtorch: Path) -> None:
    job = JOBS[name]
    # The first update also creates the optimizer's state.
    steps = record_steps(job, libtorch)
    calls = [step for step in steps if any("adam" in str(call.get("kernel") or call["name"]) for call in step)][2]
    tokens = calls[0]["arguments"][2][2]["shape"][0]
    step = [price(call) for call in calls]
    total = sum(kernel.milliseconds for kernel in step)
    floor = sum(kernel.milliseconds for kernel in list_floor(job, tokens, step))
    groups: dict[str, float] = collections.defaultdict(float)
    for kernel in step:
        groups[kernel.group] += kernel.milliseconds
    largest = ", ".join(f"{group} {groups[group]:.1f}" for group in sorted(groups, key=lambda group: -groups[group])[:10])
    print(f"| {name} | {len(step)} | {total:.1f} | {floor:.1f} | {total / floor:.2f} | {tokens / total:.0f}k | {largest} |", flush=True)


if __name__ == "__main__":
    if not SIMULATION.exists() or not set(sys.argv[1:]) <= JOBS.keys():
        raise SystemExit(f"{__doc__}\nThe jobs are {', '.join(JOBS)}.")
    built = build_libtorch()
    print("| Job | Launches | Step, ms | Products and attention, ms | Ratio | Tokens/s | Largest groups, ms |\n" + "| --- " * 7 + "|")
    for chosen in sys.argv[1:] or JOBS:
        report(chosen, built)
