"""Trains in PyTorch what gpu/trial.py trains in Skein: a model of GpuPrograms.cs, a Hugging Face config.json, or ResNet-18 on a folder.

usual is eager, in the precision that Skein uses. tuned adds fused AdamW, cuDNN's benchmark, channels-last and faster loading. compiled adds
torch.compile, with CUDA graphs for the models of GpuPrograms.cs. Each line of the input is a number of steps. The answer is the seconds of
one of them, and the last loss.
"""

import argparse
import json
import os
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import torch
from own_loops_torch import BATCHES, CLASSES, read_batches
from torch import Tensor, nn
from torch.nn import functional

DEVICE = "cuda" if torch.cuda.is_available() else "cpu"
HEAD_WIDTH = 64


def convolve(inputs: int, outputs: int, kernel: int, stride: int) -> nn.Module:
    return nn.Sequential(nn.Conv2d(inputs, outputs, kernel, stride, kernel // 2, bias=False), nn.BatchNorm2d(outputs))


class Block(nn.Module):
    def __init__(self, inputs: int, outputs: int) -> None:
        super().__init__()
        stride = outputs // inputs
        self.branch = nn.Sequential(convolve(inputs, outputs, 3, stride), nn.ReLU(), convolve(outputs, outputs, 3, 1))
        self.shortcut = nn.Identity() if stride == 1 else convolve(inputs, outputs, 1, stride)

    def forward(self, images: Tensor) -> Tensor:
        return (self.branch(images) + self.shortcut(images)).relu()


class WordLstm(nn.Module):
    def __init__(self, words: int) -> None:
        super().__init__()
        self.embedding = nn.Embedding(words, 256)
        self.lstm = nn.LSTM(256, 512, 2, batch_first=True)
        self.head = nn.Linear(512, words)

    def forward(self, tokens: Tensor) -> Tensor:
        return self.head(self.lstm(self.embedding(tokens))[0]).flatten(0, 1)


class GptLayer(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.projections = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 3 * width))
        self.output = nn.Linear(width, width)
        self.mlp = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 4 * width), nn.GELU(), nn.Linear(4 * width, width))

    def forward(self, states: Tensor) -> Tensor:
        parts = self.projections(states).unflatten(2, (-1, HEAD_WIDTH)).transpose(1, 2).chunk(3, 1)
        hidden = states + self.output(functional.scaled_dot_product_attention(*parts, is_causal=True).transpose(1, 2).flatten(2))
        return hidden + self.mlp(hidden)


class Gpt(nn.Module):
    def __init__(self, vocabulary: int, depth: int, width: int, context: int) -> None:
        super().__init__()
        self.embedding = nn.Embedding(vocabulary, width)
        self.positions = nn.Embedding(context, width)
        self.layers = nn.Sequential(*(GptLayer(width) for _ in range(depth)))
        self.head = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, vocabulary, bias=False))

    def forward(self, tokens: Tensor) -> Tensor:
        hidden = self.embedding(tokens) + self.positions(torch.arange(tokens.shape[1], device=tokens.device))
        return self.head(self.layers(hidden)).flatten(0, 1)


def create_mlp() -> nn.Module:
    return nn.Sequential(nn.Linear(784, 1024), nn.ReLU(), nn.Linear(1024, 1024), nn.ReLU(), nn.Linear(1024, CLASSES))


def create_resnet() -> nn.Module:
    widths = [64, 64, 64, 128, 128, 256, 256, 512, 512]
    blocks = map(Block, widths, widths[1:])
    return nn.Sequential(convolve(3, 64, 3, 1), nn.ReLU(), *blocks, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(512, CLASSES))


# The model, the shape of one input, the vocabulary of a model that predicts tokens, and whether it trains in mixed precision.
PROGRAMS: dict[str, tuple[Callable[[], nn.Module], list[int], int | None, bool]] = {
    "wide-mlp": (create_mlp, [784], None, False),
    "word-lstm": (lambda: WordLstm(10_000), [64], 10_000, False),
    "resnet18": (create_resnet, [3, 32, 32], None, True),
    "gpt-10m": (lambda: Gpt(65, 6, 384, 256), [256], 65, True),
    "gpt-124m": (lambda: Gpt(50_304, 12, 768, 1024), [1024], 50_304, True),
}


@dataclass
class Job:
    model: nn.Module
    batches: Iterator[tuple[Tensor, Tensor]]
    is_mixed: bool = True
    is_language: bool = False

    def compute_loss(self, inputs: Tensor, labels: Tensor) -> Tensor:
        if self.is_language:
            return self.model(input_ids=inputs, labels=labels).loss
        return functional.cross_entropy(self.model(inputs), labels.flatten())


def prepare_program(name: str, size: int, is_tuned: bool) -> Job:
    create, sample, vocabulary, is_mixed = PROGRAMS[name]
    shape = [BATCHES * size, *sample]
    features = torch.randint(vocabulary, shape) if vocabulary else torch.randn(shape)
    labels = torch.randint(vocabulary, shape) if vocabulary else torch.randint(CLASSES, shape[:1])
    if is_tuned:
        features, labels = features.to(DEVICE), labels.to(DEVICE)
    return Job(create(), read_batches(features, labels, size, is_tuned), is_mixed)


