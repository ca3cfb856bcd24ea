using System.Runtime.CompilerServices;
using Skein.Core.Numerics;

namespace Skein.Data.Preprocessing;

/// <summary>
/// Says which rows are held out. The constructor plans a stratified random split that needs no memory per row: each class is cut, in row
/// order, into as many blocks as it has validation rows, and one random row of each block is held out. The result depends only on the seed
/// and the sequence of labels. The split of a <see cref="PreparedTable"/> also respects duplicates, groups and time, for which it may leave
/// rows out. Immutable.
/// </summary>
public sealed class ValidationSplit
{
    private readonly long[] rows, heldOut;
    private readonly long seed;

    // Those of this rank's rows, by class and in row order; null for the random split.
    private readonly RowRole[][]? roles;

    /// <summary>Plans a split. Every class keeps a training row, and one row at least is held out if any class has two.</summary>
    /// <param name="classRows">The number of rows of each class; one entry for regression.</param>
    /// <param name="fraction">The share of rows to hold out, above 0 and below 1.</param>
    /// <param name="seed">Selects the rows.</param>
    public ValidationSplit(IReadOnlyList<long> classRows, double fraction, long seed)
    {
        ArgumentNullException.ThrowIfNull(classRows);
        Check(fraction);
        rows = [.. classRows];
        heldOut = new long[classRows.Count];
        this.seed = seed;

        // Rounding the running total keeps the overall share right when there are many small classes.
        long seen = 0;
        for (int i = 0; i < rows.Length; i++)
        {
            seen += rows[i];
            long due = (long)Math.Round(seen * fraction) - ValidationRows;
            long min = (long)(rows[i] * fraction), max = Math.Min(min + 1, Math.Max(0, rows[i] - 1));
            ValidationRows += heldOut[i] = Math.Min(Math.Max(due, min), max);
        }

        if (ValidationRows == 0 && rows.Length > 0 && rows.Max() > 1) ValidationRows = heldOut[Array.IndexOf(rows, rows.Max())] = 1;
        TrainingRows = seen - ValidationRows;
    }

    private ValidationSplit(long[] classRows, long[] trainingRows, long validationRows, RowRole[][] rolesByClass)
    {
        rows = classRows;
        heldOut = [.. classRows.Zip(trainingRows, static (all, trained) => all - trained)];
        roles = rolesByClass;
        TrainingRows = trainingRows.Sum();
        ValidationRows = validationRows;
    }

    /// <summary>The number of rows that are trained on.</summary>
    public long TrainingRows { get; }

    /// <summary>The number of rows that are held out.</summary>
    public long ValidationRows { get; }

    /// <summary>The roles that <see cref="Record"/> has kept.</summary>
    internal RowRole[][] RolesByClass => roles ?? throw new InvalidOperationException("a random split keeps no roles");

    /// <summary>Returns the number of rows of a class.</summary>
    public long RowsOf(int label) => rows[label];

    /// <summary>Returns the number of training rows of a class.</summary>
    public long TrainingRowsOf(int label) => rows[label] - heldOut[label];

    /// <summary>Returns whether a row is held out.</summary>
    /// <param name="label">The row's class; 0 for regression.</param>
    /// <param name="earlier">The number of rows of the same class before it.</param>
    public bool IsHeldOut(int label, long earlier)
    {
        if (roles is not null) return roles[label][earlier] == RowRole.Validation;
        return BlockOf(label, earlier).HeldOut == earlier;
    }

    /// <summary>Records the role of each of this rank's rows, and counts those of all ranks. Collective.</summary>
    internal static ValidationSplit Record(long[] classRows, RowKeys keys, RowRole[] rowRoles)
    {
        short[] labels = keys.Labels;
        int classes = classRows.Length;
        var seen = new int[classes];
        foreach (short label in labels) seen[label]++;
        RowRole[][] rolesByClass = Array.ConvertAll(seen, static count => new RowRole[count]);
        Array.Clear(seen);
        for (int row = 0; row < labels.Length; row++) rolesByClass[labels[row]][seen[labels[row]]++] = rowRoles[row];

        long[] tally = keys.Tally(Enum.GetValues<RowRole>().Length * classes, row => ((int)rowRoles[row] * classes) + labels[row]);
        long[][] byRole = [.. tally.Chunk(classes)];
        return new(classRows, byRole[(int)RowRole.Training], byRole[(int)RowRole.Validation].Sum(), rolesByClass);
    }

