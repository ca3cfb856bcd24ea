using System.Diagnostics;
using Skein.Collectives;
using Skein.Core;
using Skein.ParameterServer;
using Skein.ParameterServer.Control;

namespace Skein.Training;

/// <summary>
/// Fetches a parameter-server worker's samples from the <see cref="ChunkQueue"/> on the job's coordinator. A chunk is one worker's part of
/// a global batch, and a fit is one training run. To save round trips, one call reserves several chunks. Not thread-safe.
/// </summary>
/// <param name="coordinator">The worker's connection to the coordinator.</param>
/// <param name="member">The worker's collectives.</param>
/// <param name="settings">The job's settings.</param>
/// <param name="served">The worker's copy of the servers' parameters.</param>
/// <param name="addWait">Receives the duration of each wait.</param>
internal sealed class CoordinatorQueue(
    CoordinatorClient coordinator, JobMember member, JobSettings settings, ServedParameters served, Action<TimeSpan> addWait) : IStepQueue
{
    // The chunks per call grow by one for every so many chunks. A short fit would be unbalanced if its first calls reserved many.
    private const int ChunksPerIncrease = 16;

    // A call costs a few milliseconds of CPU time and a round trip, so it reserves enough chunks for this long.
    private static readonly TimeSpan TimeBetweenCalls = TimeSpan.FromMilliseconds(250);

    // The chunks that the latest call has reserved, and how many of them the trainer has consumed.
    private readonly List<long> reserved = [];
    private int consumed;
    private ChunkGrant? latestGrant;
    private long calledAt;
    private long reservedInFit;
    private int fitNumber;
    private bool isFitPinned;

    public IElasticWork? Elastic { get; init; }

    /// <summary>Whether the latest fit gives each chunk to the first worker that asks.</summary>
    public bool BalancesCurrentFit => fitNumber > 0 && !isFitPinned;

    public int Worker => coordinator.Id;

    public int Workers => settings.Workers;

    public bool AllowsUnequalWork => AllowsBalancing(settings);

    /// <summary>Returns whether a job's trainers take chunks from the queue.</summary>
    public static bool IsUsed(JobSettings job) =>
        job.Elastic || (job.Workers > 1 && !Consistency.Parse(job.Consistency).Synchronous);

    /// <summary>Returns whether faster workers train more chunks. A bound on staleness keeps their numbers of pushes equal.</summary>
    public static bool AllowsBalancing(JobSettings job) => !job.EqualShares && Consistency.Parse(job.Consistency).Bound is null;

    public void Begin(bool isPinned)
    {
        fitNumber++;
        reserved.Clear();
        consumed = 0;
        reservedInFit = 0;
        isFitPinned = isPinned;
        member.SynchronizesRequests = true;
    }

    public ChunkGrant Take(ChunkRequest request)
    {
        if (consumed == reserved.Count) Reserve(request);
        // The grant's list of untrained chunks dates from the latest call, so the chunks that were trained since are removed.
        IEnumerable<long> trained = reserved.Take(consumed).Where(chunk => chunk < request.FirstUnfinished);
        return latestGrant! with { Chunk = reserved[consumed++], Held = [.. latestGrant!.Held.Except(trained)] };
    }

    public ChunkGrant? Salvage()
    {
        if (coordinator.View.Failure is null) return null;
        // The progress is read before the parameters, so that the parameters include every chunk that counts as trained.
        ChunkGrant? progress = coordinator.FindProgressAsync(fitNumber).Block();
        return progress is not null && served.TryPullAfterFailure() ? progress : null;
    }

    public void WaitForAllWorkers()
    {
        using var timer = new CommunicationTimer(addWait);
        // This all-reduce serves as a barrier.
        member.AllReduce([1]);
        served.PullLatest();
    }

    public void UpdateRejoinedRanks()
    {
        if (Elastic is not null) served.BroadcastChanges();
    }

    private void Reserve(ChunkRequest request)
    {
        long max = Math.Min(CoordinatorState.MaxChunks, 1 + (reservedInFit / ChunksPerIncrease));
        // Scales the previous call's count by how long those chunks lasted.
        int count = (int)Math.Clamp(reserved.Count * (TimeBetweenCalls / Stopwatch.GetElapsedTime(calledAt)), 1, max);
        calledAt = Stopwatch.GetTimestamp();
        latestGrant = coordinator.TakeChunkAsync(fitNumber, isFitPinned, request, count).Block();
        addWait(Stopwatch.GetElapsedTime(calledAt));

        reserved.Clear();
        consumed = 0;
        reservedInFit += count;
        // The grant names only the last reserved chunk. Pinned chunks, which belong to a fixed worker, are one step apart.
        int stride = isFitPinned ? Workers : 1;
        for (int before = count - 1; before >= 0; before--) reserved.Add(latestGrant.Chunk - (before * stride));
    }
}
