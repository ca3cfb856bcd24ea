using Skein.Core.Work;

namespace Skein.Training.Strategies.ParameterServers;

/// <summary>
/// Lets the ranks of a host act as one worker of the job's work queue. The host's first rank takes each chunk, which is a part of a global
/// batch, and broadcasts it to the other ranks. All ranks of the host must make every call.
/// </summary>
/// <param name="world">All ranks.</param>
/// <param name="host">The ranks of this host.</param>
/// <param name="leader">The queue of the host's first rank; null on the others.</param>
/// <param name="broadcastParameters">Copies the first rank's parameters to the others.</param>
internal sealed class HostQueue(ProcessGroup world, ProcessGroup host, IStepQueue? leader, Action broadcastParameters) : IStepQueue
{
    public int Worker => world.Rank / host.WorldSize;

    public int Workers => world.WorldSize / host.WorldSize;

    public int RanksPerWorker => host.WorldSize;

    public required bool AllowsUnequalWork { get; init; }

    public void Begin(bool isPinned) => leader?.Begin(isPinned);

    public ChunkGrant Take(ChunkRequest request)
    {
        bool anyRankWantsToSynchronize = !ValueCollectives.AllTrue(host, !request.WantsBarrier);
        ChunkGrant? grant = leader?.Take(request with { WantsBarrier = anyRankWantsToSynchronize });
        // Only the chunk, and the step after which all workers synchronize, are broadcast.
        Span<long> numbers = [grant?.Chunk ?? 0, grant?.BarrierStep ?? 0];
        host.Broadcast(numbers);
        // Only the first rank can save alone, so the others need not know which chunks are trained.
        return grant ?? new ChunkGrant(Chunk: numbers[0], BarrierStep: numbers[1], Next: [0], Held: []);
    }

    public ChunkGrant? Salvage() => leader?.Salvage();

    public void WaitForAllWorkers()
    {
        leader?.WaitForAllWorkers();
        broadcastParameters();
    }
}
