using Skein.Data.Prediction;
using Skein.Data.Preprocessing.Checks;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>
/// Finds the columns of repeated integers that are keys, such as stores or users, in a sample of the training rows. Rows with the same key
/// have similar targets, but rows with neighboring keys do not. A clear key becomes a category, and a doubtful one gets a note.
/// </summary>
/// <remarks>
/// The test applies to columns of over 16 distinct values, in classification and regression without windows or federations. A clear key
/// counts upwards or has a fixed width, and stays a number under <c>--group-column</c>. A federation's schema must be drafted with
/// <c>--column NAME:category</c> for such keys.
/// </remarks>
internal sealed class IntegerKeyStage : StatisticStage<IRowStatistic>
{
    // The piecewise-linear encoding of a number tells fewer values apart anyway.
    private const int FewestValues = 17;
    private const int MaxCells = 500_000, FewestRows = 500, MaxRows = 50_000;
    private const double MinShareOfVariance = 0.02;

    // In standard errors.
    private const double Doubtful = 2, Clear = 3;

    public override TablePass Pass => TablePass.Screening;

    protected override IEnumerable<IRowStatistic> CreateStatistics(TableDraft draft)
    {
        HashSet<string> candidates = ListCandidates(draft);
        if (candidates.Count == 0) yield break;
        ColumnProfile[] sampled = ListSampled(draft);
        long interval = 1 + (draft.Split.Sides.TrainingRows / Math.Clamp(MaxCells / sampled.Length, FewestRows, MaxRows));
        yield return new KeySample(Array.ConvertAll(sampled, static input => input.ToSpec()), interval, draft.Split.FirstTrainingRow)
        {
            Rates = draft.Plan.Rules.SamplesKeysAndRareOutcomes ? new(draft, interval, StratifiedSample.RareRows) : null,
        };

        // A split by groups does not record the duplicates.
        if (!draft.Plan.Rules.SamplesKeysAndRareOutcomes || draft.Split.Keys.HasGroups) yield break;
        foreach (ColumnProfile input in sampled.Where(input => candidates.Contains(input.Name)))
        {
            var ranges = new KeyRangeSample(input, draft.Split, interval);
            if (ranges.IsNeeded) yield return ranges;
        }
    }

    protected override void Apply(TableDraft draft, IRowStatistic[] statistics)
    {
        if (statistics is not [KeySample sample, ..]) return;
        var rangesByColumn = statistics.OfType<KeyRangeSample>().ToDictionary(static ranges => ranges.Columns[0].Name);
        ColumnProfile[] sampled = ListSampled(draft);
        HashSet<string> candidates = ListCandidates(draft);
        int[] rows = ListOriginalRows(sample, sampled);
        var variance = new ExplainedVariance(sample.CopyTargets(), draft.Target.IsClassification);
        List<(string Name, ColumnType Type)> found = [];
        foreach ((int column, ColumnProfile input) in sampled.Index().Where(input => candidates.Contains(input.Item.Name)))
        {
            IGrouping<double, int>[] byValue = GroupByValue(sample.CopyKeys(column), rows);
            KeyRangeSample? ranges = rangesByColumn.GetValueOrDefault(input.Name);
            double evidence = WeighEvidence(byValue, variance);
            if (ranges is not null) evidence = Math.Max(evidence, WeighEvidence(ranges, draft.Target));
            if (evidence < Doubtful) continue;

            // Ranges are sampled where the single rows lack many of the values.
            bool isNumbering = ranges is null
                ? IsNumbering(byValue[0].Key, byValue[^1].Key, byValue.Length)
                : IsNumbering(input.Min!.Value, input.Max!.Value, input.Distinct);
            bool isKey = evidence >= Clear && isNumbering && MayChangeType(draft, input);
            if (isKey) MakeCategory(draft, input);
            found.Add((input.Name, isKey ? ColumnType.Category : ColumnType.Number));
        }

        foreach (var alike in found.GroupBy(static key => key.Type, static key => key.Name)) Note(draft, [.. alike], alike.Key);
    }

    private static IGrouping<double, int>[] GroupByValue(double[] keys, IEnumerable<int> rows) =>
        [.. rows.Where(row => double.IsFinite(keys[row])).GroupBy(row => keys[row]).OrderBy(static same => same.Key)];

    private static double WeighEvidence(KeyRangeSample ranges, Target target)
    {
        var variance = new ExplainedVariance([.. ranges.Targets], target.IsClassification);
        return WeighEvidence(GroupByValue([.. ranges.Keys], Enumerable.Range(0, ranges.Keys.Count)), variance);
    }

