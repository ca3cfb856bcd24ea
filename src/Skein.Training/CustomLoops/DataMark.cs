namespace Skein.Training.CustomLoops;

/// <summary>Identifies the data of one loop over batches, so that a resumed program can compare its own with it.</summary>
/// <param name="Fingerprint">The loop's <see cref="LoopLevel.Fingerprint"/>; 0 if it has none.</param>
/// <param name="Content">A summary of the values; null if they are unknown.</param>
internal readonly record struct DataMark(long Fingerprint, DataSummary? Content)
{
    /// <summary>The length of <see cref="ToNumbers"/>.</summary>
    public const int Numbers = 4;

    // Well above the rounding of float32, which differs between machines, and far below the effect of another sample.
    private const double RoundingTolerance = 1e-5;

    private enum ContentKind
    {
        None,
        Batch,
        Dataset,
    }

    public bool IsEmpty => Fingerprint == 0 && Content is null;

    public static DataMark OfNumbers(ReadOnlySpan<long> numbers)
    {
        var kind = (ContentKind)numbers[1];
        var content = new DataSummary((uint)numbers[2], BitConverter.Int64BitsToDouble(numbers[3]), kind == ContentKind.Dataset);
        return new DataMark(numbers[0], kind == ContentKind.None ? null : content);
    }

    public long[] ToNumbers()
    {
        if (Content is not { } content) return [Fingerprint, (long)ContentKind.None, 0, 0];
        ContentKind kind = content.IsOfDataset ? ContentKind.Dataset : ContentKind.Batch;
        return [Fingerprint, (long)kind, content.Checksum, BitConverter.DoubleToInt64Bits(content.Projection)];
    }

    /// <summary>Returns whether both stand for the same data, up to rounding.</summary>
    public bool Matches(DataMark other)
    {
        if (Content is not { } own || other.Content is not { } theirs) return Fingerprint == other.Fingerprint;
        // A loader's fingerprint covers its size and order. That of a sequence is an exact checksum of the batch that is summarized.
        if (own.IsOfDataset && Fingerprint != other.Fingerprint) return false;
        return own.Checksum == theirs.Checksum && Math.Abs(own.Projection - theirs.Projection) < RoundingTolerance;
    }
}

/// <summary>Some values of a loop's data, as <see cref="BatchParts.Summarize"/> condenses them.</summary>
/// <param name="Checksum">The checksum of everything but the floating-point tensors.</param>
/// <param name="Projection">The projection of the floating-point tensors.</param>
/// <param name="IsOfDataset">Whether the values are fixed samples of a dataset. Otherwise they are the loop's first batch.</param>
internal readonly record struct DataSummary(uint Checksum, double Projection, bool IsOfDataset);
