#!/usr/bin/env python3
"""Publishes samples/EdgeDevice, and measures its size, memory and time to finish a one-round federation.

usage: benchmarks/federated/edge-device.py [--skein COMMAND] [--published FOLDER]
"""
import argparse
import gzip
import os
import random
import re
import shlex
import subprocess
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def publish(runtime: str, folder: Path) -> None:
    subprocess.run(
        ["dotnet", "publish", str(ROOT / "samples/EdgeDevice"), "-c", "Release", "-r", runtime, "--self-contained", "false",
         "-o", str(folder / runtime), "-v", "q", "-p:RunAnalyzers=false", f"-p:ArtifactsPath={folder / 'build'}",
         # A restore for one runtime must not change the committed lock files.
         "-p:RestorePackagesWithLockFile=false", f"-p:NuGetLockFilePath={folder / 'none.json'}"],
        check=True)


def write_rows(path: Path, width: int, rows: list[str]) -> None:
    path.write_text("\n".join([",".join([f"p{i}" for i in range(width)] + ["label"]), *rows]) + "\n")


def run_device(device: Path, address: str, folder: Path, name: str, data: Path) -> tuple[int, str]:
    start = time.monotonic()
    process = subprocess.Popen(
        ["dotnet", str(device), address, str(folder / "state"), str(folder / name), str(data)],
        stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL if name == "earlier" else None)
    _, status, usage = os.wait4(process.pid, 0)
    seconds, cpu, peak = time.monotonic() - start, usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024 / 1e6
    return status, f"{seconds:.2f} s, {cpu:.2f} s of CPU, {peak:.0f} MB resident"


def cpu_seconds(process: int) -> float:
    user, system = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def measure(skein: list[str], device: Path, workload: list[str], data: Path, is_first: bool) -> str:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        server = subprocess.Popen(
            [*skein, "federated", "server", *workload, "--rounds", "1", "--local-epochs", "1", "--min-clients", "1",
             "--listen", "127.0.0.1:0", "--state", str(folder / "state"), "--run-dir", str(folder / "run")],
            stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
        try:
            assert server.stderr is not None
            address = next(found[0] for line in server.stderr if (found := re.search(r"https://[\d.]+:\d+", line)))
            if not is_first:
                # This device makes the coordinator derive the training graph, and then fails on its data.
                (folder / "bad.csv").write_text("label\n0\n")
                run_device(device, address, folder, "earlier", folder / "bad.csv")
            before = cpu_seconds(server.pid)
            status, figures = run_device(device, address, folder, "device", data)
            if status != 0:
                raise SystemExit("the device failed")
            return f"{figures}; the coordinator used {cpu_seconds(server.pid) - before:.2f} s of CPU meanwhile"
        finally:
            server.terminate()
            server.communicate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--skein", default="skein", help="the command that runs the coordinator")
    parser.add_argument("--published", type=Path, default=ROOT / "artifacts/edge-device", help="where to publish")
    parser.add_argument("--no-publish", action="store_true", help="measure what is already published")
    options = parser.parse_args()
    for runtime in ("linux-x64", "linux-arm64"):
        if not options.no_publish:
            publish(runtime, options.published)
        size = sum(file.stat().st_size for file in (options.published / runtime).rglob("*") if file.is_file())
        print(f"{runtime}: {size / 1e6:.1f} MB", flush=True)

    digits, images = options.published / "digits.csv", options.published / "images.csv"
    with gzip.open(ROOT / "data/digits.csv.gz", "rt") as file:
        cells = [line.strip().split(",") for line in file]
    write_rows(digits, 64, [",".join([str(int(pixel) / 16) for pixel in row[:64]] + row[64:]) for row in cells])
    noise = random.Random(0)
    write_rows(images, 784, [",".join([f"{noise.random():.3f}" for _ in range(784)] + [str(row % 10)]) for row in range(600)])
    cases = [("digits mlp, 1,797 rows", ["--workload", "digits"], digits),
             ("fashion-mnist cnn, 600 images", ["--workload", "fashion-mnist", "--model", "cnn"], images)]
    for label, workload, data in cases:
        for is_first in (False, True):
            figures = measure(shlex.split(options.skein), options.published / "linux-x64/EdgeDevice.dll", workload, data, is_first)
            print(f"{label}, {'first' if is_first else 'later'} device: {figures}", flush=True)


if __name__ == "__main__":
    main()
