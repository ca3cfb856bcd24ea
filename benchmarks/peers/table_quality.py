"""Splits tables at random, and scores LightGBM's defaults and a linear model on the test quarter.

usage: table_quality.py FOLDER OUTPUT
FOLDER/manifest.csv lists each table's file, target and task. For three splits N of each, this writes OUTPUT/NAME-N-train.csv and
OUTPUT/NAME-N-test.csv, and then all scores to OUTPUT/peers.json. Test rows that duplicate a training row are left out.
"""

import json
import sys
from pathlib import Path
from typing import Any

import lightgbm
import pandas as pd
from sklearn.compose import make_column_selector, make_column_transformer
from sklearn.impute import SimpleImputer
from sklearn.linear_model import LogisticRegression, RidgeCV
from sklearn.metrics import accuracy_score, roc_auc_score, root_mean_squared_error
from sklearn.model_selection import train_test_split
from sklearn.pipeline import Pipeline, make_pipeline
from sklearn.preprocessing import OneHotEncoder, StandardScaler

SPLITS = 3


def linear_model(is_regression: bool) -> Pipeline:
    numbers = make_pipeline(SimpleImputer(strategy="median", add_indicator=True), StandardScaler())
    columns = make_column_transformer(
        (numbers, make_column_selector(dtype_include="number")),
        (OneHotEncoder(handle_unknown="ignore", sparse_output=False), make_column_selector(dtype_include="category")),
    )
    return make_pipeline(columns, RidgeCV() if is_regression else LogisticRegression(max_iter=1000))


def score(model: Any, metric: str, train: pd.DataFrame, test: pd.DataFrame, target: str) -> float:
    model.fit(train.drop(columns=target), train[target])
    features, truth = test.drop(columns=target), test[target]
    if metric == "auc":
        return float(roc_auc_score(truth, model.predict_proba(features)[:, 1]))
    return float((root_mean_squared_error if metric == "rmse" else accuracy_score)(truth, model.predict(features)))


def measure(file: Path, target: str, task: str, output: Path) -> dict[str, Any]:
    table = pd.read_csv(file)
    table = table.astype({name: "category" for name in table.select_dtypes(exclude="number")})
    prints = pd.util.hash_pandas_object(table.drop(columns=target), index=False)
    metric = "rmse" if task == "regression" else "auc" if table[target].nunique() == 2 else "accuracy"
    boosted, linear = [], []
    for seed in range(SPLITS):
        train, test = train_test_split(table, test_size=0.25, random_state=seed, stratify=None if metric == "rmse" else table[target])
        test = test[~prints[test.index].isin(prints[train.index])]
        train.to_csv(output / f"{file.stem}-{seed}-train.csv", index=False)
        test.to_csv(output / f"{file.stem}-{seed}-test.csv", index=False)
        boosting = (lightgbm.LGBMRegressor if metric == "rmse" else lightgbm.LGBMClassifier)(n_jobs=1, verbose=-1)
        boosted.append(score(boosting, metric, train, test, target))
        linear.append(score(linear_model(metric == "rmse"), metric, train, test, target))
    return {"name": file.stem, "target": target, "rows": len(table), "metric": metric, "lightgbm": boosted, "linear": linear}


def main(folder: Path, output: Path) -> None:
    tables = pd.read_csv(folder / "manifest.csv").itertuples()
    results = [measure(folder / table.file, table.target, table.task, output) for table in tables]
    (output / "peers.json").write_text(json.dumps(results))


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
