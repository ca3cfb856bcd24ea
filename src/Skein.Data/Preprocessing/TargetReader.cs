using System.Runtime.CompilerServices;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Checks;
using Skein.Data.Tables;

namespace Skein.Data.Preprocessing;

/// <summary>
/// Converts a target column to class indices or numbers. A label matches exactly, or else by meaning: <c>1.0</c> is <c>1</c>, <c>TRUE</c>
/// is <c>yes</c>, and letter case is ignored. Thread-safe.
/// </summary>
internal sealed class TargetReader
{
    private readonly LabelLookup labels;

    /// <summary>Creates a reader for a model's target.</summary>
    public TargetReader(Target target)
    {
        Spec = new(target.Name, target.IsClassification ? ColumnKind.Text : ColumnKind.Number);
        labels = new(target.Labels);
    }

    /// <summary>The request that reads the target column.</summary>
    public ColumnSpec Spec { get; }

    /// <summary>Returns the index of a label's class, or -1 if there is none.</summary>
    public int ClassOf(string label) => labels.IndexOf(label);

    /// <summary>Returns each row's class index (-1 if unknown) or number. NaN marks a target that is missing or beyond float32.</summary>
    public double[] Read(Column column) => Read(column, Spec.Kind == ColumnKind.Text, ClassOf);

    /// <summary>Does the same with any numbering of the labels.</summary>
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    internal static double[] Read(Column column, bool hasClasses, Func<string, int> findClass)
    {
        var values = new double[column.Length];
        if (!hasClasses)
        {
            ReadOnlySpan<double> numbers = column.Numbers;
            for (int row = 0; row < values.Length; row++) values[row] = float.IsFinite((float)numbers[row]) ? numbers[row] : double.NaN;
        }
        else if (column.Coded is var (codes, distinct))
        {
            double[] classes = Array.ConvertAll(distinct, ValueOf);
            for (int row = 0; row < values.Length; row++) values[row] = classes[codes[row]];
        }
        else
        {
            for (int row = 0; row < values.Length; row++) values[row] = ValueOf(column.Texts[row]);
        }

        return values;

        double ValueOf(string? label) => string.IsNullOrEmpty(label) ? double.NaN : findClass(label);
    }
}

/// <summary>Rows that all have a target.</summary>
/// <param name="Columns">The requested columns; the last one is the target.</param>
/// <param name="Targets">What <see cref="TargetReader.Read(Column)"/> made of it.</param>
internal sealed record LabeledRows(IReadOnlyList<Column> Columns, double[] Targets)
{
    /// <summary>The weights of rows that were read with <see cref="RowWeights.SpecIn"/>.</summary>
    public ReadOnlySpan<double> Weights => Columns[^2].Numbers;

    /// <summary>Returns the rows of a batch whose last column is the target.</summary>
    /// <exception cref="InvalidDataException">A row has no target, and bad rows are not to be skipped.</exception>
    public static LabeledRows Of(TableBatch batch, TargetReader reader, TableOptions options) => WithPlaces(batch, reader, options).Rows;

    /// <inheritdoc cref="Of"/>
    public static (LabeledRows Rows, RowPlaces Places) WithPlaces(TableBatch batch, TargetReader reader, TableOptions options)
    {
        TableBatch labeled = DropUnlabeled(batch, reader, options, out double[] targets);
        return (new(labeled.Columns, targets), labeled.Places);
    }

    /// <inheritdoc cref="Of"/>
    public static TableBatch DropUnlabeled(TableBatch batch, TargetReader reader, TableOptions options, out double[] targets)
    {
        double[] all = reader.Read(batch.Columns[^1]);
        targets = all;
        int firstBad = Array.FindIndex(all, double.IsNaN);
        if (firstBad < 0) return batch;
        if (!options.SkipBadRows) throw Missing(batch, firstBad);
        int[] kept = [.. Enumerable.Range(0, all.Length).Where(row => !double.IsNaN(all[row]))];
        targets = Array.ConvertAll(kept, row => all[row]);
        return batch.Take(kept);
    }

    public static InvalidDataException Missing(TableBatch batch, int row)
    {
        Column target = batch.Columns[^1];
        string problem = target.IsMissing(row) ? "missing" : $"{target.Format(row)}, which is out of range";
        if (batch.MissingWord is { } word) problem += $" ({LabelCheck.ExplainMissing(word)})";
        return new(
            $"{batch.Locate(row)}: the target '{target.Name}' is {problem}; correct it, or pass --skip-bad-rows to leave such rows out");
    }

    /// <summary>Returns the number of rows to process at once, so that their features take a few megabytes at most.</summary>
    public static int ChunkRows(int width) => Math.Clamp((1 << 16) / width, 16, 1024);

    /// <summary>Returns the rows that pass a test, which is called once for each row, in order.</summary>
    public LabeledRows Where(Func<int, bool> keep) => Take([.. Enumerable.Range(0, Targets.Length).Where(keep)]);

    /// <summary>Returns the rows with the given ascending indices.</summary>
    public LabeledRows Take(int[] rows) => rows.Length == Targets.Length
        ? this
        : new([.. Columns.Select(column => column.Take(rows))], Array.ConvertAll(rows, row => Targets[row]));

    public IEnumerable<LabeledRows> Chunks(int width)
    {
        for (int start = 0, max = ChunkRows(width); start < Targets.Length; start += max)
        {
            int count = Math.Min(max, Targets.Length - start);
            yield return new([.. Columns.Select(column => column.Slice(start, count))], Targets[start..(start + count)]);
        }
    }
}
