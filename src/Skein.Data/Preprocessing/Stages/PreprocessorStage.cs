using Skein.Data.Preprocessing.Encoders;

namespace Skein.Data.Preprocessing.Stages;

/// <summary>Joins the encoders and the target into the <see cref="TableDraft.Preprocessor"/>, and names the columns left over.</summary>
internal sealed class PreprocessorStage : DecisionStage
{
    private const int MaxNames = 10;
    private const string KeyByName = "' is read as identifier because of its name";

    protected override void Apply(TableDraft draft)
    {
        FittedColumns fitted = draft.Get<FittedColumns>();
        bool keepsTrends = draft.Table.Options.KeepsEarlierReadings;
        TablePreprocessor preprocessor = draft.Plan.Initial is { } initial
            ? KeptColumns.Extend(initial, fitted, draft.Target, draft.Profile.Reading, keepsTrends, draft.Notices)
            : Create(draft, fitted);
        VocabularySize.Check(preprocessor.Columns);
        draft.Set(preprocessor.With(draft.Plan.Numbers));
    }

    private static TablePreprocessor Create(TableDraft draft, FittedColumns fitted)
    {
        ColumnEncoder[] encoders = [.. fitted.Encoders.OfType<ColumnEncoder>()];
        if (encoders is []) throw InputStage.NoInputs(draft.Table);

        // The notes below name the identifiers, with the same remedy.
        draft.Notices.RemoveAll(static notice => notice.Text.Contains(KeyByName, StringComparison.Ordinal));
        string[] accounted = [draft.Target.Name, .. draft.LeftOut, .. encoders.Select(static encoder => encoder.Name)];
        IEnumerable<ColumnProfile> unused = draft.Profile.Columns.ExceptBy(accounted, static column => column.Name);
        foreach (IGrouping<string, ColumnProfile> columns in unused.GroupBy(ExplainUnused))
        {
            string names = string.Join(", ", columns.Take(MaxNames).Select(static column => $"'{column.Name}'"));
            string more = columns.Count() > MaxNames ? ", …" : "";
            draft.Notices.Add(NoticeCode.UnusedColumn, $"left out {names}{more}: {columns.Key}");
        }

        return new(encoders, draft.Target) { Reading = draft.Profile.Reading, Quantiles = fitted.Quantiles };
    }

    private static string ExplainUnused(ColumnProfile column) => column.Type == ColumnType.Identifier
        ? "an identifier does not generalize to new rows; --column NAME:TYPE overrides the type"
        : "constant, empty, or without repeated values in the training rows";
}
