using Skein.Data.Migrations;

namespace Skein.Data.Preprocessing.Encoders;

/// <summary>Chooses the values of a category column. Rare ones share the id of unseen ones, so that training sees that id.</summary>
internal sealed class CategoryFit(ColumnProfile input, DataRuleSet rules) : EncoderFit(input)
{
    public const int MaxValues = 20_000;

    /// <summary>Whether the column has too many values for its counter, so that they need a <see cref="CategoryTally"/>.</summary>
    public bool NeedsTally => rules.CountsCategoriesExactly && Counts!.NeedsRecount;

    /// <summary>The result of that tally.</summary>
    public FrequentValues? Tallied { get; set; }

    public override bool NeedsSecondPass => base.NeedsSecondPass && !NeedsTally;

    /// <summary>Passes on the values of some rows, with their counts. A value may come several times; a missing one is empty.</summary>
    public static void Count(Column column, ReadOnlySpan<int> rows, Action<string, long> add)
    {
        if (column.Coded is not var (codes, values))
        {
            foreach (int row in rows) add(column.Texts[row] ?? "", 1);
            return;
        }

        var counts = new int[values.Length];
        foreach (int row in rows) counts[codes[row]]++;
        for (int code = 0; code < counts.Length; code++)
        {
            if (counts[code] > 0) add(values[code] ?? "", counts[code]);
        }
    }

    public override void Add(Column column, ReadOnlySpan<int> rows) => Count(column, rows, (value, count) => Counts!.Add(value, count));

    protected internal override ColumnSummary? Summarize(long rows, List<Notice> notices)
    {
        int fewest = rows switch { < 50 => 1, < 1000 => 2, _ => 3 };
        string[] values = rules.CountsCategoriesExactly ? ChooseValues(rows, fewest, notices) : Counts!.FindTopByCount(MaxValues, fewest);
        if (rules.ReadsFormatsAlike) values = JoinPadded(values);
        bool isUseless = values.Length == 0 || Counts!.FindTopByCount(1, rows).Length > 0;
        return isUseless ? null : new(Name, ColumnType.Category) { Values = values };
    }

    protected override ColumnSummary? SummarizeConstant(long rows) =>
        Counts!.FindTopByCount(1, rows) is [_] only ? new(Name, ColumnType.Category) { Values = only } : null;

    // Of values that differ only in padding, the most frequent stands for all. It stays as written, for programs that run the graph.
    private static string[] JoinPadded(string[] values) =>
        [.. values.DistinctBy(static value => CellText.Unpad(value)).Select(static value => CellText.Unpad(value) == "" ? "" : value)];

    private string[] ChooseValues(long rows, int fewest, List<Notice> notices)
    {
        FrequentValues frequent = NeedsTally ? Tallied! : FrequentValues.Of(Counts!.All, MaxValues);
        CountedValue[] kept = Array.FindAll(frequent.Values, value => value.Count >= fewest);
        if (frequent.Distinct > MaxValues)
        {
            double unknown = 1 - ((double)kept.Sum(static value => value.Count) / rows);
            string outcome = kept.Length == 0
                ? $"none has the {fewest} training rows that a model needs to learn it"
                : $"the {kept.Length:N0} most frequent are kept, and the others, which hold {100 * unknown:0.##}% of the training rows, "
                    + "count as unknown";
            notices.Add(NoticeCode.UnseenValues, $"column '{Name}' has {frequent.Distinct:N0} distinct values: {outcome}");
        }

        return Array.ConvertAll(kept, static value => value.Value);
    }
}
