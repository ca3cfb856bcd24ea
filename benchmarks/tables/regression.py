"""Compares Skein's regression models with least squares and LightGBM, and measures the coverage of their 90% intervals.

usage: regression.py SKEIN MODEL,MODEL TABLE.csv:TARGET...
Prints a Markdown row for each table. A random quarter of its rows is for testing, without those that duplicate a training row. Skein never
sees them, and holds out a further fifth of its own rows, which calibrates the intervals.
The errors of the peers are therefore means over three random four fifths.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

import lightgbm
import pandas as pd
from sklearn.linear_model import LinearRegression
from sklearn.metrics import root_mean_squared_error
from sklearn.model_selection import train_test_split


def peers(train: pd.DataFrame, test: pd.DataFrame, target: str) -> list[float]:
    known, new = train.drop(columns=target), test.drop(columns=target)
    means = pd.get_dummies(known, dtype=float).mean()
    design, new_design = (pd.get_dummies(rows, dtype=float).fillna(means) for rows in (known, new))
    scales = design.std().replace(0, 1)
    line = LinearRegression().fit(design / scales, train[target]).predict(new_design / scales)
    boosted = lightgbm.LGBMRegressor(n_jobs=1, verbose=-1).fit(known, train[target]).predict(new)
    return [float(root_mean_squared_error(test[target], predicted)) for predicted in (line, boosted)]


def predict(skein: str, model: str, train: pd.DataFrame, test: pd.DataFrame, target: str) -> pd.DataFrame:
    with tempfile.TemporaryDirectory() as folder:
        known, new, run, output = (f"{folder}/{name}" for name in ("known.csv", "new.csv", "run", "output.csv"))
        train.to_csv(known, index=False)
        test.to_csv(new, index=False)
        for words in (
            ["train", known, "--target", target, "--task", "regression", "--model", model, "--run-dir", run],
            ["predict", run, new, "--interval", "0.9", "--output", output, "--workers", "1"],
        ):
            subprocess.run([skein, *words], check=True, stdout=subprocess.DEVNULL)
        return pd.read_csv(output).set_index(test.index)


def measure(skein: str, models: list[str], file: str, target: str) -> list[str]:
    table = pd.read_csv(file)
    table = table.astype({name: "category" for name in table.select_dtypes(exclude="number")})
    prints = pd.util.hash_pandas_object(table.drop(columns=target), index=False)
    train, test = train_test_split(table, test_size=0.25, random_state=0)
    test = test[~prints[test.index].isin(prints[train.index])]
    cells = [Path(file).stem, f"{len(table):,}"]
    for model in models:
        rows = predict(skein, model, train, test, target)
        coverage = test[target].between(rows["lower"], rows["upper"]).mean()
        cells.append(f"{root_mean_squared_error(test[target], rows['prediction']):,.5g} ({coverage:.0%})")
    errors = pd.DataFrame([peers(train.sample(frac=0.8, random_state=seed), test, target) for seed in range(3)]).mean()
    return [*cells, *(f"{error:,.5g}" for error in errors)]


if __name__ == "__main__":
    for argument in sys.argv[3:]:
        path, column = argument.rsplit(":", 1)
        print(f"| {' | '.join(measure(sys.argv[1], sys.argv[2].split(','), path, column))} |", flush=True)
