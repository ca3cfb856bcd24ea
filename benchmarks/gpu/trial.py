"""Checks Skein's results on a GPU against the CPU, and times it beside PyTorch. benchmarks/gpu/pack packs it.

Needs x64 Linux and a Python with PyTorch's CUDA wheel, transformers and torchvision. Exits with 1 if a check or a measurement has failed.
"""

import argparse
import sys
import tarfile
import tempfile
from pathlib import Path

import trial_checks
import trial_inputs
import trial_speed
from trial_host import Host, OutOfTime, TrialError

PARTS = ["results", "language", "loops", "images"]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"any of {', '.join(PARTS)}, in the order to run them (default: all)")
    parser.add_argument("--seconds", type=int, default=540, help="time after which the trial stops and reports (default: %(default)s)")
    parser.add_argument("--only", default="", metavar="REGEX", help="run only the checks and models whose names match")
    parser.add_argument("--ways", default=",".join(trial_speed.WAYS), help="ways to time (default: %(default)s)")
    parser.add_argument("--logs", type=Path, metavar="FILE", help="write all logs and metrics to this .tar.xz file")
    parser.add_argument("--work", type=Path, default=Path(tempfile.gettempdir(), "skein-trial"), help="folder (default: %(default)s)")
    parser.add_argument("--device", choices=["cuda", "cpu"], default="cuda", help="Skein's device (default: %(default)s)")
    parser.add_argument("--small", action="store_true", help="time tiny sizes, to test the trial itself")
    asked = parser.parse_args()
    asked.ways = asked.ways.split(",")
    if unknown := (set(asked.parts) - set(PARTS)) | (set(asked.ways) - set(trial_speed.WAYS)):
        parser.error(f"there is no part or way called {', '.join(sorted(unknown))}")
    return asked


def main() -> int:
    asked = parse_arguments()
    host = Host(asked.work.resolve(), asked.seconds, asked.device)
    checks = trial_checks.Checks(host)
    timings = trial_speed.Timings(host, asked.ways)
    try:
        host.unpack()
        trial_inputs.write_texts(host.folder)
        # If the simplest job fails, so would all others.
        host.run("first", host.skein(f"train digits --max-steps 2 --device {host.device} --run-dir runs/first --verbose"))
        for part in asked.parts or PARTS:
            print(f"== {part}, with {host.seconds_left:.0f} s left", flush=True)
            if part == "results":
                checks.run(asked.only)
            else:
                timings.run(trial_speed.list_models(part, asked.small), asked.only)
    except OutOfTime:
        print("The time is up. Run the remaining parts with another command.")
    except TrialError as error:
        print(f"Skein cannot train here: {error}", *host.read_log("first")[-25:], sep="\n")
        return 1
    finally:
        if asked.logs:
            with tarfile.open(asked.logs, "w:xz") as archive:
                for file in host.list_logs():
                    archive.add(file, file.relative_to(host.folder))

    print("", *checks.summarize(), *timings.summarize(), sep="\n")
    return 1 if checks.failed or timings.failed else 0


if __name__ == "__main__":
    sys.exit(main())
