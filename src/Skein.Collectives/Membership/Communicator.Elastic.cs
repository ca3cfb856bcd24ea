using Skein.Collectives.Rendezvous;

namespace Skein.Collectives;

/// <content>How ranks of an elastic job learn of those who are frozen or cut off, and of those who want to join.</content>
internal sealed partial class Communicator
{
    private readonly CancellationTokenSource watchEnd = new();
    private GenerationWatch? watch;

    /// <summary>True if others wait for the next generation, as rank 0 knows first.</summary>
    public bool HasNewcomers => watch?.HasNewcomers == true;

    /// <summary>Tells the launchers whether this process holds the job's latest state.</summary>
    public Task ReportStateAsync(bool isHeld) => Options.Elastic is null || Store is null
        ? Task.CompletedTask
        : Roster.ReportStateAsync(Store, membership.JobName, Processes[Rank], isHeld);

    /// <summary>Whether the ranks may see different file systems; the same on all of them.</summary>
    public bool SpansHosts => membership.IsOnSeveralNodes || Addresses.DistinctBy(static address => address.HostId).Skip(1).Any();

    /// <summary>
    /// Stops listening if ports are limited, because the next generation needs this rank's port before this one is disposed. Open
    /// connections stay, so no peer takes the rank for lost.
    /// </summary>
    public async Task ReleasePortAsync()
    {
        if (Options.Ports is not null && membership.Listener is { } listener) await listener.DisposeAsync().ConfigureAwait(false);
    }

    private static async Task<Communicator> JoinElasticAsync(RankMembership membership, CancellationToken cancellationToken)
    {
        (Generation generation, ElasticRendezvous rendezvous) = await membership.JoinGenerationAsync(cancellationToken).ConfigureAwait(false);
        FailureDetector? detector = generation.Processes.Length == 1 ? null
            : membership.Options.Rank == 0 ? FailureDetector.Host(membership.Listener!, generation.Processes.Length, membership.Options.Clock)
            : await ConnectAsync().ConfigureAwait(false);
        var communicator = new Communicator(membership, generation, detector);
        _ = communicator.WatchAsync(rendezvous);
        return communicator;

        // Rank 0 may have been lost since.
        async Task<FailureDetector> ConnectAsync()
        {
            using var limit = CancellationTokenSource.CreateLinkedTokenSource(cancellationToken);
            Task<FailureDetector> connecting = ConnectDetectorAsync(membership, generation, limit.Token);
            while (await Task.WhenAny(connecting, Task.Delay(membership.Heartbeat!.Interval, limit.Token)).ConfigureAwait(false) != connecting)
            {
                if (await rendezvous.FindMissingAsync([0], limit.Token).ConfigureAwait(false) is []) continue;
                await limit.CancelAsync().ConfigureAwait(false);
                throw new PeerLostException($"rank 0 was lost while rank {membership.Options.Rank} joined the job");
            }

            return await connecting.ConfigureAwait(false);
        }
    }

    private async Task WatchAsync(ElasticRendezvous rendezvous)
    {
        watch = new GenerationWatch(rendezvous, membership.Heartbeat!, Options.Clock);
        string? loss = await watch.AwaitLossAsync(Rank, WorldSize, HasLeft, watchEnd.Token).ConfigureAwait(false);
        if (loss is not null) Abandon(loss);

        bool HasLeft(int rank) => StateOf(rank) == PeerState.Left;
    }
}
