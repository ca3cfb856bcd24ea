"""Trains a detector on landscape frames, and scores the same scenes in landscape and in portrait frames.

    python3 benchmarks/images/portrait.py DATA WORK [TRAIN OPTION...]

DATA is a YOLO set of landscape frames: data.yaml, images/CLIP/*, and labels/CLIP/*.txt. Every fourth clip is held out, and the middle
square of its frames is centered on a gray frame of each shape. It needs Pillow and a release build, and WORK must not exist.
"""

import argparse
import json
import shutil
from pathlib import Path

from detection import SKEIN, export, run
from PIL import Image

GRAY = (114, 114, 114)
# A box of which less lies in the square is dropped.
LEAST_VISIBLE = 0.4


def reframe(frame: Path, labels: Path, target: Path, is_portrait: bool) -> None:
    image = Image.open(frame)
    length, side = image.size
    margin = (length - side) // 2
    width, height = (side, length) if is_portrait else (length, side)
    left, top = (0, margin) if is_portrait else (margin, 0)
    canvas = Image.new("RGB", (width, height), GRAY)
    canvas.paste(image.crop((margin, 0, margin + side, side)), (left, top))
    canvas.save(f"{target}.png", compress_level=1)

    lines = []
    for line in labels.read_text().strip().splitlines() if labels.exists() else []:
        label, x, y, across, down = map(float, line.split())
        start = max(0, (x - across / 2) * length - margin)
        end = min(side, (x + across / 2) * length - margin)
        if end - start > LEAST_VISIBLE * across * length:
            middle = f"{(left + (start + end) / 2) / width} {(top + y * side) / height}"
            lines.append(f"{label:.0f} {middle} {(end - start) / width} {down * side / height}\n")
    Path(f"{target}.txt").write_text("".join(lines))


def write_sets(data: Path, work: Path) -> None:
    for name in ("clips", "landscape", "portrait"):
        (work / name).mkdir(parents=True)
        shutil.copy(data / "data.yaml", work / name)
    clips = sorted((clip.name for clip in (data / "images").iterdir()), key=lambda clip: (len(clip), clip))
    held_out = clips[3::4]
    for clip in clips:
        for kind in ("images", "labels"):
            shutil.copytree(data / kind / clip, work / "clips" / kind / ("val" if clip in held_out else "train") / clip)
    for clip in held_out:
        for frame in (data / "images" / clip).iterdir():
            for shape in ("landscape", "portrait"):
                reframe(frame, data / "labels" / clip / f"{frame.stem}.txt", work / shape / f"{clip}-{frame.stem}", shape == "portrait")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("data", type=Path)
    parser.add_argument("work", type=Path)
    arguments, options = parser.parse_known_args()
    work = arguments.work
    write_sets(arguments.data, work)
    folder = str(work / "run")
    run(*SKEIN, "train", str(work / "clips"), "--task", "detection", "--run-dir", folder, *options, "--json")
    for model in (folder, export(folder, "float32"), export(folder, "int8", "--quantize", "int8")):
        for shape in ("landscape", "portrait"):
            result = json.loads(run(*SKEIN, "evaluate", model, str(work / shape), "--json"))
            print(f"{Path(model).name}, {shape}: map_50 {result['metrics']['map_50']:.3f}", flush=True)


if __name__ == "__main__":
    main()
