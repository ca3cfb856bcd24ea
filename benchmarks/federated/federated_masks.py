"""Compares a federation of three unequal sites with pooled training and with each site alone, on segmentation. Needs numpy.

    python3 benchmarks/federated/federated_masks.py Task04_Hippocampus [-- OPTIONS OF THE SERVER]

Of the first 30 volumes, the last six give every model's score, two in the intensities of each site. Each seed deals the others to the sites
again. The sites are processes, and use secure aggregation. With --tuning, the first six volumes are scored, and the last six are not read.
"""
import argparse
import gzip
import itertools
import shutil
import struct
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import numpy
from federated_scans import run, run_federation


class Site(NamedTuple):
    """A site's share of the volumes, and its scanner, which maps values from 0 to 1 to offset + gain * value ** gamma."""

    share: float
    offset: float
    gain: float
    gamma: float


class Study(NamedTuple):
    """A task's options and metric, and the function that writes a seed's folders: one for each site, 'pooled' and 'tested'."""

    options: list[str]
    metric: str
    write_sites: Callable[[Path, Path, int, bool], None]


SITES = {"large": Site(1 / 2, 0, 255, 1), "medium": Site(1 / 3, 1000, 3000, 0.8), "small": Site(1 / 6, 0, 60000, 1.25)}
VOLUMES, TESTED = 30, 6
DATATYPE_AT, VOXEL_OFFSET_AT, FLOAT32 = 70, 108, 16
DATATYPES = {2: "u1", 4: "<i2", FLOAT32: "<f4"}


def rescale(nifti: bytes, site: Site) -> bytes:
    """Returns a NIfTI-1 file with float32 values in a site's intensities."""
    datatype, = struct.unpack_from("<h", nifti, DATATYPE_AT)
    start, = struct.unpack_from("<f", nifti, VOXEL_OFFSET_AT)
    stored = numpy.frombuffer(nifti, DATATYPES[datatype], offset=int(start)).clip(min=0)
    values = site.offset + site.gain * (stored / stored.max()) ** site.gamma
    header = bytearray(nifti[:int(start)])
    struct.pack_into("<hh", header, DATATYPE_AT, FLOAT32, 32)
    return bytes(header + values.astype("<f4").tobytes())


def write_volume(folder: Path, image: Path, site: Site) -> None:
    for kind in ("images", "masks"):
        (folder / kind).mkdir(parents=True, exist_ok=True)
    (folder / "images" / image.name).write_bytes(gzip.compress(rescale(gzip.decompress(image.read_bytes()), site)))
    shutil.copy(image.parents[1] / image.parent.name.replace("images", "labels") / image.name, folder / "masks")


def write_sites(folder: Path, source: Path, seed: int, is_tuning: bool) -> None:
    images = sorted((source / "imagesTr").glob("[!.]*.nii.gz"))[:VOLUMES]
    if is_tuning:
        images = images[TESTED:-TESTED] + images[:TESTED]
    for image, site in zip(images[-TESTED:], itertools.cycle(SITES.values())):
        write_volume(folder / "tested", image, site)
    trained = len(images) - TESTED
    order = iter(numpy.random.default_rng(seed).permutation(trained))
    for name, site in SITES.items():
        for number in itertools.islice(order, round(site.share * trained)):
            write_volume(folder / name, images[number], site)
            write_volume(folder / "pooled", images[number], site)


def measure(study: Study, asked: argparse.Namespace, seed: int, further: list[str]) -> dict[str, float]:
    scores = {}
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        study.write_sites(folder, asked.source, seed, asked.tuning)
        for name in asked.models:
            if name == "federated":
                result = run_federation(asked.skein, folder, study.options, ["--secure-aggregation", "--seed", str(seed), *further])
            else:
                options = ["--test-data", folder / "tested", "--seed", seed, "--run-dir", folder / f"alone-{name}"]
                result = run(asked.skein, "train", folder / name, *study.options, *options)["test_metrics"]
            scores[name] = float(result[study.metric])
    return scores


def report(title: str, scores: dict[str, float]) -> None:
    print(f"{title}: " + ", ".join(f"{name} {score:.4f}" for name, score in scores.items()), flush=True)


def compare(study: Study, description: str | None) -> None:
    models = ["federated", "pooled", *SITES]
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("source", type=Path, help="the dataset's folder")
    parser.add_argument("--seeds", nargs="+", type=int, default=[0, 1, 2])
    parser.add_argument("--models", nargs="+", choices=models, default=models)
    parser.add_argument("--tuning", action="store_true")
    parser.add_argument("--skein", default="skein")
    end = sys.argv.index("--") if "--" in sys.argv else len(sys.argv)
    asked = parser.parse_args(sys.argv[1:end])
    runs = []
    for seed in asked.seeds:
        runs.append(measure(study, asked, seed, sys.argv[end + 1:]))
        report(f"{study.metric}, seed {seed}", runs[-1])
    report(f"{study.metric}, mean", {name: float(numpy.mean([scores[name] for scores in runs])) for name in runs[0]})


if __name__ == "__main__":
    compare(Study(["--task", "segmentation"], "dice", write_sites), __doc__)
