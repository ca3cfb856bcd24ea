"""Trains, scores and saves a new Llama or the CNN with Skein's recipe and PyTorch's tools for slow links, for scaling/slow_links.py.

With several HOST_ADDRESSES it is one host of DDP. Rank 0 writes summary.json and metrics.jsonl, with the fields of Skein's that the
benchmark reads.
"""

import argparse
import json
import math
import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from time import perf_counter

import torch
from recipe_torch import RECIPES, Recipe, initialize, step_matrix
from steps_torch import Llama
from torch import Tensor, distributed, nn
from torch.distributed.algorithms.ddp_comm_hooks import default_hooks, post_localSGD_hook, powerSGD_hook
from torch.distributed.algorithms.model_averaging.averagers import PeriodicModelAverager
from torch.nn import functional
from train_torch import load_data

LLAMA_RECIPE = Recipe(rate=0.0206, batch=24, steps=261, decay=0.05)
TUNING_IMAGES = 10_000
# Both lossy tools begin with exact steps.
EXACT_STEPS = 5


@dataclass(frozen=True)
class Split:
    samples: int
    gather: Callable[[Tensor], tuple[Tensor, Tensor]]


@dataclass(frozen=True)
class Task:
    """A model that returns its mean loss, the matrices that Muon trains, and the data."""

    model: nn.Module
    matrices: list[Tensor]
    recipe: Recipe
    training: Split
    test: Split
    max_norm: float | None = None


