namespace Skein.Data.Preprocessing.Splitting;

/// <summary>
/// Splits rows into parts with whole units and similar shares of the classes. The units of a large table are first hashed into buckets,
/// so that the ranks only add up the rows of each bucket and class, and then place the buckets like units.
/// </summary>
internal static class UnitSplit
{
    private const int FewClasses = 32, FewestBuckets = 64, MaxBuckets = 4096, MaxCells = 1 << 17;

    /// <summary>Returns the part of each row. Collective.</summary>
    /// <exception cref="InvalidDataException">There are fewer units than parts.</exception>
    public static int[] Parts(RowKeys keys, double[] shares, long seed)
    {
        long[] total = keys.ClassRows();
        if (!keys.IsLarge)
        {
            int first = keys.CountEarlier();
            return Place(keys.Gathered(), null, total, shares, seed)[first..(first + keys.Count)];
        }

        // Buckets that mix many rare classes cannot be balanced for all of them, so each class then has its own.
        int classes = total.Length, buckets = Math.Max(Math.Clamp(MaxCells / classes, FewestBuckets, MaxBuckets), 4 * shares.Length);
        bool isByClass = classes > FewClasses;
        short[] labels = isByClass && keys.Units is not null ? RarestClasses(keys, total) : keys.Labels;
        int[] cells = keys.Buckets(buckets, seed);
        for (int row = 0; row < cells.Length; row++) cells[row] = (cells[row] * classes) + labels[row];
        long[] rows = keys.Tally(buckets * classes, row => cells[row]);

        int[] filled = [.. Enumerable.Range(0, rows.Length).Where(cell => rows[cell] > 0)];
        RowKeys merged = keys with
        {
            Labels = Array.ConvertAll(filled, cell => (short)(cell % classes)),
            Units = isByClass ? null : Array.ConvertAll(filled, cell => cell / classes),
        };
        int[] placed = Place(merged, Array.ConvertAll(filled, cell => rows[cell]), total, shares, seed), parts = new int[rows.Length];
        for (int at = 0; at < filled.Length; at++) parts[filled[at]] = placed[at];
        foreach (ref int cell in cells.AsSpan()) cell = parts[cell];
        return cells;
    }

    /// <summary>Returns the rarest class in each row's unit.</summary>
    private static short[] RarestClasses(RowKeys keys, long[] total)
    {
        int[] order = [.. Enumerable.Range(0, total.Length).OrderBy(label => total[label])], places = new int[total.Length];
        for (int place = 0; place < order.Length; place++) places[order[place]] = place;
        int[] rarest = Array.ConvertAll(keys.Labels, label => places[label]);
        ByKey.Min(keys.Group, ByKey.KeysOf(keys.Units!), rarest);
        return Array.ConvertAll(rarest, place => (short)order[place]);
    }

    // Each unit goes to the part that is furthest from its share of the unit's classes. Small units come last, and even out the rest.
    private static int[] Place(RowKeys keys, long[]? weights, long[] total, double[] shares, long seed)
    {
        ArraySegment<int>[] units = Members(keys);
        short[] labels = keys.Labels;
        if (units.Length < shares.Length) throw keys.TooFew(units.Length, shares.Length);
        Array.Sort(Array.ConvertAll(units, unit => -SizeOf(unit) * (1 + HoldOut.Draw((ulong)unit[0], seed))), units);
        long[] sizes = new long[shares.Length], added = new long[total.Length];
        long[][] filled = Array.ConvertAll(shares, _ => new long[total.Length]);
        var parts = new int[keys.Count];
        int empty = shares.Length, remaining = units.Length;
        foreach (ArraySegment<int> unit in units)
        {
            foreach (int row in unit) added[labels[row]] += weights?[row] ?? 1;
            (double Cost, double Size, int Part) best = (double.PositiveInfinity, 0, 0);
            for (int part = 0; part < shares.Length; part++)
            {
                if (remaining == empty && sizes[part] > 0) continue;
                double cost = 0;
                foreach (int row in unit)
                {
                    int label = labels[row];
                    cost += (weights?[row] ?? 1) * (filled[part][label] + (added[label] / 2.0)) / total[label] / total[label];
                }

                var option = (cost / shares[part], sizes[part] / shares[part], part);
                if (option.CompareTo(best) < 0) best = option;
            }

            foreach (int row in unit)
            {
                parts[row] = best.Part;
                added[labels[row]] = 0;
                filled[best.Part][labels[row]] += weights?[row] ?? 1;
            }

            if (sizes[best.Part] == 0) empty--;
            sizes[best.Part] += SizeOf(unit);
            remaining--;
        }

        return parts;

        long SizeOf(ArraySegment<int> unit) => weights is null ? unit.Count : unit.Sum(row => weights[row]);
    }

    /// <summary>Returns the rows of each unit.</summary>
    private static ArraySegment<int>[] Members(RowKeys keys)
    {
        int[] rows = [.. Enumerable.Range(0, keys.Count)], units = [.. keys.Units ?? rows];
        Array.Sort(units, rows);
        List<ArraySegment<int>> members = [];
        for (int start = 0, end = 1; end <= keys.Count; end++)
        {
            if (end < keys.Count && units[end] == units[start]) continue;
            Array.Sort(rows, start, end - start);
            members.Add(new(rows, start, end - start));
            start = end;
        }

        return [.. members];
    }
}
