namespace Skein.Collectives.Membership;

/// <content>
/// Supports elastic jobs, whose ranks may fail or join. Each <em>generation</em>, a period with one fixed set of ranks, has a new
/// communicator. <see cref="JoinElasticAsync"/> creates it, and <see cref="WatchAsync"/> then reads the heartbeats in the rendezvous store,
/// to find lost ranks and new processes.
/// </content>
internal sealed partial class Communicator
{
    private readonly CancellationTokenSource watchEnd = new();
    private GenerationWatch? watch;

    /// <summary>Whether new processes wait to join the job. Only rank 0 checks this.</summary>
    public bool HasNewcomers => watch?.HasNewcomers == true;

    /// <summary>
    /// Records in the store whether this process holds the latest training state. A launcher reads that before its node leaves the job.
    /// </summary>
    public Task ReportStateAsync(bool isHeld) => Options.Elastic is null || Store is null
        ? Task.CompletedTask
        : Roster.ReportStateAsync(Store, membership.JobName, Processes[Rank], isHeld);

    /// <summary>Whether the ranks may see different file systems; the same on all of them.</summary>
    public bool SpansHosts => membership.IsOnSeveralNodes || Addresses.DistinctBy(static address => address.HostId).Skip(1).Any();

    /// <summary>
    /// Stops listening if the allowed ports are limited, because the next generation needs this rank's port before this communicator is
    /// disposed. Open connections stay open, so no peer sees the rank as lost.
    /// </summary>
    public async Task ReleasePortAsync()
    {
        if (Options.Ports is not null && membership.Listener is { } listener) await listener.DisposeAsync().ConfigureAwait(false);
    }

    /// <summary>
    /// Waits for the next generation's rendezvous, which assigns this process its rank, and connects the failure detector, which rank 0
    /// hosts.
    /// </summary>
    private static async Task<Communicator> JoinElasticAsync(RankMembership membership, CancellationToken cancellationToken)
    {
        (Generation generation, ElasticRendezvous rendezvous) =
            await membership.JoinGenerationAsync(cancellationToken).ConfigureAwait(false);
        ProcessGroupOptions options = membership.Options;
        FailureDetector? detector = null;
        if (options.Rank > 0) detector = await ConnectUnlessRankZeroIsLostAsync().ConfigureAwait(false);
        else if (options.WorldSize > 1) detector = FailureDetector.Host(membership.Listener!, options.WorldSize, options.Clock);
        var communicator = new Communicator(membership, generation, detector);
        _ = communicator.WatchAsync(rendezvous);
        return communicator;

        // Rank 0 may have died since the rendezvous, so its heartbeat is checked while this rank connects to it.
        async Task<FailureDetector> ConnectUnlessRankZeroIsLostAsync()
        {
            using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
            Task<FailureDetector> connecting = ConnectDetectorAsync(membership, generation, limit.Token);
            TimeSpan interval = membership.Heartbeat!.Interval;
            while (await Task.WhenAny(connecting, Task.Delay(interval, limit.Token)).ConfigureAwait(false) != connecting)
            {
                int[] missing = await rendezvous.FindMissingAsync([0], limit.Token).ConfigureAwait(false);
                if (missing.Length == 0) continue;
                await limit.CancelAsync().ConfigureAwait(false);
                throw new PeerLostException($"rank 0 was lost while rank {options.Rank} joined the job");
            }

            return await connecting.ConfigureAwait(false);
        }
    }

    /// <summary>Fails this generation's collectives as soon as the heartbeats show that a rank is lost.</summary>
    private async Task WatchAsync(ElasticRendezvous rendezvous)
    {
        watch = new GenerationWatch(rendezvous, membership.Heartbeat!, Options.Clock);
        string? loss = await watch.AwaitLossAsync(Rank, WorldSize, HasLeft, watchEnd.Token).ConfigureAwait(false);
        if (loss is not null) Abandon(loss);

        bool HasLeft(int rank) => StateOf(rank) == PeerState.Left;
    }
}
