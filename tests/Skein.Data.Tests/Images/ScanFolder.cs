using Skein.Data.Images;
using Skein.Data.Images.Volumes;

namespace Skein.Data.Tests.Images;

/// <summary>A temporary folder, and ways to read scans.</summary>
internal sealed class ScanFolder : IDisposable
{
    public string Root { get; } = Directory.CreateTempSubdirectory("skein-scans-").FullName;

    public static ImageEntry ToEntry(byte[] file) => new("scan", null, () => file);

    public static float[] ReadValues(byte[] file) => ReadValues(ToEntry(file).OpenVolume());

    public static float[] ReadValues(ImageVolume volume)
    {
        var values = new float[volume.Slices * volume.SliceLength];
        for (int slice = 0; slice < volume.Slices; slice++) volume.ReadValues(slice, values.AsSpan(slice * volume.SliceLength));
        return values;
    }

    /// <summary>Returns the message with which a file is refused, before it has taken much memory.</summary>
    public static string Refuse(byte[] file)
    {
        long before = GC.GetAllocatedBytesForCurrentThread();
        var error = Assert.Throws<InvalidDataException>(() => ToEntry(file).OpenVolume());
        Assert.InRange(GC.GetAllocatedBytesForCurrentThread() - before, 0, 1 << 20);
        return error.Message;
    }

    public static void DecodeLastSlice(byte[] file)
    {
        ImageVolume volume = ToEntry(file).OpenVolume();
        Assert.Equal((volume.Slices, volume.Height, volume.Width), ToEntry(file).MeasureVolume());
        volume.Decode(volume.Slices - 1, new(2, 2, 1), new byte[4]);
    }

    public void Save(string name, byte[] content) => TestImages.Save(Path.Combine(Root, name), content);

    public void Dispose() => Directory.Delete(Root, recursive: true);
}
