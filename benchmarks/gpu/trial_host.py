"""Unpacks the trial, and runs its commands within the time budget."""

import contextlib
import importlib.util
import os
import shlex
import shutil
import signal
import subprocess
import tarfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

PACK = Path(__file__).resolve().parent
CORES = len(os.sched_getaffinity(0))
# A command that hangs must leave time for the others.
COMMAND_SECONDS = 240


class TrialError(Exception):
    """A command has failed, or its result is wrong."""


class OutOfTime(Exception):
    """The trial's time is up."""


def find_libtorch() -> str:
    if given := os.environ.get("SKEIN_LIBTORCH"):
        return given
    package = importlib.util.find_spec("torch")
    if package is None or package.origin is None:
        raise SystemExit("This Python has no PyTorch: run the trial with one that has, or set SKEIN_LIBTORCH.")
    # conda's package has only links to the libraries, which find their dependencies beside their targets.
    return str((Path(package.origin).with_name("lib") / "libtorch.so").resolve().parent)


def kill(process: subprocess.Popen[str]) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


class Host:
    def __init__(self, folder: Path, seconds: int, device: str) -> None:
        self.folder = folder
        self.device = device
        self.deadline = time.monotonic() + seconds
        self.dotnet = str(folder / "dotnet" / "dotnet")
        self.variables = os.environ | {"SKEIN_LIBTORCH": find_libtorch(), "DOTNET_ROOT": str(folder / "dotnet"), "HF_HUB_OFFLINE": "1"}

    @property
    def seconds_left(self) -> float:
        return self.deadline - time.monotonic()

    def unpack(self) -> None:
        """Installs the pack, and removes the results of an earlier trial. Its images stay."""
        mark = self.folder / "skein-trial"
        if self.folder.exists() and any(self.folder.iterdir()) and not mark.exists():
            raise SystemExit(f"{self.folder} has other files: pass an empty folder as --work.")
        for name in "runs", "logs":
            shutil.rmtree(self.folder / name, ignore_errors=True)
            (self.folder / name).mkdir(parents=True)
        mark.touch()
        runtime = (PACK / "runtime.cksum").read_text()
        for name in ["program"] if mark.read_text() == runtime else ["runtime", "program"]:
            with tarfile.open(PACK / f"{name}.tar.xz") as archive:
                archive.extractall(self.folder, filter="data")
        mark.write_text(runtime)

    def skein(self, arguments: str) -> list[str]:
        return [self.dotnet, str(self.folder / "skein" / "Skein.Cli.dll"), *shlex.split(arguments)]

    def own_loop(self, program: str, port: str, options: str) -> list[str]:
        """Returns the command of a launched OwnLoopWorker, whose standard input and output the launcher passes on."""
        worker = [self.dotnet, str(self.folder / "skein" / "Skein.Benchmarks.dll"), "own-loop-worker", program, port, *options.split()]
        return [*self.skein("launch -n 1 --"), *worker]

    @contextlib.contextmanager
    def start(self, name: str, command: list[str], threads: int | None = None) -> Iterator[subprocess.Popen[str]]:
        """Starts a command, whose errors go to its log. It is killed with its children at the end of the block, or when its time is up."""
        if self.seconds_left <= 0:
            raise OutOfTime
        variables = self.variables | ({"OMP_NUM_THREADS": str(threads)} if threads else {})
        with (self.folder / "logs" / f"{name}.log").open("w") as log:
            print("$", shlex.join(command), file=log, flush=True)
            process = subprocess.Popen(
                command, cwd=self.folder, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True,
                start_new_session=True,
            )
        timer = threading.Timer(min(COMMAND_SECONDS, self.seconds_left), kill, [process])
        timer.start()
        try:
            yield process
        finally:
            timer.cancel()
            kill(process)
            process.wait()

    def run(self, name: str, command: list[str], threads: int | None = None) -> str:
        """Runs a command to its end, and returns its output."""
        with self.start(name, command, threads) as process:
            output = process.communicate()[0]
        with (self.folder / "logs" / f"{name}.log").open("a") as log:
            log.write(output)
        if process.returncode != 0:
            raise self.explain_end(name, process)
        return output

    def take_turn(self, name: str, process: subprocess.Popen[str], steps: int) -> tuple[float, float]:
        """Has an OwnLoopWorker or a peer take steps. Returns the seconds of one, and the last loss."""
        assert process.stdin and process.stdout
        with contextlib.suppress(BrokenPipeError):
            os.write(process.stdin.fileno(), b"%d\n" % steps)
        for line in process.stdout:
            with contextlib.suppress(ValueError):
                seconds, loss = map(float, line.split()[-2:])
                return seconds, loss
        raise self.explain_end(name, process)

    def explain_end(self, name: str, process: subprocess.Popen[str]) -> Exception:
        code = process.wait()
        if self.seconds_left <= 0:
            return OutOfTime()
        lines = [line for line in self.read_log(name)[1:] if line.strip()] or [""]
        errors = [line for line in lines if "exception" in line.lower() or line.startswith("failed")]
        return TrialError(f"exit code {code}: {(errors or lines[-1:])[0][:300]}")

    def read_log(self, name: str) -> list[str]:
        return (self.folder / "logs" / f"{name}.log").read_text(errors="replace").splitlines()

    def list_logs(self) -> list[Path]:
        return [file for pattern in ("logs/*", "runs/*/*.log", "runs/*/*.json*") for file in self.folder.glob(pattern)]
