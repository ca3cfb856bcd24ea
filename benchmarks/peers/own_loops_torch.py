"""Trains a model of Skein.Benchmarks/OwnLoops/OwnProgram.cs in PyTorch, for training/own_loops.py: PROGRAM usual|tuned.

Each line of the input is a number of steps, and the answer is the CPU seconds of one of them.
"""

import sys
import time
from collections.abc import Iterator

import torch
from torch import Tensor, nn
from torch.nn import functional

VOCABULARY, CLASSES, BATCHES = 2000, 10, 50


def convolve(inputs: int, outputs: int, stride: int = 1) -> nn.Module:
    return nn.Conv2d(inputs, outputs, 3, stride, padding=1)


class Encoder(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.embedding = nn.Embedding(VOCABULARY, 256)
        self.encoder = nn.TransformerEncoder(nn.TransformerEncoderLayer(256, 4, 1024), 2, enable_nested_tensor=False)
        self.head = nn.Linear(256, CLASSES)

    def forward(self, tokens: Tensor) -> Tensor:
        return self.head(self.encoder(self.embedding(tokens.t())).mean(0))


class Recurrent(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.embedding = nn.Embedding(VOCABULARY, 128)
        self.lstm = nn.LSTM(128, 256, 2, batch_first=True)
        self.head = nn.Linear(256, CLASSES)

    def forward(self, tokens: Tensor) -> Tensor:
        return self.head(self.lstm(self.embedding(tokens))[0][:, -1])


class Residual(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.branch = nn.Sequential(convolve(width, width), nn.BatchNorm2d(width), nn.ReLU(), convolve(width, width), nn.BatchNorm2d(width))

    def forward(self, images: Tensor) -> Tensor:
        return (images + self.branch(images)).relu()


class Decoder(nn.Module):
    def __init__(self, width: int = 192, heads: int = 6) -> None:
        super().__init__()
        self.heads = heads
        self.embedding = nn.Embedding(VOCABULARY, width)
        self.norm = nn.LayerNorm(width)
        self.projections = nn.Linear(width, 3 * width)
        self.mlp = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 4 * width), nn.GELU(), nn.Linear(4 * width, width), nn.Dropout(0.1))
        self.head = nn.Linear(width, CLASSES)

    def forward(self, tokens: Tensor) -> Tensor:
        hidden = self.embedding(tokens)
        parts = self.projections(self.norm(hidden)).unflatten(2, (3 * self.heads, -1)).transpose(1, 2).chunk(3, 1)
        hidden = hidden + functional.scaled_dot_product_attention(*parts, is_causal=True).transpose(1, 2).flatten(2)
        return self.head((hidden + self.mlp(hidden)).mean(1))


def create_mlp() -> nn.Module:
    return nn.Sequential(nn.Linear(784, 512), nn.ReLU(), nn.Dropout(0.2), nn.Linear(512, 256), nn.ReLU(), nn.Linear(256, CLASSES))


def create_cnn() -> nn.Module:
    first = [convolve(1, 32), nn.BatchNorm2d(32), nn.ReLU(), nn.MaxPool2d(2)]
    second = [convolve(32, 64), nn.BatchNorm2d(64), nn.ReLU(), nn.MaxPool2d(2)]
    return nn.Sequential(*first, *second, nn.Flatten(), nn.Linear(3136, 128), nn.ReLU(), nn.Linear(128, CLASSES))


def create_tabular() -> nn.Module:
    first = [nn.Linear(40, 128), nn.BatchNorm1d(128), nn.ReLU(), nn.Dropout(0.3)]
    second = [nn.Linear(128, 64), nn.BatchNorm1d(64), nn.ReLU(), nn.Dropout(0.3)]
    return nn.Sequential(*first, *second, nn.Linear(64, CLASSES))


def create_vgg() -> nn.Module:
    blocks = [
        nn.Sequential(convolve(inputs, outputs), nn.ReLU(), convolve(outputs, outputs), nn.ReLU(), nn.MaxPool2d(2), nn.Dropout(0.25))
        for inputs, outputs in [(3, 24), (24, 48)]
    ]
    return nn.Sequential(*blocks, nn.Flatten(), nn.Linear(3072, 256), nn.ReLU(), nn.Dropout(0.5), nn.Linear(256, CLASSES))


def create_resnet() -> nn.Module:
    stages = [convolve(3, 16), Residual(16), convolve(16, 32, stride=2), Residual(32)]
    return nn.Sequential(*stages, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(32, CLASSES))


# The model, the shape of one input, the batch size, and whether the inputs are tokens.
PROGRAMS = {
    "mlp": (create_mlp, [784], 128, False),
    "cnn": (create_cnn, [1, 28, 28], 64, False),
    "transformer": (Encoder, [128], 8, True),
    "lstm": (Recurrent, [64], 32, True),
    "tabular": (create_tabular, [40], 256, False),
    "vgg": (create_vgg, [3, 32, 32], 16, False),
    "resnet": (create_resnet, [3, 32, 32], 16, False),
    "gpt": (Decoder, [96], 8, True),
}


def read_batches(features: Tensor, labels: Tensor, size: int, is_tuned: bool) -> Iterator[tuple[Tensor, Tensor]]:
    loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(features, labels), size, shuffle=True)
    while True:
        if is_tuned:
            order = torch.randperm(len(labels), device=labels.device)
            yield from ((features.index_select(0, rows), labels.index_select(0, rows)) for rows in order.split(size))
        else:
            yield from loader


def tune(model: nn.Module) -> None:
    model.to(memory_format=torch.channels_last)
    torch.set_flush_denormal(True)
    # Without AMX, this selects oneDNN and still multiplies in float32.
    if not torch.cpu._is_amx_tile_supported():
        torch.backends.mkldnn.matmul.fp32_precision = "bf16"


def main() -> None:
    create, sample, size, reads_tokens = PROGRAMS[sys.argv[1]]
    is_tuned = sys.argv[2] == "tuned"
    torch.manual_seed(1)
    model = create()
    if is_tuned:
        tune(model)
    shape = [BATCHES * size, *sample]
    features = torch.randint(VOCABULARY, shape) if reads_tokens else torch.randn(shape)
    batches = read_batches(features, torch.randint(CLASSES, shape[:1]), size, is_tuned)
    optimizer = torch.optim.AdamW(model.parameters(), 1e-4, fused=is_tuned or None)
    for steps in map(int, sys.stdin):
        start = time.process_time()
        for _ in range(steps):
            inputs, labels = next(batches)
            optimizer.zero_grad()
            functional.cross_entropy(model(inputs), labels).backward()
            optimizer.step()
        print((time.process_time() - start) / steps, flush=True)


if __name__ == "__main__":
    main()