    /// <summary>Returns the standard errors by which neighboring values differ in their targets; 0 if they explain too little.</summary>
    private static double WeighEvidence(IGrouping<double, int>[] byValue, ExplainedVariance variance)
    {
        int[][] sets = Array.ConvertAll(byValue, static same => same.ToArray());
        double explained = variance.Between(sets);
        if (explained < MinShareOfVariance) return 0;
        (double unordered, double standardErrors) = variance.BetweenNeighbors(sets);
        return unordered < Math.Max(MinShareOfVariance, explained / 2) ? 0 : standardErrors;
    }

    private static void MakeCategory(TableDraft draft, ColumnProfile input)
    {
        ColumnProfile key = input with { Type = ColumnType.Category };
        draft.Inputs = [.. draft.Inputs.Select(other => other == input ? key : other)];
        draft.Set(draft.Profile.With(key));
    }

    private static void Note(TableDraft draft, string[] names, ColumnType type)
    {
        string subject = names is [var only] ? $"column '{only}' is" : $"each of the columns {NameLookup.List(names)} is";
        string finding = $"equal values have a similar '{draft.Target.Name}', but neighboring values do not";
        draft.Notices.Add(NoticeCode.ColumnType, type == ColumnType.Number
            ? $"{subject} read as a number, although {finding}: if it holds keys, pass {Declare("category")}"
            : $"{subject} read as a category, since {finding}: if it holds amounts, pass {Declare("number")}");

        string Declare(string other) => string.Join(' ', names.Select(name => $"--column {ShellWord.Quote($"{name}:{other}")}"));
    }

    // A store's area identifies it too, but must stay a number for new stores. Keys count from the start, or have a fixed width.
    public static bool IsNumbering(double first, double last, long count)
    {
        bool countsUp = first >= 0 && first <= Math.Max(1, last / 100) && last <= 10.0 * count;
        bool hasFixedWidth = first >= 100 && Math.Floor(Math.Log10(first)) == Math.Floor(Math.Log10(last));
        return countsUp || hasFixedWidth;
    }

    // The values may identify the declared groups, which are new at prediction time. And a row with a bad number must stay skipped.
    private static bool MayChangeType(TableDraft draft, ColumnProfile input) =>
        draft.Roles.Group is null && draft.Types.HasOnlyNumbers(input.Name);

    private static HashSet<string> ListCandidates(TableDraft draft)
    {
        if (!draft.Plan.Rules.FindsIntegerKeys || draft.Plan.Initial is not null || draft.Table.Window is not null) return [];
        TableProfile profile = draft.Profile;
        IEnumerable<string> repeatedIntegers =
            from input in draft.Inputs
            where input is { Type: ColumnType.Number, IsInteger: true, Distinct: >= FewestValues }
            where 2 * input.Distinct <= profile.Rows - input.Missing
            where profile.Reading.Find(input.Name) is { Unit: null, Signs: null, HasTimes: false }
            select input.Name;
        IEnumerable<string> declared = draft.Roles.Types.Keys.Concat(draft.Roles.ListSplitColumns(draft.Table));
        return [.. repeatedIntegers.Except(declared.Select(draft.Table.GetColumn))];
    }

    private static ColumnProfile[] ListSampled(TableDraft draft) =>
        [.. draft.Inputs.Where(static input => input.Type is not (ColumnType.Text or ColumnType.Sequence or ColumnType.Vector))];

    // Copies of a row would make every column look like a key. With few possible rows, however, equal ones arise by chance.
    private static int[] ListOriginalRows(KeySample sample, ColumnProfile[] columns)
    {
        ulong[] hashes = Array.ConvertAll(sample.CopyTargets(), BitConverter.DoubleToUInt64Bits);
        double possibleRows = hashes.Distinct().Count();
        for (int column = 0; column < columns.Length; column++)
        {
            possibleRows *= Math.Max(1, columns[column].Distinct);
            double[] keys = sample.CopyKeys(column);
            for (int row = 0; row < keys.Length; row++)
            {
                hashes[row] = ValidationSplit.Mix(hashes[row]) ^ BitConverter.DoubleToUInt64Bits(keys[row]);
            }
        }

        IEnumerable<int> rows = Enumerable.Range(0, hashes.Length);
        return possibleRows < 10.0 * hashes.Length ? [.. rows] : [.. rows.DistinctBy(row => hashes[row])];
    }
}
