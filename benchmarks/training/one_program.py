"""Trains the unchanged sample samples/Fashion in five ways, and prints each command's test accuracy and time.

    python3 benchmarks/training/one_program.py [--data FOLDER] [--epochs 3] [--latency 50ms] [--bandwidth 100Mbit] [--only WAY ...]

Build the solution in Release first. The three sites each get a third of the training images, and run on this machine.
"""

import argparse
import contextlib
import gzip
import os
import re
import shutil
import socket
import subprocess
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SKEIN = ["dotnet", str(ROOT / "artifacts/bin/Skein.Cli/release/Skein.Cli.dll")]
SAMPLE = ["dotnet", str(ROOT / "artifacts/bin/Fashion/release/Fashion.dll")]
SITES = 3
TIMEOUT = 1800


def run(folder: Path, command: list[str]) -> str:
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    if done.returncode != 0:
        raise RuntimeError(done.stderr[-2000:])
    return done.stdout


def write_site(data: Path, folder: Path, site: int) -> None:
    """Copies the test images, and one third of the training images. The sample does not read the files' headers."""
    folder.mkdir()
    for name, header, width in (("images-idx3", 16, 28 * 28), ("labels-idx1", 8, 1)):
        shutil.copy(data / f"t10k-{name}-ubyte.gz", folder)
        content = gzip.decompress((data / f"train-{name}-ubyte.gz").read_bytes())
        size = (len(content) - header) // width // SITES * width
        part = content[header + site * size : header + (site + 1) * size]
        (folder / f"train-{name}-ubyte.gz").write_bytes(gzip.compress(content[:header] + part, compresslevel=1))


def federate(folder: Path, epochs: str) -> str:
    """Runs a coordinator with secure aggregation and the sites, and returns the last site's output."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"

    with contextlib.ExitStack() as running:
        def start(place: Path, *words: str) -> subprocess.Popen[str]:
            process = subprocess.Popen(
                [*SKEIN, "federated", *words], cwd=place, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
                env={**os.environ, "OMP_NUM_THREADS": "1"})
            running.callback(process.kill)
            return process

        job = ["--weights", "fashion.safetensors", "--rounds", epochs, "--min-clients", str(SITES), "--secure-aggregation"]
        parties = [start(folder, "server", *job, "--state", "hub", "--listen", address)]
        next(line for line in parties[0].stdout or [] if address in line)
        access = ["--server", f"https://{address}", "--token-file", "../hub/enrolment.token", "--server-certificate", "../hub/server.crt"]
        for site in range(SITES):
            parties.append(start(folder / f"site-{site}", "client", *access, "--state", "state", "--", *SAMPLE, ".", epochs))
        output = ""
        for party in parties:
            output, _ = party.communicate(timeout=TIMEOUT)
            if party.returncode != 0:
                raise RuntimeError(output[-2000:])
        return output


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--data", type=Path, default=Path("/usr/share/datasets/fashion-mnist"))
    parser.add_argument("--epochs", default="3")
    parser.add_argument("--latency", default="50ms")
    parser.add_argument("--bandwidth", default="100Mbit")
    parser.add_argument("--only", nargs="+", choices=["alone", "sharded", "ddp", "local-sgd", "sites"])
    options = parser.parse_args()
    program = [*SAMPLE, str(options.data.resolve()), options.epochs]
    launch = [*SKEIN, "launch", "-n", "2"]
    link = ["--emulate-latency", options.latency, "--emulate-bandwidth", options.bandwidth]
    commands = {
        "alone": program,
        "sharded": [*launch, "--strategy", "sharded", "--", *program],
        "ddp": [*launch, *link, "--", *program],
        "local-sgd": [*launch, *link, "--strategy", "local-sgd", "--", *program],
    }

    for way in options.only or [*commands, "sites"]:
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            if way == "sites":
                run(folder, [*program[:-1], "0"])
                for site in range(SITES):
                    write_site(options.data, folder / f"site-{site}", site)
            start = time.perf_counter()
            output = federate(folder, options.epochs) if way == "sites" else run(folder, commands[way])
            accuracy = re.findall(r"ranks, accuracy ([\d.]+)", output)[-1]
            print(f"{way}: accuracy {accuracy} in {time.perf_counter() - start:.0f} s", flush=True)


if __name__ == "__main__":
    main()
