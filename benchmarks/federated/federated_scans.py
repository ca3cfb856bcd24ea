"""Compares a federation of three unequal sites with pooled training and with each site alone, on images. Needs numpy.

    python3 benchmarks/federated/federated_scans.py pneumoniamnist.npz /usr/share/datasets/fashion-mnist [-- OPTIONS OF THE SERVER]

Of Fashion-MNIST, it tells T-shirts from shirts. The sites are processes, and each seed draws their images anew. Every model is trained with
the set's own test images as --test-data, and is scored on them.
"""

import argparse
import contextlib
import gzip
import json
import socket
import struct
import subprocess
import sys
import tempfile
import zlib
from pathlib import Path
from typing import Any

import numpy
from numpy.typing import NDArray

# Each site's number of images, and the share of its positive class.
SITES = {"large": (600, 0.5), "medium": (400, 0.75), "small": (200, 0.2)}
T_SHIRT, SHIRT = 0, 6
MOST_TESTED, TIMEOUT = 1000, 1800

Images = tuple[NDArray[Any], NDArray[Any]]


def load(source: Path, split: str) -> Images:
    """Returns gray images, and labels that are 0 or 1."""
    if source.is_file():
        arrays = numpy.load(source)
        return arrays[f"{split}_images"], arrays[f"{split}_labels"].ravel()
    prefix = "train" if split == "train" else "t10k"
    pixels = numpy.frombuffer(gzip.decompress((source / f"{prefix}-images-idx3-ubyte.gz").read_bytes()), numpy.uint8, offset=16)
    labels = numpy.frombuffer(gzip.decompress((source / f"{prefix}-labels-idx1-ubyte.gz").read_bytes()), numpy.uint8, offset=8)
    kept = numpy.isin(labels, [T_SHIRT, SHIRT])
    return pixels.reshape(-1, 28, 28)[kept], (labels[kept] == SHIRT).astype(int)


def encode_png(image: NDArray[Any]) -> bytes:
    def chunk(kind: bytes, data: bytes) -> bytes:
        return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))

    rows = b"".join(b"\0" + row.tobytes() for row in image)
    header = struct.pack(">IIBBBBB", image.shape[1], image.shape[0], 8, 0, 0, 0, 0)
    return b"\x89PNG\r\n\x1a\n" + chunk(b"IHDR", header) + chunk(b"IDAT", zlib.compress(rows)) + chunk(b"IEND", b"")


def write_images(folder: Path, images: Images, numbers: list[int]) -> None:
    pixels, labels = images
    for number in numbers:
        file = folder / str(labels[number]) / f"{number}.png"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(encode_png(pixels[number]))


def write_sites(folder: Path, source: Path, seed: int) -> None:
    training, test = load(source, "train"), load(source, "test")
    write_images(folder / "tested", test, list(range(len(test[1])))[:MOST_TESTED])
    random = numpy.random.default_rng(seed)
    unused = [random.permutation(numpy.flatnonzero(training[1] == label)).tolist() for label in (0, 1)]
    for name, (size, share) in SITES.items():
        positives = round(size * share)
        own = [unused[label].pop() for label in [1] * positives + [0] * (size - positives)]
        write_images(folder / name, training, own)
        write_images(folder / "pooled", training, own)


def run(*words: object) -> Any:
    done = subprocess.run([*map(str, words), "--json"], capture_output=True, text=True, timeout=TIMEOUT, check=False)
    if done.returncode != 0:
        raise RuntimeError(done.stderr[-2000:])
    return json.loads(done.stdout.splitlines()[-1])


def train_alone(skein: str, folder: Path, name: str, seed: int) -> float:
    options = ["--test-data", folder / "tested", "--seed", seed, "--run-dir", folder / f"alone-{name}"]
    return float(run(skein, "train", folder / name, "--optimizer", "adamw", *options)["test_metrics"]["auc"])


def run_federation(skein: str, folder: Path, drafting: list[str], options: list[str]) -> Any:
    """Trains on the sites of a folder, and returns the shared model's metrics on its test images."""
    schema, state = folder / "schema.json", folder / "state"
    run(skein, "data", "inspect", folder / "large", "--write-schema", schema, *drafting)
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"

    with contextlib.ExitStack() as running:
        def start(name: str, *words: object) -> subprocess.Popen[str]:
            command = [skein, "federated", *map(str, words), "--run-dir", str(folder / f"run-{name}")]
            process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            running.callback(process.kill)
            return process

        server = start("server", "server", "--schema", schema, "--state", state, "--listen", address, "--clients", len(SITES), *options)
        next(line for line in server.stdout or [] if address in line)
        access = ["--server", f"https://{address}", "--token-file", state / "enrolment.token", "--server-certificate", state / "server.crt"]
        sites = [
            start(name, "client", *access, "--data", folder / name, "--test-data", folder / "tested", "--state", folder / f"state-{name}")
            for name in SITES
        ]
        for party in [*sites, server]:
            output, _ = party.communicate(timeout=TIMEOUT)
            if party.returncode != 0:
                raise RuntimeError(output[-2000:])

    return run(skein, "evaluate", folder / "run-server", folder / "tested")["metrics"]


def measure(asked: argparse.Namespace, source: Path, seed: int, further: list[str]) -> dict[str, float]:
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        write_sites(folder, source, seed)
        scores = {"federated": float(run_federation(asked.skein, folder, [], ["--seed", str(seed), *further])["auc"])}
        if not asked.federated_only:
            scores |= {name: train_alone(asked.skein, folder, name, seed) for name in ["pooled", *SITES]}
            scores["mean alone"] = float(numpy.mean([scores[name] for name in SITES]))
        return scores


def report(title: str, scores: dict[str, float]) -> None:
    print(f"{title}: AUC " + ", ".join(f"{name} {auc:.4f}" for name, auc in scores.items()), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("sources", nargs="+", type=Path, help="a MedMNIST file with two classes, or the folder of Fashion-MNIST")
    parser.add_argument("--seeds", nargs="+", type=int, default=[0, 1, 2])
    parser.add_argument("--federated-only", action="store_true", help="skip the pooled model and those of the sites alone")
    parser.add_argument("--skein", default="skein")
    end = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    asked = parser.parse_args(sys.argv[1:end])
    for source in asked.sources:
        runs = []
        for seed in asked.seeds:
            runs.append(measure(asked, source, seed, sys.argv[end + 1:]))
            report(f"{source.stem}, seed {seed}", runs[-1])
        report(f"{source.stem}, mean", {name: float(numpy.mean([scores[name] for scores in runs])) for name in runs[0]})


if __name__ == "__main__":
    main()
