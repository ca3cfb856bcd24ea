namespace Skein.Data.Storage;

/// <summary>A summary of some rows, to which the summaries of other ranks can be added.</summary>
internal interface IMergeable
{
    void Write(BinaryWriter writer);

    /// <summary>Reads exactly what <see cref="Write"/> wrote, and adds it. Its rows come after those that were added before.</summary>
    void Merge(BinaryReader other);
}
