"""Trains one of Skein's built-in models in eager PyTorch, with DDP over gloo, and prints the samples per second as JSON.

Needs PyTorch 2.10, torchvision and Fashion-MNIST (Debian's dataset-fashion-mnist, or the folder in SKEIN_DATA_DIR).
Under benchmarks/scaling/networks.py, each host is one worker.
"""

import argparse
import gzip
import json
import os
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import torch
from torch import Tensor, distributed, nn
from torch.nn import functional

# Layers, width, heads and context.
GPT = {"gpt-tiny": (4, 96, 4, 64), "gpt-small": (6, 384, 6, 256)}


class Layer(nn.Module):
    """A pre-norm transformer block with rotary embeddings."""

    def __init__(self, width: int, heads: int, context: int) -> None:
        super().__init__()
        self.heads = heads
        self.attention_in = nn.Sequential(nn.RMSNorm(width), nn.Linear(width, 3 * width, bias=False))
        self.attention_out = nn.Linear(width, width, bias=False)
        self.mlp = nn.Sequential(
            nn.RMSNorm(width), nn.Linear(width, 4 * width, bias=False), nn.GELU(), nn.Linear(4 * width, width, bias=False)
        )
        angles = torch.outer(torch.arange(context), 1e4 ** -torch.linspace(0, 1, width // heads // 2 + 1)[:-1])
        self.cos, self.sin = angles.cos(), angles.sin()

    def rotary(self, heads: Tensor) -> Tensor:
        real, imaginary = heads.chunk(2, dim=-1)
        return torch.cat([real * self.cos - imaginary * self.sin, imaginary * self.cos + real * self.sin], dim=-1)

    def forward(self, states: Tensor) -> Tensor:
        query, key, value = (part.unflatten(2, (self.heads, -1)).transpose(1, 2) for part in self.attention_in(states).chunk(3, dim=2))
        attended = functional.scaled_dot_product_attention(self.rotary(query), self.rotary(key), value, is_causal=True)
        states = states + self.attention_out(attended.transpose(1, 2).flatten(2))
        return states + self.mlp(states)


def create_model(name: str) -> nn.Module:
    if name in GPT:
        depth, width, heads, context = GPT[name]
        layers = (Layer(width, heads, context) for _ in range(depth))
        return nn.Sequential(nn.Embedding(256, width), *layers, nn.RMSNorm(width), nn.Linear(width, 256, bias=False))
    if name == "resnet18":
        from torchvision.models import resnet18

        model = resnet18(num_classes=10)
        model.conv1 = nn.Conv2d(1, 64, 3, padding=1, bias=False)
        model.maxpool = nn.Identity()
    elif name == "cnn":
        stages = ([nn.Conv2d(inputs, outputs, 3, padding=1), nn.ReLU(), nn.MaxPool2d(2)] for inputs, outputs in [(1, 16), (16, 32)])
        model = nn.Sequential(*sum(stages, []), nn.Flatten(), nn.Linear(1568, 128), nn.ReLU(), nn.Linear(128, 10))
    else:
        model = nn.Sequential(nn.Flatten(), nn.Linear(784, 512), nn.ReLU(), nn.Linear(512, 512), nn.ReLU(), nn.Linear(512, 10))
    return model.to(memory_format=torch.channels_last)


def unzip(path: Path) -> Tensor:
    return torch.frombuffer(bytearray(gzip.decompress(path.read_bytes())), dtype=torch.uint8)


def load_data(name: str, is_test: bool = False) -> tuple[int, Callable[[Tensor], tuple[Tensor, Tensor]]]:
    """Returns the number of samples, and a function that gathers a batch."""
    if name in GPT:
        context = GPT[name][3]
        text = unzip(Path(__file__).parents[2] / "data" / "kjv.txt.gz")
        training, test = text.tensor_split([len(text) * 9 // 10])
        rows = (test if is_test else training).unfold(0, context + 1, context)
        return len(rows), lambda indices: (rows[indices, :context].long(), rows[indices, 1:].long())
    folder = Path(os.environ.get("SKEIN_DATA_DIR", "/usr/share/datasets/fashion-mnist"))
    split = "t10k" if is_test else "train"
    pixels = unzip(folder / f"{split}-images-idx3-ubyte.gz")[16:].reshape(-1, 1, 28, 28)
    classes = unzip(folder / f"{split}-labels-idx1-ubyte.gz")[8:].long()
    return len(classes), lambda indices: (pixels[indices].float().sub_(72.93).div_(90.015), classes[indices])


def train(rank: int, arguments: argparse.Namespace, rendezvous: str) -> None:
    workers, steps, batch_size = arguments.workers, arguments.steps, arguments.batch_size
    torch.set_num_threads(max(1, len(os.sched_getaffinity(0)) // workers))
    torch.manual_seed(0)
    model = create_model(arguments.model)
    if workers > 1:
        distributed.init_process_group("gloo", rendezvous, rank=rank, world_size=workers)
        model = nn.parallel.DistributedDataParallel(model, gradient_as_bucket_view=True)
    if arguments.model in GPT:
        optimizer = torch.optim.AdamW(model.parameters(), lr=1e-3, fused=True)
    else:
        optimizer = torch.optim.SGD(model.parameters(), lr=0.01, momentum=0.9, fused=arguments.model == "mlp")
    samples, gather = load_data(arguments.model)
    batches = torch.randint(samples, (steps, batch_size))[:, rank::workers]

    start = time.perf_counter()
    for indices in batches:
        features, labels = gather(indices)
        optimizer.zero_grad()
        functional.cross_entropy(model(features).flatten(0, -2), labels.flatten()).backward()
        optimizer.step()
    seconds = time.perf_counter() - start
    if rank == 0:
        print(json.dumps({"samples_per_second": steps * batch_size / seconds, "torch": torch.__version__}))
    if workers > 1:
        distributed.destroy_process_group()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model", choices=["mlp", "cnn", "resnet18", *GPT])
    parser.add_argument("--workers", type=int, default=2)
    parser.add_argument("--steps", type=int, default=625)
    parser.add_argument("--batch-size", type=int, default=96, help="summed over the workers")
    parsed = parser.parse_args()
    if "HOST_ADDRESSES" in os.environ:
        addresses = os.environ["HOST_ADDRESSES"].split(",")
        parsed.workers = len(addresses)
        os.environ.setdefault("GLOO_SOCKET_IFNAME", "eth0")
        train(int(os.environ["HOST_INDEX"]), parsed, f"tcp://{addresses[0]}:29500")
    else:
        os.environ.setdefault("GLOO_SOCKET_IFNAME", "lo")
        with tempfile.TemporaryDirectory() as temporary:
            torch.multiprocessing.spawn(train, (parsed, f"file://{temporary}/rendezvous"), nprocs=parsed.workers)
