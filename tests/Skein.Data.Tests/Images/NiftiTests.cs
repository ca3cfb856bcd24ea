using System.IO.Compression;
using System.Runtime.InteropServices;
using Skein.Data.Images;
using Skein.Data.Images.Volumes;
using Skein.Data.Segmentation;
using Skein.TestKit;
using static Skein.Data.Tests.Images.ScanFolder;

namespace Skein.Data.Tests.Images;

/// <summary>The volume of these tests has 4 columns, 3 rows and 2 axial slices, whose voxels are numbered in that order.</summary>
public sealed class NiftiTests
{
    private const int Dim = 40, PixDim = 76, Scaling = 112, Descrip = 148, Codes = 252, Quatern = 256, SRow = 280, Voxels = 352;

    private static readonly int[] Lengths = [4, 3, 2], Strides = [1, 4, 12];
    private static readonly float[] Numbered = [.. Enumerable.Range(0, 24).Select(static voxel => (float)voxel)];

    [Fact]
    public void All_48_storage_orders_give_the_same_slices_and_get_their_masks_back()
    {
        ImageVolume other = ToEntry(Encode("210", reversed: 5)).OpenVolume();
        foreach (string order in "012 021 102 120 201 210".Split(' '))
        {
            for (int reversed = 0; reversed < 8; reversed++)
            {
                byte[] file = Encode(order, reversed);
                var volume = (NiftiVolume)ToEntry(Zip(file)).OpenVolume();
                using var written = new MemoryStream();
                volume.WriteMask(written, file[Voxels..], [.. Enumerable.Range(0, 24)], compress: false);
                byte[] mask = written.ToArray();

                Assert.Equal(Numbered, ReadValues(volume));
                Assert.Equal(Numbered, ReadValues(ToEntry(mask).OpenMask(other)));
                Assert.Equal(file[Codes..], mask[Codes..]);
                Assert.Equal(-1, mask.AsSpan().IndexOf("planted"u8));
            }
        }
    }

    [Fact]
    public void Values_are_scaled_and_a_quaternion_orients_them() =>
        Assert.Equal(Numbered.Select(static value => (value / 2) - 7), ReadValues(EncodeWithQuaternion()));

    [Fact]
    public void Thick_slices_stay_whole()
    {
        byte[] sagittal = Encode();
        Write(sagittal, SRow, -5f);
        Assert.Equal((4, 2, 3), ToEntry(sagittal).MeasureVolume());
    }

    [Theory]
    [InlineData(1, 0.5f, 0.75f, 0.5f)]
    [InlineData(1, 0, 1, 1)]
    [InlineData(3, 0.5f, 1, 1)]
    public void An_sform_of_unit_steps_leaves_the_spacing_to_pixdim(float sliceStep, float firstPixDim, float width, float height)
    {
        const int SliceStep = SRow + 40;
        byte[] file = Encode("102");
        Write(file, SliceStep, sliceStep);
        Write<float>(file, PixDim, 1, firstPixDim, 0.75f, 10);
        ImageVolume volume = ToEntry(file).OpenVolume();
        Assert.Equal((width, height), (volume.Spacing.X, volume.Spacing.Y));
    }

    [Fact]
    public void A_mask_with_an_identity_matrix_is_refused_instead_of_mirrored()
    {
        ImageVolume image = ToEntry(Encode()).OpenVolume();
        byte[] mask = Encode();
        Write<float>(mask, SRow, 1, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1, 0);
        Assert.Contains("affine", Assert.Throws<InvalidDataException>(() => ToEntry(mask).OpenMask(image)).Message);

        Write<short>(mask, Codes, 0, 0);
        Assert.Equal(Numbered, ReadValues(ToEntry(mask).OpenMask(image)));
    }

    // The image's columns and rows run against NIfTI's first two axes.
    [Theory]
    [InlineData(12, 0.1f, "0 1 2 3 4", 12)]
    [InlineData(12, 1, "1 2 3 0 5", 13)]
    [InlineData(12, -2, "0 0 0 1 0", 0)]
    [InlineData(28, 1, "4 5 6 7 8", 16)]
    [InlineData(44, 1, "0 0 0 0 0", 0)]
    [InlineData(0, -1.6f, "0 1 1 2 4", 12)]
    public void A_mask_is_placed_by_its_header(int offset, float value, string firstVoxels, int inSecondSlice)
    {
        byte[] mask = Encode();
        Write(mask, SRow + offset, value);
        // An object that mostly stays inside.
        mask.AsSpan(Voxels + 17).Clear();

        int[] placed = ReadPlaced(Encode(), mask);

        Assert.Equal((firstVoxels, inSecondSlice), (string.Join(' ', placed[..5]), placed[12]));
    }

    [Fact]
    public void A_mask_outside_its_image_is_refused_unless_a_stored_run_has_matched_its_voxels()
    {
        byte[] mask = Encode();
        Write(mask, SRow + 12, 3f);

        Assert.Contains("outside", Assert.Throws<InvalidDataException>(() => ReadPlaced(Encode(), mask)).Message);
        Assert.Equal(Enumerable.Range(0, 24), ReadPlaced(Encode(), mask, checksGeometry: false));
    }

