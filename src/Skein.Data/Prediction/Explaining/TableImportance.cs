using Skein.Core.Numerics;
using Skein.Data.Preprocessing;

namespace Skein.Data.Prediction.Explaining;

/// <summary>Measures the <see cref="PermutationImportance"/> on a random sample of a table, in bounded time and memory.</summary>
internal static class TableImportance
{
    private const int MaxRows = 10_000, FewestRows = 100, MaxNames = 12;

    // The number of features that the model is given in all.
    private const long Budget = 1L << 29;

    /// <exception cref="InvalidDataException">There are fewer than two usable rows.</exception>
    public static ImportanceReport Of(
        TablePreprocessor preprocessor, Func<IReadOnlyList<Column>, float[]> predict, Table table, IEnumerable<PredictedRows> chunks,
        PredictionOptions options)
    {
        int max = (int)Math.Clamp(Budget / Math.Max(preprocessor.Columns.Count, 32) / preprocessor.Width, FewestRows, MaxRows);
        int inputs = preprocessor.Columns.Count;
        long unknown = 0;
        bool hasTarget = false;
        LabeledRows? sample = Sample(chunks.Select(Usable), max);
        if (unknown > 0)
        {
            options.Notify(NoticeCode.UnusedRows, $"left out {Plural.Count(unknown, "row")} with labels that the model does not know");
        }

        if (sample is not { Targets.Length: > 1 and var rows })
        {
            throw new InvalidDataException($"{table.Name} needs at least 2 rows to shuffle; to explain one row, use predict --explain");
        }

        NoteUnusedColumns(preprocessor, table, options);
        string[] constant = [.. preprocessor.Columns.Where((_, at) => IsConstant(sample.Columns[at])).Select(static one => one.Name)];
        if (constant.Length > 0)
        {
            options.Notify(NoticeCode.UnusedColumn,
                $"shuffling cannot measure {NameLookup.List(constant)}, which these rows all share: add others, or use predict --explain");
        }

        double[]? weights = sample.Columns.Count > inputs ? sample.Columns[^1].Numbers.ToArray() : null;
        return PermutationImportance.Of(preprocessor, rows, hasTarget ? sample.Targets : null, max, Shuffled, options, weights: weights);

        LabeledRows Usable(PredictedRows chunk)
        {
            if (chunk.Truth.Length == 0) return new(chunk.Inputs, new double[chunk.Inputs[0].Length]);
            hasTarget = true;
            bool hasClasses = preprocessor.Target.IsClassification;
            if (hasClasses) unknown += chunk.Truth.AsSpan().Count(-1);
            Column[] weight = chunk.Weights is null ? [] : [Column.FromNumbers(preprocessor.Target.WeightColumn!, chunk.Weights)];
            return new LabeledRows([.. chunk.Inputs, .. weight], chunk.Truth)
                .Where(row => (!hasClasses || chunk.Truth[row] >= 0) && chunk.Weights?[row] != 0);
        }

        float[] Shuffled(int start, int moved, int[] donors) => predict(
            [.. sample.Columns.Take(inputs).Select((cells, at) => at == moved ? cells.Take(donors) : cells.Slice(start, donors.Length))]);
    }

    private static bool IsConstant(Column column) => Enumerable.Range(0, column.Length).All(row => column.Format(row) == column.Format(0));

    // Each row draws a key, and the smallest keys are kept in order. The result does not depend on how the rows are batched.
    private static LabeledRows? Sample(IEnumerable<LabeledRows> chunks, int max)
    {
        var random = new SplitMix64(0, 0);
        List<LabeledRows> kept = [];
        List<double> keys = [];
        double cutoff = 1;
        foreach (LabeledRows chunk in chunks)
        {
            kept.Add(chunk.Where(_ => Draw()));
            if (keys.Count > 2 * max || kept.Count > max) Shrink();
        }

        return keys.Count == 0 ? null : Shrink();

        bool Draw()
        {
            double key = random.NextDouble();
            if (key < cutoff) keys.Add(key);
            return key < cutoff;
        }

        LabeledRows Shrink()
        {
            int[] order = [.. Enumerable.Range(0, keys.Count).OrderBy(row => keys[row]).Take(max)];
            double[] targets = [.. kept.SelectMany(static part => part.Targets)];
            IEnumerable<Column> columns = kept[0].Columns.Select((_, at) => Column.Concat([.. kept.Select(part => part.Columns[at])]));
            kept = [new([.. columns.Select(column => column.Take(order))], Array.ConvertAll(order, row => targets[row]))];
            keys = [.. order.Select(row => keys[row])];
            if (keys.Count == max) cutoff = keys[^1];
            return kept[0];
        }
    }

    private static void NoteUnusedColumns(TablePreprocessor preprocessor, Table table, PredictionOptions options)
    {
        IEnumerable<string> used = preprocessor.Columns.Select(static column => column.Name).Append(preprocessor.Target.Name);
        string[] unused = [.. table.ColumnNames.Except(used.Select(table.FindColumn)).Select(static name => $"'{name}'")];
        if (unused.Length == 0) return;
        options.Notify(NoticeCode.UnusedColumn, $"the model does not read {string.Join(", ", unused.Take(MaxNames))}"
            + (unused.Length > MaxNames ? $" and {unused.Length - MaxNames} more" : ""));
    }
}
