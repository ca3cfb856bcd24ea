namespace Skein.Data.Tables.Shares;

/// <summary>Counts the usable rows of a pass, and the bad ones that it skipped.</summary>
internal sealed class RowCount : IMergeable
{
    public long Usable { get; private set; }

    public long Skipped { get; private set; }

    public void Add(long usable, long skipped)
    {
        Usable += usable;
        Skipped += skipped;
    }

    public void Write(BinaryWriter writer)
    {
        writer.Write(Usable);
        writer.Write(Skipped);
    }

    public void Merge(BinaryReader other) => Add(other.ReadInt64(), other.ReadInt64());
}
