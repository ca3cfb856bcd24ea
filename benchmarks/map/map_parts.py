"""Measures how MapAsync divides a slow function, what it repeats, and what small files cost. Needs Linux and pyarrow.

Usage: python benchmarks/map/map_parts.py, after ./skein has built the checkout. pyarrow checks the rows of every output.
"""

import resource
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import pyarrow.parquet as pq
from map_table import build

DOCUMENTS, WAIT_MS = 4000, 20
FILES, FILE_ROWS = 3000, 100


class Run(NamedTuple):
    seconds: float
    calls: int
    cpu: float


def write_documents(path: Path, ids: Sequence[int]) -> None:
    path.parent.mkdir(exist_ok=True)
    path.write_text("id,file,price\n" + "".join(f"{row},scans/{row}.pdf,{row % 97}.5\n" for row in ids))


def measure_cpu() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime


def run(
    program: list[str], source: Path, name: str, ids: Sequence[int], workers: int = 1, wait: int = 0, fails: int = 0
) -> Run:
    output = source.parent / name
    before = measure_cpu()
    seconds, calls = subprocess.check_output([*program, *map(str, (source, output, workers, wait, fails))]).split()
    assert pq.read_table(output)["Id"].to_pylist() == list(ids)
    return Run(float(seconds), int(calls), measure_cpu() - before)


def measure_slow_rows(program: list[str], folder: Path) -> None:
    source = folder / "documents.csv"
    ids = list(range(DOCUMENTS))
    write_documents(source, ids)
    one = run(program, source, "one", ids, wait=WAIT_MS).seconds
    four = run(program, source, "four", ids, workers=4, wait=WAIT_MS).seconds
    print(f"one worker {one:.1f} s, four {four:.1f} s: {one / four:.2f}x")

    calls = run(program, source, "failed", ids, workers=4, wait=1, fails=DOCUMENTS * 95 // 100).calls
    print(f"a late failure repeats {calls / DOCUMENTS - 1:.1%}")

    ids[2000:2001] = [-1, -2, -3]
    write_documents(source, ids)
    calls = run(program, source, "four", ids, workers=4).calls
    print(f"replacing one row by three repeats {calls / DOCUMENTS:.1%}")


def measure_small_files(program: list[str], folder: Path) -> None:
    ids = range(FILES * FILE_ROWS)
    write_documents(folder / "all.csv", ids)
    for file in range(FILES):
        write_documents(folder / f"days/{file}.csv", ids[file * FILE_ROWS : (file + 1) * FILE_ROWS])
    one = run(program, folder / "all.csv", "whole", ids).cpu
    many = run(program, folder / "days", "joined", ids).cpu
    print(f"one file {one:.1f} CPU s, {FILES} files {many:.1f}: {many / one:.2f}x", flush=True)


def main() -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        program = build(folder, "map_parts.cs")
        measure_small_files(program, folder)
        measure_slow_rows(program, folder)


if __name__ == "__main__":
    main()
