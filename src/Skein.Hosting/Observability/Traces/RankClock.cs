namespace Skein.Hosting.Observability.Traces;

/// <summary>
/// The lag of a process's clock behind that of the first rank, as an interval that holds it for certain. It follows from the job's own
/// collectives, which no rank leaves before all have entered: whatever the network's delays are, and however they differ by direction.
/// </summary>
internal sealed class RankClock
{
    // What keeps clocks right makes them faster or slower by no more than this (the limit of the network time protocol).
    private const double Drift = 5e-4;

    private static readonly HashSet<string> Meetings = ["AllReduce", "AllGather", "ReduceScatter", "AllToAll", "Barrier"];

    private readonly (long Time, double Min, double Max)[] bounds;

    private RankClock((long Time, double Min, double Max)[] bounds) => this.bounds = bounds;

    /// <summary>True if the process has met the first rank, so that anything is known.</summary>
    public bool IsKnown => bounds.Length > 0;

    /// <summary>Compares the clocks of a job's processes with that of the first of them.</summary>
    public static RankClock[] Of(IReadOnlyList<RankTrace> traces)
    {
        if (traces.Count == 0) return [];
        Dictionary<(RecordedGroup, long, int), TraceEvent> first = Calls(traces[0]);
        return [new RankClock([(0, 0, 0)]) { IsFirst = true }, .. traces.Skip(1).Select(trace => Compare(first, Calls(trace)))];
    }

    /// <summary>
    /// Puts the times of flight recorders on one clock. Each is moved by as little as the collectives prove that it has come through with
    /// the ranks before it, so that clocks which agree stay as they are.
    /// </summary>
    public static IReadOnlyList<FlightRecording> Align(IReadOnlyList<FlightRecording> recordings)
    {
        var known = new Dictionary<(RecordedGroup, long), RecordedCall>();
        var aligned = new List<FlightRecording>();
        foreach (FlightRecording recording in recordings)
        {
            RankClock clock = Within(
                from mine in MeetingsOf(recording)
                let theirs = known.GetValueOrDefault((mine.Group, mine.Sequence))
                where theirs is not null
                select Bound((mine.Began, mine.Ended!.Value), (theirs.Began, theirs.Ended!.Value)));
            (_, double min, double max) = clock.bounds.LastOrDefault();
            aligned.Add(Moved(recording, min <= max ? (long)Math.Clamp(0, min, max) : 0));
            foreach (RecordedCall call in MeetingsOf(aligned[^1])) known.TryAdd((call.Group, call.Sequence), call);
        }

        return aligned;
    }

    /// <summary>The collectives of a process; it may have joined several jobs, with equal names.</summary>
    public static Dictionary<(RecordedGroup Group, long Number, int Job), TraceEvent> Calls(RankTrace trace)
    {
        var calls = new Dictionary<(RecordedGroup, long, int), TraceEvent>();
        foreach (TraceEvent call in trace.Events)
        {
            if (call is not { Kind: TraceKind.Communication, Group: { } group }) continue;
            int job = 0;
            while (!calls.TryAdd((group, call.Number, job), call)) job++;
        }

        return calls;
    }

    /// <summary>
    /// Returns what has to be added to the process's time to get that of the first rank: at least and at most, in nanoseconds.
    /// </summary>
    /// <param name="time">By the process's clock.</param>
    public (double Min, double Max) OffsetAt(long time)
    {
        if (IsFirst) return (0, 0);
        if (!IsKnown) return (double.NegativeInfinity, double.PositiveInfinity);
        int next = Array.BinarySearch(bounds, (time, 0.0, 0.0), Comparer<(long Time, double, double)>.Create(
            static (one, other) => one.Time.CompareTo(other.Time)));
        if (next < 0) next = ~next;
        (double min, double max) = (double.NegativeInfinity, double.PositiveInfinity);
        foreach (int at in (ReadOnlySpan<int>)[next - 1, next])
        {
            if (at < 0 || at == bounds.Length) continue;
            double drift = Drift * Math.Abs(time - bounds[at].Time);
            (min, max) = (Math.Max(min, bounds[at].Min - drift), Math.Min(max, bounds[at].Max + drift));
        }

        return (min, max);
    }

    /// <summary>The most likely time by the first rank's clock, of which nothing is certain but the order of what one process
    /// did.</summary>
    public long ToFirst(long time)
    {
        if (!IsKnown) return time;
        (double min, double max) = OffsetAt(time);
        return time + (long)((min + max) / 2);
    }

    private bool IsFirst { get; init; }

    private static RankClock Compare(
        Dictionary<(RecordedGroup, long, int), TraceEvent> first, Dictionary<(RecordedGroup, long, int), TraceEvent> own)
    {
        var bounds = new List<(long Time, double Min, double Max)>();
        foreach ((var key, TraceEvent mine) in own)
        {
            if (!IsMeeting(mine.Name, mine.Bytes) || !first.TryGetValue(key, out TraceEvent theirs)) continue;
            bounds.Add(Bound((mine.Began, mine.Ended), (theirs.Began, theirs.Ended)));
        }

        return Within(bounds);
    }

    private static bool IsMeeting(string collective, long bytes) => Meetings.Contains(collective) && (bytes > 0 || collective == "Barrier");

    // Of several jobs that a process has joined, the last one's.
    private static IEnumerable<RecordedCall> MeetingsOf(FlightRecording recording) => recording.Entries.Reverse()
        .DistinctBy(static call => (call.Group, call.Sequence))
        .Where(static call => call.State == CallState.Done && IsMeeting(call.Collective, call.Bytes));

    private static FlightRecording Moved(FlightRecording recording, long by)
    {
        if (by == 0) return recording;
        // Not its start, by which the process is recognised on its own machine.
        return recording with
        {
            Alive = recording.Alive + by,
            PauseBegan = recording.PauseBegan + by,
            Entries = [.. recording.Entries.Select(Move)],
            Messages = [.. recording.Messages.Select(Move)],
        };

        RecordedCall Move(RecordedCall call) => call with { Began = call.Began + by, Ended = call.Ended + by };
    }

    // Each has ended after the other has begun.
    private static (long Time, double Min, double Max) Bound((long Began, long Ended) mine, (long Began, long Ended) theirs) =>
        (mine.Ended, theirs.Began - mine.Ended, theirs.Ended - mine.Began);

    private static RankClock Within(IEnumerable<(long Time, double Min, double Max)> bounds)
    {
        (long Time, double Min, double Max)[] sorted = [.. bounds.OrderBy(static bound => bound.Time)];
        for (int i = 1; i < sorted.Length; i++) Tighten(ref sorted[i], sorted[i - 1]);
        for (int i = sorted.Length - 2; i >= 0; i--) Tighten(ref sorted[i], sorted[i + 1]);
        return new RankClock(sorted);
    }

    private static void Tighten(ref (long Time, double Min, double Max) bound, (long Time, double Min, double Max) neighbour)
    {
        double drift = Drift * Math.Abs(bound.Time - neighbour.Time);
        bound.Min = Math.Max(bound.Min, neighbour.Min - drift);
        bound.Max = Math.Min(bound.Max, neighbour.Max + drift);
    }
}
