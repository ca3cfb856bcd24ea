"""Compares the default command on text with TF-IDF and logistic regression, and its wall-clock time with ML.NET's.

usage: texts.py SKEIN SKEIN_BENCHMARKS_DLL FOLDER...
Each folder has train.csv and test.csv, with a column "label" and text columns. Prints a Markdown row for each: the accuracies of Skein,
scikit-learn and ML.NET, the median seconds of Skein and ML.NET, and the median and the worst ratio of three pairs of runs.
"""

import json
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


def score_peer(train: pd.DataFrame, test: pd.DataFrame) -> float:
    words = TfidfVectorizer(ngram_range=(1, 2), min_df=2, sublinear_tf=True)
    characters = TfidfVectorizer(analyzer="char_wb", ngram_range=(2, 5), min_df=2, sublinear_tf=True)
    features = make_column_transformer(*((make_union(words, characters), column) for column in train))
    return float(make_pipeline(features, LogisticRegression(C=10, max_iter=1000)).fit(train, train.index).score(test, test.index))


def run(*command: str) -> tuple[str, float]:
    """Returns the last line of a command's output, and its seconds."""
    start = time.perf_counter()
    output = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    return output.splitlines()[-1], time.perf_counter() - start


def measure(skein: str, benchmarks: str, source: Path) -> list[str]:
    train, test = (pd.read_csv(source / name, index_col="label", keep_default_na=False) for name in ("train.csv", "test.csv"))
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
    accuracies = [json.loads(summary)["test_accuracy"], score_peer(train, test), float(peer_accuracy)]
    cells = [source.name, f"{len(train):,}", *(f"{accuracy:.3f}" for accuracy in accuracies)]
    return [*cells, f"{median(own_times):.1f}", f"{median(peer_times):.1f}", f"{median(ratios):.2f} ({max(ratios):.2f})"]


if __name__ == "__main__":
    for argument in sys.argv[3:]:
        print(f"| {' | '.join(measure(sys.argv[1], sys.argv[2], Path(argument)))} |", flush=True)
