using System.Runtime.InteropServices;

namespace Skein.Data.Preprocessing;

/// <summary>What a row is used for. The first three are also the indices of a table's splits.</summary>
internal enum RowRole : byte { Training, Validation, Test, LeftOut }

/// <summary>
/// What a split must know of each row, and the splitters that use it. They correspond to scikit-learn's <c>StratifiedKFold</c>,
/// <c>StratifiedGroupKFold</c> and <c>TimeSeriesSplit</c>, and depend only on the keys and the seed. Nobody changes the arrays.
/// </summary>
/// <param name="Labels">Each row's class; 0 for regression.</param>
/// <param name="Units">
/// Rows with the same number stay on one side: a group, or copies of a row. Null if all rows are independent. A negative number is the hash
/// of a group's name, and the same in every table.
/// </param>
/// <param name="Times">Each row's time; null unless the latest rows are to be held out.</param>
/// <param name="HasGroups">Whether the units come from a group column.</param>
internal sealed record RowKeys(short[] Labels, int[]? Units = null, double[]? Times = null, bool HasGroups = false)
{
    /// <summary>The most <see cref="Blocks"/> of units, and of time.</summary>
    public const int UnitBlocks = 100, TimeBlocks = 10;

    public int Count => Labels.Length;

    /// <summary>The hashes of the groups' names.</summary>
    public IEnumerable<int> Groups => (Units ?? []).Where(static unit => unit < 0).Distinct();

    /// <summary>Holds out about so many of the latest rows.</summary>
    /// <exception cref="InvalidDataException">There are too few groups or times.</exception>
    public RowRole[] Latest(long rows, long seed) => Later(Cuts([Count - rows])[0], null, seed);

    /// <summary>Holds out a tenth for early stopping. No score comes from it, so too few groups or times give a random tenth.</summary>
    public RowRole[] HoldOutForStopping(long seed)
    {
        var tenth = new HoldOut(HoldOut.DefaultShare, seed);
        try
        {
            // Separating groups as well as times can cost half of the rows.
            return tenth.Roles(Times is null ? this : this with { Units = null });
        }
        catch (InvalidDataException)
        {
            return tenth.Roles(new(Labels));
        }
    }

    /// <summary>Returns each row's fold, with whole units and similar shares of the classes in all folds. Times play no part.</summary>
    /// <exception cref="InvalidDataException">There are fewer units than folds.</exception>
    public int[] Folds(int count, long seed) =>
        count <= Count ? WholeUnits([.. Enumerable.Repeat(1.0 / count, count)], seed) : throw TooFew(Count, count);

    /// <summary>
    /// Returns one fold as test rows, and a tenth of the others as validation rows. With times, the rows are cut into one more block than
    /// there are folds, and a fold trains only on the blocks before its own.
    /// </summary>
    /// <exception cref="InvalidDataException">There are too few rows, groups or times.</exception>
    public RowRole[] Fold(int index, int count, long seed)
    {
        RowRole[] roles;
        if (Times is null)
        {
            roles = Array.ConvertAll(Folds(count, seed), fold => fold == index ? RowRole.Test : RowRole.Training);
        }
        else
        {
            if (count >= Count) throw TooFew(Count, count);
            double[] cuts = Cuts([.. Enumerable.Range(0, count).Select(fold => Count - ((count - fold) * (Count / (count + 1L))))]);
            roles = Later(cuts[index], index + 1 < count ? cuts[index + 1] : null, seed);
            MemoryMarshal.AsBytes(roles.AsSpan()).Replace((byte)RowRole.Validation, (byte)RowRole.Test);
        }

        return Divide(roles, rest => rest.HoldOutForStopping(seed));
    }

    /// <summary>Returns the rows that the folds score, fold after fold. With times, the earliest rows are in none.</summary>
    public long[] ScoredRows(int folds, long seed) =>
    [
        .. from fold in Enumerable.Range(0, folds)
           from row in Fold(fold, folds, seed).Index()
           where row.Item == RowRole.Test
           select (long)row.Index,
    ];

    /// <summary>Splits the training rows of <paramref name="roles"/> again, in place.</summary>
    public RowRole[] Divide(RowRole[] roles, Func<RowKeys, RowRole[]> split)
    {
        RowRole[] inner = split(Of(roles, RowRole.Training));
        for (int row = 0, next = 0; row < roles.Length; row++)
        {
            if (roles[row] == RowRole.Training) roles[row] = inner[next++];
        }

        return roles;
    }

