"""Prints the images per processor second that PyTorch's DataLoader turns into standardized batches."""

import sys
import time

import torch
from torchvision import datasets, transforms


def main(folder: str, height: int, width: int, channels: int, batch: int, epochs: int) -> None:
    torch.set_num_threads(1)
    gray = [transforms.Grayscale()] if channels == 1 else []
    steps = [*gray, transforms.Resize((height, width)), transforms.ToTensor(), transforms.Normalize(0.5, 0.25)]
    loader = torch.utils.data.DataLoader(datasets.ImageFolder(folder, transforms.Compose(steps)), batch, shuffle=True)
    next(iter(loader))
    start = time.process_time()
    count = sum(len(labels) for _ in range(epochs) for _, labels in loader)
    print(count / (time.process_time() - start))


if __name__ == "__main__":
    main(sys.argv[1], *map(int, sys.argv[2:]))
