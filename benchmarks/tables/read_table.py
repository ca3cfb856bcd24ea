"""Compares the CPU time of reading a table into float32 memory with pandas and pyarrow.

Usage: python benchmarks/tables/read_table.py COMMAND..., where COMMAND starts Skein.Benchmarks.
"""

import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq

ROWS, COLUMNS, ROUNDS = 200_000, 20, 7


def read_csv(path: str) -> np.ndarray:
    return pd.read_csv(path).to_numpy(np.float32)


def read_parquet(path: str) -> np.ndarray:
    table = pq.read_table(path, use_threads=False, page_checksum_verification=True)
    return np.stack([column.to_numpy() for column in table.columns], dtype=np.float32)


def measure(read: Callable[[str], np.ndarray], path: str) -> float:
    start = time.process_time()
    read(path)
    return time.process_time() - start


pa.set_cpu_count(1)
random = np.random.default_rng(0)
frame = pd.DataFrame(
    {f"x{i}": random.normal(size=ROWS).round(6) if i % 4 else random.integers(0, 1000, ROWS) for i in range(COLUMNS)}
)
with tempfile.TemporaryDirectory() as folder:
    frame.to_csv(f"{folder}/table.csv", index=False)
    frame.to_parquet(f"{folder}/table.parquet")
    for name, reader in (("table.csv", read_csv), ("table.parquet", read_parquet)):
        file = f"{folder}/{name}"
        peer = [measure(reader, file) for _ in range(ROUNDS + 1)][1:]
        own = [float(line) for line in subprocess.check_output([*sys.argv[1:], "read-table", file], text=True).split()]
        print(
            f"{name}: Skein {statistics.median(own):.3f} s (worst {max(own):.3f}), "
            f"peer {statistics.median(peer):.3f} s (worst {max(peer):.3f}), "
            f"{statistics.median(peer) / statistics.median(own):.2f}x"
        )
