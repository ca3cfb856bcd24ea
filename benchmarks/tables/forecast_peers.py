"""Compares --task forecast with statsmodels' exponential smoothing and Theta, on values that none of them has seen.

usage: forecast_peers.py FOLDER [--skein COMMAND]
FOLDER has ETTh1.csv of zhouhaoyi/ETDataset, the other SERIES of jbrownlee/Datasets, and M3.csv: the columns series, period and value, with
x and then xx of each series of M3 in R's package Mcomp. The peers' errors are cached there. No constant was tuned on these sets.

Skein trains once, on the values before the first origin. The peers are told the season, and are fitted again at every origin.
"""

import argparse
import json
import tempfile
import warnings
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from forecasts import run

# The file, whose last column is the target; pandas' name of its step; and the horizon.
SERIES = [
    ("ETTh1", "h", 24),
    ("daily-min-temperatures", "D", 14),
    ("daily-total-female-births", "D", 14),
    ("monthly-sunspots", "MS", 12),
    ("monthly-mean-temp", "MS", 12),
    ("airline-passengers", "MS", 12),
    ("monthly-robberies", "MS", 12),
    ("monthly-car-sales", "MS", 12),
    ("monthly_champagne_sales", "MS", 12),
    ("yearly-water-usage", "YS", 6),
    ("shampoo", "MS", 6),
]
SEASONS = {"h": 24, "D": 7, "MS": 12, "QS": 4, "YS": 1}
LONGEST, ORIGINS, SAMPLE = 1500, 10, 60


@dataclass
class Case:
    name: str
    step: str
    horizon: int
    series: list[Any]

    def splits(self) -> list[tuple[Any, Any]]:
        """Returns histories and their futures: the last horizon of each of many series, or origins in the last 30 % of one."""
        if len(self.series) > 1:
            return [(values[: -self.horizon], values[-self.horizon :]) for values in self.series]
        values = self.series[0]
        ends = np.unique(np.linspace(0.7 * len(values), len(values) - self.horizon, ORIGINS).astype(int))
        return [(values[:end], values[end : end + self.horizon]) for end in ends]

    def mase(self, forecasts: Any) -> float:
        lag = SEASONS[self.step]
        pairs = zip(self.splits(), forecasts, strict=True)
        return float(np.mean([np.abs(future - own).mean() / np.abs(past[lag:] - past[:-lag]).mean() for (past, future), own in pairs]))


def competition(file: Path) -> Iterator[Case]:
    table = pd.read_csv(file)
    for period, step, horizon in [("yearly", "YS", 6), ("quarterly", "QS", 8), ("monthly", "MS", 18)]:
        series = [rows.to_numpy() for _, rows in table[table.period == period.upper()].groupby("series").value]
        order = np.random.default_rng(0).permutation(len(series))
        yield Case(f"{file.stem} {period}", step, horizon, [series[at] for at in order[:SAMPLE]])
    yield Case(f"{file.stem} monthly, 30 values", "MS", 6, [series[at][-36:] for at in order[-SAMPLE:]])


def peer_errors(case: Case, folder: Path) -> Any:
    """Returns the MASE of Holt-Winters with a damped trend and the kind of season that AIC prefers, and that of Theta."""
    cache = folder / f"{case.name}.peers.json"
    if not cache.exists():
        from statsmodels.tsa.forecasting.theta import ThetaModel
        from statsmodels.tsa.holtwinters import ExponentialSmoothing

        warnings.simplefilter("ignore")
        season, smoothed, theta = SEASONS[case.step], [], []
        for past, _ in case.splits():
            unit, is_seasonal = np.abs(past).mean(), 1 < season <= len(past) / 2
            kinds: list[str | None] = [None] if not is_seasonal else ["add", "mul"] if past.min() > 0 else ["add"]
            options = {"trend": "add", "damped_trend": True, "seasonal_periods": season if is_seasonal else None}
            fits = [ExponentialSmoothing(past / unit, seasonal=kind, **options).fit(use_brute=False) for kind in kinds]
            smoothed.append(unit * min(fits, key=lambda fit: fit.aic).forecast(case.horizon))
            theta.append(ThetaModel(past, period=season, deseasonalize=is_seasonal).fit().forecast(case.horizon).to_numpy())
        cache.write_text(json.dumps([case.mase(smoothed), case.mase(theta)]))
    return json.loads(cache.read_text())


def forecast(case: Case, skein: str, work: Path) -> Any:
    """Returns the predictions, the lower ends and the upper ends, each as [history, step]."""
    histories, is_one = [past for past, _ in case.splits()], len(case.series) == 1
    times = pd.date_range(end="2020-01-01", periods=max(map(len, histories)), freq=case.step)
    tables = [
        pd.DataFrame({"id": f"s{at}", "time": times[: len(past)] if is_one else times[-len(past) :], "y": past})
        for at, past in enumerate(histories)
    ]
    pd.concat(tables[:1] if is_one else tables).to_csv(work / "train.csv", index=False)
    pd.concat(tables).to_csv(work / "history.csv", index=False)
    task = ["--task", "forecast", "--target", "y", "--time-column", "time", "--group-column", "id", "--horizon", case.horizon]
    run(skein, "train", work / "train.csv", *task, "--run-dir", work / "run")
    run(skein, "predict", work / "run", work / "history.csv", "--output", work / "forecast.csv")
    return pd.read_csv(work / "forecast.csv")[["prediction", "lower", "upper"]].to_numpy().T.reshape(3, -1, case.horizon)


def cases(folder: Path) -> Iterator[Case]:
    yield from competition(folder / "M3.csv")
    for name, step, horizon in SERIES:
        yield Case(name, step, horizon, [pd.read_csv(folder / f"{name}.csv").iloc[-LONGEST:, -1].to_numpy(float)])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--skein", default="skein")
    options = parser.parse_args()
    print("| Set | Horizon | Skein | Smoothing | Theta | Coverage |\n| --- | --- | --- | --- | --- | --- |")
    for case in cases(options.folder):
        with tempfile.TemporaryDirectory() as work:
            predictions, lower, upper = forecast(case, options.skein, Path(work))
        truth = np.array([future for _, future in case.splits()])
        errors = " | ".join(f"{error:.3f}" for error in [case.mase(predictions), *peer_errors(case, options.folder)])
        print(f"| {case.name} | {case.horizon} | {errors} | {100 * np.mean((lower <= truth) & (truth <= upper)):.0f} % |", flush=True)


if __name__ == "__main__":
    main()