    /// <summary>Returns the keys of the rows that have a role, in order.</summary>
    public RowKeys Of(RowRole[] roles, RowRole role)
    {
        int count = MemoryMarshal.AsBytes(roles.AsSpan()).Count((byte)role);
        return count == Count ? this : new(Take(Labels)!, Take(Units), Take(Times), HasGroups);

        T[]? Take<T>(T[]? all)
        {
            if (all is null) return null;
            var taken = new T[count];
            for (int row = 0, next = 0; next < count; row++)
            {
                if (roles[row] == role) taken[next++] = all[row];
            }

            return taken;
        }
    }

    /// <summary>Returns the block of each row, such that blocks are independent of each other; null if the rows themselves are.</summary>
    public byte[]? Blocks()
    {
        if (Times is not null && !HasGroups)
        {
            var blocks = new byte[Count];
            foreach ((int rank, int row) in Enumerable.Range(0, Count).OrderBy(row => Times[row]).Index())
            {
                blocks[row] = (byte)((long)rank * TimeBlocks / Count);
            }

            return blocks;
        }

        if (Units is null) return null;
        int[] first = [.. Units.Distinct().Take(UnitBlocks + 1)];
        return Array.ConvertAll(
            Units, unit => first.Length <= UnitBlocks ? (byte)Array.IndexOf(first, unit) : (byte)(Random(0, unit) * UnitBlocks));
    }

    public void Write(Stream stream)
    {
        WriteArray([Count, Units is null ? 0 : 1, Times is null ? 0 : 1, HasGroups ? 1 : 0]);
        WriteArray(Labels);
        WriteArray(Units);
        WriteArray(Times);

        void WriteArray<T>(T[]? values)
            where T : struct => stream.Write(MemoryMarshal.AsBytes(values.AsSpan()));
    }

    /// <summary>Reads what <see cref="Write"/> wrote.</summary>
    /// <exception cref="IOException">The stream is too short.</exception>
    public static RowKeys Read(Stream stream)
    {
        int[] head = ReadArray<int>(4);
        int rows = head[0] >= 0 && head[0] <= stream.Length ? head[0] : throw new EndOfStreamException();
        return new(
            ReadArray<short>(rows), head[1] > 0 ? ReadArray<int>(rows) : null, head[2] > 0 ? ReadArray<double>(rows) : null, head[3] > 0);

        T[] ReadArray<T>(int count)
            where T : struct
        {
            var values = new T[count];
            stream.ReadExactly(MemoryMarshal.AsBytes(values.AsSpan()));
            return values;
        }
    }

    private static double Random(long seed, int unit) => HoldOut.Draw((ulong)unit, seed);

    public long[] ClassRows()
    {
        var rows = new long[Count == 0 ? 1 : Labels.Max() + 1];
        foreach (short label in Labels) rows[label]++;
        return rows;
    }

    /// <summary>Returns the rows of each unit.</summary>
    private ArraySegment<int>[] Members()
    {
        int[] rows = [.. Enumerable.Range(0, Count)], units = [.. Units ?? rows];
        Array.Sort(units, rows);
        List<ArraySegment<int>> members = [];
        for (int start = 0, end = 1; end <= Count; end++)
        {
            if (end < Count && units[end] == units[start]) continue;
            Array.Sort(rows, start, end - start);
            members.Add(new(rows, start, end - start));
            start = end;
        }

        return [.. members];
    }

    // Each unit goes to the part that is furthest from its share of the unit's classes. Small units come last, and even out the rest.
    public int[] WholeUnits(double[] shares, long seed)
    {
        ArraySegment<int>[] units = Members();
        if (units.Length < shares.Length) throw TooFew(units.Length, shares.Length);
        Array.Sort(Array.ConvertAll(units, unit => -unit.Count * (1 + Random(seed, unit[0]))), units);
        long[] total = ClassRows(), sizes = new long[shares.Length], added = new long[total.Length];
        long[][] filled = Array.ConvertAll(shares, _ => new long[total.Length]);
        var parts = new int[Count];
        int empty = shares.Length, remaining = units.Length;
        foreach (ArraySegment<int> unit in units)
        {
            foreach (int row in unit) added[Labels[row]]++;
            (double Cost, double Size, int Part) best = (double.PositiveInfinity, 0, 0);
            for (int part = 0; part < shares.Length; part++)
            {
                if (remaining == empty && sizes[part] > 0) continue;
                double cost = 0;
                foreach (int row in unit)
                {
                    int label = Labels[row];
                    cost += (filled[part][label] + (added[label] / 2.0)) / total[label] / total[label];
                }

                var option = (cost / shares[part], sizes[part] / shares[part], part);
                if (option.CompareTo(best) < 0) best = option;
            }

            foreach (int row in unit) (parts[row], added[Labels[row]]) = (best.Part, 0);
            foreach (int row in unit) filled[best.Part][Labels[row]]++;
            if (sizes[best.Part] == 0) empty--;
            sizes[best.Part] += unit.Count;
            remaining--;
        }

        return parts;
    }