class Classifier(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.network = initialize("cnn")

    def forward(self, images: Tensor, labels: Tensor) -> Tensor:
        return functional.cross_entropy(self.network(images), labels)


def prepare_cnn(is_tuning: bool) -> Task:
    model = Classifier()
    matrices = [weight for weight in model.network[:-1].parameters() if weight.ndim > 1]
    samples, gather = load_data("cnn")
    if not is_tuning:
        return Task(model, matrices, RECIPES["cnn"], Split(samples, gather), Split(*load_data("cnn", is_test=True)))
    kept = samples - TUNING_IMAGES
    return Task(model, matrices, RECIPES["cnn"], Split(kept, gather), Split(TUNING_IMAGES, lambda indices: gather(indices + kept)))


def read_windows(text: Path, context: int) -> Split:
    from tokenizers import Tokenizer

    tokenizer = Tokenizer.from_file(str(text.with_name("tokenizer.json")))
    lines = tokenizer.encode_batch_fast(text.read_text().splitlines(keepends=True))
    rows = torch.tensor([token for line in lines for token in line.ids]).unfold(0, context + 1, context)
    return Split(len(rows), lambda indices: (rows[indices, :-1], rows[indices, 1:]))


def prepare_llama(data: Path) -> Task:
    model = Llama(json.loads((data / "config.json").read_text()))
    nn.init.normal_(model.embedding.weight, std=0.33 * 0.5)
    for path, layer in model.named_modules():
        if isinstance(layer, nn.Linear):
            gain = 0.04 if path.startswith("head") else 0.33
            is_residual = path.endswith(("output", "down"))
            nn.init.normal_(layer.weight, std=0.007 if is_residual else gain * layer.in_features ** -0.5)
    training, test = (read_windows(data / name, model.context) for name in ("train.txt", "test.txt"))
    return Task(model, model.matrices, LLAMA_RECIPE, training, test, max_norm=1)


def take_share(indices: Tensor) -> Tensor:
    return indices[distributed.get_rank()::distributed.get_world_size()]


def replicate(model: nn.Module, tool: str) -> tuple[nn.Module, PeriodicModelAverager | None]:
    """Returns the model in DDP with a tool's hook, and the averager of post-local SGD."""
    if distributed.get_world_size() == 1:
        return model, None
    name, _, setting = tool.partition(":")
    # With several buckets, PowerSGD's callbacks can start gloo's collectives in another order on each rank.
    replica = nn.parallel.DistributedDataParallel(model, gradient_as_bucket_view=True, bucket_cap_mb=25 if name == "powersgd" else None)
    if name == "fp16":
        replica.register_comm_hook(None, default_hooks.fp16_compress_hook)
    if name == "powersgd":
        low_rank = powerSGD_hook.PowerSGDState(None, matrix_approximation_rank=int(setting), start_powerSGD_iter=EXACT_STEPS)
        replica.register_comm_hook(low_rank, powerSGD_hook.powerSGD_hook)
    if name != "local":
        return replica, None
    local = post_localSGD_hook.PostLocalSGDState(None, None, start_localSGD_iter=EXACT_STEPS, post_local_gradient_allreduce=False)
    replica.register_comm_hook(local, post_localSGD_hook.post_localSGD_hook)
    return replica, PeriodicModelAverager(period=int(setting), warmup_steps=EXACT_STEPS)


def scale_recipe(recipe: Recipe, options: argparse.Namespace) -> Recipe:
    steps = math.ceil(recipe.steps * options.length / options.batch_factor)
    return Recipe(recipe.rate * options.rate_factor, recipe.batch * options.batch_factor, steps, recipe.decay)


def fit(task: Task, recipe: Recipe, options: argparse.Namespace) -> list[dict[str, float]]:
    """Returns the time at which each step ended."""
    model = task.model
    momenta = {matrix: torch.zeros_like(matrix) for matrix in task.matrices}
    others = [weight for weight in model.parameters() if weight not in momenta]
    adam = torch.optim.AdamW(others, betas=(0.9, 0.95), weight_decay=recipe.decay, fused=True)
    replica, averager = replicate(model, options.tool)
    epochs = math.ceil(recipe.steps * recipe.batch / task.training.samples)
    order = torch.cat([torch.randperm(task.training.samples) for _ in range(epochs)])
    metrics = []
    for step, batch in enumerate(order.split(recipe.batch)[:options.max_steps or recipe.steps]):
        model.zero_grad()
        replica(*task.training.gather(take_share(batch))).backward()
        if task.max_norm:
            nn.utils.clip_grad_norm_(model.parameters(), task.max_norm)
        rate = recipe.compute_rate(step)
        adam.param_groups[0]["lr"] = rate
        adam.step()
        for matrix, momentum in momenta.items():
            step_matrix("", matrix, momentum, rate, recipe.decay)
        if averager:
            averager.average_parameters(model.parameters())
        metrics.append({"elapsed_seconds": perf_counter()})
    if averager:
        for weight in model.parameters():
            distributed.all_reduce(weight.detach().div_(distributed.get_world_size()))
    return metrics


def score(task: Task) -> float:
    total = torch.zeros(1, dtype=torch.float64)
    for batch in take_share(torch.arange(task.test.samples)).split(task.recipe.batch):
        with torch.no_grad():
            total += task.model(*task.test.gather(batch)) * len(batch)
    distributed.all_reduce(total)
    return float(total) / task.test.samples


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", choices=["llama", "cnn"])
    parser.add_argument("data", type=Path, help="the Llama's train.txt, test.txt, config.json and tokenizer.json")
    parser.add_argument("run", type=Path)
    parser.add_argument("--tool", default="ddp", help="ddp, fp16, powersgd:RANK or local:PERIOD")
    parser.add_argument("--batch-factor", type=int, default=1)
    parser.add_argument("--rate-factor", type=float, default=1)
    parser.add_argument("--length", type=float, default=1, help="multiplies the recipe's samples")
    parser.add_argument("--max-steps", type=int, help="interrupts the schedule")
    parser.add_argument("--tuning", action="store_true", help="score the CNN on held-out training images")
    parser.add_argument("--seed", type=int, default=0)
    options = parser.parse_args()
    addresses = os.environ["HOST_ADDRESSES"].split(",")
    os.environ.setdefault("GLOO_SOCKET_IFNAME", "eth0")
    distributed.init_process_group("gloo", f"tcp://{addresses[0]}:29500", rank=int(os.environ["HOST_INDEX"]), world_size=len(addresses))
    torch.set_flush_denormal(True)
    torch.manual_seed(options.seed)
    task = prepare_llama(options.data) if options.model == "llama" else prepare_cnn(options.tuning)
    recipe = scale_recipe(task.recipe, options)
    metrics = fit(task, recipe, options)
    loss = score(task)
    if distributed.get_rank() == 0:
        options.run.mkdir()
        torch.save(task.model.state_dict(), options.run / "model.pt")
        (options.run / "summary.json").write_text(json.dumps({"test_loss": loss, "steps": recipe.steps}))
        (options.run / "metrics.jsonl").write_text("\n".join(map(json.dumps, metrics)))
    distributed.destroy_process_group()


if __name__ == "__main__":
    main()
