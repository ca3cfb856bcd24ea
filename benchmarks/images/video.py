#!/usr/bin/env python3
"""Measures an exported detector on a clip: the cost of resizing, the speed against Python, and the growth of memory.

usage: benchmarks/images/video.py DETECTOR.onnx CLIP [--rounds 3] [--parts frame speed memory]

Needs Linux, ffmpeg, numpy, Pillow, onnxruntime, and a release build of Skein.Benchmarks. The network has one thread on every side, and
times include starting ffmpeg, but neither loading the model nor warming it up on 50 frames. One peer resizes with Pillow, which has the
filter of training; the other lets ffmpeg scale, which does not.
"""
import argparse
import json
import os
import re
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

BUILT = Path(__file__).resolve().parents[2] / "artifacts/bin"
DETECT = ["dotnet", str(BUILT / "Skein.Benchmarks/release/Skein.Benchmarks.dll"), "detect"]
PREDICT = ["dotnet", str(BUILT / "Skein.Cli/release/Skein.Cli.dll"), "predict"]
FFMPEG = ["ffmpeg", "-nostdin", "-v", "error"]


def run_skein(*arguments: str) -> dict[str, float]:
    result: dict[str, float] = json.loads(subprocess.check_output([*DETECT, *arguments]))
    return result


def run_python(model: str, clip: str, uses_pillow: bool) -> dict[str, float]:
    os.environ["ORT_DISABLE_TELEMETRY"] = "1"
    import numpy as np
    import onnxruntime
    from PIL import Image

    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = 1
    options.add_session_config_entry("session.x64quantprecision", "1")
    session = onnxruntime.InferenceSession(model, options, providers=["CPUExecutionProvider"])
    _, height, width, _ = session.get_inputs()[0].shape
    probe = ["ffprobe", "-v", "error", "-select_streams", "v:0", "-show_streams", "-of", "json", clip]
    stream = json.loads(subprocess.check_output(probe))["streams"][0]
    full = (stream["width"], stream["height"])
    piped = full if uses_pillow else (width, height)
    scale = [] if uses_pillow else ["-vf", f"scale={width}:{height}:flags=bilinear"]
    for _ in range(50):
        session.run(None, {"image": np.zeros((1, height, width, 3), np.uint8)})
    frames = found = 0
    start = time.perf_counter()
    with subprocess.Popen([*FFMPEG, "-i", clip, *scale, "-f", "rawvideo", "-pix_fmt", "rgb24", "-"],
                          stdout=subprocess.PIPE, pipesize=1 << 20) as decoder:
        assert decoder.stdout is not None
        while pixels := decoder.stdout.read(piped[0] * piped[1] * 3):
            if uses_pillow:
                pixels = Image.frombytes("RGB", full, pixels).resize((width, height), Image.Resampling.BILINEAR).tobytes()
            image = np.frombuffer(pixels, np.uint8).reshape(1, height, width, 3)
            boxes, _, classes = session.run(["boxes", "scores", "classes"], {"image": image})
            found += len(boxes[classes >= 0] * (*full, *full))
            frames += 1
    return {"fps": frames / (time.perf_counter() - start), "boxes": found}


def measure_frame(model: str, clip: str, folder: str) -> None:
    large = f"{folder}/1080p.mp4"
    subprocess.run([*FFMPEG, "-i", clip, "-frames:v", "1", "-s", "1920x1080", large], check=True)
    times = run_skein(model, large, "--one-frame")
    print(f"Detect at 1080p: {times['detect']:.2f} ms, network {times['network']:.2f} ms, ratio {times['detect'] / times['network']:.2f}")
    print(f"The ratio of the fastest calls, which other programs disturb least: {times['fastest']:.2f}", flush=True)


def measure_speed(model: str, clip: str, rounds: int) -> None:
    results = [(run_skein(model, clip), run_python(model, clip, True), run_python(model, clip, False)) for _ in range(rounds)]
    for side, name in enumerate(["Skein.Edge", "Python with Pillow", "Python with ffmpeg's scaler"]):
        speed = statistics.median(one[side]["fps"] for one in results)
        ratios = [one[0]["fps"] / one[side]["fps"] for one in results]
        comparison = f"; Skein is {statistics.median(ratios):.2f} ({min(ratios):.2f}) times as fast" if side else ""
        print(f"{name}: {speed:.0f} frames/s, {results[0][side]['boxes']} boxes{comparison}", flush=True)


def find_peak(command: list[str]) -> float:
    """Returns a program's own peak in MiB. That of wait4 would count this script and ffmpeg too."""
    peak = 0
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        while process.poll() is None:
            if line := re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text()):
                peak = int(line[1])
            time.sleep(0.02)
    if process.returncode:
        raise SystemExit(f"{command} failed")
    return peak / 1024


def measure_memory(model: str, clip: str, folder: str) -> None:
    longer = f"{folder}/longer.mkv"
    subprocess.run([*FFMPEG, "-stream_loop", "9", "-i", clip, "-an", "-c", "copy", longer], check=True)
    for name, command in (("Skein.Edge", DETECT), ("skein predict", [*PREDICT, "--output", f"{folder}/boxes.csv"])):
        short, long = (find_peak([*command, model, file]) for file in (clip, longer))
        print(f"{name}: {short:.0f} MiB, and {long:.0f} MiB for ten times the length, ratio {long / short:.2f}", flush=True)


def main() -> None:
    parts = ["frame", "speed", "memory"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model")
    parser.add_argument("clip")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--parts", nargs="+", choices=parts, default=parts)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        if "frame" in options.parts:
            measure_frame(options.model, options.clip, folder)
        if "speed" in options.parts:
            measure_speed(options.model, options.clip, options.rounds)
        if "memory" in options.parts:
            measure_memory(options.model, options.clip, folder)


if __name__ == "__main__":
    main()
