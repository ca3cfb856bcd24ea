using Skein.Workloads.Scheduling;

namespace Skein.Workloads.Recommending;

/// <summary>The values of <c>--confidence</c> and <c>--regularization</c>.</summary>
internal readonly record struct AlsSetting(double Confidence, double Regularization);

/// <summary>
/// Chooses the settings that the user left open, by the NDCG of short fits on a validation split of the training pairs. The pairs that
/// score the model take no part. Free teams try the settings that the search may reach next, so the choice does not depend on the number
/// of ranks. All ranks make the same calls.
/// </summary>
/// <remarks>
/// A log's size is its rows plus 20 for each user and item. Up to a size of 1 million, vectors have 128 factors, or 64 for fewer than 500
/// items; larger logs get 64. The search scores about ten short fits on a tenth of the training pairs. Above a size of 2 million there is
/// no search: the confidence is 1 to 40, higher for sparser data, and the regularization is 0.5.
/// </remarks>
/// <param name="context">The job.</param>
/// <param name="log">The interactions.</param>
/// <param name="pairs">This rank's share of its team's copy of the training pairs.</param>
internal sealed class AlsSearch(LearnerContext context, LogSummary log, TeamPairs pairs)
{
    /// <summary>Work is counted in interactions, of which a user's or an item's factorization costs about so many.</summary>
    public const int WorkPerVector = 20;

    private const int UsualFactors = 64, TrialSteps = 4, FewestPairs = 300, FewestItemsForWideVectors = 500;
    private const double MinRegularization = 0.04, MaxRegularization = 1.5, MinConfidence = 0.3, MaxConfidence = 400;
    private const int MaxWorkForWideVectors = 1_000_000, MaxWork = 2_000_000, MaxScoresPerTrial = 50_000_000;

    // A trial must be this much better, so that the search does not wander on a plateau.
    private const double Margin = 1.002;

    private readonly InteractionShard split = Split(pairs, log.Catalog, context.Options.Seed);

    /// <summary>Returns the default of <c>--factors</c>. Longer vectors rank better, but cost four times as much.</summary>
    public static int FactorsOf(LogSummary log) =>
        log.Catalog.Length >= FewestItemsForWideVectors && CountWork(log) <= MaxWorkForWideVectors ? 2 * UsualFactors : UsualFactors;

    public static long CountWork(LogSummary log) => log.Rows + (WorkPerVector * (log.Users + log.Catalog.Length));

    /// <summary>Returns whether a new job leaves a setting open, and its log is small enough to search on.</summary>
    public static bool IsWanted(TaskOptions given, LogSummary log) => given.Initial is null
        && (given.Confidence is null || given.Regularization is null) && CountWork(log) <= MaxWork;

    /// <summary>Returns the best setting near <paramref name="best"/>, which a log keeps if it is too small.</summary>
    /// <exception cref="OperationCanceledException">Any rank was cancelled.</exception>
    public AlsSetting Improve(AlsSetting best, int width)
    {
        long heldOut = SharedReading.Of(context.Group).Total(context.Teams.IsFirst ? split.HeldOut.Cells.Length : 0);
        if (heldOut < FewestPairs) return best;

        TaskOptions given = context.Options;
        try
        {
            // Short vectors find the region cheaply. Longer ones tend to need more regularization.
            if (given.Regularization is null) best = Climb(best, Math.Min(width, UsualFactors), new(1, 2));
            if (given.Confidence is null) best = Climb(best, Math.Min(width, UsualFactors), new(3, 1));
            if (given.Regularization is null) best = Climb(best, width, new(1, 1.4));
            // Trials that were started early and never needed would compete with the final fit.
            context.Scheduler.CancelAll();
            return best;
        }
        finally
        {
            // The trials read only arrays, so there is nothing to free.
            context.Scheduler.Leave(free: static () => { });
        }
    }

