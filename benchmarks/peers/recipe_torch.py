"""Trains, scores and saves `cnn` or `gpt-tiny` with Skein's default recipe in PyTorch's DDP, as one host of scaling/time_to_quality.py.

Muon computes in float32, because the bfloat16 products of torch.optim.Muon are many times slower on most CPUs. Rank 0 writes
summary.json and metrics.jsonl, with the fields of Skein's that the benchmark reads.
"""

import argparse
import json
import os
import time
from dataclasses import dataclass
from pathlib import Path

import torch
from torch import Tensor, distributed, nn
from torch.nn import functional
from train_torch import create_model, load_data

MOMENTUM = 0.9


@dataclass(frozen=True)
class Recipe:
    rate: float
    batch: int
    steps: int
    decay: float

    def compute_rate(self, step: int) -> float:
        warmup = min(1, (step + 1) / 5)
        trapezoid = min(1, (1 - step / self.steps) / 0.7)
        taper: float = (250 / max(step, 250)) ** 0.5
        return self.rate * warmup * trapezoid * taper


RECIPES = {"cnn": Recipe(0.018, 384, 157, 0.01), "gpt-tiny": Recipe(0.025, 48, 300, 0.05)}


def orthogonalize(matrix: Tensor) -> Tensor:
    """Takes five Newton-Schulz iterations. As in Skein, those of a wide matrix share two Gram matrices."""
    rows, columns = matrix.shape
    if rows > columns:
        return orthogonalize(matrix.T).T
    matrix = matrix / matrix.norm().clamp_min(1e-7)
    for iterations in [3, 2] if columns >= 2 * rows else [1] * 5:
        gram = matrix @ matrix.T
        product = factor = evaluate_polynomial(gram)
        for _ in range(iterations - 1):
            gram = factor @ gram @ factor
            factor = evaluate_polynomial(gram)
            product = factor @ product
        matrix = product @ matrix
    return matrix


def evaluate_polynomial(gram: Tensor) -> Tensor:
    result = gram.addmm(gram, gram, beta=-4.775, alpha=2.0315)
    result.diagonal().add_(3.4445)
    return result


def step_matrix(name: str, weight: Tensor, momentum: Tensor, rate: float, decay: float) -> None:
    momentum.lerp_(weight.grad, 1 - MOMENTUM)
    direction = weight.grad.lerp(momentum, MOMENTUM).flatten(1)
    # One layer holds the matrices of the queries, keys and values.
    parts = 3 if "attention_in" in name else 1
    for values, matrix in zip(weight.detach().chunk(parts), direction.chunk(parts), strict=True):
        values.mul_(1 - rate * decay)
        values.sub_(orthogonalize(matrix).reshape(values.shape), alpha=rate * 0.2 * max(matrix.shape) ** 0.5)


def initialize(name: str) -> nn.Module:
    model = create_model(name)
    if name == "cnn":
        # Skein pools before the ReLU, which is faster.
        for relu in (1, 4):
            model[relu], model[relu + 1] = model[relu + 1], model[relu]
        return model
    nn.init.normal_(model[0].weight, std=0.5)
    for path, layer in model.named_modules():
        if isinstance(layer, nn.Linear):
            is_residual = path.endswith(("attention_out", "mlp.3"))
            nn.init.normal_(layer.weight, std=0.007 if is_residual else layer.in_features ** -0.5)
    return model


def take_share(indices: Tensor) -> Tensor:
    return indices[distributed.get_rank()::distributed.get_world_size()]


def fit(name: str, model: nn.Module) -> list[dict[str, float]]:
    """Returns each step's loss and time."""
    recipe = RECIPES[name]
    weights = dict(model.named_parameters())
    hidden = [f"{path}.weight" for path, layer in model[:-1].named_modules() if isinstance(layer, nn.Linear | nn.Conv2d)]
    momenta = {path: torch.zeros_like(weights[path]) for path in hidden}
    others = [weight for path, weight in weights.items() if path not in hidden]
    adam = torch.optim.AdamW(others, betas=(0.9, 0.95), weight_decay=recipe.decay, fused=True)
    replica = nn.parallel.DistributedDataParallel(model, gradient_as_bucket_view=True)
    samples, gather = load_data(name)
    losses = torch.zeros(recipe.steps)
    times = []
    for step, batch in enumerate(torch.randperm(samples).split(recipe.batch)[:recipe.steps]):
        features, labels = gather(take_share(batch))
        model.zero_grad()
        loss = functional.cross_entropy(replica(features).flatten(0, -2), labels.flatten())
        loss.backward()
        rate = recipe.compute_rate(step)
        adam.param_groups[0]["lr"] = rate
        adam.step()
        for path, momentum in momenta.items():
            step_matrix(path, weights[path], momentum, rate, recipe.decay)
        losses[step] = loss.item() / distributed.get_world_size()
        times.append(time.perf_counter())
    distributed.all_reduce(losses)
    return [{"loss": loss, "elapsed_seconds": end - times[0]} for loss, end in zip(losses.tolist(), times, strict=True)]


def score(name: str, model: nn.Module) -> dict[str, float]:
    samples, gather = load_data(name, is_test=True)
    totals = torch.zeros(3, dtype=torch.float64)
    for batch in torch.arange(samples).split(RECIPES[name].batch):
        features, labels = gather(take_share(batch))
        with torch.no_grad():
            logits = model(features).flatten(0, -2)
        totals[0] += functional.cross_entropy(logits, labels.flatten(), reduction="sum")
        totals[1] += logits.argmax(1).eq(labels.flatten()).sum()
        totals[2] += len(logits)
    distributed.all_reduce(totals)
    loss, correct, count = totals.tolist()
    return {"test_loss": loss / count, "test_accuracy": correct / count}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", choices=RECIPES)
    parser.add_argument("run", type=Path)
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    addresses = os.environ["HOST_ADDRESSES"].split(",")
    os.environ.setdefault("GLOO_SOCKET_IFNAME", "eth0")
    distributed.init_process_group("gloo", f"tcp://{addresses[0]}:29500", rank=int(os.environ["HOST_INDEX"]), world_size=len(addresses))
    torch.set_flush_denormal(True)
    torch.manual_seed(options.seed)
    model = initialize(options.model)
    steps = fit(options.model, model)
    fitted = time.perf_counter()
    quality = score(options.model, model)
    if distributed.get_rank() == 0:
        options.run.mkdir()
        torch.save(model.state_dict(), options.run / "model.pt")
        phases = {"fit": steps[-1]["elapsed_seconds"], "score": time.perf_counter() - fitted}
        (options.run / "summary.json").write_text(json.dumps({**quality, "phase_seconds": phases}))
        (options.run / "metrics.jsonl").write_text("\n".join(map(json.dumps, steps)))
    distributed.destroy_process_group()


if __name__ == "__main__":
    main()
