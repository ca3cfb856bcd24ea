"""Compares the default command on text with TF-IDF and logistic regression, and its wall-clock time with ML.NET's.

usage: texts.py SKEIN SKEIN_BENCHMARKS_DLL FOLDER...
Each folder has train.csv and test.csv, with a column "label" and text columns. Prints a Markdown row for each: the accuracies of Skein,
scikit-learn and ML.NET, the median seconds of Skein and ML.NET, and the median and the worst ratio of three pairs of runs.

usage: texts.py SKEIN --other-columns FOLDER...
Here only the column "text" is a text. A row has the default model, the accuracies of Skein, of Skein on the text alone and of scikit-learn,
and the CPU seconds of Skein with and without the other columns.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

import pandas as pd
from sklearn.compose import make_column_transformer
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline, make_union
from sklearn.preprocessing import OneHotEncoder, StandardScaler


def score_peer(train: pd.DataFrame, test: pd.DataFrame, texts: list[str]) -> float:
    words = TfidfVectorizer(ngram_range=(1, 2), min_df=2, sublinear_tf=True)
    characters = TfidfVectorizer(analyzer="char_wb", ngram_range=(2, 5), min_df=2, sublinear_tf=True)
    others = train.drop(columns=texts)
    features = make_column_transformer(
        *((make_union(words, characters), column) for column in texts),
        (OneHotEncoder(handle_unknown="ignore"), list(others.select_dtypes(exclude="number"))),
        (StandardScaler(), list(others.select_dtypes("number"))),
    )
    return float(make_pipeline(features, LogisticRegression(C=10, max_iter=1000)).fit(train, train.index).score(test, test.index))


def run(*command: str) -> tuple[str, float]:
    """Returns the last line of a command's output, and its seconds."""
    start = time.perf_counter()
    output = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    return output.splitlines()[-1], time.perf_counter() - start


def read(path: Path) -> pd.DataFrame:
    return pd.read_csv(path, index_col="label", keep_default_na=False)


def train_default(skein: str, source: Path, *options: str) -> tuple[str, float, float]:
    """Returns the model that Skein chooses, its test accuracy, and the CPU seconds."""
    before = os.times()
    data = [str(source / "train.csv"), "--target", "label", "--test-data", str(source / "test.csv")]
    summary = json.loads(run(skein, "train", *data, "--json", *options)[0])
    after = os.times()
    seconds = after.children_user + after.children_system - before.children_user - before.children_system
    return summary["model"], summary["test_accuracy"], seconds


def measure_other_columns(skein: str, source: Path) -> list[str]:
    train, test = read(source / "train.csv"), read(source / "test.csv")
    model, accuracy, seconds = train_default(skein, source)
    _, accuracy_alone, seconds_alone = train_default(skein, source, "--ignore", ",".join(train.columns.drop("text")))
    accuracies = (f"{value:.3f}" for value in (accuracy, accuracy_alone, score_peer(train, test, ["text"])))
    return [source.name, f"{len(train):,}", str(train.index.nunique()), model, *accuracies, f"{seconds:.1f}", f"{seconds_alone:.1f}"]


def measure(skein: str, benchmarks: str, source: Path) -> list[str]:
    train, test = read(source / "train.csv"), read(source / "test.csv")
    own_times, peer_times = [], []
    for _ in range(3):
        with tempfile.TemporaryDirectory() as folder:
            known, new = f"{folder}/train.csv", f"{folder}/test.csv"
            train.to_csv(known)
            test.to_csv(new)
            summary, seconds = run(skein, "train", known, "--target", "label", "--test-data", new, "--run-dir", f"{folder}/run", "--json")
            own_times.append(seconds)
            peer_accuracy, seconds = run("dotnet", benchmarks, "mlnet-text", folder)
            peer_times.append(seconds)
    ratios = [own / peer for own, peer in zip(own_times, peer_times, strict=True)]
    accuracies = [json.loads(summary)["test_accuracy"], score_peer(train, test, list(train)), float(peer_accuracy)]
    cells = [source.name, f"{len(train):,}", *(f"{accuracy:.3f}" for accuracy in accuracies)]
    return [*cells, f"{median(own_times):.1f}", f"{median(peer_times):.1f}", f"{median(ratios):.2f} ({max(ratios):.2f})"]


if __name__ == "__main__":
    tool, peer = sys.argv[1:3]
    for path in map(Path, sys.argv[3:]):
        row = measure_other_columns(tool, path) if peer == "--other-columns" else measure(tool, peer, path)
        print(f"| {' | '.join(row)} |", flush=True)
