using Skein.Data.Preprocessing.Plan;

namespace Skein.Jobs.Federated.Data;

/// <summary>Decides what a federation does with groups or a drift that a table's check finds. The saved model must lose nothing.</summary>
/// <remarks>
/// Without the latest rows, a model of a trend is several times worse, and a site cannot make its federation refit. Nor may it tell the
/// coordinator of the finding. So a site whose split cannot change keeps its flattering rows out of the score.
/// </remarks>
internal static class SiteLeaks
{
    /// <summary>The hint for a coordinator that has got no score.</summary>
    public const string ReasonForNoScore =
        "A site also sends none if it finds groups or a drift in its rows, and its own output then names the option to pass";

    /// <summary>Returns whether a refit would learn the rows that a leak holds out.</summary>
    /// <remarks>A network's refit keeps the first preprocessing, which clips the times to those of the first training rows.</remarks>
    public static bool CanFollow(SchemaFederation task, SplitLeak leak) => task.Refits && (task.Learner is not null || leak.Time is null);

    /// <summary>Returns the split in which the test rows train too, and replaces the warnings about their score.</summary>
    public static SiteSplit WithholdScore(SiteSplit split, SplitLeak leak, string target, List<Notice> notices)
    {
        string option = leak.Time is { } time ? $"--time-column {ShellWord.Quote(time)}" : $"--group-column {ShellWord.Quote(leak.Group!)}";
        notices.RemoveAll(static notice => notice.Kind is NoticeCode.GroupLeakage or NoticeCode.TimeLeakage);
        notices.Add(NoticeCode.HeldOutRows,
            $"{leak.Describe(target)}, so random rows would flatter the model: this site trains on its test rows too, and adds nothing "
            + $"to the score. For a score, pass --test-data, or {option}, whose held-out rows the model does not learn");
        HashSet<int> tested = [.. split.Test!.Rows];
        return split.MoveToTraining(tested.Contains) with { WithholdsScore = true, TestBlocks = null };
    }
}
