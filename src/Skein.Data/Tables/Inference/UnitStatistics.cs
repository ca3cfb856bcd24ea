namespace Skein.Data.Tables.Inference;

/// <summary>Counts a column's cells by their currency or unit. A column with very many is text, and has none.</summary>
internal sealed class UnitStatistics : IMergeable
{
    private const int MaxUnits = 64;

    private readonly List<UnitTally> tallies = [];

    private bool IsFull => tallies.Count > MaxUnits;

    /// <summary>Returns the most frequent unit, or null.</summary>
    public UnitTally? FindMain() =>
        IsFull ? null : tallies.OrderBy(static tally => tally.Unit, StringComparer.Ordinal).MaxBy(static tally => tally.Cells);

    public void Add(ReadOnlySpan<char> cell, long times)
    {
        if (IsFull || !UnitValue.TrySplit(cell, out UnitValue quantity)) return;
        bool fitsPoint = quantity.TryParse('.', out _), fitsComma = quantity.TryParse(',', out _);
        if (!fitsPoint && !fitsComma) return;

        UnitTally tally = FindTally(quantity);
        tally.Cells += times;
        if (fitsPoint) tally.FitPoint += times;
        if (fitsComma) tally.FitComma += times;
        if (quantity.IsAttached) tally.Attached += times;
        if (quantity.Number is ['0', >= '0' and <= '9', ..]) tally.Padded += times;
        if (!quantity.Number.ContainsAny('.', ',')) tally.Unmarked += times;
        else tally.FirstMarked ??= quantity.Number.ToString();
    }

    public void Write(BinaryWriter writer)
    {
        writer.Write(tallies.Count);
        foreach (UnitTally tally in tallies)
        {
            Array.ForEach([tally.Unit, tally.FirstMarked ?? ""], writer.Write);
            Array.ForEach([tally.Cells, tally.FitPoint, tally.FitComma, tally.Attached, tally.Padded, tally.Unmarked], writer.Write);
        }
    }

    public void Merge(BinaryReader other)
    {
        for (int count = other.ReadInt32(); count > 0; count--)
        {
            string unit = other.ReadString(), marked = other.ReadString();
            UnitTally tally = tallies.Find(known => UnitValue.AreSame(known.Unit, unit)) ?? AddTally(unit);
            if (marked != "") tally.FirstMarked ??= marked;
            tally.Cells += other.ReadInt64();
            tally.FitPoint += other.ReadInt64();
            tally.FitComma += other.ReadInt64();
            tally.Attached += other.ReadInt64();
            tally.Padded += other.ReadInt64();
            tally.Unmarked += other.ReadInt64();
        }
    }

    private UnitTally FindTally(UnitValue quantity)
    {
        foreach (UnitTally tally in tallies)
        {
            if (quantity.IsIn(tally.Unit)) return tally;
        }

        return AddTally(quantity.Unit);
    }

    private UnitTally AddTally(string unit)
    {
        var tally = new UnitTally(unit);
        if (!IsFull) tallies.Add(tally);
        return tally;
    }
}

/// <summary>The counts of the cells that have one unit.</summary>
internal sealed class UnitTally(string unit)
{
    public string Unit => unit;

    public long Cells { get; set; }

    /// <summary>The cells that can be read with a decimal point.</summary>
    public long FitPoint { get; set; }

    /// <summary>The cells that can be read with a decimal comma.</summary>
    public long FitComma { get; set; }

    /// <summary>The cells without a space before the unit.</summary>
    public long Attached { get; set; }

    /// <summary>The cells with leading zeros.</summary>
    public long Padded { get; set; }

    /// <summary>The cells with neither a point nor a comma.</summary>
    public long Unmarked { get; set; }

    /// <summary>The first number with a point or a comma, or null.</summary>
    public string? FirstMarked { get; set; }
}