def prepare_language_model(file: Path, text: Path, size: int) -> Job:
    import transformers

    fields = json.loads(file.read_text())
    config = transformers.AutoConfig.for_model(fields.pop("model_type"), **fields, use_cache=False)
    with torch.device(DEVICE):
        model = transformers.AutoModelForCausalLM.from_config(config, dtype=torch.float32)
    tokens = torch.frombuffer(bytearray(text.read_bytes()), dtype=torch.uint8).to(DEVICE, torch.int64)
    context = config.max_position_embeddings
    rows = tokens[: len(tokens) // (size * context) * size * context].view(-1, context)
    return Job(model, read_batches(rows, rows, size, is_tuned=True), is_language=True)


def prepare_images(folder: Path, side: int, size: int, is_tuned: bool) -> Job:
    import torchvision
    from torchvision.transforms import v2

    augment = [v2.Resize(side), v2.RandomCrop(side, padding=side // 8), v2.RandomHorizontalFlip(), v2.ToImage()]
    normalize = v2.Compose([v2.ToDtype(torch.float32, scale=True), v2.Normalize([0.5] * 3, [0.25] * 3)])
    images = torchvision.datasets.ImageFolder(folder, v2.Compose(augment if is_tuned else [*augment, normalize]))
    # One endless epoch, so that no measured step waits for new workers.
    order = torch.utils.data.RandomSampler(images, num_samples=1000 * len(images))
    cores = len(os.sched_getaffinity(0))
    workers = cores if is_tuned else min(8, cores)
    loader = iter(torch.utils.data.DataLoader(images, size, sampler=order, num_workers=workers, pin_memory=DEVICE == "cuda"))
    on_device = ((normalize(pixels.to(DEVICE, non_blocking=True)), labels) for pixels, labels in loader)
    return Job(torchvision.models.resnet18(num_classes=len(images.classes)), on_device if is_tuned else loader)


class Training:
    def __init__(self, job: Job, way: str, has_graphs: bool) -> None:
        self.job = job
        self.is_tuned = way != "usual"
        self.micro_batches = 1
        torch.backends.cudnn.benchmark = self.is_tuned
        job.model.to(DEVICE, memory_format=torch.channels_last if self.is_tuned else torch.preserve_format)
        # The Trainer of transformers fuses AdamW by default.
        self.optimizer = torch.optim.AdamW(job.model.parameters(), 1e-4, fused=self.is_tuned or job.is_language or None)
        self.compute_loss = job.compute_loss
        if way == "compiled":
            self.compute_loss = torch.compile(job.compute_loss, mode="reduce-overhead" if has_graphs else None)

    def step(self) -> Tensor:
        inputs, labels = (tensor.to(DEVICE, non_blocking=True) for tensor in next(self.job.batches))
        if self.is_tuned and inputs.dim() == 4:
            inputs = inputs.contiguous(memory_format=torch.channels_last)
        while (loss := self.compute_gradients(inputs, labels)) is None:
            self.micro_batches *= 2
            print(f"note: the batch needs {self.micro_batches} micro-batches", file=sys.stderr)
        if self.job.is_language:
            nn.utils.clip_grad_norm_(self.job.model.parameters(), 1)
        self.optimizer.step()
        return loss

    def compute_gradients(self, inputs: Tensor, labels: Tensor) -> Tensor | None:
        """Returns the last micro-batch's loss, or None if smaller micro-batches might fit into the memory."""
        self.optimizer.zero_grad()
        try:
            for part in zip(inputs.chunk(self.micro_batches), labels.chunk(self.micro_batches), strict=True):
                with torch.autocast(DEVICE, torch.bfloat16, enabled=self.job.is_mixed):
                    loss = self.compute_loss(*part)
                (loss if self.micro_batches == 1 else loss / self.micro_batches).backward()
        except torch.OutOfMemoryError:
            if self.micro_batches >= len(inputs):
                raise
            return None
        return loss.detach()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("model")
    parser.add_argument("way", choices=["usual", "tuned", "compiled"])
    parser.add_argument("--batch-size", type=int, required=True)
    parser.add_argument("--text", type=Path, help="a language model's corpus, whose bytes are the tokens")
    parser.add_argument("--image-size", type=int)
    asked = parser.parse_args()
    torch.manual_seed(1)
    if asked.text:
        job = prepare_language_model(Path(asked.model), asked.text, asked.batch_size)
    elif asked.image_size:
        job = prepare_images(Path(asked.model), asked.image_size, asked.batch_size, asked.way != "usual")
    else:
        job = prepare_program(asked.model, asked.batch_size, asked.way != "usual")

    training = Training(job, asked.way, has_graphs=asked.model in PROGRAMS)
    for turn, steps in enumerate(map(int, sys.stdin)):
        start = time.perf_counter()
        for _ in range(steps - 1):
            training.step()
        # Reading the loss waits for all that a GPU has queued.
        loss = training.step().item()
        seconds = (time.perf_counter() - start) / steps
        # Other peers may use the GPU between this one's first two turns.
        if turn == 0:
            torch.cuda.empty_cache()
        print(seconds, loss, flush=True)


if __name__ == "__main__":
    main()
