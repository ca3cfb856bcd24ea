"""Compares MapAsync with Dask's map_partitions on 10 million rows and two workers. Needs Linux, dask and pyarrow.

Usage: python benchmarks/map/map_table.py [ROWS], after ./skein has built the checkout.

Every run is a new process on two cores, and the result compares whole processes. "call" leaves out Python's imports and
loading LibTorch, but includes .NET's JIT. Dask runs with threads and with processes, and the faster one counts.
"""

import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet as pq

ROWS, GROUP_ROWS, ROUNDS = 10_000_000, 500_000, 3
HERE = Path(__file__).resolve().parent
BUILT = HERE.parents[1] / "artifacts/bin/Skein.Cli/release"
PROJECT = f"""<Project Sdk="Microsoft.NET.Sdk">
  <PropertyGroup>
    <OutputType>Exe</OutputType>
    <TargetFramework>net11.0</TargetFramework>
    <ImplicitUsings>enable</ImplicitUsings>
    <NoWarn>MSB3277</NoWarn>
  </PropertyGroup>
  <ItemGroup>
    <Compile Include="{HERE}/SOURCE.cs" />
    <FrameworkReference Include="Microsoft.AspNetCore.App" />
    <Reference Include="{BUILT}/Skein.Jobs.dll;{BUILT}/Skein.Training.dll" Private="false" />
  </ItemGroup>
</Project>"""


def compute(orders: pd.DataFrame) -> pd.DataFrame:
    orders = orders[orders.quantity != 0]
    return pd.DataFrame(
        {
            "Id": orders.id,
            "Shop": orders.shop,
            "Total": orders.price * orders.quantity * (1 - orders.discount.fillna(0)),
            "LogPrice": np.log(orders.price),
            "Hour": orders.placed.dt.hour,
            "Weekend": orders.placed.dt.dayofweek >= 5,
        }
    )


def run_dask(scheduler: str, source: str, output: str) -> None:
    import dask.dataframe as dd

    start = time.perf_counter()
    if source.endswith(".csv"):
        # Several times as fast as the default engine.
        orders = dd.read_csv(source, engine="pyarrow", parse_dates=["placed"], blocksize="32MB")
    else:
        orders = dd.read_parquet(source, split_row_groups=True)
    workers = {"scheduler": scheduler, "num_workers": 2, "chunksize": 1}
    orders.map_partitions(compute).to_parquet(output, write_index=False, compute_kwargs=workers)
    print(time.perf_counter() - start)


def write_orders(stem: str, rows: int) -> None:
    random = np.random.default_rng(0)
    orders = pa.table(
        {
            "id": np.arange(rows),
            "shop": pa.array([f"shop-{shop}" for shop in range(200)]).take(random.integers(0, 200, rows)),
            "placed": random.integers(1_700_000_000, 1_730_000_000, rows).astype("datetime64[s]"),
            "price": (1 + random.lognormal(3, 1, rows)).round(2),
            "quantity": random.integers(0, 10, rows),
            "discount": pa.array(random.integers(1, 30, rows) / 100, mask=random.random(rows) < 0.3),
        }
    )
    pq.write_table(orders, f"{stem}.parquet", row_group_size=GROUP_ROWS)
    pyarrow.csv.write_csv(orders, f"{stem}.csv", pyarrow.csv.WriteOptions(quoting_style="none"))


def build(folder: Path, source: str = "map_table.cs") -> list[str]:
    """Returns the command of a plain program. Skein.Benchmarks has other runtime settings than a user's."""
    project, program = folder / "Map.csproj", folder / "program"
    project.write_text(PROJECT.replace("SOURCE.cs", source))
    subprocess.check_call(["dotnet", "build", project, "-c", "Release", "-o", program, "--disable-build-servers"])
    for entry in BUILT.iterdir():
        (program / entry.name).symlink_to(entry)
    return ["dotnet", "exec", "--depsfile", f"{program}/Skein.Cli.deps.json", f"{program}/Map.dll"]


def measure(command: list[str], source: str, output: str) -> tuple[float, ...]:
    """Returns the seconds of the call, of the process and of its CPU time, and its peak memory in MiB."""
    shutil.rmtree(output, ignore_errors=True)
    # A child of this process would inherit its peak memory, so a small one starts and measures the command.
    meter = (
        "import resource, subprocess, sys; subprocess.check_call(sys.argv[1:]); "
        "used = resource.getrusage(resource.RUSAGE_CHILDREN); print(used.ru_utime + used.ru_stime, used.ru_maxrss)"
    )
    start = time.perf_counter()
    printed = subprocess.check_output([sys.executable, "-c", meter, *command, source, output])
    call, cpu, memory = map(float, printed.split())
    return call, time.perf_counter() - start, cpu, memory / 1024


def report(name: str, runs: list[tuple[float, ...]]) -> tuple[float, float]:
    call, process, cpu, memory = map(statistics.median, zip(*runs, strict=True))
    print(f"  {name}: call {call:.2f} s, process {process:.2f} s, CPU {cpu:.2f} s, {memory:.0f} MiB", flush=True)
    return process, memory


def check_equal(own: str, peer: str) -> None:
    actual = pq.read_table(own)
    expected = pq.read_table([f"{peer}/part.{part}.parquet" for part in range(len(os.listdir(peer)))])
    assert actual.drop("LogPrice").equals(expected.cast(actual.schema).drop("LogPrice"))
    assert np.allclose(actual["LogPrice"], expected["LogPrice"], rtol=1e-12)


def compare(skein: list[str], folder: str, extension: str) -> None:
    large, own, peer = f"{folder}/large.{extension}", f"{folder}/skein", f"{folder}/dask"
    dask = [sys.executable, __file__, "--dask"]
    print(extension)
    _, small_memory = report("Skein, a tenth of the rows", [measure(skein, f"{folder}/small.{extension}", own)])
    pairs = [(measure(skein, large, own), measure([*dask, "threads"], large, peer)) for _ in range(ROUNDS)]
    seconds, memory = report("Skein", [pair[0] for pair in pairs])
    report("Skein without TieredPGO", [measure(["env", "DOTNET_TieredPGO=0", *skein], large, own)])
    threads, _ = report("Dask, threads", [pair[1] for pair in pairs])
    processes, _ = report("Dask, processes", [measure([*dask, "processes"], large, peer)])
    check_equal(own, peer)
    sizes = [sum(part.stat().st_size for part in Path(output).glob("*.parquet")) >> 20 for output in (own, peer)]
    print(f"  equal outputs: Skein {sizes[0]} MiB, Dask {sizes[1]} MiB")
    speed = min(threads, processes) / seconds
    print(f"  {speed:.2f}x Dask's speed; {memory / small_memory:.2f}x the memory for ten times the rows")


def main() -> None:
    if sys.argv[1:2] == ["--dask"]:
        run_dask(*sys.argv[2:])
        return
    rows = int(sys.argv[1]) if sys.argv[1:] else ROWS
    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:2])
    with tempfile.TemporaryDirectory() as folder:
        write_orders(f"{folder}/small", rows // 10)
        write_orders(f"{folder}/large", rows)
        skein = build(Path(folder))
        os.sync()
        for extension in ("parquet", "csv"):
            compare(skein, folder, extension)


if __name__ == "__main__":
    main()
