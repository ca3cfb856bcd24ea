"""Measures how a corpus scales over workers, and compares tokenizing with Hugging Face's datasets.map. Linux only.

usage: corpus.py scale SKEIN TEXT MEGABYTES...    four workers train gpt-tiny on TEXT, repeated to each size, twice with one cache
       corpus.py lines SKEIN TEXT MEGABYTES...    the same with TEXT as JSON Lines
       corpus.py speed SKEIN TEXT MEGABYTES...    one worker and datasets.map tokenize those JSON Lines with a BPE tokenizer of TEXT
       corpus.py repair SKEIN TEXT MEGABYTES...   CPU seconds of pretraining's preparation: cold, warm, and without a tenth of the cache

With EARLIER_SKEIN set to another build, repair also compares the speed and the tokens of the two.
"""

import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

FIXTURE = Path(__file__).resolve().parents[2] / "tests" / "Skein.Workloads.Tests" / "Pretrained" / "fixtures" / "qwen3"
VOCABULARY = 8192

# The fixture's vocabulary is tiny, and its truncation and padding would slow only the peer.
MODEL = """
import json, sys
from tokenizers import Tokenizer, trainers
fixture, text, folder, size = *sys.argv[1:4], int(sys.argv[4])
tokenizer = Tokenizer.from_file(f"{fixture}/tokenizer.json")
tokenizer.no_truncation()
tokenizer.no_padding()
tokenizer.train([text], trainers.BpeTrainer(vocab_size=size - 64, show_progress=False))
tokenizer.save(f"{folder}/tokenizer.json")
config = json.load(open(f"{fixture}/config.json"))
json.dump({**config, "vocab_size": size, "max_position_embeddings": 512}, open(f"{folder}/config.json", "w"))
stored = open(f"{fixture}/model.safetensors", "rb")
header = json.loads(stored.read(int.from_bytes(stored.read(8), "little")))
old, new = stored.read(), b""
del header["__metadata__"]
for name, tensor in header.items():
    values = old[slice(*tensor["data_offsets"])]
    if name in ("model.embed_tokens.weight", "lm_head.weight"):
        values = values[: len(values) // tensor["shape"][0]] * size
        tensor["shape"][0] = size
    tensor["data_offsets"] = [len(new), len(new) + len(values)]
    new += values
index = json.dumps(header).encode()
open(f"{folder}/model.safetensors", "wb").write(len(index).to_bytes(8, "little") + index + new)
"""

PEER = """
import sys, time
from datasets import load_dataset
from tokenizers import Tokenizer
tokenizer = Tokenizer.from_file(sys.argv[2])
rows = load_dataset("json", data_files=sys.argv[1], split="train", cache_dir=sys.argv[3])
start, start_cpu = time.perf_counter(), time.process_time()
rows.map(lambda batch: {"ids": [one.ids for one in tokenizer.encode_batch_fast(batch["text"])]}, batched=True, remove_columns="text")
print(time.perf_counter() - start, time.process_time() - start_cpu)
"""


def list_descendants(process: int) -> list[int]:
    children = [int(child) for file in Path(f"/proc/{process}/task").glob("*/children") for child in file.read_text().split()]
    return children + [later for child in children for later in list_descendants(child)]


def read_field(process: int, file: str, name: str) -> int:
    lines = Path(f"/proc/{process}/{file}").read_text().splitlines()
    return next((int(line.split()[1]) for line in lines if line.startswith(name)), 0)


def train(skein: str, folder: Path, *arguments: str) -> tuple[float, int, int]:
    """Returns a job's seconds of preparation, and the most bytes that one worker read and held."""
    run = folder / "run"
    command = [skein, "train", *arguments, "--run-dir", str(run), "--json"]
    read = held = 0
    with subprocess.Popen(command, stdout=subprocess.PIPE, env={**os.environ, "XDG_CACHE_HOME": str(folder / "cache")}) as job:
        while job.poll() is None:
            with suppress(OSError):
                for worker in list_descendants(job.pid):
                    read = max(read, read_field(worker, "io", "rchar"))
                    held = max(held, 1024 * read_field(worker, "status", "VmHWM"))
            time.sleep(0.2)
        summary = json.loads(job.communicate()[0].splitlines()[-1])
    shutil.rmtree(run)
    return float(summary["phase_seconds"]["prepare"]), read, held


def to_json_lines(text: bytes) -> bytes:
    lines = text.decode().splitlines()
    return "".join(json.dumps({"text": "\n".join(lines[at : at + 8])}) + "\n" for at in range(0, len(lines), 8)).encode()


def write_corpus(folder: Path, extension: str, content: bytes, megabytes: int) -> tuple[Path, Path]:
    """Returns a file that repeats the content's lines, and a short one to test on."""
    corpus, test = folder / f"corpus{extension}", folder / f"test{extension}"
    with corpus.open("wb") as file:
        lines = content.splitlines(keepends=True)
        # Identical stretches would be tokenized only once.
        for seed in range(round(megabytes * 1e6 / len(content))):
            file.writelines(random.Random(seed).sample(lines, len(lines)))
    test.write_bytes(content[: content.index(b"\n", 10_000)])
    return corpus, test