    [Fact]
    public void An_identity_matrix_places_no_mask()
    {
        byte[] image = Encode(), mask = Encode();
        Write<float>(mask, SRow, 1, 0, 0, 0, 0, 1, 0, 0, 0, 0, 1, 0);
        Write<float>(image, SRow, 2, 0, 0, 1, 0, 2, 0, 0, 0, 0, 2, 0);
        Assert.Equal(ReadPlaced(image, image), ReadPlaced(image, mask));

        Write<float>(image, SRow, 1, 0, 0, 1, 0, 1, 0, 0, 0, 0, 1, 0);
        Assert.Contains("identity", Assert.Throws<InvalidDataException>(() => ReadPlaced(image, mask)).Message);
    }

    [Fact]
    public void A_mask_is_turned_like_a_DICOM_series()
    {
        DicomVolume series = DicomSeries.Open([CreateSlice(0), CreateSlice(1)]);
        Assert.Equal(Numbered, ReadValues(ToEntry(Encode("120", reversed: 6)).OpenMask(series)));

        static ImageEntry CreateSlice(int z) => ToEntry(new TestDicom(3, 4, new int[12]) { [TestDicom.Position] = $@"0\0\{z}" }.Encode());
    }

    [Theory]
    [InlineData(255)]
    [InlineData(300)]
    [InlineData(MaskLabels.Color | 0x8000FF)]
    public void Labels_survive_a_PNG_file(int label)
    {
        int[] labels = [0, 1, label, label, 2, 0], read = new int[6];
        ToEntry(MaskLabels.EncodePng(labels, 2, 3)).OpenVolume().ReadLabels(0, read);
        Assert.Equal(labels, read);
    }

    [Theory]
    [InlineData(30_000, 1, "limits")]
    [InlineData(400, 1, "truncated")]
    [InlineData(2, 17, "2×2×2×17")]
    [InlineData(-1, 1, "dim")]
    public void A_header_allocates_nothing_that_the_file_cannot_hold(short side, short times, string problem)
    {
        byte[] file = Encode();
        Write<short>(file, Dim, 4, side, side, side, times);
        Assert.Contains(problem, Refuse(file));
        Assert.Contains(problem, Refuse(Zip(file)));
    }

    [Fact]
    public void A_wrong_checksum_is_refused()
    {
        byte[] file = Zip(Encode());
        file[^6]++;
        Assert.Contains("damaged", Refuse(file));
    }

    [Fact]
    public void Mutants_are_read_or_refused() => Fuzz.Run([Encode(), EncodeWithQuaternion(), Zip(Encode("201", 3))], 3000, DecodeLastSlice);

    /// <param name="order">The axis of the view that each stored axis runs along.</param>
    /// <param name="reversed">A bit for each axis of the view that is stored backwards.</param>
    private static byte[] Encode(string order = "012", int reversed = 0)
    {
        var file = new byte[Voxels + 24];
        Write(file, 0, 348);
        Write<short>(file, Dim, [3, .. order.Select(static axis => (short)Lengths[axis - '0'])]);
        Write<short>(file, 70, 2, 8);
        Write<short>(file, Codes, 0, 1);
        Write(file, Descrip, "planted"u8);
        Write(file, 344, "n+1"u8);
        for (int stored = 0, stride = 1; stored < 3; stored++)
        {
            int axis = order[stored] - '0';
            int step = ((reversed >> axis) & 1) == 0 ? 1 : -1;
            int first = step > 0 ? 0 : Lengths[axis] - 1;
            float toWorld = axis < 2 ? -1 : 1;
            Write(file, SRow + (16 * axis) + (4 * stored), toWorld * step);
            Write(file, SRow + (16 * axis) + 12, toWorld * first);
            for (int at = 0; at < 24; at++) file[Voxels + at] += (byte)(Strides[axis] * (first + (step * (at / stride % Lengths[axis]))));
            stride *= Lengths[axis];
        }

        return file;
    }

    private static int[] ReadPlaced(byte[] image, byte[] mask, bool checksGeometry = true) => CaseReader.Read(
        new(ToEntry(image), [ToEntry(mask)]) { ChecksGeometry = checksGeometry },
        static reader => reader.Runs.SelectMany(static run => Enumerable.Repeat(run.Value, run.Length)).ToArray());

    // A quarter turn about z takes the first axis to the front and the second to the left, and qfac reverses the third.
    private static byte[] EncodeWithQuaternion()
    {
        byte[] file = Encode("102", reversed: 6);
        Write<short>(file, Codes, 1, 0);
        Write<float>(file, PixDim, -1, 1, 1, 1);
        Write(file, Quatern, 0, 0, MathF.Sqrt(0.5f));
        Write(file, Scaling, 0.5f, -7);
        return file;
    }

    private static void Write<T>(byte[] file, int offset, params ReadOnlySpan<T> values) where T : unmanaged =>
        MemoryMarshal.AsBytes(values).CopyTo(file.AsSpan(offset));

    private static byte[] Zip(byte[] file)
    {
        using var zipped = new MemoryStream();
        using (var zipping = new GZipStream(zipped, CompressionLevel.Fastest)) zipping.Write(file);
        return zipped.ToArray();
    }
}
