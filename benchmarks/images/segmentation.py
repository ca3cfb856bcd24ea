"""Measures `--task segmentation` with default options, on one thread.

    python3 benchmarks/images/segmentation.py hippocampus Task04_Hippocampus
    python3 benchmarks/images/segmentation.py cracks CrackForest-dataset
    python3 benchmarks/images/segmentation.py memory

`hippocampus` trains on the first 24 volumes of the Medical Segmentation Decathlon, and tests on the next six. `cracks` tests on every
fourth photo of CrackForest, and gives a plain PyTorch U-Net's training loop the CPU time of Skein's whole command. `memory` compares
the peak memory for 12 and 120 synthetic volumes. It needs NumPy, Pillow, SciPy and PyTorch.
"""

import argparse
import gzip
import json
import os
import shlex
import shutil
import struct
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

import numpy as np
from PIL import Image
from scipy.io import loadmat

TIMEOUT_SECONDS = 3600
PEER = Path(__file__).parents[1] / "peers" / "unet.py"
VOLUME_SHAPE = (64, 128, 128)


@dataclass(frozen=True)
class Result:
    dice: float
    seconds: float
    peak_mib: float

    def __str__(self) -> str:
        return f"Dice {self.dice:.4f}, {self.seconds:.0f} CPU s, {self.peak_mib:.0f} MiB"


def run(command: list[str], metrics: str = "test_metrics") -> Result:
    environment = os.environ | {"OMP_NUM_THREADS": "1"}
    with tempfile.TemporaryFile() as output:
        process = subprocess.Popen(["timeout", str(TIMEOUT_SECONDS), *command], env=environment, stdout=output)
        _, status, usage = os.wait4(process.pid, 0)
        if status != 0:
            sys.exit(f"{shlex.join(command)} failed")
        output.seek(0)
        summary = json.loads(output.readlines()[-1])
    return Result(summary[metrics]["dice"], usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)


def train(skein: list[str], data: Path, *options: str) -> Result:
    with tempfile.TemporaryDirectory() as directory:
        return run([*skein, "train", str(data), "--task", "segmentation", *options, "--run-dir", directory, "--json"])


def create_folder(path: Path) -> Path:
    path.mkdir(parents=True, exist_ok=True)
    return path


def copy_hippocampus(source: Path, data: Path) -> None:
    for kind in ("images", "labels"):
        for index, file in enumerate(sorted(source.glob(f"{kind}Tr/hippocampus_*"))[:30]):
            shutil.copy(file, create_folder(data / f"{kind}{'Tr' if index < 24 else 'Ts'}"))


def copy_cracks(source: Path, data: Path) -> None:
    for truth in source.glob("groundTruth/*.mat"):
        split = create_folder(data / ("train" if int(truth.stem) % 4 else "test"))
        shutil.copy(source / "image" / f"{truth.stem}.jpg", split)
        cracks = loadmat(truth)["groundTruth"][0, 0][0] == 2
        Image.fromarray(cracks.astype(np.uint8) * 255).save(split / f"{truth.stem}_mask.png")


def write_nifti(path: Path, int16_values: bytes) -> None:
    header = bytearray(352)
    struct.pack_into("<i", header, 0, 348)
    struct.pack_into("<8h", header, 40, 3, *reversed(VOLUME_SHAPE), 1, 1, 1, 1)
    struct.pack_into("<3h9f", header, 70, 4, 16, 0, *[1] * 8, len(header))
    header[344:347] = b"n+1"
    path.write_bytes(gzip.compress(header + int16_values, compresslevel=1))


def write_cubes(data: Path, count: int) -> None:
    random = np.random.default_rng(0)
    for index in range(count):
        mask = np.zeros(VOLUME_SHAPE, "<i2")
        z, y, x = (random.integers(side - 32) for side in VOLUME_SHAPE)
        mask[z : z + 32, y : y + 32, x : x + 32] = 1
        image = 300 * mask + random.integers(500, size=VOLUME_SHAPE[2], dtype="<i2")
        write_nifti(create_folder(data / "images") / f"{index}.nii.gz", image.tobytes())
        write_nifti(create_folder(data / "masks") / f"{index}.nii.gz", mask.tobytes())


def measure_memory(skein: list[str], data: Path) -> None:
    for count in (12, 120):
        write_cubes(data, count)
        # These steps read nearly every volume.
        print(f"{count} volumes: {train(skein, data, '--max-steps', '50')}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("benchmark", choices=["hippocampus", "cracks", "memory"])
    parser.add_argument("source", nargs="?", type=Path, default=Path())
    parser.add_argument("--skein", type=shlex.split, default=["skein"], help="the command to measure")
    parser.add_argument("--seeds", nargs="+", default=["0", "1", "2"])
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        data = Path(folder)
        if arguments.benchmark == "memory":
            measure_memory(arguments.skein, data)
            return
        copy = copy_cracks if arguments.benchmark == "cracks" else copy_hippocampus
        copy(arguments.source, data)
        for seed in arguments.seeds:
            result = train(arguments.skein, data, "--seed", seed)
            print(f"seed {seed}, Skein: {result}", flush=True)
            if arguments.benchmark == "cracks":
                print(f"seed {seed}, PyTorch: {run([sys.executable, str(PEER), folder, str(result.seconds), seed])}", flush=True)


if __name__ == "__main__":
    main()
