using static Skein.Data.Preprocessing.Splitting.SortedValues;

namespace Skein.Data.Preprocessing.Splitting;

/// <summary>Splits rows by their times. Each rank sorts its own, and all search for the exact cuts together. Collective.</summary>
internal sealed class TimeSplit
{
    private const int Ratios = 64, Buckets = 512;

    private readonly RowKeys keys;
    private readonly ReadingGroup group;
    private readonly SortedValues sorted;
    private readonly long rows;

    public TimeSplit(RowKeys keys)
    {
        this.keys = keys;
        group = keys.Group;
        sorted = new(keys.Group, keys.Times!);
        rows = sorted.Count;
    }

    /// <summary>Holds out about a share of the rows: the latest.</summary>
    /// <exception cref="InvalidDataException">There are too few groups or times.</exception>
    public RowRole[] Latest(double share, long seed) =>
        Later(Cuts([rows - Math.Max(1, (long)Math.Round(rows * share))])[0], null, RowRole.Validation, seed);

    /// <inheritdoc cref="RowKeys.TestFolds"/>
    public IEnumerable<RowRole[]> Folds(int count, long seed, IEnumerable<int> chosen)
    {
        if (count >= rows) throw keys.TooFew(rows, count);
        ulong[] cuts = Cuts([.. Enumerable.Range(0, count).Select(fold => rows - ((count - fold) * (rows / (count + 1L))))]);
        return chosen.Select(fold => Later(cuts[fold], fold + 1 < count ? cuts[fold + 1] : null, RowRole.Test, seed));
    }

    /// <summary>Returns each row's block, of so many equal ones in the order of time, and then of the rows.</summary>
    public byte[] Blocks(int count)
    {
        var blocks = new byte[keys.Count];
        for (int block = 1; block < count && ((block * rows) + count - 1) / count is var position && position < rows; block++)
        {
            (ulong cut, long start, _) = sorted.At(position);
            long tie = start + group.Starts(sorted.OwnBefore(cut + 1) - sorted.OwnBefore(cut))[group.Rank];
            for (int row = 0; row < blocks.Length; row++)
            {
                ulong time = OrderedBits(keys.Times![row]);
                if (time > cut || (time == cut && tie++ >= position)) blocks[row]++;
            }
        }

        return blocks;
    }

    /// <summary>Returns, for each number of rows, the time that has most nearly so many rows before it. The times all differ.</summary>
    private ulong[] Cuts(long[] earlierRows)
    {
        // Each cut must leave a later time for every cut after it.
        long[] latest = [.. earlierRows, rows];
        for (int cut = earlierRows.Length - 1; cut >= 0; cut--)
        {
            if (rows > 0 && (latest[cut] = sorted.At(latest[cut + 1] - 1).Start) > 0) continue;
            throw new InvalidDataException(
                $"--time-column has {Plural.Count(earlierRows.Length - cut, "different time")}, "
                + $"but the split needs {earlierRows.Length + 1}: "
                + (earlierRows.Length > 1 ? "lower --folds" : "choose another column"));
        }

        var cuts = new ulong[earlierRows.Length];
        long earliest = sorted.At(0).End;
        foreach ((int cut, long wanted) in earlierRows.Index())
        {
            (_, long start, long end) = sorted.At(wanted);
            (cuts[cut], _, earliest) = sorted.At(Math.Clamp(end - wanted < wanted - start ? end : start, earliest, latest[cut]));
        }

        return cuts;
    }

    private RowRole[] Later(ulong cut, ulong? end, RowRole heldOut, long seed)
    {
        RowRole[] roles = Array.ConvertAll(keys.Times!, FindRole);
        return keys.Units is null ? roles : SeparateUnits(roles, heldOut, seed);

        RowRole FindRole(double time)
        {
            if (OrderedBits(time) < cut) return RowRole.Training;
            return OrderedBits(time) >= end ? RowRole.LeftOut : heldOut;
        }
    }

    // A unit with rows on both sides of the cut keeps those of one side. Units that lie mostly after it are held out first, until the
    // held-out share of the remaining rows is what it was of all.
    private RowRole[] SeparateUnits(RowRole[] roles, RowRole heldOut, long seed)
    {
        (int[] turns, int count) = Turns(roles, heldOut, seed);
        long[] before = new long[count + 1], after = new long[count + 1];
        for (int row = 0; row < roles.Length; row++)
        {
            if (roles[row] != RowRole.LeftOut) (roles[row] == heldOut ? after : before)[turns[row]]++;
        }

        group.Sum(before);
        group.Sum(after);
        long training = before.Sum();
        long held = after[0];
        double ratio = (double)after.Sum() / training;
        var dropped = new RowRole[count + 1];
        for (int turn = 1; turn <= count; turn++)
        {
            bool isHeldOut = held < ratio * training && before[turn] < training;
            dropped[turn] = isHeldOut ? RowRole.Training : heldOut;
            if (!isHeldOut) continue;
            held += after[turn];
            training -= before[turn];
        }

        for (int row = 0; row < roles.Length; row++)
        {
            if (turns[row] > 0 && roles[row] == dropped[turns[row]]) roles[row] = RowRole.LeftOut;
        }

        return held > 0
            ? roles
            : throw new InvalidDataException(
                "the latest rows all belong to the one group that has the earlier rows, so none can be held out: remove --group-column");
    }

    /// <summary>
    /// Returns when each row's unit gets its side, from 1; or 0 if it lies on one side already. In a large table, the units of a bucket
    /// with a similar share of earlier rows have the same turn.
    /// </summary>
    private (int[] Turns, int Count) Turns(RowRole[] roles, RowRole heldOut, long seed)
    {
        ulong[] units = ByKey.KeysOf(keys.Units!);
        int[] before = RowsOfUnit(RowRole.Training), after = RowsOfUnit(heldOut);
        if (keys.IsLarge)
        {
            int[] shuffled = [.. Enumerable.Range(1, Buckets).OrderBy(bucket => HoldOut.Draw((ulong)bucket, seed))];
            int[] turns = keys.Buckets(Buckets, seed);
            for (int row = 0; row < turns.Length; row++)
            {
                if (!Straddles(row)) turns[row] = 0;
                else turns[row] = ((int)((long)Ratios * before[row] / (before[row] + after[row])) * Buckets) + shuffled[turns[row]];
            }

            return (turns, Ratios * Buckets);
        }

        int[] first = ByKey.First(group, units);
        (double Ratio, double Draw, int Row)[] straddling =
        [
            .. from row in Enumerable.Range(0, units.Length).Where(Straddles).DistinctBy(row => first[row])
               select ((double)before[row] / after[row], HoldOut.Draw((ulong)first[row], seed), first[row]),
        ];
        Dictionary<int, int> order = [];
        foreach ((_, _, int row) in group.Concat(straddling).Order()) order.TryAdd(row, order.Count + 1);
        return (Array.ConvertAll(first, row => order.GetValueOrDefault(row)), order.Count);

        bool Straddles(int row) => before[row] > 0 && after[row] > 0;

        int[] RowsOfUnit(RowRole role)
        {
            int[] counts = Array.ConvertAll(roles, own => own == role ? 1 : 0);
            ByKey.Sum(group, units, counts);
            return counts;
        }
    }
}
