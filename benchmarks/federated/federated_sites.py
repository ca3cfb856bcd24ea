"""Compares federated trees with LightGBM on the pooled rows, on tables that a column divides into sites. Needs pandas and lightgbm.

    python3 benchmarks/federated/federated_sites.py TABLE.csv,TARGET,SITE_COLUMN ... [--real] [-- OPTIONS OF THE FEDERATION]

A random fifth of each table is kept from both. LightGBM has its defaults, stops early on 15 % of the other rows, and is then fitted to
all of them. With --real, each site is a process, and its warnings about differences are listed.
"""

import argparse
import contextlib
import json
import socket
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import lightgbm
import pandas

TIMEOUT = 1800


def run(*words: object) -> Any:
    done = subprocess.run([*map(str, words), "--json"], capture_output=True, text=True, timeout=TIMEOUT, check=False)
    if done.returncode != 0:
        raise RuntimeError(done.stderr[-2000:])
    return json.loads(done.stdout.splitlines()[-1])


def score_pooled(table: pandas.DataFrame, tested: pandas.Index, target: str, metric: str) -> float:
    labels = table[target] == table[target].max() if metric == "auc" else table[target]
    features = table.drop(columns=target)
    features = features.astype(dict.fromkeys(features.select_dtypes(exclude="number"), "category"))
    known = table.drop(tested)
    stopping = known.sample(frac=0.15, random_state=0).index

    def rows(index: pandas.Index) -> lightgbm.Dataset:
        return lightgbm.Dataset(features.loc[index], labels.loc[index])

    options = {"objective": "binary" if metric == "auc" else "regression", "verbose": -1, "num_threads": 1}
    stopped = lightgbm.train({**options, "early_stopping_round": 30}, rows(known.drop(stopping).index), 1000, [rows(stopping)])
    refitted = lightgbm.train({**options, "metric": metric}, rows(known.index), stopped.best_iteration, [rows(tested)])
    return float(refitted.best_score["valid_0"][metric])


def federate(skein: str, folder: Path, target: str, column: str, options: list[str]) -> None:
    """Runs a coordinator and one client for each site, and prints the sites' warnings."""
    schema, state = folder / "schema.json", folder / "state"
    run(skein, "data", "inspect", folder / "known.csv", "--target", target, "--ignore", column, "--write-schema", schema)
    sites = pandas.read_csv(folder / "known.csv").groupby(column)
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"

    with contextlib.ExitStack() as running:
        def start(*words: object) -> subprocess.Popen[str]:
            process = subprocess.Popen([skein, "federated", *map(str, words)], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            running.callback(process.kill)
            return process

        parties = [start("server", "--schema", schema, "--state", state, "--listen", address, "--clients", len(sites), *options)]
        next(line for line in parties[0].stdout or [] if address in line)
        access = ["--server", f"https://{address}", "--token-file", state / "enrolment.token", "--server-certificate", state / "server.crt"]
        for name, rows in sites:
            data = folder / f"site-{name}.csv"
            rows.to_csv(data, index=False)
            own = ["--name", name, "--data", data, "--state", folder / f"state-{name}", "--run-dir", folder / f"run-{name}"]
            parties.append(start("client", *access, *own))
        for party in parties:
            output, _ = party.communicate(timeout=TIMEOUT)
            if party.returncode != 0:
                raise RuntimeError(output[-2000:])

    for name, _ in sites:
        for notice in json.loads((folder / f"run-{name}" / "summary.json").read_text())["notices"]:
            if notice["code"] in ("site-difference", "rare-class"):
                print(f"  {name}: {notice['text']}")


def measure(asked: argparse.Namespace, case: str, further: list[str]) -> None:
    path, target, column = case.split(",")
    table = pandas.read_csv(path)
    metric = "auc" if table[target].nunique() == 2 else "rmse"
    scores = []
    for split in range(asked.splits):
        with tempfile.TemporaryDirectory() as temporary:
            folder = Path(temporary)
            tested = table.sample(frac=0.2, random_state=split)
            tested.to_csv(folder / "tested.csv", index=False)
            table.drop(tested.index).to_csv(folder / "known.csv", index=False)
            options = ["--model", "trees", "--run-dir", str(folder / "run"), *further]
            if asked.real:
                federate(asked.skein, folder, target, column, options)
            else:
                division = ["--target", target, "--partition", f"column:{column}"]
                run(asked.skein, "federated", "simulate", folder / "known.csv", *division, *options)
            federated = run(asked.skein, "evaluate", folder / "run", folder / "tested.csv")["metrics"][metric]
            scores.append((federated, score_pooled(table.drop(columns=column), tested.index, target, metric)))

    federated, pooled = pandas.DataFrame(scores).mean()
    print(f"{Path(path).stem}, {table[column].nunique()} sites: {metric} federated {federated:.5g}, pooled {pooled:.5g}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cases", nargs="+", metavar="TABLE.csv,TARGET,SITE_COLUMN")
    parser.add_argument("--splits", type=int, default=5)
    parser.add_argument("--real", action="store_true")
    parser.add_argument("--skein", default="skein")
    end = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    asked = parser.parse_args(sys.argv[1:end])
    for case in asked.cases:
        measure(asked, case, sys.argv[end + 1:])


if __name__ == "__main__":
    main()
