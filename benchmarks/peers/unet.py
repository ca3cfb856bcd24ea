"""Trains a plain U-Net for some CPU seconds, and prints its mean Dice over the test photos: unet.py FOLDER SECONDS SEED.

The folder has `train` and `test`, with NAME_mask.png beside NAME.jpg. The network has batch norm, and learns from random, mirrored crops at
full resolution, with Adam, a cosine schedule, and the cross-entropy plus the batch's Dice loss.
"""

import json
import math
import random
import sys
import time
from pathlib import Path

import numpy as np
import torch
from PIL import Image
from torch import Tensor, nn
from torch.nn import functional

WIDTHS = [16, 32, 64, 128]
BATCH = 8
CROP = 96
LEARNING_RATE = 1e-2


def create_block(inputs: int, outputs: int) -> nn.Sequential:
    block = nn.Sequential()
    for channels in (inputs, outputs):
        block.extend([nn.Conv2d(channels, outputs, 3, padding=1, bias=False), nn.BatchNorm2d(outputs), nn.ReLU(inplace=True)])
    return block


class UNet(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.encoders = nn.ModuleList(map(create_block, [3, *WIDTHS], WIDTHS))
        self.enlargers = nn.ModuleList(nn.ConvTranspose2d(2 * width, width, 2, stride=2) for width in WIDTHS[:-1])
        self.decoders = nn.ModuleList(create_block(2 * width, width) for width in WIDTHS[:-1])
        self.head = nn.Conv2d(WIDTHS[0], 1, 1)

    def forward(self, images: Tensor) -> Tensor:
        features = images.contiguous(memory_format=torch.channels_last)
        skips: list[Tensor] = []
        for encoder in self.encoders:
            features = encoder(functional.max_pool2d(features, 2) if skips else features)
            skips.append(features)
        for level in reversed(range(len(self.decoders))):
            features = self.decoders[level](torch.cat([skips[level], self.enlargers[level](features)], dim=1))
        logits: Tensor = self.head(features)
        return logits


def read(folder: Path) -> list[Tensor]:
    """Returns each photo as [4, height, width], with its mask as the last channel."""
    pairs = [np.dstack([Image.open(photo), Image.open(folder / f"{photo.stem}_mask.png")]) for photo in sorted(folder.glob("*.jpg"))]
    return [torch.from_numpy(pair).permute(2, 0, 1) / 255 for pair in pairs]


def crop(photo: Tensor) -> Tensor:
    top, left = (random.randint(0, side - CROP) for side in photo.shape[1:])
    patch = photo[:, top : top + CROP, left : left + CROP]
    return patch.flip(2) if random.random() < 0.5 else patch


def compute_dice(predicted: Tensor, truth: Tensor) -> Tensor:
    return 2 * (predicted * truth).sum() / (predicted.sum() + truth.sum())


def train(model: UNet, photos: list[Tensor], seconds: float) -> None:
    optimizer = torch.optim.Adam(model.parameters())
    start = time.process_time()
    while (progress := (time.process_time() - start) / seconds) < 1:
        optimizer.param_groups[0]["lr"] = LEARNING_RATE * (1 + math.cos(math.pi * progress)) / 2
        batch = torch.stack([crop(photo) for photo in random.sample(photos, BATCH)])
        logits = model(batch[:, :3] - 0.5)
        loss = functional.binary_cross_entropy_with_logits(logits, batch[:, 3:]) + 1 - compute_dice(logits.sigmoid(), batch[:, 3:])
        optimizer.zero_grad()
        torch.autograd.backward(loss)
        optimizer.step()


def main() -> None:
    folder, seconds, seed = sys.argv[1:]
    random.seed(int(seed))
    torch.manual_seed(int(seed))
    model = UNet()
    train(model, read(Path(folder, "train")), float(seconds))
    model.eval()
    with torch.no_grad():
        scores = [compute_dice(model(photo[None, :3] - 0.5) > 0, photo[3]) for photo in read(Path(folder, "test"))]
    print(json.dumps({"test_metrics": {"dice": torch.stack(scores).mean().item()}}))


if __name__ == "__main__":
    main()
