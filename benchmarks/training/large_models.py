"""Measures the peak memory of whole fine-tuning commands on a generated bf16 Llama, beside Skein's estimate. Needs torch and transformers.

On simulated GPUs (built by `./test gpu`) the peak is that of the fullest device's tensors, and on CPUs the largest process's resident
size. Every run saves a checkpoint, scores the model and writes it. The layout `fsdp2` is PyTorch's FSDP2, which only trains.
"""

import argparse
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TOKENIZER = ROOT / "tests" / "Skein.Workloads.Tests" / "Pretrained" / "fixtures" / "llama3"
LAYERS, TINY_WIDTH, RANKS = 16, 16, 4
LAYOUTS = {
    "one": "",
    "ddp": f"--workers {RANKS}",
    "sharded": f"--workers {RANKS} --strategy sharded",
    "pipeline": f"--workers {RANKS} --strategy pipeline",
    "tensor": f"--workers {RANKS} --strategy tensor",
    "mesh": f"--workers {RANKS} --strategy mesh --mesh dp=2,pp=2 --zero 3",
}
GENERATE = """
import sys, torch, transformers
source, folder, width, layers = sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])
config = transformers.AutoConfig.from_pretrained(source, hidden_size=width, intermediate_size=4 * width, head_dim=width // 4,
                                                 num_attention_heads=4, num_key_value_heads=4, num_hidden_layers=layers)
torch.manual_seed(1)
transformers.AutoModelForCausalLM.from_config(config).to(torch.bfloat16).save_pretrained(folder)
"""


def generate_model(data: Path, width: int) -> Path:
    folder = data / f"llama-{width}"
    if not folder.exists():
        # In another process, because a child's peak resident size starts at its parent's.
        subprocess.run([sys.executable, "-c", GENERATE, TOKENIZER, folder, str(width), str(LAYERS)], check=True)
        for name in "tokenizer.json", "tokenizer_config.json":
            shutil.copy(TOKENIZER / name, folder)
    return folder


def run(command: list[str], device: str, folder: Path) -> tuple[int, str]:
    """Returns a command's peak in bytes, and its output."""
    gpus = {"SKEIN_LIBTORCH": str(ROOT / "artifacts" / "simulated-gpu"), "SIMULATED_GPU_PEAKS": str(folder / "peaks")}
    environment = {**os.environ, **gpus} if device == "cuda" else None
    with (folder / "output").open("w") as log:
        _, status, usage = os.wait4(subprocess.Popen(command, env=environment, stdout=log, stderr=log).pid, 0)
    output = (folder / "output").read_text()
    if status != 0:
        sys.exit(f"{shlex.join(command)} failed:\n{output}")
    if device == "cpu":
        return usage.ru_maxrss * 1024, output
    return max(int(line.split()[1]) for line in (folder / "peaks").read_text().splitlines()), output


def read_estimate(output: str) -> float:
    """Returns the printed bytes of one worker; NaN if there are none."""
    found = re.search(r"memory +about ([\d.,]+) ([KMG])iB(?: for (\d+) workers)?", output)
    return float(found[1].replace(",", "")) * 1024.0 ** (1 + "KMG".index(found[2])) / int(found[3] or 1) if found else float("nan")


def measure(options: argparse.Namespace, layout: str, width: int) -> tuple[int, float]:
    model = generate_model(options.data, width)
    with tempfile.TemporaryDirectory() as folder:
        texts = Path(folder) / "texts.jsonl"
        texts.write_text("".join(json.dumps({"text": letter + " dog" * options.words}) + "\n" for letter in "abcdefghijklmnop"))
        if layout.startswith("fsdp2"):
            ranks = 1 if layout == "fsdp2-one" else RANKS
            command = [sys.executable, str(ROOT / "benchmarks" / "peers" / "fsdp2_memory.py"), str(model), str(ranks), folder]
        else:
            command = [*options.skein, "train", str(texts), "--model", str(model), "--device", options.device, "--run-dir", f"{folder}/run"]
            command += ["--batch-size", "4", "--max-steps", "3", "--checkpoint-every", "2", *LAYOUTS[layout].split(), *options.flags]
        peak, output = run(command, options.device, Path(folder))
    return peak, read_estimate(output)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("layouts", nargs="+", choices=[*LAYOUTS, "fsdp2-one", "fsdp2"], help="the others are compared with the first")
    parser.add_argument("--device", choices=["cpu", "cuda"], default="cuda")
    parser.add_argument("--width", type=int, default=512)
    parser.add_argument("--words", type=int, default=1, help="the length of a text")
    parser.add_argument("--flags", type=shlex.split, default=[], help="further options of skein train, as in --flags='--lora 8'")
    parser.add_argument("--data", type=Path, default=ROOT / "artifacts" / "large-models", help="keeps the generated models")
    parser.add_argument("--skein", type=shlex.split, default=["skein"])
    options = parser.parse_args()
    weights = (generate_model(options.data, options.width) / "model.safetensors").stat().st_size
    first = 0
    for layout in options.layouts:
        peak, estimate = measure(options, layout, options.width)
        # A tiny model's tensors are negligible, but a process has the runtime too.
        beyond = peak - (measure(options, layout, TINY_WIDTH)[0] if options.device == "cpu" else 0)
        first = first or beyond
        print(f"{layout}: peak {peak / 1e6:.1f} MB, estimate {estimate / peak:.2f} of it; the model takes {beyond / weights:.2f} times its "
              f"{weights / 1e6:.1f} MB of weights, and {beyond / first:.2f} of {options.layouts[0]}", flush=True)


if __name__ == "__main__":
    main()
