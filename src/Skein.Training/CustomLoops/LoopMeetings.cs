using System.Diagnostics;
using System.Runtime.InteropServices;

namespace Skein.Training;

/// <summary>The next thing that a rank wants to do with the others. Within an iteration, an earlier member is served first.</summary>
internal enum Intent
{
    Compare,
    Save,
    Inference,
    Forward,
    Backward,
    Step,
    Reduce,
    Gather,

    /// <summary>Leave a loop with <c>break</c>.</summary>
    Leave,

    /// <summary>Begin a loop's next iteration.</summary>
    Next,

    /// <summary>End a loop.</summary>
    End,

    /// <summary>Dispose the <see cref="DistributedLoop"/>.</summary>
    Finish,

    /// <summary>Wait until all ranks have reached the place of a restored state.</summary>
    Arrive,
}

/// <summary>A rank's message in a meeting.</summary>
/// <param name="Intent">What it wants to do.</param>
/// <param name="Subject">The depth of the loop, or the index of the optimizer or model.</param>
/// <param name="Weight">The weight of its loss or metric, or its number of rows.</param>
/// <param name="Value">The metric, the clipping norm, the size of a row or a checksum.</param>
internal readonly record struct Announcement(Intent Intent, int Subject = 0, double Weight = 0, double Value = 0)
{
    public long Tick { get; init; }

    public long RatesHash { get; init; }

    public long SkippedSteps { get; init; }

    public ControlRequests Requests { get; init; }

    public bool WantsRecoveryPoint { get; init; }

    public bool HasGradients { get; init; }

    /// <summary>Whether it has just been restored, and so may have to catch up with ranks that were further on.</summary>
    public bool MayLag { get; init; }
}

/// <summary>
/// Keeps the ranks of a <see cref="DistributedLoop"/> together, although the program may take another branch on each. Before any
/// collective, all ranks gather their announcements. The earliest one is served, and ranks that wanted something else assist it and ask
/// again. So a rank can skip a step, leave a loop or save the model alone, and a real disagreement is an error instead of a hang.
/// </summary>
/// <remarks>The announcements cost one small all-gather per step.</remarks>
internal sealed class LoopMeetings(LoopJob job)
{
    private Announcement[] all = [];
    private long skippedSteps;

    /// <summary>Does this rank's part in a call that only other ranks have made.</summary>
    public Action<Announcement>? Assist { get; set; }

    /// <summary>The latest announcements, by rank.</summary>
    public ReadOnlySpan<Announcement> All => all;

    /// <summary>The announcement that the latest meeting has served.</summary>
    public Announcement Served { get; private set; }

    /// <summary>Whether all ranks wanted that.</summary>
    public bool AreAllPresent { get; private set; }

    /// <summary>The number of meetings so far.</summary>
    public long Round { get; private set; }

    /// <summary>The ranks' requests in the latest meeting, until a boundary has served them.</summary>
    public ControlRequests Requests { get; set; }

    /// <summary>Whether a rank has asked for a recovery point, until a boundary has taken one.</summary>
    public bool IsRecoveryPointWanted { get; set; }

    /// <inheritdoc cref="Announcement.MayLag"/>
    public bool MayLag { get; set; }

    /// <summary>Another rank's <see cref="Intent.Leave"/>, until this rank has left that loop too.</summary>
    public Announcement? Leaving { get; set; }

    /// <summary>Whether the program's calls reach the other ranks. Otherwise it runs code whose effect is dropped.</summary>
    public bool AreOpen => !job.IsRecovering && !job.HasEnded && Leaving is null;

    /// <summary>Returns whether a rank takes part in the served call.</summary>
    public bool IsPresent(in Announcement rank) => rank.Tick == Served.Tick && rank.Intent == Served.Intent;

    /// <summary>Returns the sum of the weights of the ranks that take part.</summary>
    public double SumWeights()
    {
        double sum = 0;
        foreach (Announcement rank in all) sum += IsPresent(rank) ? rank.Weight : 0;
        return sum;
    }

    /// <inheritdoc cref="Attend(Announcement)"/>
    public bool Attend(Intent intent) => Attend(new Announcement(intent));

    /// <summary>Meets the other ranks until this rank is served. Returns false if they have left the loop instead. Collective.</summary>
    public bool Attend(Announcement local)
    {
        while (Leaving is null)
        {
            if (TryOnce(local)) return true;
        }

        return false;
    }

