"""Compares a federation of three unequal sites with pooled training and with each site alone, on detection. Needs numpy.

    python3 benchmarks/federated/federated_cameras.py traffic [-- OPTIONS OF THE SERVER]

The dataset is in YOLO's format: data.yaml, images/CLIP and labels/CLIP. Every fourth clip gives every model's score, and each seed deals
the others to the sites again. The sites are processes, and use secure aggregation. With --tuning, those test clips are not read, and
every third of the others is scored.
"""
import shutil
from pathlib import Path

import numpy
from federated_masks import SITES, Study, compare


def copy_clips(folder: Path, source: Path, clips: list[str]) -> None:
    for clip in clips:
        for kind in ("images", "labels"):
            shutil.copytree(source / kind / clip, folder / kind / clip)
    shutil.copy(source / "data.yaml", folder)


def write_sites(folder: Path, source: Path, seed: int, is_tuning: bool) -> None:
    clips = sorted(clip.name for clip in (source / "images").iterdir())
    tested = clips[::4]
    del clips[::4]
    if is_tuning:
        tested = clips[1::3]
        del clips[1::3]
    copy_clips(folder / "tested", source, tested)
    copy_clips(folder / "pooled", source, clips)
    ends = numpy.cumsum([site.share * len(clips) for site in SITES.values()]).round().astype(int)
    dealt = numpy.split(numpy.random.default_rng(seed).permutation(clips), ends[:-1])
    for name, own in zip(SITES, dealt, strict=True):
        copy_clips(folder / name, source, own.tolist())


if __name__ == "__main__":
    compare(Study(["--task", "detection", "--image-size", "256"], "map_50", write_sites), __doc__)
