using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;

namespace Skein.Data.Preprocessing.Splitting;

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

    /// <summary>The number of this rank's rows.</summary>
    public int Count => Labels.Length;

    /// <summary>
    /// The ranks that each hold consecutive keys. The splitters are collective, and return the results for this rank's rows, which do not
    /// depend on how the rows are divided.
    /// </summary>
    public ReadingGroup Group { get; init; } = ReadingGroup.Alone;

    /// <summary>Whether units are split in <see cref="Buckets"/>. Otherwise every rank gathers them, and places them one by one.</summary>
    public bool IsLarge { get; init; }

    /// <summary>For test data, whether each row's inputs or group also occur in the training data; null if none does.</summary>
    public bool[]? Seen { get; init; }

    /// <summary>The hashes of the groups' names.</summary>
    public IEnumerable<int> Groups => (Units ?? []).Where(static unit => unit < 0).Distinct();

    public static int CountOf(RowRole[] roles, RowRole role) => MemoryMarshal.AsBytes(roles.AsSpan()).Count((byte)role);

    /// <summary>Returns the indices of the rows whose role lies in a range.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    public static int[] FindRows(RowRole[] roles, RowRole min, RowRole max)
    {
        var rows = new int[roles.Length];
        int count = 0;
        for (int row = 0; row < roles.Length; row++)
        {
            // Without a branch, which random roles would mispredict.
            rows[count] = row;
            count += (uint)(roles[row] - min) <= (uint)(max - min) ? 1 : 0;
        }

        return rows[..count];
    }

    /// <summary>Returns the number of rows on earlier ranks.</summary>
    public int CountEarlier() => (int)Group.Starts(Count)[Group.Rank];

    /// <summary>Returns the number of different units on all ranks, or the limit if there are more.</summary>
    public int CountUnits(int upTo)
    {
        int[] some = Group.Concat(Units!.Distinct().Take(upTo).ToArray());
        return Math.Min(upTo, some.Distinct().Count());
    }

    /// <summary>Returns the number of all ranks' rows in each bin, given the bin of each of this rank's rows.</summary>
    public long[] Tally(int bins, Func<int, int> findBin)
    {
        var rows = new long[bins];
        for (int row = 0; row < Labels.Length; row++) rows[findBin(row)]++;
        Group.Sum(rows);
        return rows;
    }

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
            return tenth.Roles(this with { Units = null, Times = null });
        }
    }

    /// <summary>Returns each row's fold, with whole units and similar shares of the classes in all folds. Times play no part.</summary>
    /// <exception cref="InvalidDataException">There are fewer units than folds.</exception>
    public int[] Folds(int count, long seed) => Group.Total(Count) is var rows && count <= rows
        ? UnitSplit.Parts(this, [.. Enumerable.Repeat(1.0 / count, count)], seed)
        : throw TooFew(rows, count);

    /// <summary>Returns the training and test rows of each fold, or without folds those of a refit's scored fit.</summary>
    /// <exception cref="InvalidDataException">There are too few rows, groups or times.</exception>
    public IEnumerable<RowRole[]> DrawScoredSplits(int? folds, double? share, long seed) =>
        folds is { } count ? TestFolds(count, seed, Enumerable.Range(0, count)) : [HoldOutForScoring(share, seed)];

    /// <summary>Returns the rows that a plain job holds out as test rows, and the others as training rows.</summary>
    /// <exception cref="InvalidDataException">There are too few rows, groups or times.</exception>
    public RowRole[] HoldOutForScoring(double? share, long seed)
    {
        RowRole[] roles = HoldOut.Of(share, seed).Roles(this);
        roles.AsSpan().Replace(RowRole.Validation, RowRole.Test);
        return roles;
    }

    /// <summary>Returns the global indices of the test rows of some splits, one split after the other.</summary>
    public long[] ListTestRows(IEnumerable<RowRole[]> splits)
    {
        long first = CountEarlier();
        return [.. from roles in splits from row in Enumerable.Range(0, Count) where roles[row] == RowRole.Test select first + row];
    }

    /// <summary>
    /// Returns the training and test rows of the chosen folds. With times, the rows are cut into one more block than there are folds, and a
    /// fold trains only on the blocks before its own.
    /// </summary>
    /// <exception cref="InvalidDataException">There are too few rows, groups or times.</exception>
    public IEnumerable<RowRole[]> TestFolds(int count, long seed, IEnumerable<int> chosen)
    {
        if (Times is not null) return new TimeSplit(this).Folds(count, seed, chosen);
        int[] folds = Folds(count, seed);
        return chosen.Select(index => Array.ConvertAll(folds, fold => fold == index ? RowRole.Test : RowRole.Training));
    }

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
        int count = CountOf(roles, role);
        return count == Count ? this : this with { Labels = Take(Labels)!, Units = Take(Units), Times = Take(Times), Seen = Take(Seen) };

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
        if (Times is not null && !HasGroups) return new TimeSplit(this).Blocks(TimeBlocks);
        return Units is null ? null : Array.ConvertAll(Buckets(UnitBlocks, seed: 0), static bucket => (byte)bucket);
    }

    /// <summary>Returns the bucket of each row's unit: a separate one if there are enough buckets, and otherwise a random one.</summary>
    public int[] Buckets(int count, long seed)
    {
        int[] units = Units ?? [.. Enumerable.Range(CountEarlier(), Count)];
        Dictionary<int, int> first = Number(Group.Concat(Number(units).Keys.ToArray()));
        var buckets = new int[Count];
        for (int row = 0; row < buckets.Length; row++)
        {
            buckets[row] = first.Count <= count ? first[units[row]] : (int)(HoldOut.Draw((ulong)units[row], seed) * count);
        }

        return buckets;

        Dictionary<int, int> Number(int[] all)
        {
            Dictionary<int, int> numbers = [];
            for (int at = 0; at < all.Length && numbers.Count <= count; at++) numbers.TryAdd(all[at], numbers.Count);
            return numbers;
        }
    }

    /// <summary>Returns the keys of all ranks.</summary>
    public RowKeys Gathered() => this with
    {
        Labels = Group.Concat(Labels),
        Units = Units is null ? null : Group.Concat(Units),
        Times = Times is null ? null : Group.Concat(Times),
        Seen = Seen is null ? null : Group.Concat(Seen),
        Group = ReadingGroup.Alone,
    };

    public void Write(Stream stream)
    {
        int flags = (HasGroups ? 1 : 0) + (IsLarge ? 2 : 0) + (Seen is null ? 0 : 4);
        WriteArray([Count, Units is null ? 0 : 1, Times is null ? 0 : 1, flags]);
        WriteArray(Labels);
        WriteArray(Units);
        WriteArray(Times);
        WriteArray(Seen);

        void WriteArray<T>(T[]? values)
            where T : struct => stream.Write(MemoryMarshal.AsBytes(values.AsSpan()));
    }

    /// <summary>Reads what <see cref="Write"/> wrote.</summary>
    /// <exception cref="IOException">The stream is too short.</exception>
    public static RowKeys Read(Stream stream)
    {
        int[] head = ReadArray<int>(4);
        int rows = head[0] >= 0 && head[0] <= stream.Length ? head[0] : throw new EndOfStreamException();
        return new(ReadArray<short>(rows), head[1] > 0 ? ReadArray<int>(rows) : null, head[2] > 0 ? ReadArray<double>(rows) : null)
        {
            HasGroups = (head[3] & 1) != 0,
            IsLarge = (head[3] & 2) != 0,
            Seen = (head[3] & 4) != 0 ? ReadArray<bool>(rows) : null,
        };

        T[] ReadArray<T>(int count)
            where T : struct
        {
            var values = new T[count];
            stream.ReadExactly(MemoryMarshal.AsBytes(values.AsSpan()));
            return values;
        }
    }

    /// <summary>Returns the number of rows of each class on all ranks.</summary>
    public long[] ClassRows() => ClassRows(out _);

    /// <summary>Also gives the number of rows of each class on the ranks before this one.</summary>
    public long[] ClassRows(out long[] earlier)
    {
        var own = new long[Count == 0 ? 1 : Labels.Max() + 1];
        foreach (short label in Labels) own[label]++;
        long[][] all = Group.Gather(own);
        var rows = new long[all.Max(static counts => counts.Length)];
        earlier = [];
        for (int rank = 0; rank < all.Length; rank++)
        {
            if (rank == Group.Rank) earlier = [.. rows];
            for (int label = 0; label < all[rank].Length; label++) rows[label] += all[rank][label];
        }

        return rows;
    }

    /// <summary>Returns the number of classes that have rows, but none to train on.</summary>
    public int CountUntrainedClasses(RowRole[] roles)
    {
        long[] trained = Of(roles, RowRole.Training).ClassRows();
        return ClassRows().Where((rows, label) => rows > 0 && trained.ElementAtOrDefault(label) == 0).Count();
    }

    public InvalidDataException TooFew(long units, int parts) => new(
        (HasGroups && Times is null
            ? $"--group-column has {Plural.Count(units, "separate group")}"
            : $"the data has {Plural.Count(units, "different row")}")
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
        RowKeys first = read(RowRole.Training);
        RowKeys second = read(RowRole.Validation);
        return first with
        {
            Labels = [.. first.Labels, .. second.Labels],
            Units = Join(first.Units, second.Units),
            Times = Join(first.Times, second.Times),
        };

        static T[]? Join<T>(T[]? first, T[]? second) => first is null ? null : [.. first, .. second!];
    }
}
