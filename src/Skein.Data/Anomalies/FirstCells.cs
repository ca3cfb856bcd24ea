namespace Skein.Data.Anomalies;

/// <summary>The first cells of a column, with texts as their hashes. They are the same on any number of ranks.</summary>
internal sealed class FirstCells(ColumnSpec column, int wanted) : IRowStatistic
{
    public IReadOnlyList<ColumnSpec> Columns => [column];

    public bool IsComplete => Values.Count == wanted;

    public List<double> Values { get; } = [];

    public void Add(RowBatch rows)
    {
        Column cells = rows[0];
        for (int row = 0; row < cells.Length && !IsComplete; row++)
        {
            Values.Add(cells.Kind == ColumnKind.Text ? Identifier.Of(cells.Texts[row]).Hash : cells.Numbers[row]);
        }
    }

    public void Write(BinaryWriter writer)
    {
        writer.Write(Values.Count);
        foreach (double value in Values) writer.Write(value);
    }

    public void Merge(BinaryReader other)
    {
        int count = other.ReadInt32();
        for (int row = 0; row < count; row++)
        {
            double value = other.ReadDouble();
            if (!IsComplete) Values.Add(value);
        }
    }
}
