using Skein.Data.Preprocessing.Plan;
using Skein.Data.Preprocessing.Stages;

namespace Skein.Data.Preprocessing.Decisions;

/// <summary>
/// Prepares the table of a run. The first preparation runs all stages, and records their <see cref="TableDecisions"/>. A later one restores
/// those, and runs only the stages that read the rows' keys and the test data. So a new or changed stage never affects a resumed run.
/// </summary>
internal static class DecidedTables
{
    /// <summary>Follows the stored decisions if they are those of these rows, and otherwise makes new ones. Collective.</summary>
    /// <returns>A draft that has its <see cref="TableDecisions"/>, unless <paramref name="decisions"/> is null.</returns>
    /// <inheritdoc cref="TablePreparation.Run" path="/exception"/>
    public static TableDraft Prepare(
        TablePlan plan, OpenedTables files, IReadOnlyList<TableStage> stages, ReadingGroup group, RunDecisions? decisions)
    {
        if (decisions is null) return TablePreparation.Run(plan, files, stages, group);
        TableDecisions? stored = decisions.Find<TableDecisions>(TableDecisions.Name);
        bool isSplitAlike = stored?.Refit == plan.Refit && stored.Leak == plan.Leak;
        if (isSplitAlike && Follow(stored!, plan, files, stages, group) is { } followed) return followed;

        // The folds must divide the rows among them, although some are prepared only after a resume.
        PackedRoles[] folds = decisions.OfJob?.Find<TableDecisions>(TableDecisions.Name)?.Folds ?? [];
        PackedRoles? fold = plan.Fold is { } index ? folds.ElementAtOrDefault(index) : null;
        return Decide(plan, files, stages, group, fold);
    }

    /// <summary>Prepares a table as it was decided; returns null if its rows have changed since. Collective.</summary>
    public static TableDraft? Follow(
        TableDecisions stored, TablePlan plan, OpenedTables files, IReadOnlyList<TableStage> stages, ReadingGroup group)
    {
        TableDraft? begun = null;
        TableStage[] following =
        [
            new Step(draft => Restore(begun = draft, stored)),
            new DigestStage(TablePass.Labels, (draft, digest) => RequireSame(draft, digest == stored.Digest)),
            .. stages.Where(static stage => stage is KeyStage or TestKeyStage or SplitStage),
            new Step(RestoreFinalTypes),
            new DigestStage(TablePass.Test, (draft, digest) => RequireSame(draft, digest == stored.TestDigest)),
            .. stages.Where(static stage => stage.Pass == TablePass.Test),
        ];
        try
        {
            ColumnSpec[] inputs = [.. stored.Inputs.Select(static input => input.ToSpec())];
            files = files with { Training = files.Training.ForRetraining(TableReading.FromJson(stored.Reading), inputs) };
            plan = plan with { Initial = null, Refit = stored.Refit, Leak = stored.Leak };
            TableDraft draft = TablePreparation.Run(plan, files, following, group);
            draft.Notices.Clear();
            draft.Notices.AddRange(stored.Notices);
            return draft;
        }
        catch (InvalidDataException)
        {
            // Changed files may not even be readable as before. If they are bad, deciding anew says why.
            begun?.Release();
            return null;
        }
    }

    /// <summary>Returns the split that gave a run its score. After a refit, it holds out the scored rows. Collective.</summary>
    public static ValidationSplit FindScoredSplit(TableDraft draft)
    {
        TableSplit split = draft.Split;
        if (draft.Find<TableDecisions>() is not { Refit: true, Folds: [var scored] }) return split.Sides;
        RowRole[] roles = split.Keys.Divide([.. split.Roles], usable => scored.Read(usable.Count, usable.Group)!);
        roles.AsSpan().Replace(RowRole.Test, RowRole.Validation);
        return ValidationSplit.Record(draft.ClassRows, split.Keys, roles);
    }

