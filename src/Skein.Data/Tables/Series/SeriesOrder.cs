using Skein.Preprocessing.Series;

namespace Skein.Data.Tables.Series;

/// <summary>
/// Sorts the rows of all shares by series and time, and gives each rank a range of them, so that even one series is divided. A rank also
/// gets copies of the rows just before its range. Its methods are collective.
/// </summary>
internal sealed class SeriesOrder
{
    private readonly ReadingGroup group;
    private readonly Route route;
    private readonly int[] order;
    private readonly int history;

    /// <param name="group">The ranks.</param>
    /// <param name="rows">This rank's share.</param>
    /// <param name="time">The time column; null keeps the order of the rows.</param>
    /// <param name="history">The number of earlier rows that a row needs.</param>
    /// <exception cref="InvalidDataException">A series has a time twice.</exception>
    public SeriesOrder(ReadingGroup group, SeriesRows rows, TimeColumn? time, int history)
    {
        // The check of duplicates looks back two rows.
        (this.group, this.history) = (group, Math.Max(2, history));
        long first = group.Starts(rows.Times.Count)[group.Rank];
        Key[] keys =
            [.. rows.Times.Select((when, row) => new Key(Identifier.Of(rows.Series[row]), time is null ? default : when, first + row))];
        route = Route.ByRange(group, keys);
        keys = route.Send(keys);
        order = [.. Enumerable.Range(0, keys.Length)];
        Array.Sort(keys, order);
        keys = WithHistory(keys);
        (Copies, Earlier) = (keys.Length - order.Length, new int[keys.Length]);
        for (int at = 1; at < keys.Length; at++) Earlier[at] = keys[at].Series == keys[at - 1].Series ? Earlier[at - 1] + 1 : 0;
        if (time is not null) CheckTimes(keys, time, rows, first);
    }

    /// <summary>The number of sorted rows that precede this rank's range.</summary>
    public int Copies { get; }

    /// <summary>For each sorted row, the number of rows of its series that precede it on this rank.</summary>
    public int[] Earlier { get; }

    /// <summary>Returns whether a numeric time counts from the start of each series: all start together, and most end earlier.</summary>
    public static bool IsAge(Table share, string series, string time)
    {
        ReadingGroup group = share.Group;
        SeriesRows rows = group.Together(() => new SeriesRows([share], series, new(time), []));
        Lifetime[] read = Join(rows.Series.Zip(rows.Times, static (name, at) => new Lifetime(Identifier.Of(name), at.Clock, at.Clock)));
        var toOwners = new Route(group, Array.ConvertAll(read, span => group.OwnerOf(span.Series.Place)));
        Lifetime[] owned = Join(toOwners.Send(read));

        double[] starts = group.Concat(owned.Select(static span => span.First).Distinct().Take(2).ToArray());
        if (starts.Distinct().Count() != 1) return false;
        double end = group.Concat(owned.Select(static span => span.Last).Append(double.MinValue).Max()).Max();
        long lasting = group.Total(owned.Count(span => span.Last == end));
        long all = group.Total(owned.Length);
        return 2 * lasting < all;

        static Lifetime[] Join(IEnumerable<Lifetime> parts) =>
        [
            .. parts.AggregateBy(
                static part => part.Series, new Lifetime(default, double.MaxValue, double.MinValue),
                static (all, part) => new(part.Series, Math.Min(all.First, part.First), Math.Max(all.Last, part.Last)))
                .Select(static series => series.Value),
        ];
    }

    /// <summary>Takes a column of the share, and returns that of the sorted rows.</summary>
    public double[] Sort(double[] column)
    {
        double[] arrived = route.Send(column);
        return WithHistory(Array.ConvertAll(order, row => arrived[row]));
    }

    /// <summary>Takes a column of the sorted rows, and returns that of the share. The values of the copies are not read.</summary>
    public double[] Unsort(double[] column)
    {
        var arrived = new double[order.Length];
        for (int at = 0; at < order.Length; at++) arrived[order[at]] = column[Copies + at];
        return route.Return(arrived);
    }

    private T[] WithHistory<T>(T[] own)
        where T : unmanaged
    {
        T[][] tails = group.Gather(own[Math.Max(0, own.Length - history)..]);
        return group.Rank == 0 ? own : [.. tails[..group.Rank].SelectMany(static tail => tail).TakeLast(history).ToArray(), .. own];
    }

    private void CheckTimes(Key[] keys, TimeColumn time, SeriesRows rows, long first)
    {
        IEnumerable<(Key Later, Key Before)> own =
            from at in Enumerable.Range(Copies, order.Length)
            where Earlier[at] > 0 && time.IsDuplicate(keys[at].Time, keys[at - 1].Time, Earlier[at] > 1 ? keys[at - 2].Time : null)
            orderby keys[at].Row
            select (keys[at], keys[at - 1]);
        if (group.Concat(own.Take(1).ToArray()) is not [_, ..] found) return;
        (Key later, Key before) = found.MinBy(static pair => pair.Later.Row);
        throw time.Duplicate(later.Time, Ask(later, row => rows.Series[row]), Ask(later, rows.Locate), Ask(before, rows.Locate));

        // Only the rank that has read a row knows its file and its series' name.
        string Ask(Key key, Func<int, string> describe) =>
            string.Concat(group.AllGather(key.Row >= first && key.Row < first + rows.Times.Count ? describe((int)(key.Row - first)) : ""));
    }

    private readonly record struct Lifetime(Identifier Series, double First, double Last);

    private readonly record struct Key(Identifier Series, SeriesTime Time, long Row) : IComparable<Key>
    {
        public int CompareTo(Key other) => Series != other.Series ? Series.CompareTo(other.Series)
            : Time.Instant != other.Time.Instant ? Time.Instant.CompareTo(other.Time.Instant)
            : Row.CompareTo(other.Row);
    }
}
