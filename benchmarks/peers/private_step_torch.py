"""Times DP-SGD on a table's mlp with PyTorch's vmap of grad, as the peer of the benchmark `federated private-step`.

It prints the milliseconds of a step in each round. It repeats one batch, and draws its noise from PyTorch's ordinary generator, so it pays
nothing for sampling or cryptography.
"""

import argparse
import time

import torch
from torch import Tensor, func, nn
from torch.nn import functional

WIDTH = 128
CATEGORY_DIMENSION = 4
CLIP = 1.0
ROWS_IN_ROUND = 1024


class TableMlp(nn.Module):
    def __init__(self, numbers: int, categories: int, ids: int, inputs: int, classes: int) -> None:
        super().__init__()
        pieces = inputs - numbers - CATEGORY_DIMENSION * categories
        self.source = torch.randint(max(numbers, 1), (pieces,))
        self.slope, self.intercept = torch.rand(pieces), torch.rand(pieces)
        self.categories = nn.Embedding(ids, CATEGORY_DIMENSION)
        self.scale = nn.Parameter(torch.zeros(inputs))
        self.first = nn.Linear(inputs, WIDTH)
        self.up, self.down = nn.Linear(WIDTH, 2 * WIDTH), nn.Linear(2 * WIDTH, WIDTH)
        self.head = nn.Linear(WIDTH, classes)

    def forward(self, numbers: Tensor, ids: Tensor) -> Tensor:
        pieces = (numbers.index_select(1, self.source) * self.slope + self.intercept).clamp(0, 1) - self.intercept
        joined = torch.cat([numbers, pieces, self.categories(ids).flatten(1)], 1)
        hidden = functional.silu(self.first(joined * (self.scale * 6 + 0.4)))
        logits: Tensor = self.head(hidden + self.down(functional.silu(self.up(hidden))))
        return logits


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("numbers", "categories", "ids", "inputs", "classes", "batch", "rounds"):
        parser.add_argument(name, type=int)
    sizes = parser.parse_args()
    torch.set_num_threads(1)
    model = TableMlp(sizes.numbers, sizes.categories, sizes.ids, sizes.inputs, sizes.classes)
    optimizer = torch.optim.Adam(model.parameters(), 3e-3, fused=True)
    weights = {name: parameter.detach() for name, parameter in model.named_parameters()}
    batch = (
        torch.randn(sizes.batch, sizes.numbers),
        torch.randint(sizes.ids, (sizes.batch, sizes.categories)),
        torch.randint(sizes.classes, (sizes.batch,)),
    )

    def compute_loss(values: dict[str, Tensor], numbers: Tensor, ids: Tensor, label: Tensor) -> Tensor:
        return functional.cross_entropy(func.functional_call(model, values, (numbers[None], ids[None])), label[None])

    compute_gradients = func.vmap(func.grad(compute_loss), in_dims=(None, 0, 0, 0))

    def step() -> None:
        gradients = compute_gradients(weights, *batch)
        norms = torch.stack([gradient.flatten(1).norm(dim=1) for gradient in gradients.values()]).norm(dim=0)
        factors = (CLIP / norms).clamp(max=1)
        for name, parameter in model.named_parameters():
            total = torch.tensordot(factors, gradients[name], 1)
            parameter.grad = total.add_(torch.randn_like(total), alpha=CLIP).div_(sizes.batch)
        optimizer.step()

    def time_round() -> float:
        steps = max(1, ROWS_IN_ROUND // int(sizes.batch))
        start = time.perf_counter()
        for _ in range(steps):
            step()
        return 1000 * (time.perf_counter() - start) / steps

    time_round()
    print(*(time_round() for _ in range(sizes.rounds)))


if __name__ == "__main__":
    main()
