using Skein.Hosting.Observability.Traces;

namespace Skein.Hosting.Observability.Dashboard;

/// <summary>The last collectives of a run's ranks, as their flight recorders have them.</summary>
/// <param name="Costs">What they have cost, the dearest kind first.</param>
/// <param name="Kinds">What <paramref name="Ranks"/> refer to.</param>
/// <param name="Began">When the time begins that <paramref name="Ranks"/> cover, in milliseconds since 1970.</param>
/// <param name="Seconds">How long the time is that <paramref name="Ranks"/> cover.</param>
/// <param name="Ranks">Who was in which when.</param>
/// <param name="Links">How fast the network was from each rank to each that it has sent to over TCP.</param>
internal sealed record RunCalls(
    IReadOnlyList<RunCalls.Cost> Costs, IReadOnlyList<RunCalls.Kind> Kinds, double Began, double Seconds,
    IReadOnlyList<RunCalls.RankCalls> Ranks, IReadOnlyList<RunCalls.Link> Links)
{
    // As many as a screen can tell apart, and few enough to send them again and again.
    private const int MaxShown = 2000;
    private const int MaxOfRank = 100;

    // What ranks say when they meet is too short to tell how fast the network is.
    private const long FewestBytes = 1 << 20;

    /// <summary>Reads them from the run's folder, also while it runs.</summary>
    /// <param name="directory">The folder.</param>
    /// <param name="chosen">The ranks to read if the run has too many; without any, its first ones are read.</param>
    public static RunCalls Read(string directory, params int[] chosen)
    {
        SortedDictionary<int, string> files = RunFiles.Find(directory, RunFiles.RankRecorder);
        bool readsChosen = files.Count > RankOverview.FewRanks && chosen.Length > 0;
        int[] wanted = [.. readsChosen ? chosen.Where(files.ContainsKey) : files.Keys.Take(RankOverview.FewRanks)];
        IReadOnlyList<FlightRecording> aligned = RankClock.Align(FlightRecording.ReadRecent([.. wanted.Select(rank => files[rank])]));
        List<FlightRecording> all =
            [.. aligned.Where(static rank => rank.Entries.Count > 0).OrderBy(rank => Array.IndexOf(wanted, rank.Rank))];
        if (all.Count == 0) return new RunCalls([], [], 0, 0, [], []);
        int shown = Math.Min(MaxOfRank, MaxShown / all.Count);
        // A time that all ranks tell of.
        long began = all.Max(rank => rank.Entries[^Math.Min(shown, rank.Entries.Count)].Began);
        long now = all.Max(static rank => Math.Max(rank.Alive, rank.Entries[^1].Ended ?? 0));
        long ended = all.Max(rank => rank.Entries[^1].Ended ?? now);
        var kinds = new Dictionary<Kind, int>();
        RankCalls[] ranks =
        [
            .. all.Select(rank => new RankCalls(rank.Rank,
            [
                .. rank.Entries.TakeLast(shown).Where(call => (call.Ended ?? ended) >= began).Select(call => new[]
                {
                    NumberOf(new Kind(call.Collective, call.Bytes, call.Site)), Microseconds(call.Began - began),
                    Microseconds((call.Ended ?? ended) - call.Began),
                }),
            ])),
        ];
        IEnumerable<Cost> costs = all.SelectMany(static rank => rank.Entries)
            .Where(static call => call is { State: CallState.Done, Ended: not null })
            .GroupBy(static call => call.Collective).Select(Cost.Of).OrderByDescending(static cost => cost.Seconds);
        IEnumerable<Link> links = all.SelectMany(static rank => rank.Links
            .Where(static link => link.BytesPerSecond > 0 && link.Bytes >= FewestBytes)
            .Select(link => new Link(rank.Rank, link.To, link.BytesPerSecond)));
        return new RunCalls([.. costs], [.. kinds.Keys], began / 1e6, (ended - began) / 1e9, ranks, [.. links]);

        int NumberOf(Kind kind)
        {
            if (!kinds.TryGetValue(kind, out int number)) kinds.Add(kind, number = kinds.Count);
            return number;
        }
    }

    private static int Microseconds(long nanoseconds) => (int)Math.Clamp(nanoseconds / 1000, int.MinValue, int.MaxValue);

    /// <summary>A collective with its size in bytes, and the line that calls it.</summary>
    internal sealed record Kind(string Collective, long Bytes, string Site);

    /// <summary>The calls of a rank: of each the number of its kind, and its beginning and length in microseconds.</summary>
    internal sealed record RankCalls(int Rank, IReadOnlyList<int[]> Calls);

    /// <summary>The network between two ranks, in one direction.</summary>
    internal sealed record Link(int From, int To, double BytesPerSecond);

    /// <summary>The cost of collectives of one kind.</summary>
    /// <param name="Collective">The kind.</param>
    /// <param name="Calls">How many calls there were, over all ranks.</param>
    /// <param name="Bytes">What a call was about, in the median.</param>
    /// <param name="Seconds">How long all took together.</param>
    /// <param name="MedianSeconds">How long one took, in the median.</param>
    /// <param name="BytesPerSecond">Of the buffers, over all calls.</param>
    internal sealed record Cost(string Collective, int Calls, long Bytes, double Seconds, double MedianSeconds, double BytesPerSecond)
    {
        public static Cost Of(IGrouping<string, RecordedCall> calls)
        {
            double[] seconds = [.. calls.Select(static call => (call.Ended!.Value - call.Began) / 1e9).Order()];
            long[] bytes = [.. calls.Select(static call => call.Bytes).Order()];
            return new Cost(
                calls.Key, seconds.Length, bytes[bytes.Length / 2], seconds.Sum(), seconds[seconds.Length / 2],
                bytes.Sum() / Math.Max(seconds.Sum(), 1e-9));
        }
    }
}
