using System.Buffers;

namespace Skein.Preprocessing.Images;

/// <summary>Fills exactly one slice of a volume.</summary>
internal delegate void SliceReader<T>(int slice, Span<T> values);

/// <summary>One of the 48 ways in which a view's columns, rows and slices can run through stored voxels. Immutable.</summary>
internal sealed class VoxelOrder
{
    private static readonly VolumeAxis[] StoredAxes = [new(0), new(1), new(2)];

    private readonly int[] lengths;

    // The stored index of the view's first voxel, and the distances to the next column, row and slice.
    private readonly int corner;
    private readonly int[] strides;

    /// <param name="lengths">The voxels along the stored axes, the fastest first.</param>
    /// <param name="axes">The view's axes; by default the stored ones.</param>
    public VoxelOrder(int[] lengths, VolumeAxis[]? axes = null)
    {
        this.lengths = lengths;
        Axes = axes ?? StoredAxes;
        int[] stored = [1, lengths[0], lengths[0] * lengths[1]];
        strides = Array.ConvertAll(Axes, axis => axis.IsReversed ? -stored[axis.Stored] : stored[axis.Stored]);
        corner = Axes.Where(static axis => axis.IsReversed).Sum(axis => stored[axis.Stored] * (lengths[axis.Stored] - 1));
    }

    public VolumeAxis[] Axes { get; }

    /// <summary>The size of the view.</summary>
    public (int Slices, int Height, int Width) Size => (lengths[Axes[2].Stored], lengths[Axes[1].Stored], lengths[Axes[0].Stored]);

    public (int Height, int Width) SliceSize => (Size.Height, Size.Width);

    public bool IsStored => Axes.SequenceEqual(StoredAxes);

    /// <summary>The stored distance between neighbors in a row of the view.</summary>
    public int ColumnStride => strides[0];

    /// <summary>Returns the view of a single slice as it is stored.</summary>
    public static VoxelOrder OfPicture((int Height, int Width) size) => new([size.Width, size.Height, 1]);

    /// <summary>Returns the stored index of the first voxel in a row of the view.</summary>
    public int LocateRow(int slice, int row) => corner + (slice * strides[2]) + (row * strides[1]);

    /// <summary>Copies a slice of the view, with any number of channels, out of all stored voxels.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void ReadSlice<T>(ReadOnlySpan<T> stored, int slice, Span<T> view)
    {
        (_, int height, int width) = Size;
        int channels = view.Length / (height * width);
        int stride = ColumnStride * channels;
        for (int y = 0; y < height; y++)
        {
            Span<T> row = view.Slice(y * width * channels, width * channels);
            for (int channel = 0; channel < channels; channel++)
            {
                int place = (LocateRow(slice, y) * channels) + channel;
                for (int at = channel; at < row.Length; at += channels, place += stride) row[at] = stored[place];
            }
        }
    }

    /// <summary>Reverses <see cref="ReadSlice"/> for a mask.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public void WriteSlice(ReadOnlySpan<byte> view, int slice, Span<byte> stored)
    {
        (_, int height, int width) = Size;
        int stride = ColumnStride;
        for (int y = 0; y < height; y++)
        {
            ReadOnlySpan<byte> row = view.Slice(y * width, width);
            for (int x = 0, place = LocateRow(slice, y); x < row.Length; x++, place += stride) stored[place] = row[x];
        }
    }

    /// <summary>Turns a reader of stored slices into one of the view's. A view in another plane holds a copy of the volume.</summary>
    public SliceReader<T> Turn<T>(SliceReader<T> readStored, int channels)
    {
        if (IsStored) return readStored;
        int length = lengths[0] * lengths[1] * channels;
        if (Axes[2].Stored != 2)
        {
            var whole = new Lazy<T[]>(ReadWhole);
            return (slice, view) => ReadSlice(whole.Value, slice, view);
        }

        var inPlane = new VoxelOrder([lengths[0], lengths[1], 1], Axes);
        return (slice, view) =>
        {
            T[] stored = ArrayPool<T>.Shared.Rent(length);
            readStored(Axes[2].IsReversed ? lengths[2] - 1 - slice : slice, stored.AsSpan(0, length));
            inPlane.ReadSlice(stored, 0, view);
            ArrayPool<T>.Shared.Return(stored);
        };

        T[] ReadWhole()
        {
            var stored = new T[checked(lengths[2] * length)];
            for (int slice = 0; slice < lengths[2]; slice++) readStored(slice, stored.AsSpan(slice * length, length));
            return stored;
        }
    }
}
