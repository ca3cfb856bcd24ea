namespace Skein.Data.Images;

/// <summary>Builds a segmenter's input for one slice of a volume, whose neighbors are further channels.</summary>
internal static class SliceStack
{
    /// <summary>The field of the preprocessing in <c>model.json</c> that holds the number of neighbors on each side.</summary>
    public const string Field = "neighbor_slices";

    public const int MostNeighbors = 8;

    /// <summary>Writes the input. The first and the last slice stand in for those beyond the volume.</summary>
    /// <param name="volume">Consecutive slices, which are gray if there are neighbors.</param>
    /// <param name="sliceLength">The bytes of a slice.</param>
    /// <param name="slice">The index of the slice to segment.</param>
    /// <param name="neighbors">The number of slices to add on each side.</param>
    /// <param name="input">Receives [height, width, channels × (2 × neighbors + 1)].</param>
    public static void Write(ReadOnlySpan<byte> volume, int sliceLength, int slice, int neighbors, Span<byte> input)
    {
        if (neighbors == 0)
        {
            volume.Slice(slice * sliceLength, sliceLength).CopyTo(input);
            return;
        }

        int depth = (2 * neighbors) + 1;
        int last = (volume.Length / sliceLength) - 1;
        for (int channel = 0; channel < depth; channel++)
        {
            ReadOnlySpan<byte> source = volume.Slice(Math.Clamp(slice - neighbors + channel, 0, last) * sliceLength, sliceLength);
            for (int pixel = 0; pixel < source.Length; pixel++) input[(pixel * depth) + channel] = source[pixel];
        }
    }
}
