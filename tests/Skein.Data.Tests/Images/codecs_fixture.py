"""Writes codecs.zip: generated pixels as IMAGE.dcm, and as IMAGE.VARIANT.dcm after independent encoders have compressed them.

Needs Debian's python3-pydicom, dcmtk, libgdcm-tools and libopenjp2-tools.
"""

import io
import subprocess
import tempfile
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy
import pydicom
from pydicom import encaps, uid

HEIGHT, WIDTH = 33, 35
CONVERTERS = {"rle": "dcmcrle", "jpeg": "dcmcjpeg +e1", "j2k": "gdcmconv --j2k"}


def create(photometric: str, kind: str, bits: int, frames: int = 1) -> Any:
    """Returns a partly noisy ramp with flat patches of the lowest, middle and highest values."""
    channels = 1 if photometric.startswith("MONO") else 3
    shape = (frames, HEIGHT, WIDTH, channels)
    frame, y, x, channel = numpy.indices(shape)
    values = 9 * frame + y + 3 * x + 40 * channel + numpy.random.RandomState(0).randint(8, size=shape) * (y > 28)
    values[:, 2:6, 2:6] = 0
    values[:, 2:6, 6:9] = 2 ** (bits - 1)
    values[:, 6:11, 3:9] = 2**bits - 1
    data = pydicom.Dataset()
    data.file_meta = pydicom.dataset.FileMetaDataset()
    data.file_meta.TransferSyntaxUID = uid.ExplicitVRLittleEndian
    data.SOPClassUID = uid.UltrasoundMultiFrameImageStorage
    data.SOPInstanceUID = "1.2.3"
    data.NumberOfFrames, data.Rows, data.Columns, data.SamplesPerPixel = shape
    data.PhotometricInterpretation = photometric
    data.PlanarConfiguration = 0
    data.BitsAllocated = 8 * numpy.dtype(kind).itemsize
    data.BitsStored = bits
    data.HighBit = bits - 1
    data.PixelRepresentation = int(kind.startswith("i"))
    data.PixelData = (values - data.PixelRepresentation * 2 ** (bits - 1)).astype(kind).tobytes()
    data.PixelData += bytes(len(data.PixelData) % 2)
    return data


def save(data: Any) -> bytes:
    file = io.BytesIO()
    data.save_as(file, write_like_original=False)
    return file.getvalue()


def run(command: str, source: str, content: bytes, target: str) -> bytes:
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, source).write_bytes(content)
        subprocess.run(command.split(), cwd=folder, check=True, stdout=subprocess.DEVNULL, timeout=60)
        return Path(folder, target).read_bytes()


def convert(data: Any, command: str) -> Any:
    return pydicom.dcmread(io.BytesIO(run(f"{command} in.dcm out.dcm", "in.dcm", save(data), "out.dcm")))


def split(data: Any, has_offsets: bool) -> Any:
    frames = list(encaps.generate_pixel_data_frame(data.PixelData, data.NumberOfFrames))
    data.PixelData = encaps.encapsulate(frames, fragments_per_frame=3, has_bot=has_offsets)
    return data


def run_openjpeg(data: Any, options: str = "", bits: int = 16, target: str = "out.j2k") -> bytes:
    """Compresses the lowest bits of the samples as unsigned numbers."""
    planes = numpy.atleast_3d(data.pixel_array).transpose(2, 0, 1) & (2**bits - 1)
    command = f"opj_compress -i in.rawl -o {target} -F {WIDTH},{HEIGHT},{len(planes)},{bits},u -n 3 {options}"
    return run(command, "in.rawl", planes.tobytes(), target)


def wrap(data: Any, frame: bytes, syntax: str = uid.JPEG2000Lossless, photometric: str = "") -> Any:
    data = pydicom.dcmread(io.BytesIO(save(data)))
    data.file_meta.TransferSyntaxUID = syntax
    data.PhotometricInterpretation = photometric or data.PhotometricInterpretation
    data.PixelData = encaps.encapsulate([frame])
    data["PixelData"].VR = "OB"
    return data


def override_in_tile(frame: bytes, other: bytes) -> bytes:
    """Moves a frame's parameters into a tile-part without a length, behind the main header of another frame."""
    tile = frame.index(b"\xff\x90")
    parameters = frame[frame.index(b"\xff\x52") : tile]
    return other[: other.index(b"\xff\x90")] + bytes.fromhex("ff90 000a 0000 00000000 0001") + parameters + frame[tile + 12 :]


def generate() -> Iterator[tuple[str, Any]]:
    gray = create("MONOCHROME2", "u2", 16)
    signed = create("MONOCHROME2", "i2", 12)
    inverted = create("MONOCHROME1", "u2", 12)
    rgb = create("RGB", "u1", 8)
    frames = create("MONOCHROME2", "i2", 16, frames=3)
    images = {"gray": gray, "signed": signed, "inverted": inverted, "rgb": rgb, "frames": frames}
    images |= {"bytes": create("MONOCHROME2", "u1", 8), "rgb16": create("RGB", "u2", 16), "ybr": create("YBR_FULL", "u1", 8)}
    yield from images.items()
    for codec, command in CONVERTERS.items():
        for name, image in images.items():
            yield f"{name}.{codec}", convert(image, command)
        yield f"frames.{codec}-offsets", split(convert(frames, command), has_offsets=True)
        yield f"frames.{codec}-fragments", split(convert(frames, command), has_offsets=False)
    for predictor in range(2, 8):
        yield f"gray.jpeg-predictor{predictor}", convert(gray, f"dcmcjpeg +el +sv {predictor}")
    yield "gray.jpeg-shifted", convert(gray, "dcmcjpeg +el +pt 2")
    yield "signed.jpeg-gdcm", convert(signed, "gdcmconv --jpeg")
    yield "signed.rle-gdcm", convert(signed, "gdcmconv --rle")
    yield "signed.j2k-unsigned", wrap(signed, run_openjpeg(signed, bits=12))
    yield "gray.j2k-tiles", wrap(gray, run_openjpeg(gray, "-t 16,16 -r 4,1 -c [8,8] -p RPCL -SOP -EPH -TP R -PLT"))
    yield "gray.j2k-boxes", wrap(gray, run_openjpeg(gray, target="out.jp2"))
    yield "gray.j2k-override", wrap(gray, override_in_tile(run_openjpeg(gray), run_openjpeg(gray, "-I -b 4,4")))
    yield "gray.j2k-bypass", wrap(gray, run_openjpeg(gray, "-M 1"))
    yield "inverted.j2k-lossy", wrap(inverted, run_openjpeg(inverted, "-I -q 80"), uid.JPEG2000)
    yield "rgb.j2k-rct", wrap(rgb, run_openjpeg(rgb, "-mct 1", bits=8), photometric="YBR_RCT")
    yield "rgb.j2k-ict", wrap(rgb, run_openjpeg(rgb, "-mct 1 -I", bits=8), uid.JPEG2000, "YBR_ICT")
    yield "rgb.j2k-ambiguous", wrap(rgb, run_openjpeg(rgb, "-mct 1", bits=8), photometric="YBR_FULL")


def main() -> None:
    with zipfile.ZipFile(Path(__file__).with_name("codecs.zip"), "w") as archive:
        for name, data in generate():
            archive.writestr(zipfile.ZipInfo(f"{name}.dcm"), save(data), zipfile.ZIP_DEFLATED)


if __name__ == "__main__":
    main()
