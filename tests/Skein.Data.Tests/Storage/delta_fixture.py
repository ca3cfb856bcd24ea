"""Writes delta.zip: a table by the deltalake package, and the rows that it reads from each version, as VERSION.parquet."""

import datetime
import shutil
import tempfile
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import DeltaTable, write_deltalake


def rows(first: int, count: int) -> pa.Table:
    numbers = range(first, first + count)
    return pa.table({
        "n": list(numbers),
        "city": [["São Paulo", "a/b=50%", None, "NULL"][n % 4] for n in numbers],
        "day": [datetime.date(2024, 1, 1 + first // 8)] * count,
        "x": [n / 4 for n in numbers],
    })


with tempfile.TemporaryDirectory() as folder:
    table = Path(folder, "table")
    write_deltalake(table, rows(0, 8), partition_by=["day", "city"])
    DeltaTable(table).delete("n = 1 or n = 2")
    DeltaTable(table).create_checkpoint()
    write_deltalake(table, rows(8, 2).append_column("added", pa.array([0.5, 1.5])), mode="append", schema_mode="merge")
    DeltaTable(table).update({"x": "x + 100"}, predicate="n = 4")
    for version in range(4):
        pq.write_table(DeltaTable(table, version=version).to_pyarrow_table(), Path(folder, f"{version}.parquet"))

    # The same checkpoint in two parts, as Spark writes large ones.
    checkpoint = pq.read_table(table / "_delta_log" / f"{1:020}.checkpoint.parquet", columns=["add", "metaData", "protocol"])
    for number, part in enumerate([checkpoint[:3], checkpoint[3:]], 1):
        pq.write_table(part, Path(folder, f"{1:020}.checkpoint.{number:010}.{2:010}.parquet"))

    # Vectors as Spark ML stores them; only the size 3 is valid.
    vector = pa.struct({"type": pa.int8(), "size": pa.int32(), "indices": pa.list_(pa.int32()), "values": pa.list_(pa.float64())})
    for size in (3, 2, 2_000_000_000):
        vectors = pa.array([(1, None, None, [1, 2, 3]), (0, size, [2], [5]), (0, size, [], []), None], vector)
        pq.write_table(pa.table({"n": [1, 2, 3, 4], "v": vectors}), Path(folder, f"vectors-{size}.parquet"))
    shutil.make_archive(str(Path(__file__).with_name("delta")), "zip", folder)
