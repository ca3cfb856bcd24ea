"""Writes muon-steps.json: the changes that three steps of torch.optim.Muon make, for MuonTests. Needs PyTorch 2.10."""

import json
import math
from pathlib import Path
from unittest import mock

import torch

CASES = [
    ([6, 6], "original", True),
    ([14, 4], "original", False),
    ([4, 16], "match_rms_adamw", True),
    ([5, 2, 2, 2], "match_rms_adamw", True),
]


def create_values(shape: list[int], seed: int) -> torch.Tensor:
    """Returns the same values as MuonTests.CreateValues, with a convolution flattened."""
    return torch.tensor([math.sin((index + 100 * seed) ** 2) for index in range(math.prod(shape))]).view(shape[0], -1)


def train(shape: list[int], scaling: str, nesterov: bool) -> list[float]:
    weight = torch.nn.Parameter(create_values(shape, 0))
    optimizer = torch.optim.Muon([weight], lr=0.1, weight_decay=0.1, nesterov=nesterov, adjust_lr_fn=scaling)
    for step in range(1, 4):
        weight.grad = create_values(shape, step)
        optimizer.step()
    return [round(value, 7) for value in (weight - create_values(shape, 0)).flatten().tolist()]


def describe(shape: list[int], scaling: str, nesterov: bool) -> str:
    rounded = train(shape, scaling, nesterov)
    with mock.patch.object(torch.Tensor, "bfloat16", torch.Tensor.clone):
        unrounded = train(shape, scaling, nesterov)
    return json.dumps({"Shape": shape, "Scaling": scaling, "Nesterov": nesterov, "BFloat16": rounded, "Float32": unrounded})


if __name__ == "__main__":
    lines = ",\n".join(describe(*case) for case in CASES)
    Path(__file__).with_name("muon-steps.json").write_text(f"[\n{lines}\n]\n", encoding="utf-8")
