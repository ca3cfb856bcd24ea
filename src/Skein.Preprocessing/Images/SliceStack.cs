using Skein.Data.Images;

namespace Skein.Preprocessing.Images;

/// <summary>Builds a segmenter's input for one slice of a volume, whose neighbors are further channels.</summary>
internal static class SliceStack
{
    /// <summary>The field of the preprocessing in <c>model.json</c> that holds the number of neighbors on each side.</summary>
    public const string Field = "neighbor_slices";

    /// <summary>The field that names the channels of a scan, if it has several.</summary>
    public const string ModalitiesField = "modalities";

    public const int MaxNeighbors = 8, MaxModalities = 16;

    /// <summary>Returns the range of one channel of a scan. Fixed values suit only the first, as for CT beside PET.</summary>
    public static PixelRange? ChooseRange(PixelRange? model, int modality) =>
        modality == 0 || model is { IsRelative: true } ? model : PixelRange.OwnPercentiles;

    /// <summary>Joins the gray volumes of a scan's channels: [slices, height, width, modalities].</summary>
    public static byte[] Interleave(byte[][] modalities)
    {
        if (modalities is [var only]) return only;
        var joined = new byte[checked(modalities.Length * modalities[0].Length)];
        for (int modality = 0; modality < modalities.Length; modality++)
        {
            byte[] source = modalities[modality];
            for (int at = 0; at < source.Length; at++) joined[(at * modalities.Length) + modality] = source[at];
        }

        return joined;
    }

    /// <summary>Writes the input. The first and the last slice stand in for those beyond the volume.</summary>
    /// <param name="volume">Consecutive slices [height, width, channels].</param>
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
