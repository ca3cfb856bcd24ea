using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;

namespace Skein.Data.Preprocessing;

/// <summary>The values of a target column on all ranks.</summary>
internal sealed class TargetCensus
{
    /// <summary>Counts the last column of the batches, until it has more than so many labels. Collective on a share.</summary>
    /// <exception cref="InvalidDataException">A target is missing.</exception>
    public TargetCensus(Table table, IEnumerable<TableBatch> batches, int mostLabels)
    {
        ReadingGroup group = table.Group;
        group.Together(() =>
        {
            foreach (TableBatch batch in batches)
            {
                Add(batch, table.Options.SkipBadRows);
                if (Spellings.Count > mostLabels) break;
            }
        });
        if (group.Size == 1) return;
        TableStatistics.Unpack(group, group.Gather(TableStatistics.Pack(Numbers.Write)), Numbers.Merge);
        (Least, Most) = (group.Concat(Least).Min(), group.Concat(Most).Max());
        MissingWord = group.AllGather(MissingWord).OfType<string>().FirstOrDefault();
        string[] labels = [.. group.AllGather(Spellings.Keys.ToArray()).SelectMany(static own => own)];
        long[] rows = group.Concat(Spellings.Values.ToArray());
        Spellings.Clear();
        for (int at = 0; at < labels.Length; at++) Count(labels[at], rows[at]);
    }

    /// <summary>The number of rows of each label, in the order of their first rows.</summary>
    public Dictionary<string, long> Spellings { get; } = [];

    public NumberSketch Numbers { get; } = new();

    public double Least { get; private set; } = double.PositiveInfinity;

    public double Most { get; private set; } = double.NegativeInfinity;

    /// <inheritdoc cref="TableBatch.MissingWord"/>
    public string? MissingWord { get; private set; }

    public long Rows => Numbers.Count + Spellings.Values.Sum();

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void Add(TableBatch batch, bool skipsBadRows)
    {
        MissingWord ??= batch.MissingWord;
        Column column = batch.Columns[^1];
        if (column.Coded is var (codes, distinct) && !distinct.Any(string.IsNullOrEmpty))
        {
            var counts = new int[distinct.Length];
            foreach (int code in codes) counts[code]++;
            foreach (int code in codes)
            {
                if (counts[code] > 0) Count(distinct[code]!, counts[code]);
                counts[code] = 0;
            }

            return;
        }

        ReadOnlySpan<string?> labels = column.Kind == ColumnKind.Text ? column.Texts : [];
        for (int row = 0; row < labels.Length; row++)
        {
            if (labels[row] is { Length: > 0 } label) Count(label, 1);
            else if (!skipsBadRows) throw LabeledRows.Missing(batch, row);
        }

        ReadOnlySpan<double> values = column.Kind == ColumnKind.Text ? [] : column.Numbers;
        for (int row = 0; row < values.Length; row++)
        {
            if (float.IsFinite((float)values[row])) (Least, Most) = (Math.Min(Least, values[row]), Math.Max(Most, values[row]));
            else if (!skipsBadRows) throw LabeledRows.Missing(batch, row);
            Numbers.Add((float)values[row]);
        }
    }

    private void Count(string label, long rows) => CollectionsMarshal.GetValueRefOrAddDefault(Spellings, label, out _) += rows;
}
