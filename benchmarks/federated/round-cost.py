#!/usr/bin/env python3
"""Measures the bytes that a federation writes to files, and its CPU time, in early and late rounds. Needs Linux.

It reads the kernel's count of bytes passed to write calls, which covers the state, the ledger, the run directories and the sites' folders.
Each figure is the mean of ten rounds with one publication. CPU time is the mean of a tenth of all rounds.
"""

import argparse
import os
import re
import shlex
import subprocess
import tempfile
from pathlib import Path

WINDOW = 10


def written_bytes(pid: int) -> int:
    fields = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(fields["wchar"])


def cpu_seconds(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def measure(skein: list[str], rounds: int, options: list[str], folder: Path) -> list[list[tuple[int, float]]]:
    """Returns the totals of the coordinator and of a site after each round."""
    state = folder / "state"
    server = subprocess.Popen(
        [*skein, "federated", "server", "--workload", "hospitals", "--local-epochs", "1", "--batch-size", "512",
         "--rounds", str(2 * rounds), "--min-clients", "1", "--listen", "127.0.0.1:0", "--state", str(state),
         "--run-dir", str(folder / "run"), *options],
        stderr=subprocess.PIPE, text=True)
    parties = [server]
    try:
        assert server.stderr is not None
        address = next(found[0] for line in server.stderr if (found := re.search(r"https://[\d.]+:\d+", line)))
        parties.append(subprocess.Popen(
            [*skein, "federated", "client", "--server", address, "--token-file", str(state / "enrolment.token"),
             "--server-certificate", str(state / "server.crt"), "--state", str(folder / "site"), "--run-dir", str(folder / "site-run")],
            text=True))
        totals = []
        for line in server.stderr:
            if re.search(r"round \d+/", line):
                totals.append([(written_bytes(party.pid), cpu_seconds(party.pid)) for party in parties])
            if len(totals) == rounds:
                return totals
        raise SystemExit("the coordinator has failed")
    finally:
        for party in parties:
            party.kill()
            party.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--skein", default="skein")
    parser.add_argument("--rounds", type=int, default=2000)
    parser.add_argument("--options", default=f"--publish-every {WINDOW} --always-publish", help="further options of the server")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        totals = measure(shlex.split(arguments.skein), arguments.rounds + WINDOW // 2, shlex.split(arguments.options), Path(folder))

    tenth = arguments.rounds // 10
    for index, party in enumerate(["coordinator", "site"]):
        written = [total[index][0] for total in totals]
        seconds = [total[index][1] for total in totals]
        early = (written[14] - written[14 - WINDOW]) / WINDOW
        late = (written[-1] - written[-1 - WINDOW]) / WINDOW
        times = [f"{1000 * (seconds[end] - seconds[end - tenth]) / tenth:.1f}" for end in range(tenth, len(seconds), tenth)]
        print(f"{party}: {early:.0f} bytes in round 10, {late:.0f} in round {arguments.rounds} ({late / early:.2f} times)")
        print(f"  ms of CPU per round: {' '.join(times)}")


if __name__ == "__main__":
    main()
