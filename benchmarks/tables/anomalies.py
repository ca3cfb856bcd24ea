"""Measures --task anomaly against an isolation forest and nearest neighbours.

Needs pandas and scikit-learn, and skein on the path or in SKEIN.

usage: anomalies.py tables FOLDER          FOLDER is a clone of github.com/jbrownlee/Datasets
       anomalies.py nab FOLDER             FOLDER is a clone of github.com/numenta/NAB
       anomalies.py skab FOLDER [PICTURE]  FOLDER is a clone of github.com/waico/SKAB; PICTURE gets one experiment as SVG
       anomalies.py spikes [OPTION...]     generates short series; the options go to skein train
       anomalies.py trends FILE            FILE is the M3.csv of forecast_peers.py
"""

import json
import os
import shlex
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from sklearn.ensemble import IsolationForest
from sklearn.metrics import f1_score, roc_auc_score
from sklearn.neighbors import NearestNeighbors
from sklearn.preprocessing import StandardScaler

TRAINING_ROWS = 400
PICTURED = "valve1/12"

# The label of each table's normal rows, which is in the last column.
TABLES = {
    "mammography": "-1",
    "new-thyroid": "1",
    "breast-cancer-wisconsin": "2",
    "ionosphere": "g",
    "oil-spill": "0",
    "breast-cancer": "no-recurrence-events",
    "banknote_authentication": "0",
    "haberman": "1",
    "wheat-seeds": "1",
    "wine": "2",
    "ecoli": "cp",
}

# Four of NAB's series whose anomalies have a known cause.
SERIES = ["nyc_taxi", "ambient_temperature_system_failure", "cpu_utilization_asg_misconfiguration", "rogue_agent_key_hold"]

# The number of spikes in a generated series of each length, and the number of series for each length and noise.
SPIKES = {40: 1, 120: 3}
REPEATS = 5


def detect(train: pd.DataFrame, test: pd.DataFrame, *options: str) -> pd.DataFrame:
    skein = shlex.split(os.environ.get("SKEIN", "skein"))
    with tempfile.TemporaryDirectory() as folder:
        train.to_csv(f"{folder}/normal.csv", index=False)
        test.to_csv(f"{folder}/new.csv", index=False)
        training = ["train", "normal.csv", "--task", "anomaly", "--run-dir", "run", *options]
        for command in (training, ["predict", "run", "new.csv", "--output", "scores.csv"]):
            subprocess.run([*skein, *command], cwd=folder, check=True, capture_output=True)
        return pd.read_csv(f"{folder}/scores.csv")


def standardize(rows: pd.DataFrame, training_rows: int) -> Any:
    numbers = pd.get_dummies(rows).astype(float)
    numbers = numbers.fillna(numbers[:training_rows].median())
    return StandardScaler().fit(numbers[:training_rows]).transform(numbers)


def forest_scores(rows: pd.DataFrame, training_rows: int) -> Any:
    numbers = standardize(rows, training_rows)
    return -IsolationForest(random_state=0).fit(numbers[:training_rows]).score_samples(numbers[training_rows:])


def compare(truth: Any, scores: Any, rows: pd.DataFrame, training_rows: int) -> str:
    """Returns the AUCs of the scores, of a forest, and of the mean distance to five neighbours, as cells of a table."""
    numbers = standardize(rows, training_rows)
    distances = NearestNeighbors(n_neighbors=5).fit(numbers[:training_rows]).kneighbors(numbers[training_rows:])[0].mean(axis=1)
    return " | ".join(f"{roc_auc_score(truth, one):.3f}" for one in (scores, forest_scores(rows, training_rows), distances))


def tables(folder: Path) -> None:
    """Trains on 70 % of the normal rows, and tests on the others and on all anomalies."""
    print("| Table | AUC | Isolation forest | Neighbours | False alarms |\n| --- | --- | --- | --- | --- |")
    for name, normal_label in TABLES.items():
        table = pd.read_csv(folder / f"{name}.csv", header=None, quotechar="'", na_values="?").add_prefix("x")
        is_normal = table.pop(table.columns[-1]).astype(str) == normal_label
        if name == "oil-spill":
            table = table.drop(columns="x0")  # The number of the image patch.
        normal = table[is_normal].sample(frac=1, random_state=0)
        rows, cut = pd.concat([normal, table[~is_normal]]), int(0.7 * len(normal))
        truth = np.arange(cut, len(rows)) >= len(normal)
        found = detect(rows[:cut], rows[cut:])
        areas = compare(truth, found.score, rows, cut)
        print(f"| {name} | {areas} | {found.prediction[~truth].sum()} of {(~truth).sum():,} |", flush=True)