    /// <summary>Returns a split with one rank's <see cref="RolesByClass"/>, which counts only that rank's rows.</summary>
    internal static ValidationSplit OfShare(RowRole[][] rolesByClass)
    {
        long[] classRows = Array.ConvertAll(rolesByClass, static ofClass => ofClass.LongLength);
        return new(classRows, Count(RowRole.Training), Count(RowRole.Validation).Sum(), rolesByClass);

        long[] Count(RowRole role) => Array.ConvertAll(rolesByClass, ofClass => (long)RowKeys.CountOf(ofClass, role));
    }

    /// <summary>Returns the number of rows of each class, given their targets; one class stands for a regression.</summary>
    internal static long[] CountClasses(IEnumerable<double> targets, int classes)
    {
        var counts = new long[classes];
        foreach (double target in targets.Where(target => classes == 1 || target >= 0)) counts[classes == 1 ? 0 : (int)target]++;
        return counts;
    }

    /// <summary>Starts a pass over the rows. The result takes each row's target in order, and returns the row's role.</summary>
    /// <param name="source">Names the data in the <see cref="InvalidDataException"/> for a row that was not counted.</param>
    /// <param name="offsets">For a pass over a part of the rows, the number of rows of each class before that part.</param>
    internal Func<double, RowRole> StartRoles(string source, long[]? offsets = null)
    {
        long[] seen = offsets is null ? new long[rows.Length] : [.. offsets];
        long[] ends = roles is null ? rows : Array.ConvertAll(roles, static own => own.LongLength);
        var blocks = new (long HeldOut, long End)[rows.Length];
        return NextRole;

        RowRole NextRole(double target)
        {
            int label = rows.Length == 1 ? 0 : (int)target;
            bool wasCounted = label >= 0 && label < rows.Length && seen[label] < ends[label];
            if (!wasCounted) throw Changed(source);
            long earlier = seen[label]++;
            if (roles is not null) return roles[label][earlier];
            if (earlier >= blocks[label].End) blocks[label] = BlockOf(label, earlier);
            return earlier == blocks[label].HeldOut ? RowRole.Validation : RowRole.Training;
        }
    }

    internal static InvalidDataException Changed(string source) =>
        new($"{source} has changed since it was split: it has new rows or labels");

    /// <summary>The finalizer of SplitMix64.</summary>
    [MethodImpl(MethodImplOptions.AggressiveInlining)]
    internal static ulong Mix(ulong value) => SplitMix64.Hash(value);

    internal static double Check(double fraction) => fraction is > 0 and < 1
        ? fraction
        : throw new ArgumentOutOfRangeException(nameof(fraction), $"the validation split is {fraction}: it must be above 0 and below 1");

    /// <summary>Returns the held-out row of a row's block, or -1, and the block's end. Both count the rows of its class.</summary>
    private (long HeldOut, long End) BlockOf(int label, long earlier)
    {
        long count = rows[label], blocks = heldOut[label];
        if (blocks == 0) return (-1, count);
        long block = Scale(earlier, blocks, 0, count), start = Start(block), end = Start(block + 1);
        ulong random = Mix(Mix(Mix((ulong)seed) + (ulong)label) + (ulong)block);
        return (start + (long)(random % (ulong)(end - start)), end);

        long Start(long index) => Scale(index, count, blocks - 1, blocks);

        // Dividing an Int128 takes ten times as long.
        long Scale(long value, long factor, long added, long divisor) =>
            count <= int.MaxValue ? ((value * factor) + added) / divisor : (long)((((Int128)value * factor) + added) / divisor);
    }
}
