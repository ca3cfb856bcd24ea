using Skein.Data.Preprocessing.Stages;

namespace Skein.Data.Preprocessing.Probing;

/// <summary>
/// A sample of the training rows with their targets and cells, of which texts are shortened. As in a <see cref="KeySample"/>, a row's
/// position decides whether it is taken, so the sample is the same on any number of ranks.
/// </summary>
/// <param name="inputs">The columns.</param>
/// <param name="interval">One in so many rows is taken.</param>
/// <param name="firstRow">The number of training rows of earlier ranks.</param>
/// <param name="weight">The weight column, if any. A row with a weight of 0 is left out, and all others count equally.</param>
internal sealed class RowSample(ColumnProfile[] inputs, long interval, long firstRow, ColumnSpec[] weight) : IRowStatistic
{
    private const int LongestText = 1000;

    // A cell is a double, a string or an array of doubles. An empty string or array is missing.
    private readonly List<object>[] cells = Array.ConvertAll(inputs, static _ => new List<object>());
    private readonly List<double> targets = [];
    private ulong position = (ulong)firstRow;

    public IReadOnlyList<ColumnSpec> Columns { get; } = [.. inputs.Select(static input => input.ToSpec()), .. weight];

    /// <summary>Each row's class index or number.</summary>
    public IReadOnlyList<double> Targets => targets;

    public Column CopyColumn(int column)
    {
        (string name, ColumnKind kind) = Columns[column];
        return new(name, kind, kind switch
        {
            ColumnKind.Text => cells[column].Cast<string>().ToArray(),
            ColumnKind.Vector => cells[column].Cast<double[]>().ToArray(),
            _ => cells[column].Cast<double>().ToArray(),
        });
    }

    public void Add(RowBatch rows)
    {
        foreach (int row in rows.Split.TrainingRows)
        {
            bool isTaken = ValidationSplit.Mix(position++) % (ulong)interval == 0;
            if (!isTaken || (weight is not [] && rows[inputs.Length].Numbers[row] == 0)) continue;
            targets.Add(rows.Split.Targets[row]);
            for (int column = 0; column < cells.Length; column++) cells[column].Add(TakeCell(rows[column], row, inputs[column].Type));
        }
    }

    public void Write(BinaryWriter writer)
    {
        WriteCell(writer, targets.ToArray());
        foreach (object cell in cells.SelectMany(static column => column)) WriteCell(writer, cell);
    }

    public void Merge(BinaryReader other)
    {
        double[] received = ReadNumbers(other);
        targets.AddRange(received);
        for (int column = 0; column < cells.Length; column++)
        {
            for (int row = 0; row < received.Length; row++) cells[column].Add(ReadCell(other, Columns[column].Kind));
        }
    }

    private static object TakeCell(Column column, int row, ColumnType type) => column.Kind switch
    {
        ColumnKind.Text when type == ColumnType.Text => Shorten(column.Texts[row] ?? ""),
        ColumnKind.Text => column.Texts[row] ?? "",
        ColumnKind.Vector => column.Vectors[row] ?? [],
        _ => column.Numbers[row],
    };

    // Keeps both ends, and no half of a surrogate pair, which could not be sent to other ranks.
    private static string Shorten(string text)
    {
        if (text.Length <= LongestText) return text;
        ReadOnlySpan<char> start = text.AsSpan(0, LongestText / 2), end = text.AsSpan(text.Length - (LongestText / 2));
        return $"{(char.IsHighSurrogate(start[^1]) ? start[..^1] : start)} {(char.IsLowSurrogate(end[0]) ? end[1..] : end)}";
    }

    private static void WriteCell(BinaryWriter writer, object cell)
    {
        switch (cell)
        {
            case string text:
                writer.Write(text);
                break;
            case double[] numbers:
                writer.Write(numbers.Length);
                Array.ForEach(numbers, writer.Write);
                break;
            default:
                writer.Write((double)cell);
                break;
        }
    }

    private static object ReadCell(BinaryReader reader, ColumnKind kind) => kind switch
    {
        ColumnKind.Text => reader.ReadString(),
        ColumnKind.Vector => ReadNumbers(reader),
        _ => reader.ReadDouble(),
    };

    private static double[] ReadNumbers(BinaryReader reader)
    {
        var numbers = new double[reader.ReadInt32()];
        for (int at = 0; at < numbers.Length; at++) numbers[at] = reader.ReadDouble();
        return numbers;
    }
}
