using Skein.Data.Preprocessing.Plan;

namespace Skein.Workloads.Tables.Streaming;

/// <summary>
/// Says which encoded rows of one split each rank holds: all, or an equal range. The ranges do not depend on which rank read which rows, so
/// neither the files nor a split by time can unbalance the ranks.
/// </summary>
/// <param name="Count">The number of rows on all ranks.</param>
/// <param name="Division">The ranges; null if every rank holds all rows.</param>
internal sealed record RowPlacement(int Count, RowPartition? Division)
{
    /// <summary>The number of rows that this rank holds.</summary>
    public int Held => HeldBy(Division?.Rank ?? 0).Count;

    /// <summary>Places the training, validation and, with test data, test rows. Those of a small table are not divided.</summary>
    /// <exception cref="InvalidDataException">A split is too large.</exception>
    public static RowPlacement[] Of(PreparedTable table, ReadingGroup group)
    {
        long[] counts = [table.Split.TrainingRows, table.Split.ValidationRows, .. table.TestRows == 0 ? [] : (long[])[table.TestRows]];
        if (counts.Max() > int.MaxValue)
        {
            throw new InvalidDataException($"a split of {table.Table.Name} has {counts.Max():N0} rows, and the limit is {int.MaxValue:N0}");
        }

        return Of(Array.ConvertAll(counts, static rows => (int)rows), table.IsLarge, group);
    }

    /// <summary>Places splits of given sizes.</summary>
    public static RowPlacement[] Of(int[] counts, bool isLarge, ReadingGroup group)
    {
        return Array.ConvertAll(
            counts, rows => new RowPlacement(rows, Divides(rows) ? RowPartition.Even(rows, group.Rank, group.Size) : null));

        bool Divides(int rows) => group.Size > 1 && rows > 0 && (isLarge || rows > TablePlan.SmallTableRows);
    }

    /// <summary>Returns the part of a range that lies within another, as offsets from its start.</summary>
    public static (int Start, int End) Overlap(long first, int count, (int First, int Count) other) =>
        ((int)Math.Clamp(other.First - first, 0, count), (int)Math.Clamp(other.First + other.Count - first, 0, count));

    /// <summary>Returns the rows that a rank holds. One that owns none has a copy of one row, for dummy passes.</summary>
    public (int First, int Count) HeldBy(int rank) =>
        Division?.RangeOf(rank) is var (first, count) ? (first, Math.Max(1, count)) : (0, Count);

    /// <summary>Returns the rows whose keys a rank has.</summary>
    public (int First, int Count) OwnedBy(int rank) => Division?.RangeOf(rank) ?? (0, Count);

    /// <summary>Moves the keys of the rows that this rank has read to the rows' owners. Collective.</summary>
    public RowKeys Move(RowKeys read, ReadingGroup group)
    {
        long first = group.Starts(read.Count)[group.Rank];
        return read with { Labels = Send(read.Labels)!, Units = Send(read.Units), Times = Send(read.Times), Seen = Send(read.Seen) };

        T[]? Send<T>(T[]? values)
            where T : unmanaged
        {
            if (values is null) return null;
            IEnumerable<T[]> parts = Enumerable.Range(0, group.Size).Select(rank =>
                Overlap(first, values.Length, OwnedBy(rank)) is var (start, end) && end - start < values.Length
                    ? values[start..end]
                    : values);
            return [.. group.Exchange<T>([.. parts]).SelectMany(static part => part)];
        }
    }
}