def scale(skein: str, folder: Path, corpus: Path, test: Path) -> None:
    size = corpus.stat().st_size
    job = [str(corpus), "--task", "language-model", "--model", "gpt-tiny", "--test-data", str(test), "--workers", "4", "--max-steps", "10"]
    for run in ("first", "second"):
        seconds, read, held = train(skein, folder, *job)
        print(f"| {size / 1e6:,.0f} MB | {run} | {seconds:.1f} s | {read / size:.3f} | {held / 2**20:.0f} MiB |", flush=True)


def measure_children_cpu() -> float:
    times = os.times()
    return times.children_user + times.children_system


def speed(skein: str, folder: Path, corpus: Path, test: Path, text: str) -> None:
    model = folder / "model"
    model.mkdir()
    subprocess.run([sys.executable, "-c", MODEL, str(FIXTURE), text, str(model), str(VOCABULARY)], check=True)
    before = measure_children_cpu()
    own = train(skein, folder, str(corpus), "--model", str(model), "--test-data", str(test), "--max-steps", "1")[0]
    own_cpu = measure_children_cpu() - before
    command = [sys.executable, "-c", PEER, str(corpus), str(model / "tokenizer.json"), str(folder / "peer")]
    output = subprocess.run(command, check=True, capture_output=True, env={**os.environ, "HF_HUB_OFFLINE": "1"}).stdout
    peer, peer_cpu = map(float, output.split())
    print(f"{corpus.stat().st_size / 1e6:,.0f} MB: Skein prepares for {own:.1f} s, and its whole job takes {own_cpu:.1f} CPU s")
    print(f"datasets.map takes {peer:.1f} s and {peer_cpu:.1f} CPU s", flush=True)


def pretrain(skein: str, cache: Path, *arguments: str) -> tuple[float, str]:
    """Returns the CPU seconds of a job of one step, and the checksum of its training tokens."""
    run = cache.parent / "run"
    shutil.rmtree(run, ignore_errors=True)
    options = ["--task", "language-model", "--model-size", "200K", "--max-steps", "1", "--checkpoint-every", "1", "--run-dir", str(run)]
    before = measure_children_cpu()
    environment = {**os.environ, "XDG_CACHE_HOME": str(cache), "OMP_NUM_THREADS": "1"}
    subprocess.run([skein, "train", *arguments, *options], check=True, capture_output=True, env=environment)
    seconds = measure_children_cpu() - before
    index = json.loads((run / "checkpoints" / "step-00000001" / "index.json").read_text())
    return seconds, str(index["sample_order"]["fingerprint"])


def lose_tenth(cache: Path) -> float:
    """Deletes the segments that come closest to a tenth of the cache, and returns their share."""
    sizes = {entry: entry.stat().st_size for entry in (cache / "skein" / "rows").iterdir()}
    total = sum(sizes.values())
    lost = 0
    for entry, size in sorted(sizes.items()):
        if size > 2**20 and abs(lost + size - total / 10) < abs(lost - total / 10):
            entry.unlink()
            lost += size
    return lost / total


def repair(skein: str, folder: Path, corpus: Path, test: Path) -> None:
    """A warm start's time is subtracted from the others, which leaves sampling the corpus, training the tokenizer and tokenizing."""
    job = [str(corpus), "--test-data", str(test), "--vocabulary", "2048"]
    megabytes = corpus.stat().st_size / 1e6
    for number, build in enumerate(filter(None, [skein, os.environ.get("EARLIER_SKEIN")])):
        cache = folder / f"cache{number}"
        cold, checksum = pretrain(build, cache, *job)
        warm, _ = pretrain(build, cache, *job)
        print(f"{build}: cold {cold:.1f} CPU s, warm {warm:.1f}; {megabytes / (cold - warm):.2f} MB/s; tokens {checksum}", flush=True)
        if build == skein and (lost := lose_tenth(cache)):
            again, checksum = pretrain(build, cache, *job)
            print(f"without {lost:.0%} of the cache: {(again - warm) / (cold - warm):.2f} of a cold start; tokens {checksum}", flush=True)


def main() -> None:
    mode, skein, text, *sizes = sys.argv[1:]
    plain = Path(text).read_bytes()
    extension, content = (".txt", plain) if mode in ("scale", "repair") else (".jsonl", to_json_lines(plain))
    for megabytes in sizes:
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            corpus, test = write_corpus(folder, extension, content, int(megabytes))
            if mode == "speed":
                speed(skein, folder, corpus, test, text)
            elif mode == "repair":
                repair(skein, folder, corpus, test)
            else:
                scale(skein, folder, corpus, test)


if __name__ == "__main__":
    main()
