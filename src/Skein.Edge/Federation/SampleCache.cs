using System.Runtime.InteropServices;
using Microsoft.Win32.SafeHandles;
using Skein.Core.Platform;

namespace Skein.Edge.Federation;

/// <summary>
/// Preprocessed samples in a scratch file, so that the amount of data does not affect a device's memory. The file is rebuilt at every
/// start and needs no protection from power cuts.
/// </summary>
internal sealed class SampleCache : IDisposable
{
    private readonly FileStream file;
    private readonly SafeFileHandle handle;
    private readonly float[] row;

    /// <param name="path">The scratch file, which is replaced.</param>
    /// <param name="width">The number of features of a sample.</param>
    public SampleCache(string path, int width)
    {
        var options = new FileStreamOptions { Mode = FileMode.Create, Access = FileAccess.ReadWrite, Options = FileOptions.DeleteOnClose };
        file = SystemFiles.Current.CreatePrivate(path, options);
        (handle, row) = (file.SafeFileHandle, new float[width + 1]);
    }

    public int Count { get; private set; }

    private int Width => row.Length - 1;

    private Span<byte> RowBytes => MemoryMarshal.AsBytes(row.AsSpan());

    /// <summary>Appends samples: features [n, width] and labels [n].</summary>
    public void Add(ReadOnlySpan<float> features, ReadOnlySpan<float> labels)
    {
        for (int sample = 0; sample < labels.Length; sample++, Count++)
        {
            features.Slice(sample * Width, Width).CopyTo(row);
            row[^1] = labels[sample];
            RandomAccess.Write(handle, RowBytes, (long)Count * RowBytes.Length);
        }
    }

    /// <summary>Reads the samples with the given indices into the start of the buffers.</summary>
    public void Gather(ReadOnlySpan<int> samples, Span<float> features, Span<float> labels)
    {
        for (int place = 0; place < samples.Length; place++)
        {
            if (RandomAccess.Read(handle, RowBytes, (long)samples[place] * RowBytes.Length) != RowBytes.Length)
            {
                throw new IOException($"{file.Name} was truncated while the device trained");
            }

            row.AsSpan(0, Width).CopyTo(features[(place * Width)..]);
            labels[place] = row[^1];
        }
    }

    public void Dispose() => file.Dispose();
}
