namespace Skein.Data.Preprocessing;

/// <summary>
/// A stratified random split that needs no memory per row. Each class is cut, in row order, into as many blocks as it has validation
/// rows, and one random row of each block is held out. The result depends only on the seed and the sequence of labels. Immutable.
/// </summary>
public sealed class ValidationSplit
{
    private const double DefaultBesideTestData = 0.1;

    private readonly long[] rows, heldOut;
    private readonly long seed;

    /// <summary>Plans a split. Every class keeps a training row, and one row at least is held out if any class has two.</summary>
    /// <param name="classRows">The number of rows of each class; one entry for regression.</param>
    /// <param name="fraction">The share of rows to hold out, above 0 and below 1.</param>
    /// <param name="seed">Selects the rows.</param>
    public ValidationSplit(IReadOnlyList<long> classRows, double fraction, long seed)
    {
        ArgumentNullException.ThrowIfNull(classRows);
        if (!(fraction > 0 && fraction < 1))
        {
            throw new ArgumentOutOfRangeException(nameof(fraction), $"the validation split is {fraction}: it must be above 0 and below 1");
        }

        (rows, heldOut, this.seed) = ([.. classRows], new long[classRows.Count], seed);

        // Rounding the running total keeps the overall share right when there are many small classes.
        long seen = 0;
        for (int i = 0; i < rows.Length; i++)
        {
            seen += rows[i];
            long due = (long)Math.Round(seen * fraction) - ValidationRows;
            long least = (long)(rows[i] * fraction), most = Math.Min(least + 1, Math.Max(0, rows[i] - 1));
            ValidationRows += heldOut[i] = Math.Min(Math.Max(due, least), most);
        }

        if (ValidationRows == 0 && rows.Length > 0 && rows.Max() > 1) ValidationRows = heldOut[Array.IndexOf(rows, rows.Max())] = 1;
        TrainingRows = seen - ValidationRows;
    }

    /// <summary>The number of rows that are not held out.</summary>
    public long TrainingRows { get; }

    /// <summary>The number of rows that are held out.</summary>
    public long ValidationRows { get; }

    /// <summary>Returns the number of rows of a class.</summary>
    public long RowsOf(int label) => rows[label];

    /// <summary>Returns the number of training rows of a class.</summary>
    public long TrainingRowsOf(int label) => rows[label] - heldOut[label];

    /// <summary>Returns whether a row is held out.</summary>
    /// <param name="label">The row's class; 0 for regression.</param>
    /// <param name="earlier">The number of rows of the same class before it.</param>
    public bool IsHeldOut(int label, long earlier)
    {
        long count = rows[label], blocks = heldOut[label];
        if (blocks == 0) return false;
        long block = (long)((Int128)earlier * blocks / count), start = Start(block);
        ulong random = Mix(Mix(Mix((ulong)seed) + (ulong)label) + (ulong)block);
        return earlier - start == (long)(random % (ulong)(Start(block + 1) - start));

        long Start(long index) => (long)((((Int128)index * count) + blocks - 1) / blocks);
    }

    /// <summary>Plans the split of a run. A null <paramref name="fraction"/> holds out 0.2, or 0.1 beside test data.</summary>
    internal static ValidationSplit Of(IReadOnlyList<long> classRows, double? fraction, bool hasTestData, long seed) =>
        new(classRows, fraction ?? (hasTestData ? DefaultBesideTestData : PreparedTable.DefaultSplit), seed);

    /// <summary>Returns the number of rows of each class, given their targets; one class stands for a regression.</summary>
    internal static long[] CountClasses(IEnumerable<double> targets, int classes)
    {
        var counts = new long[classes];
        foreach (double target in targets.Where(target => classes == 1 || target >= 0)) counts[classes == 1 ? 0 : (int)target]++;
        return counts;
    }

    /// <summary>Starts a pass over the rows. The result takes each row's target in order, and returns whether it is held out.</summary>
    /// <param name="source">Names the data in the <see cref="InvalidDataException"/> for a row that was not counted.</param>
    internal Func<double, bool> StartPass(string source)
    {
        var seen = new long[rows.Length];
        return target => (rows.Length == 1 ? 0 : (int)target) is >= 0 and var label && seen[label] < rows[label]
            ? IsHeldOut(label, seen[label]++)
            : throw new InvalidDataException($"{source} has changed since it was split: it has new rows or labels");
    }

    /// <summary>Divides all rows, keeping their order.</summary>
    internal (T[] Training, T[] Validation) Divide<T>(IEnumerable<T> all, Func<T, double> targetOf, string source)
    {
        Func<double, bool> isHeldOut = StartPass(source);
        ILookup<bool, T> parts = all.ToLookup(row => isHeldOut(targetOf(row)));
        return ([.. parts[false]], [.. parts[true]]);
    }

    /// <summary>The finalizer of SplitMix64.</summary>
    internal static ulong Mix(ulong value)
    {
        value += 0x9E37_79B9_7F4A_7C15;
        value = (value ^ (value >> 30)) * 0xBF58_476D_1CE4_E5B9;
        value = (value ^ (value >> 27)) * 0x94D0_49BB_1331_11EB;
        return value ^ (value >> 31);
    }
}
