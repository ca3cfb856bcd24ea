"""Writes one phantom in all 48 axis orders and every format, or checks its predicted masks: axis_orders.py write|check FOLDER.

A voxel's value is its number in the standard view, and its label is that value modulo 5.
"""

import itertools
import sys
from pathlib import Path

import nibabel
import numpy as np
import pydicom
from PIL import Image

LENGTHS = (13, 6, 3)
RAS_TO_LPS = np.diag([-1, -1, 1, 1])


def create(path: Path) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    return path


def make_item(**elements: object) -> pydicom.Dataset:
    item = pydicom.Dataset()
    for keyword, value in elements.items():
        setattr(item, keyword, value)
    return item


def write_dicom(path: Path, image: nibabel.Nifti1Image, slices: list[int]) -> None:
    affine = RAS_TO_LPS @ image.affine
    file = make_item(SOPClassUID=pydicom.uid.CTImageStorage, SOPInstanceUID=pydicom.uid.generate_uid(), Modality="CT")
    file.update(make_item(Columns=image.shape[0], Rows=image.shape[1], SamplesPerPixel=1, PhotometricInterpretation="MONOCHROME2"))
    file.update(make_item(BitsAllocated=16, BitsStored=16, HighBit=15, PixelRepresentation=1, NumberOfFrames=len(slices)))
    file.PixelData = np.asarray(image.dataobj).T[slices].tobytes()
    spacing = np.linalg.norm(affine[:3, :2], axis=0)
    measures = make_item(PixelSpacing=spacing[::-1].round(4).tolist())
    orientation = make_item(ImageOrientationPatient=(affine[:3, :2] / spacing).T.ravel().tolist())
    positions = [make_item(ImagePositionPatient=(affine @ [0, 0, index, 1])[:3].round(4).tolist()) for index in slices]
    if len(slices) == 1:
        for item in (measures, orientation, positions[0]):
            file.update(item)
    else:
        file.SharedFunctionalGroupsSequence = [make_item(PixelMeasuresSequence=[measures], PlaneOrientationSequence=[orientation])]
        file.PerFrameFunctionalGroupsSequence = [make_item(PlanePositionSequence=[position]) for position in positions]
    file.file_meta = pydicom.dataset.FileMetaDataset(make_item(TransferSyntaxUID=pydicom.uid.ExplicitVRLittleEndian))
    file.is_little_endian = True
    file.is_implicit_VR = False
    file.save_as(create(path), write_like_original=False)


def write_formats(data: Path, number: int, image: nibabel.Nifti1Image) -> None:
    labels = (np.asarray(image.dataobj) % 5).astype(np.uint8)
    for name in ("sform", "qform", "frames"):
        nibabel.save(nibabel.Nifti1Image(labels, image.affine), create(data / f"masks/{name}{number}.nii.gz"))
    nibabel.save(image, create(data / f"images/sform{number}.nii.gz"))
    second = nibabel.Nifti2Image(image.dataobj, None)
    second.set_qform(image.affine, code=1)
    nibabel.save(second, data / f"images/qform{number}.nii")
    slices = list(range(image.shape[2]))
    write_dicom(data / f"images/frames{number}.dcm", image, slices[1:] + slices[:1])
    for index in slices:
        write_dicom(data / f"images/series{number}/{index}.dcm", image, [index])
        Image.fromarray(labels.T[index]).save(create(data / f"masks/series{number}/{index}.png"))


def write(data: Path) -> None:
    values = np.arange(np.prod(LENGTHS), dtype=np.int16).reshape(LENGTHS, order="F")
    phantom = nibabel.Nifti1Image(values, nibabel.affines.from_matvec(np.diag([-2, -2, 2.5]), [40, -7, 100]))
    orders = itertools.product(itertools.permutations(range(3)), itertools.product((1, -1), repeat=3))
    for number, order in enumerate(orders):
        write_formats(data, number, phantom.as_reoriented(np.transpose(order)))


def check(images: Path, found: Path) -> None:
    for path in images.rglob("*.*"):
        output = found / path.relative_to(images)
        if path.suffix == ".dcm":
            values = pydicom.dcmread(path).pixel_array
            files = sorted(output.with_suffix(".frames").iterdir()) if values.ndim == 3 else [output.with_suffix(".png")]
            mask = np.squeeze([np.asarray(Image.open(file)) for file in files])
        else:
            values = nibabel.load(path).get_fdata()
            mask = nibabel.load(output).get_fdata()
            assert np.allclose(nibabel.load(output).affine, nibabel.load(path).affine, atol=0.01), path
        assert np.array_equal(mask, values % 5), path


if __name__ == "__main__":
    folder = Path(sys.argv[2])
    if sys.argv[1] == "write":
        write(folder / "data")
    else:
        check(folder / "data/images", folder / "found")
