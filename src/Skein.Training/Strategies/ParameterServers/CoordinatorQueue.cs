using System.Diagnostics;
using Skein.Collectives;
using Skein.Core;
using Skein.ParameterServer;
using Skein.ParameterServer.Control;

namespace Skein.Training;

/// <summary>A worker's connection to the coordinator's <see cref="ChunkQueue"/>. Not thread-safe.</summary>
/// <param name="coordinator">The worker's connection.</param>
/// <param name="member">The worker.</param>
/// <param name="settings">The job's settings.</param>
/// <param name="pull">Loads the servers' current parameters into the model.</param>
/// <param name="waited">Receives the duration of each wait.</param>
internal sealed class CoordinatorQueue(
    CoordinatorClient coordinator, JobMember member, JobSettings settings, Action pull, Action<TimeSpan> waited) : IStepQueue
{
    private int fit;
    private bool isFitPinned;

    public int Worker => coordinator.Id;

    public int Workers => settings.Workers;

    public bool AllowsSharing => IsShared(settings);

    /// <summary>Returns whether a job's trainers take chunks from the queue. Elastic workers use <see cref="WorkChunks"/>.</summary>
    public static bool IsUsed(JobSettings job) =>
        job is { Workers: > 1, Elastic: false } && !Consistency.Parse(job.Consistency).Synchronous;

    /// <summary>Returns whether faster workers train more chunks. A bound on staleness keeps their numbers of pushes equal.</summary>
    public static bool IsShared(JobSettings job) => !job.EqualShares && Consistency.Parse(job.Consistency).Bound is null;

    public void Begin(bool isPinned)
    {
        fit++;
        isFitPinned = isPinned;
        member.MeetsForRequests = true;
    }

    public ChunkGrant Take(ChunkRequest request)
    {
        long start = Stopwatch.GetTimestamp();
        ChunkGrant grant = coordinator.TakeChunkAsync(fit, isFitPinned, request).Block();
        waited(Stopwatch.GetElapsedTime(start));
        return grant;
    }

    public void Meet()
    {
        long start = Stopwatch.GetTimestamp();
        member.AddUp([1]);
        pull();
        waited(Stopwatch.GetElapsedTime(start));
    }
}
