"""Measures the peak memory of MapAsync for ten times the vectors of 768 floats. Needs Linux, pandas and pyarrow.

Usage: python benchmarks/map/map_vectors.py, after ./skein has built the checkout.
"""

import tempfile
from pathlib import Path

from map_table import build, measure

SIZES = (12_000, 120_000)


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        program = build(Path(folder), "map_vectors.cs")
        for rows in SIZES:
            # One row yields all vectors, so that they are in one part.
            Path(folder, f"{rows}.csv").write_text(f"book,passages\na,{rows}\n")
        for mode, source in (("write", ".csv"), ("read", "-write"), ("keep", "-write")):
            runs = [measure([*program, mode], f"{folder}/{rows}{source}", f"{folder}/{rows}-{mode}") for rows in SIZES]
            small, large = (run[-1] for run in runs)
            print(f"{mode}: {small:.0f} MiB, then {large:.0f} MiB: {large / small:.2f}x", flush=True)


if __name__ == "__main__":
    main()
