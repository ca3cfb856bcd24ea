"""Splits a table at random, and scores LightGBM's defaults and a linear model on the test quarter.

usage: quality_peers.py TABLE TARGET IGNORED SPLITS FOLDER
Writes FOLDER/train-N.csv and FOLDER/test-N.csv, and prints a JSON list with one object per split.
"""

import json
import sys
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


def main(path: str, target: str, ignored: str, splits: str, folder: str) -> None:
    table = pd.read_csv(path).drop(columns=[name for name in ignored.split(",") if name])
    table = table.astype({name: "category" for name in table.select_dtypes(exclude="number")})
    classes = table[target].nunique()
    metric = "auc" if classes == 2 else "accuracy" if classes <= 20 else "rmse"
    results = []
    for seed in range(int(splits)):
        train, test = train_test_split(table, test_size=0.25, random_state=seed, stratify=None if metric == "rmse" else table[target])
        train.to_csv(f"{folder}/train-{seed}.csv", index=False)
        test.to_csv(f"{folder}/test-{seed}.csv", index=False)
        boosting = (lightgbm.LGBMRegressor if metric == "rmse" else lightgbm.LGBMClassifier)(n_jobs=1, verbose=-1)
        results.append({
            "rows": len(table),
            "metric": metric,
            "lightgbm": score(boosting, metric, train, test, target),
            "linear": score(linear_model(metric == "rmse"), metric, train, test, target),
        })
    print(json.dumps(results))


if __name__ == "__main__":
    main(*sys.argv[1:])
