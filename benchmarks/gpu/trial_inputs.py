"""Writes the texts, model configurations and images that the trial trains on."""

import gzip
import json
import random
import shutil
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

from PIL import Image, ImageDraw
from trial_host import CORES, PACK

SHAPES = ["ellipse", "rectangle"]
FIELDS = [
    "model_type", "hidden_size", "intermediate_size", "num_hidden_layers", "num_attention_heads", "num_key_value_heads", "vocab_size",
    "max_position_embeddings",
]
LANGUAGE_MODELS = {
    "tiny": ["llama", 128, 384, 2, 4, 2, 1024, 64],
    "llama-124m": ["llama", 768, 2048, 12, 12, 12, 50_304, 1024],
    "qwen2.5-0.5b": ["qwen2", 896, 4864, 24, 14, 2, 151_936, 1024],
}


def write_texts(folder: Path) -> None:
    with gzip.open(PACK / "kjv.txt.gz", "rt") as bible:
        verses = [line.split(" ", 1)[1] for line in bible]
    (folder / "bible.txt").write_text("".join(verses))
    (folder / "genesis.txt").write_text("".join(verses[:600]))
    # Of unequal lengths, which fit into the tiny model's context.
    answers = [{"prompt": verse[: 5 + n % 17], "completion": verse[5 + n % 17 : 30 + n % 23]} for n, verse in enumerate(verses[600:900])]
    (folder / "answers.jsonl").write_text("".join(f"{json.dumps(answer)}\n" for answer in answers))
    shutil.copy(PACK / "penguins.csv", folder)
    for name, values in LANGUAGE_MODELS.items():
        config = dict(zip(FIELDS, values, strict=True)) | {"rms_norm_eps": 1e-6, "rope_theta": 10_000, "tie_word_embeddings": True}
        (folder / f"{name}.json").write_text(json.dumps(config))


def write_photo(folder: Path, side: int, number: int) -> None:
    draws = random.Random(number)
    shape = SHAPES[number % len(SHAPES)]
    # A texture, so that the file takes as long to decode as a photo's.
    coarse = side // 4
    image = Image.frombytes("RGB", (coarse, coarse), draws.randbytes(3 * coarse**2)).resize((side, side))
    left, top = draws.randrange(side // 2), draws.randrange(side // 2)
    getattr(ImageDraw.Draw(image), shape)([left, top, left + side // 2, top + side // 2], fill=tuple(draws.randbytes(3)))
    image.save(folder / shape / f"{number}.jpg")


def write_photos(folder: Path, count: int, side: int) -> None:
    """Writes JPEG files in two classes, unless an earlier trial has."""
    if len(list(folder.glob("*/*.jpg"))) == count:
        return
    for shape in SHAPES:
        (folder / shape).mkdir(parents=True, exist_ok=True)
    with ProcessPoolExecutor(CORES) as pool:
        list(pool.map(partial(write_photo, folder, side), range(count), chunksize=64))