def nab(folder: Path) -> None:
    """Trains on the first half of each series, or up to its first labelled period. Every row of such a period is an anomaly."""
    periods = json.loads((folder / "labels/combined_windows.json").read_text())
    print("| Series | AUC | Isolation forest | Neighbours | False alarms |\n| --- | --- | --- | --- | --- |")
    for name in SERIES:
        file = f"realKnownCause/{name}.csv"
        table = pd.read_csv(folder / "data" / file, parse_dates=["timestamp"])
        labels = np.any([table.timestamp.between(*period) for period in periods[file]], axis=0)
        cut = min(len(table) // 2, int(labels.argmax()))
        found, truth = detect(table[:cut], table[cut:], "--time-column", "timestamp"), labels[cut:]
        print(f"| {name} | {compare(truth, found.score, table[['value']], cut)} | {found.prediction[~truth].mean():.1%} |", flush=True)


def skab(folder: Path, picture: Path | None) -> None:
    """Trains a detector on the start of each experiment, and pools the alarms of all later rows."""
    truth: list[bool] = []
    alarms: dict[str, list[bool]] = {"Skein": [], "Isolation forest": []}
    for file in sorted(file for file in folder.glob("data/*/*.csv") if "free" not in file.name):
        table = pd.read_csv(file, sep=";")
        sensors = table.drop(columns=["anomaly", "changepoint"])
        found = detect(sensors[:TRAINING_ROWS], sensors, "--time-column", "datetime", "--window", "10")
        truth += list(table.anomaly[TRAINING_ROWS:] > 0)
        alarms["Skein"] += list(found.prediction[TRAINING_ROWS:])
        # 0.5 is the forest's default threshold.
        alarms["Isolation forest"] += list(forest_scores(sensors.drop(columns="datetime"), TRAINING_ROWS) > 0.5)
        if picture is not None and file.match(f"{PICTURED}.csv"):
            picture.write_text(draw(found, table.anomaly > 0))
    print("| Detector | F1 | False alarms |\n| --- | --- | --- |")
    for name, flags in {**alarms, "Every row": [True] * len(truth)}.items():
        print(f"| {name} | {f1_score(truth, flags):.3f} | {np.array(flags)[~np.array(truth)].mean():.1%} |")


def spikes(options: list[str]) -> None:
    """Counts the alarms on new rows after training on a clean series, and the spikes found in a series that was trained on."""
    random = np.random.default_rng(0)
    shape = (REPEATS, 3000)
    noises = {
        "Gaussian": random.normal(size=shape),
        "Poisson": random.poisson(4, shape),
        "Student's t, 3 degrees of freedom": random.standard_t(3, shape),
        "Log-normal": random.lognormal(0, 0.7, shape),
    }
    days = pd.date_range("2020-01-01", periods=shape[1])
    print("| Noise | Rows | False alarms | Spikes found |\n| --- | --- | --- | --- |")
    for name, noise in noises.items():
        for rows, count in SPIKES.items():
            false_alarms: list[bool] = []
            found: list[bool] = []
            for values in noise:
                clean = pd.DataFrame({"day": days, "value": 50.0 + values})
                false_alarms += list(detect(clean[:rows], clean[rows:], "--time-column", "day", *options).prediction)
                places = random.choice(rows, count, replace=False)
                spiked = clean[:rows].copy()
                spiked.loc[places, "value"] += values.std() * random.uniform(6, 12, count)
                found += list(detect(spiked, spiked, "--time-column", "day", *options).prediction[places])
            print(f"| {name} | {rows} | {np.mean(false_alarms):.1%} | {sum(found)} of {len(found)} |", flush=True)


def trends(file: Path) -> None:
    """Adds three spikes or dips to each of 30 series, and counts the alarms of a detector that is trained on that series."""
    random = np.random.default_rng(0)
    monthly = [rows.value.to_numpy(float) for _, rows in pd.read_csv(file).query("period == 'MONTHLY'").groupby("series")]
    kinds = {
        "A line with Gaussian noise": [0.3 * np.arange(100) + random.normal(size=100) for _ in range(30)],
        "Monthly series of M3": [monthly[index] for index in random.choice(len(monthly), 30, replace=False)],
    }
    print("| Series | Model | Spikes found | Other rows flagged |\n| --- | --- | --- | --- |")
    for name, series in kinds.items():
        spiked = [add_spikes(values, random) for values in series]
        truth = np.concatenate([table.value != values for table, values in zip(spiked, series, strict=True)])
        for model in ("density", "spikes"):
            flags = np.concatenate([detect(table, table, "--model", model).prediction for table in spiked])
            print(f"| {name} | `{model}` | {flags[truth].sum()} of {truth.sum()} | {flags[~truth].mean():.1%} |", flush=True)


def add_spikes(values: Any, random: np.random.Generator) -> pd.DataFrame:
    noise = np.diff(values).std() / np.sqrt(2)
    spiked = values.copy()
    spiked[random.choice(len(values), 3, replace=False)] += noise * random.uniform(6, 12, 3) * random.choice([-1, 1], 3)
    return pd.DataFrame({"value": spiked})


def draw(found: pd.DataFrame, is_fault: Any) -> str:
    scale, height = 720 / len(found), np.log(found.score)
    y = 190 - 160 * (height - height.min()) / (height.max() - height.min())
    first, last, threshold = is_fault.idxmax() * scale, is_fault[::-1].idxmax() * scale, y[found.prediction].max()
    points = " ".join(f"{row * scale:.0f},{value:.0f}" for row, value in enumerate(y))
    return f"""<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 720 220" font-family="sans-serif" font-size="13">
<rect width="720" height="220" fill="white"/>
<rect width="{TRAINING_ROWS * scale:.0f}" height="200" fill="#eee"/><text x="6" y="18">training rows</text>
<rect x="{first:.0f}" width="{last - first:.0f}" height="200" fill="#fdd"/><text x="{first + 6:.0f}" y="18">labeled fault</text>
<polyline points="{points}" fill="none" stroke="#15c"/>
<path d="M0 {threshold:.0f}H720" stroke="#c00" stroke-dasharray="5"/><text x="6" y="{threshold - 6:.0f}" fill="#c00">threshold</text>
<text x="360" y="215" text-anchor="middle">score (logarithmic) of {len(found):,} rows, in order of time</text>
</svg>
"""


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["tables", source]:
            tables(Path(source))
        case ["nab", source]:
            nab(Path(source))
        case ["skab", source, *image] if len(image) < 2:
            skab(Path(source), Path(image[0]) if image else None)
        case ["spikes", *given]:
            spikes(given)
        case ["trends", source]:
            trends(Path(source))
        case _:
            sys.exit(__doc__)