    private static TableDraft Decide(
        TablePlan plan, OpenedTables files, IReadOnlyList<TableStage> stages, ReadingGroup group, PackedRoles? fold)
    {
        string digest = "", testDigest = "";
        IReadOnlyList<ColumnProfile> inputs = [];
        List<TableStage> recording = [.. stages, new DigestStage(TablePass.Test, (_, found) => testDigest = found)];
        recording.Insert(recording.FindIndex(static stage => stage is KeyStage), new DigestStage(TablePass.Labels, TakeRows));
        if (fold is not null) recording.Insert(0, new Step(draft => draft.Set(new FoldRows(fold))));
        TableDraft draft = TablePreparation.Run(plan, files, recording, group);

        PackedRoles? split = PackedRoles.Gather(draft.Split.Roles, group);
        PackedRoles[] folds = DrawFolds(plan, draft.Split);
        draft.Set(new TableDecisions
        {
            Digest = digest,
            TestDigest = testDigest,
            Build = TableDecisions.ThisBuild,
            Plan = PlanDigest.Compute(plan),
            ColumnNames = ListColumnNames(draft.Table),
            Reading = draft.Profile.Reading.ToJson(),
            Roles = draft.Roles,
            Rows = draft.Profile.Rows,
            Columns = draft.Profile.Columns,
            Inputs = inputs,
            ClassRows = draft.ClassRows,
            Refit = plan.Refit,
            Leak = plan.Leak,
            FoundLeak = draft.Find<SplitLeak>(),
            Split = split,
            Folds = folds,
            Target = draft.Target,
            Preprocessing = draft.Find<TablePreprocessor>()?.ToJson(),
            ModelReading = draft.Find<TableReading>()?.ToJson(),
            Weights = draft.Find<MeanWeights>(),
            Notices = [.. draft.Notices],
        });
        return draft;

        void TakeRows(TableDraft unsplit, string found)
        {
            digest = found;
            inputs = unsplit.Inputs;
        }
    }

    private static PackedRoles[] DrawFolds(TablePlan plan, TableSplit split)
    {
        bool areTooMany = split.Sides.TrainingRows * (plan.Folds ?? 1) > PackedRoles.MaxCount;
        if (!plan.IsScoredEarlier || plan.Fold is not null || areTooMany) return [];
        RowKeys usable = split.ScoringKeys.Of(split.Roles, RowRole.Training);
        return [.. usable.DrawScoredSplits(plan.Folds, plan.ValidationSplit, plan.Seed).Select(Pack)];

        PackedRoles Pack(RowRole[] roles) => PackedRoles.Gather(roles, usable.Group)!;
    }

    private static void Restore(TableDraft draft, TableDecisions stored)
    {
        Table table = draft.Table;
        RequireSame(draft, ListColumnNames(table).SequenceEqual(stored.ColumnNames));
        draft.Set(stored);
        draft.Roles = stored.Roles;
        draft.Set(TableProfile.Restore(stored.Rows, stored.Columns, table.Options.Trained!));
        draft.Inputs = stored.Inputs;
        draft.ClassRows = stored.ClassRows;
        draft.Set(stored.Target);
        ColumnKind targetKind = stored.Target.IsClassification ? ColumnKind.Text : ColumnKind.Number;
        draft.Labeling = [.. RowWeights.SpecIn(table, stored.Roles.Weight), new(table.GetColumn(stored.Roles.Target), targetKind)];

        if (stored.Preprocessing is { } preprocessing) draft.Set(TablePreprocessor.FromJson(preprocessing));
        if (stored.Weights is { } weights) draft.Set(weights);
        TableReading? ofModel = TableReading.FromJson(stored.ModelReading);
        if (ofModel is not null) draft.Set(ofModel);
        draft.Test = draft.Files.Test?.As(ofModel ?? draft.Profile.Reading).ShareOf(table.Group);
    }

    private static void RestoreFinalTypes(TableDraft draft)
    {
        if (draft.Find<TablePreprocessor>() is not { } preprocessor) return;
        var types = preprocessor.Columns.ToDictionary(static column => column.Name, static column => column.Type);
        draft.Inputs = [.. draft.Inputs.Select(input => input with { Type = types.GetValueOrDefault(input.Name, input.Type) })];
    }

    private static string[] ListColumnNames(Table table) => [.. table.ColumnNames.Order(StringComparer.Ordinal)];

    private static void RequireSame(TableDraft draft, bool isSame)
    {
        if (!isSame) throw ValidationSplit.Changed(draft.Table.Name);
    }

    private sealed class Step(Action<TableDraft> apply) : DecisionStage
    {
        protected override void Apply(TableDraft draft) => apply(draft);
    }
}