    /// <summary>Returns, for each number of rows, the time that has most nearly so many rows before it. The times all differ.</summary>
    private double[] Cuts(long[] earlierRows)
    {
        double[] times = [.. Times!];
        Array.Sort(times);
        int[] starts = [.. Enumerable.Range(0, Count).Where(row => row > 0 && times[row] != times[row - 1])];
        if (starts.Length < earlierRows.Length)
        {
            throw new InvalidDataException(
                $"--time-column has {starts.Length + 1} different time(s), but the split needs {earlierRows.Length + 1}: "
                + (earlierRows.Length > 1 ? "lower --folds" : "choose another column"));
        }

        var cuts = new double[earlierRows.Length];
        for (int cut = 0, at = -1; cut < cuts.Length; cut++)
        {
            int last = starts.Length - (cuts.Length - cut);
            at++;
            while (at < last && Math.Abs(starts[at + 1] - earlierRows[cut]) < Math.Abs(starts[at] - earlierRows[cut])) at++;
            cuts[cut] = times[starts[at]];
        }

        return cuts;
    }

    // A unit with rows on both sides of the cut keeps those of one side. Units that lie mostly after it are held out first, until the
    // held-out share of the remaining rows is what it was of all.
    private RowRole[] Later(double cut, double? end, long seed)
    {
        RowRole[] roles =
            Array.ConvertAll(Times!, time => time < cut ? RowRole.Training : time >= end ? RowRole.LeftOut : RowRole.Validation);
        if (Units is null) return roles;
        long training = roles.Count(static role => role == RowRole.Training);
        long later = roles.Count(static role => role == RowRole.Validation), held = later;
        double ratio = (double)later / training;
        (ArraySegment<int> Rows, int Before, int After)[] straddling =
        [
            .. from unit in Members()
               let before = unit.Count(row => roles[row] == RowRole.Training)
               let after = unit.Count(row => roles[row] == RowRole.Validation)
               where before > 0 && after > 0
               orderby (double)before / after, Random(seed, unit[0])
               select (unit, before, after),
        ];
        held -= straddling.Sum(static unit => (long)unit.After);
        foreach ((ArraySegment<int> rows, int before, int after) in straddling)
        {
            bool isHeldOut = held < ratio * training && before < training;
            if (isHeldOut) (held, training) = (held + after, training - before);
            foreach (int row in rows)
            {
                if (roles[row] == (isHeldOut ? RowRole.Training : RowRole.Validation)) roles[row] = RowRole.LeftOut;
            }
        }

        return held > 0
            ? roles
            : throw new InvalidDataException(
                "the latest rows all belong to the one group that has the earlier rows, so none can be held out: remove --group-column");
    }

    private InvalidDataException TooFew(int units, int parts) => new(
        (HasGroups && Times is null ? $"--group-column has {units} separate group(s)" : $"the data has {units} different row(s)")
        + $", too few for {parts} parts: {(parts > 2 ? "lower --folds, or " : "")}add data");
}

/// <summary>The keys of a table's splits, each in the order of its rows.</summary>
/// <param name="read">Returns those of the training, validation or test rows. The last are the rows that give the final metrics.</param>
internal sealed class SplitKeys(Func<RowRole, RowKeys> read)
{
    public RowKeys TrainingKeys() => read(RowRole.Training);

    public RowKeys Of(RowRole role) => read(role);

    /// <summary>Returns the keys of the training rows, followed by those of the validation rows.</summary>
    public RowKeys PooledKeys()
    {
        (RowKeys first, RowKeys second) = (read(RowRole.Training), read(RowRole.Validation));
        return new(Join(first.Labels, second.Labels)!, Join(first.Units, second.Units), Join(first.Times, second.Times), first.HasGroups);

        static T[]? Join<T>(T[]? first, T[]? second) => first is null ? null : [.. first, .. second!];
    }
}
