using Skein.Data.Prediction;

namespace Skein.Jobs;

/// <summary>Says which rows a run's metrics come from. Immutable.</summary>
public sealed record ValidationSummary
{
    /// <summary>
    /// How the rows were held out: <c>random</c>, <c>group</c>, <c>time</c> (also with groups), or <c>file</c> for separate test data.
    /// </summary>
    public required string Kind { get; init; }

    /// <summary>The number of held-out rows, over all folds.</summary>
    public required long Rows { get; init; }

    /// <summary>The number of folds; null without cross-validation.</summary>
    public int? Folds { get; init; }

    /// <summary>The column whose groups stayed on one side, or null.</summary>
    public string? GroupColumn { get; init; }

    /// <summary>The column by which the latest rows were held out, or null.</summary>
    public string? TimeColumn { get; init; }

    /// <summary>
    /// Any other choice that the held-out rows decided, such as the threshold, which makes the metrics optimistic; null if none.
    /// </summary>
    public string? Note { get; init; }

    /// <summary>Whether each site of a federation has split its own rows.</summary>
    internal bool IsChosenBySites { get; init; }

    internal static ValidationSummary Of(TaskData data, TaskScore score) => new()
    {
        Kind = data.HeldOut.Kind,
        Rows = score.Rows,
        Folds = data.Options.Folds,
        GroupColumn = data.HeldOut.GroupColumn,
        TimeColumn = data.Options.TimeColumn ?? data.Options.Leak?.Time,
        Note = score.Note,
    };

    internal string ForPeople()
    {
        string rows = Kind switch
        {
            "file" => "separate test data",
            "time" when TimeColumn is null => "the last rows",
            "time" => $"the latest rows by '{TimeColumn}'{(GroupColumn is null ? "" : $", in separate groups of '{GroupColumn}'")}",
            "group" => $"whole groups of '{GroupColumn}'",
            _ => "random rows",
        };
        string folds = Folds is null
            ? ""
            : $"{(Kind == "file" ? ", after" : ", in")} {Folds} folds; the saved model was trained on all rows";
        string sites = IsChosenBySites ? ", unless a site has chosen others" : "";
        return Notice.Printable($"held out: {rows}{folds}{sites}");
    }
}
