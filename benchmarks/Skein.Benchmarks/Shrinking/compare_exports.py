"""Quantizes FOLDER/float.onnx with ONNX Runtime's tools, and measures every ONNX file in FOLDER on Fashion-MNIST.

Usage: compare_exports.py FOLDER FASHION_MNIST_FOLDER TEST_IMAGES
"""
import gzip
import os
import statistics
import sys
import tempfile
import time
from pathlib import Path

os.environ["ORT_DISABLE_TELEMETRY"] = "1"

import numpy as np
import onnxruntime
from onnxruntime import quantization

BATCH, CALIBRATION_IMAGES, ROUNDS, ROUND_SECONDS = 32, 512, 9, 0.1


def read(path: Path, header: int) -> np.ndarray:
    return np.frombuffer(gzip.decompress(path.read_bytes()), np.uint8, offset=header)


class Images(quantization.CalibrationDataReader):
    def __init__(self, images: np.ndarray) -> None:
        self.batches = iter(np.split(images, len(images) // BATCH))

    def get_next(self) -> dict[str, np.ndarray] | None:
        batch = next(self.batches, None)
        return None if batch is None else {"image": batch}


def quantize(source: Path, target: Path, images: np.ndarray) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        prepared = Path(scratch, "prepared.onnx")
        quantization.quant_pre_process(source, prepared)
        quantization.quantize_static(
            prepared, target, Images(images), quant_format=quantization.QuantFormat.QDQ, per_channel=True,
            activation_type=quantization.QuantType.QUInt8, weight_type=quantization.QuantType.QInt8)


def open_session(path: Path) -> onnxruntime.InferenceSession:
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = options.inter_op_num_threads = 1
    return onnxruntime.InferenceSession(path, options)


def seconds_per_batch(session: onnxruntime.InferenceSession, batch: np.ndarray) -> float:
    start, runs = time.process_time(), 0
    while time.process_time() - start < ROUND_SECONDS:
        session.run(None, {"image": batch})
        runs += 1
    return (time.process_time() - start) / runs


def main(folder: Path, data: Path, count: int) -> None:
    train = read(data / "train-images-idx3-ubyte.gz", 16).reshape(-1, 28, 28, 1)
    test = read(data / "t10k-images-idx3-ubyte.gz", 16).reshape(-1, 28, 28, 1)[:count]
    labels = read(data / "t10k-labels-idx1-ubyte.gz", 8)[:count]
    quantize(folder / "float.onnx", folder / "int8-by-onnxruntime.onnx", train[:CALIBRATION_IMAGES])

    sessions = {path: open_session(path) for path in sorted(folder.glob("*.onnx"))}
    accuracy = {}
    for path, session in sessions.items():
        scores = [session.run(["probabilities"], {"image": test[i:i + BATCH]})[0] for i in range(0, len(test), BATCH)]
        accuracy[path] = np.mean(np.concatenate(scores).argmax(1) == labels)

    # The files alternate, so that other load on the machine affects all alike.
    rounds = [{path: seconds_per_batch(session, test[:BATCH]) for path, session in sessions.items()} for _ in range(ROUNDS)]
    print(f"| File | Bytes | Accuracy | CPU ms for {BATCH} images |\n| --- | --- | --- | --- |")
    for path in sessions:
        milliseconds = 1000 * statistics.median(times[path] for times in rounds)
        print(f"| {path.stem} | {path.stat().st_size:,} | {100 * accuracy[path]:.2f}% | {milliseconds:.2f} |")


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), int(sys.argv[3]))
