#!/usr/bin/env python3
"""Compares Skein's DICOM and NIfTI values with pydicom's and nibabel's, on the test files that those packages install.

Needs Debian's python3-pydicom, python3-nibabel, python3-pil, python3-gdcm and libgdcm-tools. A file whose refusal names a gdcmconv
command is converted with it, and compared again. Exits with 1 if any values differ.
"""

import argparse
import collections
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import warnings
from pathlib import Path
from typing import Any

import nibabel
import numpy
import pydicom
from pydicom.pixel_data_handlers import util

# Lossy formats leave the rounding of their transforms and colors to the decoder.
TOLERANCES = {pydicom.uid.JPEGBaseline8Bit: 3, pydicom.uid.JPEG2000: 1}


def read_dicom(path: Path) -> tuple[Any, float]:
    """Returns a file's gray or RGB values, and their tolerance."""
    data = pydicom.dcmread(path, force=True)
    # pydicom 2 keeps the bits above BitsStored, so it misses the sign of a 13-bit value.
    unused = data.BitsAllocated - data.BitsStored
    values = data.pixel_array << unused >> unused
    if data.PhotometricInterpretation.startswith("YBR_FULL"):
        values = util.convert_color_space(values, "YBR_FULL", "RGB")
    if data.PhotometricInterpretation == "MONOCHROME1":
        values = (-1 if data.PixelRepresentation else 2**data.BitsStored - 1) - values.astype(numpy.int64)
    return util.apply_modality_lut(values, data), TOLERANCES.get(data.file_meta.TransferSyntaxUID, 0)


def read_nifti(path: Path) -> tuple[Any, float]:
    """Returns a file's axial slices, or those across a clearly thicker axis."""
    image = nibabel.squeeze_image(nibabel.load(path))
    spacings = nibabel.as_closest_canonical(image).header.get_zooms()
    across = int(numpy.argmax(spacings)) if max(spacings) > 1.5 * numpy.median(spacings) else 2
    view = nibabel.orientations.axcodes2ornt(["RIP", "PIL", "SPL"][across])
    turn = nibabel.orientations.ornt_transform(nibabel.io_orientation(image.affine), view)
    return nibabel.apply_orientation(image.get_fdata(), turn), 0


def has_right_mask(path: Path) -> bool:
    image = nibabel.load(path)
    mask = nibabel.load(f"{path}.mask.nii.gz")
    values = image.get_fdata().astype(numpy.float32)
    labels = 2 * numpy.where(values > 0, values % 200, 0).astype(int)
    return bool(numpy.array_equal(mask.get_fdata(), labels) and numpy.allclose(mask.affine, image.affine))


def judge(path: Path) -> str:
    is_nifti = ".nii" in path.name
    is_refused = Path(f"{path}.error").exists()
    try:
        expected, tolerance = read_nifti(path) if is_nifti else read_dicom(path)
    except Exception:
        return "refused, no reference" if is_refused else "read, no reference"
    if is_refused:
        return "refused"
    actual = numpy.fromfile(f"{path}.values", numpy.float32)
    agrees = actual.size == expected.size and numpy.allclose(actual, expected.astype(numpy.float32).ravel(), 0, tolerance, equal_nan=True)
    return "agrees" if agrees and (not is_nifti or has_right_mask(path)) else "differs"


def compare(name: str, sources: list[Path], folder: Path, program: str) -> int:
    """Prints the counts and every exception, and returns the number of files that differ."""
    folder.mkdir()
    files = [Path(shutil.copy(source, folder / f"{number}-{source.name}")) for number, source in enumerate(sorted(sources))]
    subprocess.run([*shlex.split(program), "dump-scans", str(folder)], check=True, timeout=600)
    verdicts = {file: judge(file) for file in files}
    print(f"{name}: {len(files)} files, {dict(collections.Counter(verdicts.values()))}")
    for file, verdict in verdicts.items():
        if verdict != "agrees":
            print(f"  {file.name}: {verdict}", Path(f"{file}.error").read_text() if "refused" in verdict else "")
    return list(verdicts.values()).count("differs")


def convert_refused(folder: Path) -> list[Path]:
    converted = []
    for error in folder.glob("*.error"):
        if advice := re.search("`gdcmconv (.*) IN OUT`", error.read_text()):
            output = error.with_suffix(".raw")
            command = ["gdcmconv", *advice[1].split(), str(error.with_suffix("")), str(output)]
            if subprocess.run(command, capture_output=True, check=False, timeout=60).returncode == 0:
                converted.append(output)
    return converted


def take_first_volumes(sources: list[Path], folder: Path) -> list[Path]:
    series = [source for source in sources if nibabel.load(source).ndim == 4]
    for source in series:
        nibabel.save(nibabel.load(source).slicer[..., 0], folder / source.name)
    return [folder / source.name for source in series]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", default="dotnet run -c Release --project benchmarks/Skein.Benchmarks --")
    parser.add_argument("--nifti", type=Path, help="a folder of further NIfTI files")
    options = parser.parse_args()
    warnings.simplefilter("ignore")
    shipped = (Path(pydicom.__file__).parent / "data").glob("*_files/**/*")
    dicom = [file for file in shipped if file.is_file() and (file.suffix == ".dcm" or file.name.isdigit())]
    nifti = list((Path(nibabel.__file__).parent / "tests/data").glob("*.nii*"))
    with tempfile.TemporaryDirectory() as temporary:
        root = Path(temporary)
        differing = compare(f"pydicom {pydicom.__version__}", dicom, root / "dicom", options.program)
        differing += compare("after gdcmconv", convert_refused(root / "dicom"), root / "converted", options.program)
        differing += compare(f"nibabel {nibabel.__version__}", nifti, root / "nifti", options.program)
        differing += compare("first volumes", take_first_volumes(nifti, root), root / "first", options.program)
        if options.nifti:
            differing += compare(str(options.nifti), list(options.nifti.rglob("*.nii*")), root / "further", options.program)
    return int(differing > 0)


if __name__ == "__main__":
    sys.exit(main())
