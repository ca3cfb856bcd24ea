"""The peers of `skein train --task recommend`, for the benchmark `recommend`.

write FILE ROWS    writes clicks: 100 for each user and 500 for each item on average, both with long tails
train FILE         prints the seconds of one step of implicit ALS in NumPy, and the GFLOP/s of a float32 matrix product
"""

import json
import sys
import time

import numpy as np
from numpy.typing import NDArray

FACTORS, CONFIDENCE, PENALTY, TASTES = 64, 4.0, 50.0, 20


def write(path: str, rows: int) -> None:
    random = np.random.default_rng(0)
    users = (rows // 100 * random.random(rows) ** 1.5).astype(np.int64)
    taste = np.where(random.random(rows) < 0.7, users % TASTES, random.integers(TASTES, size=rows))
    items = (rows // 500 // TASTES * random.random(rows) ** 2).astype(np.int64) * TASTES + taste
    with open(path, "w", encoding="utf-8") as file:
        file.write("user,item\n")
        file.writelines(f"u{user},i{item}\n" for user, item in zip(users.tolist(), items.tolist(), strict=True))


def solve(rows: list[NDArray[np.int64]], other: NDArray[np.float32]) -> NDArray[np.float32]:
    gram = other.T @ other + PENALTY * np.eye(FACTORS, dtype=np.float32)
    solved = np.empty((len(rows), FACTORS), np.float32)
    for row, cells in enumerate(rows):
        vectors = other[cells]
        solved[row] = np.linalg.solve(gram + CONFIDENCE * (vectors.T @ vectors), (1 + CONFIDENCE) * vectors.sum(0))
    return solved


def rows_of(keys: NDArray[np.int64], values: NDArray[np.int64]) -> list[NDArray[np.int64]]:
    return list(np.split(values[np.argsort(keys, kind="stable")], np.cumsum(np.bincount(keys))[:-1]))


def train(path: str) -> None:
    with open(path, encoding="utf-8") as file:
        numbers = file.read().partition("\n")[2].translate(str.maketrans("ui,", "   "))
    clicks = np.array(numbers.split(), np.int64)
    pairs = np.unique(clicks[0::2] << 32 | clicks[1::2])
    random = np.random.default_rng(0)
    # Skein holds out a tenth.
    pairs = pairs[random.random(len(pairs)) < 0.9]
    by_user, by_item = rows_of(pairs >> 32, pairs & 0xFFFFFFFF), rows_of(pairs & 0xFFFFFFFF, pairs >> 32)
    items = random.normal(0, 0.1, (len(by_item), FACTORS)).astype(np.float32)
    square = random.random((2048, 2048), np.float32)
    steps, products = [], []
    for _ in range(3):
        start = time.perf_counter()
        items = solve(by_item, solve(by_user, items))
        middle = time.perf_counter()
        np.matmul(square, square)
        steps.append(middle - start)
        products.append(time.perf_counter() - middle)
    # Symmetric products for each pair on both sides, and a Cholesky factorization for each row.
    operations = 2 * len(pairs) * FACTORS * (FACTORS + 1) + (len(by_user) + len(by_item)) * FACTORS**3 / 3
    print(json.dumps({"step_seconds": min(steps), "step_gflop": operations / 1e9, "product_gflops": 2 * 2048**3 / min(products) / 1e9}))


if __name__ == "__main__":
    if sys.argv[1] == "write":
        write(sys.argv[2], int(sys.argv[3]))
    else:
        train(sys.argv[2])
