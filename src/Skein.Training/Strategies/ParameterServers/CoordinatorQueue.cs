using System.Diagnostics;
using Skein.Collectives.Primitives;
using Skein.Core.Work;
using Skein.ParameterServer;
using Skein.ParameterServer.Control;
using Skein.ParameterServer.Staleness;

namespace Skein.Training.Strategies.ParameterServers;

/// <summary>
/// Asks the coordinator of a parameter-server job which samples this worker trains next. A <em>chunk</em> is one worker's part of a global
/// batch, and the coordinator's <see cref="ChunkQueue"/> numbers the chunks of a fit (one training run) in order. Normally the first worker
/// that asks gets the next chunk, so faster workers train more. If a fit is <em>pinned</em>, worker w gets part w of every step. Not
/// thread-safe.
/// </summary>
/// <remarks>
/// To save round trips, one call to the coordinator reserves several chunks, which <see cref="Take"/> then returns one by one. The answer
/// to a call is a <em>grant</em>: a chunk, and the progress of the whole job.
/// </remarks>
/// <param name="coordinator">The worker's connection to the coordinator.</param>
/// <param name="member">The worker's collectives.</param>
/// <param name="settings">The job's settings.</param>
/// <param name="served">The worker's copy of the servers' parameters.</param>
/// <param name="addWait">Receives the duration of each wait.</param>
internal sealed class CoordinatorQueue(
    CoordinatorClient coordinator, JobMember member, JobSettings settings, ServedParameters served, Action<TimeSpan> addWait) : IStepQueue
{
    // The limit on the chunks per call starts at 1, and grows by 1 for every so many chunks that the fit has reserved. A short fit would be
    // unbalanced if its first calls reserved many.
    private const int ChunksPerIncrease = 16;

    // A call costs a few milliseconds of CPU time and a round trip, so it reserves enough chunks for this long.
    private static readonly TimeSpan TimeBetweenCalls = TimeSpan.FromMilliseconds(250);

    // The chunks that the latest call has reserved, and how many of them the trainer has consumed.
    private readonly List<long> reserved = [];
    private int consumed;

    // The answer to the latest call, and the timestamp of that call.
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

    /// <summary>Starts a new fit.</summary>
    public void Begin(bool isPinned)
    {
        fitNumber++;
        reserved.Clear();
        consumed = 0;
        reservedInFit = 0;
        isFitPinned = isPinned;
        member.SynchronizesRequests = true;
    }

    /// <summary>Returns the next reserved chunk, and calls the coordinator if none is left.</summary>
    public ChunkGrant Take(ChunkRequest request)
    {
        if (consumed == reserved.Count) Reserve(request);
        // Held lists the chunks that were handed out but untrained at the latest call. Remove those that this worker has trained since.
        IEnumerable<long> trained = reserved.Take(consumed).Where(chunk => chunk < request.FirstUnfinished);
        return latestGrant! with { Chunk = reserved[consumed++], Held = [.. latestGrant!.Held.Except(trained)] };
    }

    /// <summary>
    /// After the job has failed, pulls the servers' parameters for a last checkpoint. Returns the progress that they include; null if the
    /// job has not failed, or if either is out of reach.
    /// </summary>
    public ChunkGrant? Salvage()
    {
        if (coordinator.View.Failure is null) return null;
        // The progress is read before the parameters, so that the parameters include every chunk that counts as trained.
        ChunkGrant? progress = coordinator.FindProgressAsync(fitNumber).Block();
        return progress is not null && served.TryPullAfterFailure() ? progress : null;
    }

    /// <summary>Waits for all workers, and then pulls the parameters, which include the chunks that they have trained.</summary>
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

    /// <summary>Calls the coordinator, and refills the reserved chunks.</summary>
    private void Reserve(ChunkRequest request)
    {
        long max = Math.Min(CoordinatorState.MaxChunks, 1 + (reservedInFit / ChunksPerIncrease));
        // For example, if the previous call's 4 chunks lasted half of TimeBetweenCalls, this call asks for 8.
        int count = (int)Math.Clamp(reserved.Count * (TimeBetweenCalls / Stopwatch.GetElapsedTime(calledAt)), 1, max);
        calledAt = Stopwatch.GetTimestamp();
        latestGrant = coordinator.TakeChunkAsync(fitNumber, isFitPinned, request, count).Block();
        addWait(Stopwatch.GetElapsedTime(calledAt));

        reserved.Clear();
        consumed = 0;
        reservedInFit += count;
        // The grant names only the last reserved chunk. The others precede it directly or, if pinned, by one step each.
        int stride = isFitPinned ? Workers : 1;
        for (int before = count - 1; before >= 0; before--) reserved.Add(latestGrant.Chunk - (before * stride));
    }
}
