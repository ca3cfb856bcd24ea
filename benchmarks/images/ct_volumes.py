"""Measures `--task segmentation` on generated abdominal CTs. It needs nibabel, NumPy, Pillow and SciPy.

`speed` compares the CPU time that a CT of 512x512x300 adds to a job of one step with its preparation by nibabel and NumPy. `memory`
compares the peak on 16 cores with the estimate. `framing` scores whole, cropped, widened and resampled copies of the same test scans.
"""

import argparse
import os
import shlex
import shutil
import tempfile
import time
from pathlib import Path

import nibabel
import numpy as np
from segmentation import create_folder, run, train

FIELD_MM = 380
AIR = -1000
KINDS = ("images", "masks")


def write_ct(folder: Path, seed: int, side: int, slices: int) -> None:
    """Writes a noisy body with a spine, two kidneys and a liver, whose faint lesion is the mask."""
    random = np.random.default_rng(seed)
    y, x = ((axis / side - 0.5) * FIELD_MM + random.uniform(-8, 8) for axis in np.ogrid[:side, :side])
    body = np.full((side, side), AIR, np.int16)
    ovals = [(0, 0, 160, 125, 40), (0, 0, 145, 110, -90), (-60, -25, 65, 55, 100), (0, 70, 20, 20, 900)]
    for across, down, width, height, value in [*ovals, (-60, 60, 22, 22, 170), (60, 60, 22, 22, 170)]:
        body[np.hypot((x - across) / width, (y - down) / height) < 1] = value
    distance = np.hypot(x + random.uniform(35, 85), y + random.uniform(5, 45))
    radius = random.uniform(10, 16)
    mask = np.array([np.hypot(distance, 3 * (z - slices / 2)) < radius for z in range(slices)], np.uint8)
    image = np.array([(body - 45 * lesion + random.normal(0, 15, body.shape)).astype(np.int16) for lesion in mask])
    affine = np.diag([-FIELD_MM / side, -FIELD_MM / side, 3, 1])
    for kind, voxels in zip(KINDS, (image, mask), strict=True):
        nibabel.save(nibabel.Nifti1Image(voxels.T, affine), create_folder(folder / kind) / f"{seed}.nii.gz")


def time_nibabel(folder: Path) -> float:
    """Reads the CT and its mask once, finds their range and classes, and makes bytes of them. It neither resizes nor stores them."""
    start = time.process_time()
    image, mask = (np.asarray(nibabel.load(folder / kind / "0.nii.gz").dataobj).T for kind in KINDS)
    low, high = np.percentile(image, [0.1, 99.9])
    for pixels, labels in zip(image, mask, strict=True):
        np.clip((pixels.astype(np.float32) - low) * (255 / (high - low)), 0, 255).astype(np.uint8)
        np.bincount(labels.ravel())
    return time.process_time() - start


def measure_speed(skein: list[str], data: Path) -> None:
    write_ct(data / "val", 1, 512, 2)
    write_ct(data / "train", 0, 512, 8)
    fixed = train(skein, data, "--max-steps", "1").seconds
    write_ct(data / "train", 0, 512, 300)
    for name in ("first job", "cached job"):
        result = train(skein, data, "--max-steps", "1")
        print(f"{name}: {result}; {result.seconds - fixed:.1f} s more than with 8 slices", flush=True)
    print(f"nibabel and NumPy: {time_nibabel(data / 'train'):.1f} CPU s")


def measure_memory(skein: list[str], data: Path) -> None:
    write_ct(data / "val", 1, 512, 2)
    write_ct(data / "train", 0, 512, 150)
    for kind in KINDS:
        for copy in range(1, 16):
            shutil.copy(data / "train" / kind / "0.nii.gz", data / "train" / kind / f"{copy}.nii.gz")
    os.environ["DOTNET_PROCESSOR_COUNT"] = "16"
    print(f"{train(skein, data, '--max-steps', '3', '--workers', '1')}; the job has printed its estimate")


def reframe(scan: nibabel.Nifti1Image, framing: str, outside: int) -> nibabel.Nifti1Image:
    if framing == "widened":
        return nibabel.Nifti1Image(np.pad(scan.dataobj, [(30, 20), (10, 40), (0, 0)], constant_values=outside), scan.affine)
    return scan.slicer[{"whole": np.s_[:], "cropped": np.s_[18:70, 34:78], "resampled": np.s_[::2]}[framing]]


def measure_framing(skein: list[str], data: Path) -> None:
    for seed in range(20):
        write_ct(data / ("ct" if seed < 14 else "new"), seed, 128, 16)
    model = str(data / "run")
    run([*skein, "train", str(data / "ct"), "--task", "segmentation", "--run-dir", model, "--json"])
    for framing in ("whole", "cropped", "widened", "resampled"):
        for kind, outside in zip(KINDS, (AIR, 0), strict=True):
            for file in (data / "new" / kind).iterdir():
                nibabel.save(reframe(nibabel.load(file), framing, outside), create_folder(data / framing / kind) / file.name)
        print(f"{framing}: {run([*skein, 'evaluate', model, str(data / framing), '--json'], 'metrics')}", flush=True)


def main() -> None:
    benchmarks = {"speed": measure_speed, "memory": measure_memory, "framing": measure_framing}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("benchmark", choices=benchmarks)
    parser.add_argument("--skein", type=shlex.split, default=["skein"], help="the command to measure")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as data, tempfile.TemporaryDirectory() as cache:
        os.environ["SKEIN_DATA_CACHE"] = cache
        benchmarks[arguments.benchmark](arguments.skein, Path(data))


if __name__ == "__main__":
    main()