    /// <summary>Meets the other ranks once. Returns false if it has assisted them instead. Collective.</summary>
    public bool TryOnce(Announcement local)
    {
        LoopFit fit = job.Fit;
        local = local with
        {
            Tick = local.Intent == Intent.Arrive ? long.MaxValue : job.Position.Tick,
            RatesHash = job.Models.HashRates(),
            SkippedSteps = skippedSteps,
            Requests = fit.State!.ReadLocalRequests(),
            WantsRecoveryPoint = fit.Points?.IsCopyDue == true,
            MayLag = MayLag || job.Position.IsSeeking,
        };
        Exchange(fit, local);
        if (!AreAllPresent) CheckAbsentRanks();
        if (Served.Intent == Intent.Step || (AreAllPresent && Served.Intent is Intent.Next or Intent.End)) AlignSchedules();
        if (IsPresent(local)) return true;

        if (Served.Intent == Intent.Step) skippedSteps++;
        if (Served.Intent == Intent.Leave) Leaving = Served;
        else Assist?.Invoke(Served);
        return false;
    }

    /// <summary>Names the ranks whose announcements meet a condition.</summary>
    public string NameRanks(Func<Announcement, bool> condition)
    {
        int[] ranks = [.. Enumerable.Range(0, all.Length).Where(rank => condition(all[rank]))];
        return ranks.Length == 1 ? $"rank {ranks[0]}" : $"ranks {RankList.Format(ranks)}";
    }

    private static string Describe(Intent intent) => intent switch
    {
        Intent.Backward or Intent.Step => $"called {intent}",
        Intent.Next => "began an iteration",
        Intent.End => "reached the end of a loop",
        _ => $"disposed the {nameof(DistributedLoop)}",
    };

    private void Exchange(LoopFit fit, Announcement local)
    {
        if (all.Length != fit.Group.WorldSize) all = new Announcement[fit.Group.WorldSize];
        all[0] = local;
        if (all.Length > 1)
        {
            long start = Stopwatch.GetTimestamp();
            fit.Group.AllGather(MemoryMarshal.AsBytes(new ReadOnlySpan<Announcement>(in local)), MemoryMarshal.AsBytes(all.AsSpan()));
            fit.Strategy.AddCommunicationTime(Stopwatch.GetElapsedTime(start));
        }

        Round++;
        Served = all[0];
        Requests = ControlRequests.None;
        foreach (Announcement rank in all)
        {
            if (rank.Tick < Served.Tick || (rank.Tick == Served.Tick && rank.Intent < Served.Intent)) Served = rank;
            Requests |= rank.Requests;
            IsRecoveryPointWanted |= rank.WantsRecoveryPoint;
        }

        AreAllPresent = true;
        foreach (Announcement rank in all)
        {
            bool isPresent = IsPresent(rank);
            AreAllPresent &= isPresent;
            if (isPresent && rank.Subject != Served.Subject && !Served.MayLag) ThrowDisagreement(other => other.Subject != Served.Subject);
        }

        if (AreAllPresent && Served.Intent != Intent.Arrive) MayLag = false;
    }

    private void CheckAbsentRanks()
    {
        switch (Served.Intent)
        {
            case Intent.Backward or Intent.Step:
                // A rank can skip a step only until it has begun another.
                bool isElsewhere = Array.Exists(all, rank => !IsPresent(rank) && (rank.Tick != Served.Tick || rank.Intent == Intent.Step));
                if (isElsewhere) ThrowDisagreement(rank => !IsPresent(rank));
                break;
            case Intent.Next or Intent.End or Intent.Finish when !Served.MayLag:
                ThrowDisagreement(rank => !IsPresent(rank));
                break;
        }
    }

    private void ThrowDisagreement(Func<Announcement, bool> isOdd) => job.Fail(new InvalidOperationException(
        $"{NameRanks(rank => !isOdd(rank))} {Describe(Served.Intent)} after step {job.Fit.Steps}, but {NameRanks(isOdd)} went on to "
        + "another step or loop: run the same loops on every rank, not only if IsMain, and instead of skipping a step, pass weight: 0"));

    // Ranks that update with different rates would drift apart. One that has skipped a step has also skipped its scheduler's.
    private void AlignSchedules()
    {
        int leader = -1;
        bool differ = false, hasSkipped = !AreAllPresent;
        for (int rank = 0; rank < all.Length; rank++)
        {
            differ |= all[rank].RatesHash != all[0].RatesHash;
            hasSkipped |= all[rank].SkippedSteps > 0;
            if (IsPresent(all[rank]) && (leader < 0 || all[rank].SkippedSteps < all[leader].SkippedSteps)) leader = rank;
        }

        if (!differ) return;
        job.Models.BroadcastSchedules(job.Fit.Group, leader);
        skippedSteps = 0;
        if (hasSkipped) return;
        job.Warn("the ranks' learning rates differ, so all take those of rank 0: step the scheduler on every rank, and give it a metric "
            + "from Mean or Sum");
    }
}
