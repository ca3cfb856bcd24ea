namespace Skein.Data.Preprocessing;

/// <summary>
/// Warns when a random split flatters a model: when rows with the same identifier, or close in time, have similar targets. It also looks
/// at the ignored columns, because identifiers are often among them.
/// </summary>
internal sealed class SplitCheck : StatisticStage<KeySample>
{
    private const int SampledRows = 50_000, MostColumns = 16, MostIgnored = 64, FewestRows = 40, Periods = 20, Neighbors = 4;

    // The share of the variance that must lie between small sets of consecutive rows.
    private const double OfNeighbors = 0.25;

    public override TablePass Pass => TablePass.Training;

    public override IEnumerable<string> ListTypedColumns(TableDraft draft) => IsSplitAtRandom(draft) ? ListIgnored(draft) : [];

    protected override IEnumerable<KeySample> CreateStatistics(TableDraft draft)
    {
        long interval = 1 + (draft.Profile.Rows / SampledRows);
        return FindSuspects(draft).Select(suspect =>
            new KeySample([suspect.Spec], interval, draft.Split.FirstRow) { IncludesHeldOut = true, ReadKey = suspect.ReadKey });
    }

    protected override void Apply(TableDraft draft, KeySample[] statistics)
    {
        if (statistics is []) return;
        var variance = new ExplainedVariance(statistics[0].CopyTargets(), draft.Target.IsClassification);
        SplitSuspect[] strongestFirst =
        [
            .. from column in FindSuspects(draft).Zip(statistics)
               let evidence = WeighEvidence(column.First, column.Second.CopyKeys(0), variance)
               where evidence >= 1
               orderby evidence descending
               select column.First,
        ];

        string target = draft.Target.Name;
        if (Array.Find(strongestFirst, static suspect => !suspect.IsTime)?.Spec.Name is { } group)
        {
            draft.Notices.Add(NoticeCode.GroupLeakage,
                $"rows with the same '{group}' have a similar '{target}', and a random split puts them on both sides, so the metrics are "
                + $"too good for a new '{group}': pass --group-column {ShellWord.Quote(group)}");
        }

        if (Array.Find(strongestFirst, static suspect => suspect.IsTime)?.Spec.Name is { } time)
        {
            draft.Notices.Add(NoticeCode.TimeLeakage,
                $"'{target}' drifts with '{time}', so the metrics of a random split are too good for later data: pass --time-column "
                + ShellWord.Quote(time));
        }
    }

    public static bool IsSplitAtRandom(TableDraft draft) =>
        draft is { Files.Test: null, Roles: { Group: null, Time: null }, Plan: { Fold: null, Window: null }, Table.Window: null };

    private static IEnumerable<string> ListIgnored(TableDraft draft)
    {
        Table table = draft.Table;
        IEnumerable<string> ignored = table.ColumnNames.Intersect(draft.Roles.Ignored.Select(table.GetColumn));
        return ignored.Where(name => name != draft.Roles.Weight && !draft.Inputs.Any(input => input.Name == name)).Take(MostIgnored);
    }

    private static IEnumerable<SplitSuspect> FindSuspects(TableDraft draft)
    {
        long rows = draft.Profile.Rows;
        if (!IsSplitAtRandom(draft) || rows < FewestRows) return [];
        IEnumerable<ColumnProfile> used = draft.Profile.Columns.Where(column => column.Name != draft.Labeling[^1].Name);
        ColumnProfile[] ignored = [.. ListIgnored(draft).Select(name => TryInfer(draft.Types, name)).OfType<ColumnProfile>()];
        return used.Select(column => SplitSuspect.From(column, rows, isIgnored: false))
            .Concat(ignored.Select(column => SplitSuspect.From(column, rows, isIgnored: true)))
            .OfType<SplitSuspect>()
            .OrderBy(static suspect => suspect.Least)
            .ThenBy(static suspect => suspect.Spec.Name, StringComparer.Ordinal)
            .Take(MostColumns);
    }

    // A column may have been ignored because it cannot be read, which must not fail the job.
    private static ColumnProfile? TryInfer(TypeSurvey types, string name)
    {
        try
        {
            return types.InferColumn(name);
        }
        catch (InvalidDataException)
        {
            return null;
        }
    }

    /// <summary>Returns how many times the column explains the share of the variance that counts.</summary>
    private static double WeighEvidence(SplitSuspect suspect, double[] keys, ExplainedVariance variance)
    {
        int[] rows = Array.FindAll(CellKeys.Order(keys), row => double.IsFinite(keys[row]));
        if (rows.Length < FewestRows) return 0;
        if (suspect.IsTime)
        {
            double ofPeriods = variance.Between(rows.Chunk(Math.Max(Neighbors, rows.Length / Periods)));
            double ofNeighbors = variance.Between(rows.Chunk(Neighbors));
            return Math.Max(ofPeriods / suspect.Least, ofNeighbors / OfNeighbors);
        }

        int[][] groups = [.. rows.GroupBy(row => keys[row]).Select(static group => group.ToArray())];
        double ofEqualValues = variance.Between(groups);
        // A quantity explains the target as well through similar values as through equal ones. An identifier does not.
        IEnumerable<int[]> similarValues = groups.Select(static group => group[0]).Chunk(2);
        bool isQuantity = suspect.MayBeQuantity && variance.Between(similarValues, standardErrors: 0) > ofEqualValues / 2;
        return isQuantity ? 0 : ofEqualValues / suspect.Least;
    }
}
