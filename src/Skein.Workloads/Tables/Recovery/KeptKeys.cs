using Skein.Workloads.Recovery;

namespace Skein.Workloads.Tables.Recovery;

/// <summary>The keys of some ranges of a split. They cannot be read again without splitting the whole table, so each has a copy.</summary>
/// <param name="Ranges">The index of each range's first row, and its keys.</param>
internal sealed record KeptKeys((int First, RowKeys Keys)[] Ranges)
{
    /// <summary>Plans to bring this rank the keys of some ranges. Collective.</summary>
    public RangeTransfer Plan(ReadingGroup group, RowSpan[] wanted) =>
        RangeTransfer.Plan(group, Array.ConvertAll(Ranges, static range => new RowSpan(range.First, range.Keys.Count)), wanted);

    /// <summary>Carries out a plan that has no gaps, and returns the wanted keys. Collective.</summary>
    public KeptKeys Move(RangeTransfer transfer, RowSpan[] wanted, KeyShape shape)
    {
        var moved = new KeptKeys(Array.ConvertAll(wanted, range => (range.First, shape.Allocate(range.Count))));
        Move(transfer, moved, static keys => keys.Labels);
        if (shape.HasUnits) Move(transfer, moved, static keys => keys.Units!);
        if (shape.HasTimes) Move(transfer, moved, static keys => keys.Times!);
        if (shape.HasSeen) Move(transfer, moved, static keys => keys.Seen!);
        return moved;
    }

    private void Move<T>(RangeTransfer transfer, KeptKeys target, Func<RowKeys, T[]> select)
        where T : unmanaged => transfer.Run(
            stride: 1,
            read: rows => View(rows, select).ToArray(),
            write: (first, values) => values.CopyTo(target.View(new(first, values.Length), select)));

    private Span<T> View<T>(RowSpan rows, Func<RowKeys, T[]> select)
    {
        (int first, RowKeys keys) = Ranges.First(range => range.First <= rows.First && rows.End <= range.First + range.Keys.Count);
        return select(keys).AsSpan(rows.First - first, rows.Count);
    }
}

/// <summary>A copy of the keys that another rank owns in a split, from its row <paramref name="First"/> on.</summary>
internal sealed record SpareKeys(int Split, int First, RowKeys Keys);

/// <summary>Everything about a split's <see cref="RowKeys"/> but their values.</summary>
internal sealed record KeyShape(bool HasUnits, bool HasTimes, bool HasGroups, bool IsLarge, bool HasSeen)
{
    public static KeyShape Of(RowKeys keys) =>
        new(keys.Units is not null, keys.Times is not null, keys.HasGroups, keys.IsLarge, keys.Seen is not null);

    public RowKeys Allocate(int rows) => new(new short[rows], HasUnits ? new int[rows] : null, HasTimes ? new double[rows] : null)
    {
        HasGroups = HasGroups,
        IsLarge = IsLarge,
        Seen = HasSeen ? new bool[rows] : null,
    };
}
