"""Compares `skein train --task recommend` with plain implicit ALS of 64 factors, by NDCG@10 on a random tenth of the pairs.

Each LOG is a CSV file with a header, a user and an item. Both sides train on the other pairs, and give new users the popular items.
The peer gets the best of six settings on the test pairs, which favors it.
"""

import argparse
import itertools
import json
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import numpy as np
from scipy import sparse

FACTORS, ITERATIONS, GRADIENT_STEPS, TOP = 64, 10, 3, 10
CONFIDENCES, PENALTIES = (2, 20), (10, 60, 360)


def solve(pairs: Any, other: Any, own: Any, confidence: int, penalty: int) -> None:
    """Improves all rows of `own` by preconditioned conjugate gradients."""
    gram = other.T @ other + penalty * np.eye(FACTORS, dtype=np.float32)
    inverse, rows, vectors = np.linalg.inv(gram), pairs.nonzero()[0], other[pairs.indices]

    def dot(left: Any, right: Any) -> Any:
        return np.einsum("ij,ij->i", left, right)[:, None]

    def product(values: Any) -> Any:
        cells = sparse.csr_array((dot(values[rows], vectors)[:, 0], pairs.indices, pairs.indptr), pairs.shape)
        return values @ gram + confidence * (cells @ other)

    residual = (1 + confidence) * (pairs @ other) - product(own)
    direction, previous = np.zeros_like(own), 1.0
    for _ in range(GRADIENT_STEPS):
        scaled = residual @ inverse
        size = dot(residual, scaled) + 1e-20
        direction, previous = scaled + size / previous * direction, size
        change = product(direction)
        step = size / (dot(direction, change) + 1e-20)
        own += step * direction
        residual -= step * change


def peer_ndcg(train: Any, test: Any, confidence: int, penalty: int) -> float:
    users = np.zeros((train.shape[0], FACTORS), np.float32)
    items = np.random.default_rng(0).normal(0, 0.1, (train.shape[1], FACTORS)).astype(np.float32)
    for _ in range(ITERATIONS):
        solve(train, items, users, confidence, penalty)
        solve(train.T.tocsr(), users, items, confidence, penalty)
    solve(train, items, users, confidence, penalty)
    discounts, popularity, gains = 1 / np.log2(np.arange(2, TOP + 2)), train.sum(0), []
    for user in np.flatnonzero(np.diff(test.indptr)):
        seen, wanted = (part.indices[part.indptr[user] : part.indptr[user + 1]] for part in (train, test))
        costs = -(items @ users[user] if len(seen) else popularity)
        costs[seen] = np.inf
        best = np.argpartition(costs, TOP)[:TOP]
        hits = (best[np.argsort(costs[best]), None] == wanted).any(1)
        gains.append(discounts[hits].sum() / discounts[: len(wanted)].sum())
    return float(np.mean(gains))


def skein_ndcg(command: str, train: Any, test: Any) -> float:
    with tempfile.TemporaryDirectory() as folder:
        for name, part in ("a", train), ("b", test):
            np.savetxt(f"{folder}/{name}.csv", np.transpose(part.nonzero()), "u%d,i%d", header="user,item", comments="")
        output = subprocess.check_output([
            command, "train", f"{folder}/a.csv", "--test-data", f"{folder}/b.csv", "--task", "recommend", "--user-column", "user",
            "--item-column", "item", "--run-dir", f"{folder}/run", "--json",
        ])
    return float(json.loads(output.splitlines()[-1])["test_metrics"]["ndcg_at_10"])


def split(log: Path) -> list[Any]:
    columns = np.loadtxt(log, str, delimiter=",", skiprows=1, usecols=(0, 1)).T
    pairs = np.unique([np.unique(column, return_inverse=True)[1] for column in columns], axis=1)
    held = np.random.default_rng(0).random(pairs.shape[1]) < 0.1
    return [sparse.csr_array((np.ones(side.sum(), np.float32), tuple(pairs[:, side])), tuple(pairs.max(1) + 1)) for side in (~held, held)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("logs", metavar="LOG", type=Path, nargs="+")
    parser.add_argument("--skein", default="skein")
    arguments = parser.parse_args()
    print("| Log | Pairs | Skein | Plain ALS |\n| --- | --- | --- | --- |")
    for log in arguments.logs:
        train, test = split(log)
        peer = max(peer_ndcg(train, test, *setting) for setting in itertools.product(CONFIDENCES, PENALTIES))
        print(f"| {log.stem} | {train.nnz + test.nnz:,} | {skein_ndcg(arguments.skein, train, test):.3f} | {peer:.3f} |", flush=True)


if __name__ == "__main__":
    main()
