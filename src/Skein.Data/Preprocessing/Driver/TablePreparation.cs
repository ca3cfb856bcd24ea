using Skein.Data.Preprocessing.Plan;
using Skein.Data.Tables.Shares;

namespace Skein.Data.Preprocessing.Driver;

/// <summary>
/// The driver, which runs the stages of a plan in order. When it reaches the first stage of a pass, it reads the rows once for all stages
/// of that pass, and merges their statistics over the ranks.
/// </summary>
internal static class TablePreparation
{
    /// <summary>Runs stages on this rank's share of the tables, whose columns stay parsed for encoding. Collective.</summary>
    /// <exception cref="InvalidDataException">The data is bad.</exception>
    /// <exception cref="ArgumentException">The plan does not suit the data.</exception>
    public static TableDraft Run(TablePlan plan, OpenedTables files, IReadOnlyList<TableStage> stages, ReadingGroup group)
    {
        DataCopies.CheckSplitFiles(group, files.Training.Name, files.Test is not null, files.Validation is not null);
        Table table = plan.Initial is { } initial ? files.Training.ForRetraining(initial.Reading, initial.Inputs) : files.Training;
        Table share = table.ShareOf(group);
        RowLimit.CheckDeclared(share);
        var draft = new TableDraft(plan, files, share);

        Dictionary<TableStage, IRowCollector[]> statistics = [];
        foreach (TableStage stage in stages)
        {
            if (stage.Pass == TablePass.Types) draft.Types.Expect(stages.SelectMany(any => any.ListTypedColumns(draft)));
            if (!statistics.ContainsKey(stage)) RunPass(draft, FindSharing(stage, stages), statistics);
            stage.End(draft, statistics[stage]);
            statistics.Remove(stage);
        }

        return draft;
    }

    /// <summary>Runs stages in this process alone, for a caller that does not encode the rows.</summary>
    public static TableDraft RunAlone(TablePlan plan, OpenedTables files, IReadOnlyList<TableStage> stages)
    {
        TableDraft draft = Run(plan, files, stages, ReadingGroup.Alone);
        draft.Release();
        return draft;
    }

    private static TableStage[] FindSharing(TableStage first, IReadOnlyList<TableStage> all) =>
        first.Pass == TablePass.Preview ? [first] : [.. all.Where(stage => stage.Pass == first.Pass)];

    private static void RunPass(TableDraft draft, TableStage[] stages, Dictionary<TableStage, IRowCollector[]> statistics)
    {
        IRowCollector[][] ofStages = Array.ConvertAll(stages, stage => stage.Begin(draft).ToArray());
        IRowCollector[] own = [.. ofStages.SelectMany(static collectors => collectors)];
        if (own.Length > 0) PassReader.Read(draft, stages[0].Pass, own);
        IRowCollector[] merged = RowPass.Merge(draft.Table, own, () => [.. stages.SelectMany(stage => stage.Begin(draft))]);

        int start = 0;
        for (int stage = 0; stage < stages.Length; stage++)
        {
            int end = start + ofStages[stage].Length;
            statistics[stages[stage]] = merged[start..end];
            start = end;
        }
    }
}
