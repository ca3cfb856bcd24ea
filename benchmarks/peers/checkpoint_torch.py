"""Times torch.save and torch.load against raw writes and reads of the same state, and prints CSV, for the benchmark `checkpoint`.

A cold read first empties the system's page cache, which needs root.
"""
import argparse
import os
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import torch

LAYERS = 25


def time_write(path: Path, write: Callable[[Path], None]) -> float:
    path.unlink(missing_ok=True)
    os.sync()
    start = time.perf_counter()
    write(path)
    return time.perf_counter() - start


def time_cold_read(read: Callable[[], object]) -> float:
    os.sync()
    Path("/proc/sys/vm/drop_caches").write_text("1")
    start = time.perf_counter()
    read()
    return time.perf_counter() - start


def measure(state: dict[str, torch.Tensor], folder: Path) -> dict[str, float]:
    def save(path: Path) -> None:
        with path.open("wb") as file:
            torch.save(state, file)
            file.flush()
            os.fsync(file.fileno())

    def write_raw(path: Path) -> None:
        with path.open("wb", buffering=0) as file:
            for tensor in state.values():
                rest = memoryview(tensor.numpy()).cast("B")
                while rest:
                    rest = rest[file.write(rest):]
            os.fsync(file.fileno())

    saved, raw = folder / "state.pt", folder / "state.raw"
    return {
        "save_fsync": time_write(saved, save),
        "raw_write_fsync": time_write(raw, write_raw),
        "load_cold": time_cold_read(lambda: torch.load(saved)),
        "dd_read_cold": time_cold_read(lambda: subprocess.run(["dd", f"if={raw}", "of=/dev/null", "bs=4M", "status=none"], check=True)),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--dir", help="a folder on the disk to measure")
    parser.add_argument("--mb", type=int, default=400)
    parser.add_argument("--rounds", type=int, default=7)
    options = parser.parse_args()
    torch.set_num_threads(1)
    state = {f"layer{layer}.weight": torch.randn(options.mb * 1000 // 4 // LAYERS, 1000) for layer in range(LAYERS)}
    size = sum(4 * tensor.numel() for tensor in state.values())
    print("what,round,seconds,GBps", flush=True)
    with tempfile.TemporaryDirectory(dir=options.dir) as folder:
        for number in range(options.rounds):
            for name, seconds in measure(state, Path(folder)).items():
                print(f"{name},{number},{seconds:.3f},{size / seconds / 1e9:.3f}", flush=True)


if __name__ == "__main__":
    main()