    // Walks down by a ratio while that helps, or else up.
    private AlsSetting Climb(AlsSetting start, int factors, AlsSetting ratio)
    {
        AlsSetting[] down = [.. ListPath(start, new(1 / ratio.Confidence, 1 / ratio.Regularization))];
        AlsSetting[] up = [.. ListPath(start, ratio)];
        AlsSetting best = start;
        foreach (AlsSetting[] path in (AlsSetting[][])[down, up])
        {
            for (int at = 0; at < path.Length; at++)
            {
                // Until the first move, either direction may be the right one.
                IEnumerable<AlsSetting> likely = at == 0 && path == down ? Interleave(up, path[1..]) : path[(at + 1)..];
                long[] gains = Compare([best, path[at]], likely, factors);
                if (gains[1] <= Margin * gains[0]) break;
                best = path[at];
            }

            if (best != start) break;
        }

        return best;
    }

    private static IEnumerable<AlsSetting> ListPath(AlsSetting from, AlsSetting ratio)
    {
        while (true)
        {
            from = new(from.Confidence * ratio.Confidence, from.Regularization * ratio.Regularization);
            bool isInRange = ratio.Confidence == 1
                ? from.Regularization is >= MinRegularization and <= MaxRegularization
                : from.Confidence is >= MinConfidence and <= MaxConfidence;
            if (!isInRange) yield break;
            yield return from;
        }
    }

    private static IEnumerable<AlsSetting> Interleave(AlsSetting[] first, AlsSetting[] second) =>
        first.Index().Concat(second.Index()).OrderBy(static one => one.Index).Select(static one => one.Item);

    /// <summary>Returns the gains of the needed settings, while any free teams try the likely ones.</summary>
    private long[] Compare(AlsSetting[] needed, IEnumerable<AlsSetting> likely, int factors)
    {
        int freeTeams = Math.Max(0, context.Teams.Count - needed.Length);
        ScheduledFit[] trials = [.. needed.Concat(likely.Take(freeTeams)).Select(setting => CreateTrial(setting, factors))];
        string[] names = Array.ConvertAll(trials[..needed.Length], static trial => trial.Name);
        byte[][] gains = context.Scheduler.Complete(new(context.Teams, trials), names, context.Stopping)
            ?? throw new OperationCanceledException("the job was cancelled", context.Stopping);
        return Array.ConvertAll(gains, static gain => BitConverter.ToInt64(gain));
    }

    private ScheduledFit CreateTrial(AlsSetting setting, int factors)
    {
        string name = FormattableString.Invariant($"{factors}/{setting.Confidence:R}/{setting.Regularization:R}");
        return new(name, slot => BitConverter.GetBytes(RunTrial(setting, factors, slot)));
    }

    private long RunTrial(AlsSetting setting, int factors, FitSlot slot)
    {
        ReadingGroup team = SharedReading.Of(slot.Team);
        var trial = new Alternation(slot.Team!, split.Users, split.Training, log.Catalog, factors);
        AlsConstants constants = trial.ConstantsOf(setting, log.TypicalWeight);
        var items = new float[log.Catalog.Length * constants.Factors];
        trial.Randomize(items, constants, context.Options.Seed);
        for (int step = 0; step < TrialSteps; step++)
        {
            bool[] areStopped = team.Concat(slot.Stopping.IsCancellationRequested);
            if (areStopped.Contains(true)) return 0;
            trial.Step(items, constants);
        }

        var ranker = new FoldInRanker(log.Catalog, new(items, constants), Array.ConvertAll(trial.Popularity, static count => (float)count));
        var score = new RankingScore(log, split, isTest: false);
        int[] users = score.Choose(team, MaxScoresPerTrial / log.Catalog.Length).Users;
        return score.TotalGain(ranker, users, RankingScore.ShareAmong(team));
    }

    private static InteractionShard Split(TeamPairs pairs, string[] catalog, long seed)
    {
        Identifier[] items = Array.ConvertAll(catalog, static name => Identifier.Of(name));
        var marked = SparseRows.Of(pairs.ByUser.Sizes());
        for (int user = 0, at = 0; user < marked.Count; user++)
        {
            foreach (Cell cell in pairs.ByUser[user])
            {
                // Another seed makes this split independent of the log's own.
                double draw = HoldOut.Draw(Interaction.PairOf(pairs.Users[user], items[cell.Index]), ~seed);
                marked.Cells[at++] = cell with { Index = InteractionShard.Mark(cell.Index, isTest: false, draw < HoldOut.DefaultShare) };
            }
        }

        return InteractionShard.Of(pairs.Users, marked, keepsUnsplit: false);
    }
}
