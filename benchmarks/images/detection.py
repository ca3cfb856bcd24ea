"""Measures a trained detector: its int8 export against float32, and its boxes on an empty road.

    python3 benchmarks/images/detection.py RUN CLIP [--lane]

Times are the network's, for the first frame of CLIP on one thread. With `--lane`, CLIP is car-detection.mp4 of
intel-iot-devkit/sample-videos (CC BY 4.0). It needs ffmpeg and a release build of Skein.Benchmarks, and writes its files into RUN.
"""

import argparse
import csv
import json
import statistics
import subprocess
from pathlib import Path

BUILT = Path(__file__).resolve().parents[2] / "artifacts/bin"
SKEIN = ["dotnet", str(BUILT / "Skein.Cli/release/Skein.Cli.dll")]
DETECT = ["dotnet", str(BUILT / "Skein.Benchmarks/release/Skein.Benchmarks.dll"), "detect"]
TIMEOUT_SECONDS = 600

# Model-labelled from thumbnails. The frames in which a car enters or leaves are in neither set.
LANE_FRAMES = {
    "empty": {*range(50), *range(115, 170), *range(245, 305), *range(352, 377)},
    "occupied": {*range(65, 100), *range(190, 230), *range(322, 342)},
}


def run(*command: str) -> bytes:
    return subprocess.check_output(command, timeout=TIMEOUT_SECONDS).splitlines()[-1]


def export(folder: str, name: str, *options: str) -> str:
    file = f"{folder}/{name}.onnx"
    result = json.loads(run(*SKEIN, "export", folder, "--output", file, *options, "--json"))
    print(f"{name}: {result['bytes']} bytes, {result['metrics']['export']}", flush=True)
    return file


def compare_speed(files: list[str], clip: str, rounds: int) -> None:
    times = [[json.loads(run(*DETECT, file, clip, "--one-frame"))["network"] for file in files] for _ in range(rounds)]
    ratio = statistics.median(exact / quantized for exact, quantized in times)
    print(f"int8 is {ratio:.2f} times as fast; milliseconds: {times}", flush=True)


def count_frames(file: str, clip: str) -> None:
    boxes = Path(file).with_suffix(".csv")
    run(*SKEIN, "predict", file, clip, "--output", str(boxes), "--json")
    found = {int(row["frame"]) for row in csv.DictReader(boxes.read_text().splitlines()) if row["label"]}
    for kind, frames in LANE_FRAMES.items():
        print(f"{boxes.stem}: boxes in {len(found & frames)} of {len(frames)} {kind} frames", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("run")
    parser.add_argument("clip")
    parser.add_argument("--lane", action="store_true")
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    files = [export(arguments.run, "float32"), export(arguments.run, "int8", "--quantize", "int8")]
    compare_speed(files, arguments.clip, arguments.rounds)
    if arguments.lane:
        for file in files:
            count_frames(file, arguments.clip)


if __name__ == "__main__":
    main()
