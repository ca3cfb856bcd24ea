namespace Skein.Hosting.Observability;

/// <summary>A collective that not all ranks of its group completed, with each rank's call.</summary>
/// <param name="Group">The ranks.</param>
/// <param name="Sequence">The collective's sequence number in the group.</param>
/// <param name="Entered">The calls with that number, by rank.</param>
/// <param name="Missing">The ranks that never made the call, each with its last call in the group, or null.</param>
/// <param name="LeftOut">
/// The rank and call that were skipped, if that rank's later calls match the others' shifted by one; otherwise null.
/// </param>
internal sealed record OpenCollective(
    RecordedGroup Group, long Sequence, IReadOnlyDictionary<int, RecordedCall> Entered, IReadOnlyDictionary<int, RecordedCall?> Missing,
    (int Rank, RecordedCall Call)? LeftOut)
{
    /// <summary>Whether the ranks called different collectives, so that none could complete.</summary>
    public bool IsMismatch => Entered.Values.DistinctBy(static call => call.Description).Skip(1).Any();

    /// <summary>Returns the longest time that any rank waited in the collective, in seconds.</summary>
    /// <param name="recordings">The flight recordings in which the collective was found.</param>
    public double WaitedSeconds(IReadOnlyList<FlightRecording> recordings) => recordings
        .Where(recording => Entered.TryGetValue(recording.Rank, out RecordedCall? call) && call.State != CallState.Done)
        .Select(recording => Math.Max(0, (Entered[recording.Rank].Ended ?? recording.Alive) - Entered[recording.Rank].Began) / 1e9)
        .DefaultIfEmpty().Max();

    /// <summary>Describes each rank's call and call site, the ranks that never made the call, and how long the others waited.</summary>
    /// <param name="recordings">The flight recordings in which the collective was found.</param>
    public string Describe(IReadOnlyList<FlightRecording> recordings)
    {
        string calls = ListAlike(
            Entered.ToLookup(static entry => $"called {entry.Value.Description} at {entry.Value.Site}", static entry => entry.Key), ", ");
        string leftOut = LeftOut is (int rank, { } call) ? $"; rank {rank} skipped {call.Description} at {call.Site}" : "";
        if (IsMismatch) return $"the ranks called different collectives: {calls}{leftOut}";
        string missing = Missing.Count == 0 ? "" : $"; {ListAlike(Missing.Keys.ToLookup(DescribeAbsence), "; ")}";
        return $"{calls}, and waited {WaitedSeconds(recordings):0.0} s{missing}{leftOut}";

        string DescribeAbsence(int absent)
        {
            string fate = recordings.FirstOrDefault(recording => recording.Rank == absent)?.Fate ?? "left no flight recorder";
            return Missing[absent] is { } last
                ? $"never did: its last call was #{last.Sequence} at {last.Site}, and it {fate}"
                : $"never did, and it {fate}";
        }
    }

    /// <summary>Finds, for each group of the job's last generation, the first collective that some rank did not complete.</summary>
    /// <param name="recordings">The flight recordings of all ranks.</param>
    /// <returns>The incomplete collectives, earliest first; empty if all ranks completed the same calls.</returns>
    public static IReadOnlyList<OpenCollective> Find(IReadOnlyList<FlightRecording> recordings)
    {
        var calls = recordings.SelectMany(static recording => recording.Entries.Select(call => (recording.Rank, Call: call))).ToArray();
        if (calls.Length == 0) return [];
        long last = calls.Max(static entry => entry.Call.Group.Generation);
        return
        [
            .. calls.Where(entry => entry.Call.Group.Generation == last).GroupBy(static entry => entry.Call.Group)
                .Select(static group => In(group.Key, group.GroupBy(static entry => entry.Rank).ToDictionary(
                    static rank => rank.Key, static rank => BySequence(rank.Select(static entry => entry.Call)))))
                .OfType<OpenCollective>().OrderBy(static open => open.Entered.Values.Min(static call => call.Began)),
        ];
    }

    private static string ListAlike(ILookup<string, int> ranksByText, string separator) =>
        RankList.Abridge(ranksByText.Select(static same => $"rank {RankList.Format(same)} {same.Key}"), separator);

    // A process may have joined several jobs of its own, one after the other.
    private static Dictionary<long, RecordedCall> BySequence(IEnumerable<RecordedCall> calls) =>
        calls.GroupBy(static call => call.Sequence).ToDictionary(static same => same.Key, static same => same.Last());

    private static OpenCollective? In(RecordedGroup group, Dictionary<int, Dictionary<long, RecordedCall>> ranks)
    {
        RecordedCall[] open = [.. ranks.Values.SelectMany(static calls => calls.Values).Where(static call => call.State != CallState.Done)];
        if (open.Length == 0) return null;
        long sequence = open.Min(static call => call.Sequence);
        var entered = new SortedDictionary<int, RecordedCall>();
        var missing = new SortedDictionary<int, RecordedCall?>();
        foreach (int rank in group.Processes)
        {
            Dictionary<long, RecordedCall> calls = ranks.GetValueOrDefault(rank) ?? [];
            if (calls.TryGetValue(sequence, out RecordedCall? call)) entered.Add(rank, call);
            // What a rank has come through long ago may be recorded no more.
            else if (calls.Count == 0 || calls.Keys.Max() < sequence) missing.Add(rank, calls.Values.MaxBy(static call => call.Sequence));
        }

        return new OpenCollective(group, sequence, entered, missing, FindLeftOut(ranks) ?? FindSkipped(ranks, entered));
    }

    private static (int Rank, RecordedCall Call)? FindLeftOut(Dictionary<int, Dictionary<long, RecordedCall>> ranks)
    {
        Dictionary<long, RecordedCall> max = ranks.Values.MaxBy(static calls => calls.Keys.Max())!;
        foreach ((int rank, Dictionary<long, RecordedCall> own) in ranks.OrderBy(static rank => rank.Key))
        {
            if (own == max) continue;
            long[] common = [.. own.Keys.Where(max.ContainsKey).Order()];
            foreach (long at in common.Where(at => !IsSame(own[at], max[at])))
            {
                // Ranks may well make the same call in different places; one call later it then is another.
                bool isLate = common.Where(later => later >= at)
                    .All(later => max.TryGetValue(later + 1, out RecordedCall? next) && IsSame(own[later], next));
                if (isLate) return (rank, max[at]);
            }
        }

        return null;
    }

    /// <summary>The same where the ranks could not go on: the one is at a call that the others have made before, only not now.</summary>
    private static (int Rank, RecordedCall Call)? FindSkipped(
        Dictionary<int, Dictionary<long, RecordedCall>> ranks, SortedDictionary<int, RecordedCall> entered)
    {
        foreach ((int rank, RecordedCall own) in entered)
        {
            KeyValuePair<int, RecordedCall>[] others = [.. entered.Where(other => other.Key != rank)];
            if (others.Length == 0 || others.Any(other => IsSame(other.Value, own) || !IsSame(other.Value, others[0].Value))) continue;
            bool isKnown = others.All(other => IsUsual(other.Key, own));
            // Of two, the one that has made a call of its own may also be the odd one; most often it is the other that has not.
            if (isKnown && !(others.Length == 1 && IsUsual(rank, others[0].Value))) return (rank, others[0].Value);
        }

        return null;

        bool IsUsual(int rank, RecordedCall call) =>
            ranks[rank].Values.Any(before => before.Sequence < call.Sequence && IsSame(before, call));
    }

    private static bool IsSame(RecordedCall one, RecordedCall other) =>
        one.Collective == other.Collective && one.Bytes == other.Bytes && one.Line == other.Line && one.File == other.File;
}
