"""The peer of the trees benchmark: pandas with lightgbm, from a Parquet file to a saved model.

trees_lightgbm.py write FILE ROWS COLUMNS        writes a table with the two classes y
trees_lightgbm.py train FILE MODEL THREADS       trains with the parameters and rounds of Skein's MODEL (trees.txt), and scores a fifth
trees_lightgbm.py train FILE MODEL 1 RANK HOSTS  is one rank on LightGBM's own sockets; HOSTS is ADDRESS:PORT,ADDRESS:PORT

train prints the seconds per tree and the accuracy as JSON.
"""

import json
import re
import sys
import time
from pathlib import Path

import lightgbm as lgb
import numpy as np
import pandas as pd


def write(path: str, rows: int, columns: int) -> None:
    import pyarrow as pa
    import pyarrow.parquet as pq

    random = np.random.default_rng(0)
    schema = pa.schema([(f"x{i}", pa.float32()) for i in range(columns)] + [("y", pa.int8())])
    with pq.ParquetWriter(path, schema, use_dictionary=False) as file:
        for start in range(0, rows, 50_000):
            x = random.standard_normal((columns, min(50_000, rows - start)), dtype=np.float32)
            score = x[0] * x[1] + np.sin(2 * x[2]) + np.abs(x[3]) - 0.8 + 0.3 * x[4:12].sum(axis=0)
            y = (score + 0.5 * random.standard_normal(len(score)) > 0).astype(np.int8)
            file.write_table(pa.table([*x, y], schema=schema))


def train(path: str, model: str, threads: int, place: list[str]) -> None:
    text = Path(model).read_text(encoding="utf-8")
    parameters: dict[str, object] = dict(re.findall(r"^\[(\w+): (.*)\]$", text, re.MULTILINE))
    parameters.update(num_threads=threads, verbosity=-1)
    rounds = text.count("\nTree=")
    table = pd.read_parquet(path)
    is_test = np.random.default_rng(0).random(len(table)) < 0.2
    training, test = table[~is_test], table[is_test]
    if place:
        rank, hosts = int(place[0]), place[1].split(",")
        training = training[rank :: len(hosts)]
        port = int(hosts[rank].split(":")[1])
        parameters.update(tree_learner="data", pre_partition=True, machines=place[1], num_machines=len(hosts), local_listen_port=port)

    booster = lgb.Booster(parameters, lgb.Dataset(training.drop(columns="y"), training["y"], params=parameters))
    start = time.perf_counter()
    for _ in range(rounds):
        booster.update()
    seconds = time.perf_counter() - start
    booster.save_model(f"{path}.{''.join(place[:1])}.txt")
    predicted = np.asarray(booster.predict(test.drop(columns="y"), num_threads=threads)) > 0.5
    print(json.dumps({"tree_seconds": seconds / rounds, "accuracy": float((predicted == test["y"]).mean())}))


if __name__ == "__main__":
    if sys.argv[1] == "write":
        write(sys.argv[2], int(sys.argv[3]), int(sys.argv[4]))
    else:
        train(sys.argv[2], sys.argv[3], int(sys.argv[4]), sys.argv[5:])
