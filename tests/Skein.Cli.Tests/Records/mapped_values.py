"""The oracle of MappedTypeTests: reads and writes Parquet with pyarrow."""

import sys
from decimal import Decimal
from pathlib import Path

import pyarrow as pa
import pyarrow.feather
import pyarrow.parquet as pq


def spell(value: object) -> str:
    if isinstance(value, list):
        return f"[{' '.join(map(spell, value))}]"
    return format(value, "f").rstrip("0").rstrip(".") if isinstance(value, Decimal) else ascii(value)


def describe(column: pa.ChunkedArray) -> str:
    kind = column.type
    if pa.types.is_temporal(kind):
        column = column.cast(f"int{kind.bit_width}")
    return f"{kind.value_type if pa.types.is_list(kind) else kind} {spell(column.to_pylist())}"


def create_table() -> pa.Table:
    return pa.table(
        {
            "value": pa.array([1, 2, 3], pa.int8()),
            "code": ["007", "", None],
            "large": pa.array([" x ", None, "Zoë"], pa.large_string()),
            "shop": pa.array(["b", None, "a"]).dictionary_encode(),
            "id": pa.array([2**64 - 1, 0, None], pa.uint64()),
            "long": [2**63 - 1, -(2**63), None],
            "ratio": pa.array([float("nan"), 0.1, None], pa.float32()),
            "flag": [True, None, False],
            "price": pa.array([Decimal("1234567890123456789.01"), None, Decimal("-0.10")], pa.decimal128(22, 2)),
            "sent": pa.array([1700000000123456789, -1, None], pa.timestamp("ns", "+02:00")),
            "day": pa.array([-1, None, 19000], pa.date32()),
            "image": [b"\xff\x00", b"", None],
            "items": [[2**63 - 1, None], [], None],
            "point": pa.array([[1, 2], [3, 4], [5, 6]], pa.list_(pa.float32(), 2)),
            "owner": [{"name": "a", "tags": ["x"]}, None, {"name": None, "tags": ["y", ""]}],
            "counts": pa.array([[("a", 1)], None, [("b", 2), ("c", None)]], pa.map_(pa.string(), pa.int32())),
            "nothing": pa.nulls(3),
        }
    )


def check_kept(folder: str) -> None:
    """Checks that each row was repeated as often as its value says."""
    expected = create_table().take([0, 1, 1, 2, 2, 2])
    actual = pa.concat_tables(pq.ParquetFile(part).read() for part in sorted(Path(folder).glob("*.parquet")))
    assert actual.column_names == [*expected.column_names, "Copy"], actual.column_names
    for name in expected.column_names:
        column = expected[name].cast(pa.string()) if name in ("large", "shop") else expected[name]
        assert actual[name].type == column.type, (name, actual[name].type)
        assert actual[name].equals(column) or describe(actual[name]) == describe(column), (name, actual[name])


def main() -> None:
    command, *paths = sys.argv[1:]
    if command == "write":
        pq.write_table(create_table(), paths[0])
        pyarrow.feather.write_feather(create_table(), paths[1])
    if command == "lists":
        pq.write_table(pa.table({"value": [1], "items": [[]]}), paths[0])
        pq.write_table(pa.table({"value": [1], "items": [[0.5]]}), paths[1])
    for path in paths:
        if command == "kept":
            check_kept(path)
        elif command == "describe":
            table = pa.concat_tables(pq.ParquetFile(part).read() for part in sorted(Path(path).glob("*.parquet")))
            print("; ".join(dict.fromkeys(map(describe, table.columns))))


if __name__ == "__main__":
    main()
