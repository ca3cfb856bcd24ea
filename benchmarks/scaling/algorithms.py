"""Compares the default all-reduce with the fastest algorithm in virtual time, and prints the ratios for each link and layout."""

import argparse
import json
import shlex
import statistics
import subprocess

SIZES = "4KiB,16KiB,17KiB,64KiB,68KiB,256KiB,544KiB,545KiB,1MiB,4MiB,17MiB,25MiB,100MiB"
LINKS = [("25Gbit", "50us"), ("1Gbit", "20ms")]


def simulate(command: list[str], algorithm: str) -> list[float]:
    arguments = [*command, "--algorithm", algorithm, "--sizes", SIZES, "--json"]
    output = subprocess.run(arguments, capture_output=True, text=True, check=True, timeout=3600).stdout
    return [float(result["seconds"]) for result in json.loads(output.splitlines()[-1])["results"]]


def compare(command: list[str], algorithms: list[str]) -> list[float]:
    others = [simulate(command, algorithm) for algorithm in algorithms]
    return [default / min(seconds) for default, *seconds in zip(simulate(command, "auto"), *others, strict=True)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--skein", default="skein")
    parser.add_argument("--layouts", default="2x1,3x1,4x1,5x1,6x1,7x1,9x1,17x1,64x1,100x1,2x2,3x4,8x8", help="hosts x ranks on each")
    parser.add_argument("--algorithms", default="ring,halving-doubling,tree,hierarchical,bruck")
    options = parser.parse_args()
    print(SIZES)
    ratios: list[float] = []
    for bandwidth, latency in LINKS:
        for layout in options.layouts.split(","):
            hosts, local = map(int, layout.split("x"))
            cluster = f"--ranks {hosts * local} --hosts {hosts} --bandwidth {bandwidth} --latency {latency}"
            row = compare(shlex.split(f"{options.skein} simulate allreduce {cluster}"), options.algorithms.split(","))
            print(bandwidth, latency, layout, *(f"{ratio:.2f}" for ratio in row), flush=True)
            ratios += row
    print(f"median {statistics.median(ratios):.2f}, worst {max(ratios):.2f}")


if __name__ == "__main__":
    main()
