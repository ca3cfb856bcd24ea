using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Data.Preprocessing.Encoders;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>Counts the values of the target column.</summary>
/// <param name="skipsBadRows">Whether a row without a target is skipped instead of refused.</param>
internal sealed class TargetCensus(bool skipsBadRows) : IRowStatistic
{
    /// <summary>The most different labels of a target.</summary>
    public const int MaxLabels = 10_000;

    public IReadOnlyList<ColumnSpec> Columns => [];

    public bool IsComplete => Spellings.Count > MaxLabels;

    /// <summary>The number of rows of each label, in the order of their first rows.</summary>
    public Dictionary<string, long> Spellings { get; } = [];

    public NumberSketch Numbers { get; } = new();

    public double Min { get; private set; } = double.PositiveInfinity;

    public double Max { get; private set; } = double.NegativeInfinity;

    /// <inheritdoc cref="TableBatch.MissingWord"/>
    public string? MissingWord { get; private set; }

    public long Rows => Numbers.Count + Spellings.Values.Sum();

    public void Add(RowBatch rows)
    {
        MissingWord ??= rows.Source.MissingWord;
        if (rows.Target.Kind != ColumnKind.Text) AddNumbers(rows);
        else if (rows.Target.Coded is { } coded && !coded.Values.Any(string.IsNullOrEmpty)) AddCodes(coded.Codes, coded.Values);
        else AddLabels(rows);
    }

    public void Write(BinaryWriter writer)
    {
        Numbers.Write(writer);
        writer.Write(Min);
        writer.Write(Max);
        writer.Write(MissingWord ?? "");
        writer.Write(Spellings.Count);
        foreach ((string label, long rows) in Spellings)
        {
            writer.Write(label);
            writer.Write(rows);
        }
    }

    public void Merge(BinaryReader other)
    {
        Numbers.Merge(other);
        Min = Math.Min(Min, other.ReadDouble());
        Max = Math.Max(Max, other.ReadDouble());
        string word = other.ReadString();
        if (word != "") MissingWord ??= word;
        int labels = other.ReadInt32();
        for (int label = 0; label < labels; label++) Count(other.ReadString(), other.ReadInt64());
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void AddNumbers(RowBatch rows)
    {
        ReadOnlySpan<double> values = rows.Target.Numbers;
        for (int row = 0; row < values.Length; row++)
        {
            Numbers.Add((float)values[row]);
            if (float.IsFinite((float)values[row]))
            {
                Min = Math.Min(Min, values[row]);
                Max = Math.Max(Max, values[row]);
            }
            else if (!skipsBadRows)
            {
                throw LabeledRows.Missing(rows.Source, row);
            }
        }
    }

    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private void AddCodes(int[] codes, string?[] labels)
    {
        var counts = new int[labels.Length];
        foreach (int code in codes) counts[code]++;
        // In the order of the rows, which that of the codes need not be.
        foreach (int code in codes)
        {
            if (counts[code] > 0) Count(labels[code]!, counts[code]);
            counts[code] = 0;
        }
    }

    private void AddLabels(RowBatch rows)
    {
        ReadOnlySpan<string?> labels = rows.Target.Texts;
        for (int row = 0; row < labels.Length; row++)
        {
            if (labels[row] is { Length: > 0 } label) Count(label, 1);
            else if (!skipsBadRows) throw LabeledRows.Missing(rows.Source, row);
        }
    }

    private void Count(string label, long rows) => CollectionsMarshal.GetValueRefOrAddDefault(Spellings, label, out _) += rows;
}
