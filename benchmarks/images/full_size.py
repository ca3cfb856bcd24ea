#!/usr/bin/env python3
"""Measures detection and segmentation on generated inputs of full size.

polygons, boxes: a detector's peak memory with a COCO file of 200 MiB, over its estimate.
export: the peak memory of exporting a segmenter of 512 pixels, over that of its training on whole images and on patches.
patches: that segmenter's augmented patches a CPU second.

Needs Linux, numpy, Pillow, and for `patches` a release build of Skein.Benchmarks.
"""
import argparse
import json
import os
import random
import re
import shlex
import subprocess
import tempfile
from pathlib import Path

import numpy as np
from PIL import Image

BENCHMARKS = Path(__file__).resolve().parents[2] / "artifacts/bin/Skein.Benchmarks/release/Skein.Benchmarks.dll"
MIB = 1 << 20
COCO_IMAGES = 5000


def measure_peak(command: list[str]) -> tuple[float, str]:
    """Runs a command, and returns the peak of its largest process in MiB, and its output."""
    with tempfile.TemporaryFile("w+") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        _, status, usage = os.wait4(process.pid, 0)
        log.seek(0)
        output = log.read()
    if status:
        raise SystemExit(output)
    return usage.ru_maxrss / 1024, output


def write_coco(data: Path, points: int) -> int:
    noise = np.random.default_rng(0)
    for index in range(COCO_IMAGES):
        Image.fromarray(noise.integers(0, 255, (32, 32), np.uint8)).save(data / f"{index}.png")
    images = [{"id": index, "file_name": f"{index}.png", "height": 32, "width": 32} for index in range(COCO_IMAGES)]
    categories = [{"id": index, "name": f"class {index}"} for index in range(8)]
    polygon = json.dumps([noise.uniform(0, 32, 2 * points).round(2).tolist()])
    draw = random.Random(0)
    count = 0
    with (data / "instances.json").open("w") as file:
        size = file.write(f'{{"images": {json.dumps(images)}, "annotations": [')
        while size < 200 * MIB:
            box = f"[{20 * draw.random():.2f}, {20 * draw.random():.2f}, 10.25, 11.75]"
            size += file.write(f'{"," if count else ""}{{"segmentation": {polygon}, "area": 120.4375, "iscrowd": 0, "id": {count}, '
                               f'"image_id": {draw.randrange(COCO_IMAGES)}, "bbox": {box}, "category_id": {count % 8}}}')
            count += 1
        file.write(f'], "categories": {json.dumps(categories)}}}')
    return count


def write_masks(data: Path, thickness: int = 100) -> None:
    noise = np.random.default_rng(0)
    for index in range(12):
        mask = np.zeros((512, 512), np.uint8)
        top, left = noise.integers(0, 400, 2)
        mask[top:top + thickness, left:left + 100] = 1
        pixels = noise.integers(0, 100, (512, 512, 3), np.uint8) + 100 * mask[..., None]
        for name, values in (("images", pixels), ("masks", mask)):
            (data / name).mkdir(exist_ok=True)
            Image.fromarray(values).save(data / name / f"{index}.png")


def measure_coco(skein: list[str], data: Path, run: str, points: int) -> None:
    boxes = write_coco(data, points)
    job = [str(data), "--task", "detection", "--image-size", "32", "--max-steps", "1", "--workers", "1"]
    peak, output = measure_peak([*skein, "train", *job, "--run-dir", run])
    number, unit = re.findall(r"memory +about ([\d.]+) ([MG])iB", output)[0]
    estimate = float(number) * (1024 if unit == "G" else 1)
    print(f"{boxes:,} boxes: peak {peak:.0f} MiB, estimate {estimate:.0f} MiB, ratio {peak / estimate:.2f}")


def measure_export(skein: list[str], data: Path, run: str) -> None:
    job = [str(data), "--task", "segmentation", "--image-size", "512", "--max-steps", "3", "--workers", "1"]
    training, _ = measure_peak([*skein, "train", *job, "--run-dir", run])
    export, _ = measure_peak([*skein, "export", run, "--output", f"{run}/model.onnx"])
    print(f"training {training:.0f} MiB, export {export:.0f} MiB, ratio {export / training:.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("benchmark", choices=["polygons", "boxes", "export", "patches"])
    parser.add_argument("--skein", type=shlex.split, default=["skein"], help="the command to measure")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as data, tempfile.TemporaryDirectory() as run:
        if arguments.benchmark in ("polygons", "boxes"):
            measure_coco(arguments.skein, Path(data), run, points=30 if arguments.benchmark == "polygons" else 0)
            return
        write_masks(Path(data))
        if arguments.benchmark == "export":
            measure_export(arguments.skein, Path(data), f"{run}/whole")
            write_masks(Path(data), thickness=4)
            measure_export(arguments.skein, Path(data), f"{run}/patches")
        else:
            subprocess.run(["dotnet", str(BENCHMARKS), "patches", data], check=True)


if __name__ == "__main__":
    main()
