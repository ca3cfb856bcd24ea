"""Times asynchronous parameter servers against `ddp --balance false` on four slow emulated hosts, one at a quarter of the speed.

Both train on the same samples with the same optimizer, whose rate decays to zero, and the report gives the quality that each reaches. Equal
shares run at the slow host's pace, so the ideal ratio is 4 * 0.25 / 3.25 = 0.31. Both also wait for the slow host to start, so the report
has the ratio of the training phases beside that of the whole commands. Needs root, iproute2, cgroup v1 and an idle machine.
"""

import argparse
import shlex
import statistics
import subprocess

from hosts import create_hosts
from jobs import Measurement, launch, run_job

HOSTS = 4
CORE_SHARE = 0.5
SLOW_SPEED = 0.25
MEGABITS = 10_000
WARMUP_SHARE = 0.2
# The options of skein launch, and those of skein train.
CASES = {
    "ddp": ("", "--strategy ddp --balance false"),
    "async": ("--servers 1 --consistency async --server-optimizer {optimizer}", "--strategy parameter-server --consistency async"),
}


def measure(options: argparse.Namespace, case: str, seed: int) -> Measurement:
    launcher_flags, train_flags = (flags.format(optimizer=options.optimizer).split() for flags in CASES[case])
    schedule = f"--lr-schedule linear --warmup-steps {int(WARMUP_SHARE * options.steps)} --decay-steps {options.steps}"
    recipe = f"--optimizer {options.optimizer} {schedule} --max-steps {options.steps} --seed {seed}".split()
    train = [*options.skein, "train", *options.job, *recipe, *train_flags]
    with create_hosts(HOSTS, CORE_SHARE, MEGABITS, SLOW_SPEED) as hosts:
        return run_job(hosts, lambda index, run: launch(options.skein, train, hosts, index, run, None, launcher_flags))


def describe(runs: list[Measurement]) -> str:
    fields = [field for field in ("wall_seconds", "test_loss", "test_accuracy") if runs[0].summary.get(field) is not None]
    means = ", ".join(f"{field} {statistics.mean(run.summary[field] for run in runs):.4g}" for field in fields)
    return f"{statistics.mean(run.seconds for run in runs):.1f} s; {means}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--job", type=shlex.split, default="fashion-mnist --model cnn --epochs 10", help="the data and its options")
    parser.add_argument("--optimizer", default="momentum", help="the optimizer of both cases, which servers must support")
    parser.add_argument("--steps", type=int, default=500)
    parser.add_argument("--seeds", type=int, nargs="+", default=[0, 1, 2])
    parser.add_argument("--skein", type=shlex.split, default=["skein"], help="default: the installed tool")
    options = parser.parse_args()
    subprocess.run([*options.skein, "--version"], check=True, stdout=subprocess.DEVNULL)
    runs: dict[str, list[Measurement]] = {case: [] for case in CASES}
    # The cases take turns, so that a drift of the machine affects both alike.
    for seed in options.seeds:
        for case, results in runs.items():
            results.append(measure(options, case, seed))
            print(f"{case}, seed {seed}: {describe(results[-1:])}; {results[-1].summary['phase_seconds']}", flush=True)
    for case, results in runs.items():
        print(f"{case}, mean: {describe(results)}")
    whole = {case: sum(run.seconds for run in results) for case, results in runs.items()}
    training = {case: sum(run.summary["wall_seconds"] for run in results) for case, results in runs.items()}
    print(f"async / ddp: {whole['async'] / whole['ddp']:.2f} for the command, {training['async'] / training['ddp']:.2f} for training")


if __name__ == "__main__":
    main()
