"""Scores a segmenter on whole and cropped copies of real MRI volumes. It needs nibabel, NumPy, Pillow and SciPy.

    python3 benchmarks/images/cropped_scans.py Task04_Hippocampus

It trains like `segmentation.py hippocampus`. Each crop removes three eighths of the test volumes from one side, and so cuts the organ.
"""

import argparse
import shlex
import tempfile
from pathlib import Path

import nibabel
from segmentation import copy_hippocampus, create_folder, run

KEPT_SHARE = 5 / 8
# The axis of each removed side in RAS order, and whether it is that axis's end.
SIDES = {"left": (0, False), "right": (0, True), "back": (1, False), "front": (1, True)}


def crop(scan: nibabel.Nifti1Image, side: str) -> nibabel.Nifti1Image:
    axis, is_end = SIDES[side]
    kept = round(KEPT_SHARE * scan.shape[axis])
    ranges = [slice(None)] * 3
    ranges[axis] = slice(kept) if is_end else slice(scan.shape[axis] - kept, None)
    return scan.slicer[tuple(ranges)]


def measure(skein: list[str], source: Path, folder: Path) -> None:
    data = folder / "data"
    model = str(folder / "run")
    copy_hippocampus(source, data)
    whole = run([*skein, "train", str(data), "--task", "segmentation", "--run-dir", model, "--json"])
    print(f"whole: {whole}", flush=True)
    for side in SIDES:
        for file in data.glob("*Ts/*"):
            nibabel.save(crop(nibabel.load(file), side), create_folder(folder / side / file.parent.name) / file.name)
        cropped = run([*skein, "evaluate", model, str(folder / side), "--json"], "metrics")
        print(f"without the {side}: Dice {cropped.dice:.4f}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("source", type=Path)
    parser.add_argument("--skein", type=shlex.split, default=["skein"], help="the command to measure")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        measure(arguments.skein, arguments.source, Path(folder))


if __name__ == "__main__":
    main()
