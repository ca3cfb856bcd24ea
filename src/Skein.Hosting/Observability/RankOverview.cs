namespace Skein.Hosting.Observability;

/// <summary>Finds the ranks that stand out in their latest steps, for views that have no room for all. Immutable.</summary>
/// <remarks>
/// A slow rank works at least 1.25 times as long as the median. With 1,024 ranks, the live view reads the files every 8 s, and the
/// dashboard and <c>--hang-after</c> every 16 s, so a hang is reported up to 32 s late. The dashboard then renews its diagnosis about every
/// two minutes.
/// <c>skein top</c> shows at most 16 ranks, beginning with the slow and silent ones. Above 64 ranks, the dashboard shows the history of
/// only 24, and prefers those that differ most now. It may therefore omit a rank that was slow only earlier.
/// </remarks>
internal sealed class RankOverview
{
    /// <summary>The number of ranks whose files are cheap enough to read at every refresh.</summary>
    public const int FewRanks = 64;

    // Ranks write their lines at different moments.
    private static readonly TimeSpan Lateness = TimeSpan.FromSeconds(5);

    private readonly RankState[] behind;
    private readonly RankState[] slow;

    public RankOverview(IReadOnlyList<RankState> ranks)
    {
        Ranks = ranks;
        long step = Median(static rank => rank.Step);
        TimeSpan silence = Median(static rank => rank.Silence);
        UsualSeconds = Median(static rank => rank.WorkSeconds);
        behind = [.. ranks.Where(rank => rank.Step < step && rank.Silence > silence + Lateness).OrderBy(static rank => rank.Step)];
        IEnumerable<RankState> slowestFirst = ranks.Except(behind).OrderByDescending(static rank => rank.WorkSeconds);
        slow = [.. slowestFirst.TakeWhile(rank => rank.WorkSeconds > SlowSpell.Slower * UsualSeconds)];

        T Median<T>(Func<RankState, T> value) where T : struct => ranks.Select(value).Order().ElementAtOrDefault(ranks.Count / 2);
    }

    public IReadOnlyList<RankState> Ranks { get; }

    /// <summary>The median of <see cref="RankState.WorkSeconds"/>.</summary>
    public double UsualSeconds { get; }

    /// <summary>Returns the factor by which a reader of every rank's files lengthens its interval, to keep its load constant.</summary>
    public static int IntervalFactor(int ranks) => Math.Max(1, (ranks + FewRanks - 1) / FewRanks);

    /// <summary>Returns the slowest ranks, then some that have fallen behind, then evenly spaced ones for comparison.</summary>
    public IEnumerable<RankState> Choose(int count)
    {
        if (Ranks.Count <= count) return Ranks;
        IEnumerable<RankState> spaced = Enumerable.Range(0, count).Select(at => Ranks[at * Ranks.Count / count]);
        return slow.Take(count / 2).Union(behind.Take(count / 4)).Union(spaced).Take(count);
    }

    /// <summary>Names the outliers among all ranks.</summary>
    public string Describe()
    {
        List<string> parts = [];
        if (slow.Length > 0) parts.Add($"slow: rank {RankList.Format(slow.Select(static rank => rank.Rank))}");
        if (behind.Length > 0) parts.Add($"silent and behind: rank {RankList.Format(behind.Select(static rank => rank.Rank))}");
        return parts.Count == 0 ? "their latest steps are alike" : string.Join("; ", parts);
    }
}
