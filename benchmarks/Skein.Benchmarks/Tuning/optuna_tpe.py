"""Prints the regret of Optuna's default TPE sampler on the functions of the benchmark `tpe`.

Usage: python optuna_tpe.py [FIRST_SEED]
"""

import math
import statistics
import sys
from collections.abc import Callable

import optuna

SEEDS, BUDGETS = 20, (30, 100)
WEIGHTS = (1, 1.2, 3, 3.2)
SCALES = ((10, 3, 17, 3.5, 1.7, 8), (0.05, 10, 17, 0.1, 8, 14), (3, 3.5, 1.7, 10, 17, 8), (17, 8, 0.05, 10, 0.1, 14))
CENTERS = (
    (0.1312, 0.1696, 0.5569, 0.0124, 0.8283, 0.5886),
    (0.2329, 0.4135, 0.8307, 0.3736, 0.1004, 0.9991),
    (0.2348, 0.1451, 0.3522, 0.2883, 0.3047, 0.6650),
    (0.4047, 0.8828, 0.8732, 0.5743, 0.1091, 0.0381),
)

Function = Callable[[list[float]], float]


def branin(x: list[float]) -> float:
    valley = x[1] - 5.1 * (x[0] / math.tau) ** 2 + 5 * x[0] / math.pi - 6
    return valley**2 + 10 * (1 - 1 / (8 * math.pi)) * math.cos(x[0]) + 10 - 0.397887


def hartmann(x: list[float]) -> float:
    return 3.32237 - sum(WEIGHTS[i] * math.exp(-sum(SCALES[i][j] * (x[j] - CENTERS[i][j]) ** 2 for j in range(6))) for i in range(4))


def rosenbrock(x: list[float]) -> float:
    return sum(100 * (b - a * a) ** 2 + (1 - a) ** 2 for a, b in zip(x, x[1:], strict=False))


def search(function: Function, ranges: list[tuple[int, int]], seed: int) -> list[float]:
    study = optuna.create_study(sampler=optuna.samplers.TPESampler(seed=seed))
    study.optimize(lambda trial: function([trial.suggest_float(f"x{i}", *bounds) for i, bounds in enumerate(ranges)]), BUDGETS[-1])
    return [trial.value for trial in study.trials]


FUNCTIONS: list[tuple[str, Function, list[tuple[int, int]]]] = [
    ("Branin", branin, [(-5, 10), (0, 15)]),
    ("Hartmann-6", hartmann, [(0, 1)] * 6),
    ("Rosenbrock-4", rosenbrock, [(-5, 10)] * 4),
]

optuna.logging.set_verbosity(optuna.logging.WARNING)
first = int(sys.argv[1]) if len(sys.argv) > 1 else 0
for name, regret, limits in FUNCTIONS:
    studies = [search(regret, limits, seed) for seed in range(first, first + SEEDS)]
    for budget in BUDGETS:
        best = [min(values[:budget]) for values in studies]
        print(f"{name} Optuna {budget} trials: median {statistics.median(best):.3g}, mean {statistics.mean(best):.3g}", flush=True)
