using Skein.Core.Chaos;

namespace Skein.Collectives.Membership;

/// <content>
/// Joining a job: a process publishes its address, waits for the addresses of all other ranks, and connects its failure detector to rank 0.
/// </content>
internal sealed partial class Communicator
{
    /// <summary>Joins the job, and returns once all ranks have joined, like <c>torch.distributed.init_process_group</c>.</summary>
    public static async Task<Communicator> JoinAsync(ProcessGroupOptions options, CancellationToken cancellationToken)
    {
        if (options.Emulation is not null || InjectedFaults.OfThisProcess.CutsConnections)
        {
            if (options.Transport is not (TransportKind.Auto or TransportKind.Tcp))
            {
                throw new RendezvousException(
                    "emulating a slow or partitioned network needs the tcp transport, "
                    + $"and the transport is {options.Transport}: use auto or tcp");
            }

            options = options with { Transport = TransportKind.Tcp };
        }

        RankMembership membership = await RankMembership.OpenAsync(options, cancellationToken).ConfigureAwait(false);
        if (options is { WorldSize: 1, Elastic: null })
        {
            return new Communicator(membership, new Generation(membership.JobName, Number: 0, [membership.Address]), detector: null);
        }

        FailureDetector? detector = null;
        try
        {
            if (options.Elastic is not null) return await JoinElasticAsync(membership, cancellationToken).ConfigureAwait(false);
            if (options.Rank == 0) detector = FailureDetector.Host(membership.Listener!, options.WorldSize, options.Clock);
            Generation generation = await EnterAsync(membership, cancellationToken).ConfigureAwait(false);
            detector ??= await ConnectDetectorAsync(membership, generation, cancellationToken).ConfigureAwait(false);
            var communicator = new Communicator(membership, generation, detector);
            if (options.Rank == 0) _ = communicator.ReportJoinFailureAsync();
            return communicator;
        }
        catch
        {
            if (detector is not null) await detector.DisposeAsync().ConfigureAwait(false);
            await membership.DisposeAsync().ConfigureAwait(false);
            throw;
        }
    }

    private static async Task<Generation> EnterAsync(RankMembership membership, CancellationToken cancellationToken)
    {
        ProcessGroupOptions options = membership.Options;
        try
        {
            return await Generation.JoinAsync(
                membership.Store!, membership.JobName, options.Rank, options.WorldSize, membership.Address, options.Timeout,
                cancellationToken).ConfigureAwait(false);
        }
        catch (MissingRankException error)
        {
            throw membership.CreateJoinTimeoutError(error.Rank, error);
        }
    }

    // A rank that cannot reach rank 0 has no failure detector, so it reports its error through the store. Otherwise the other ranks would
    // keep waiting for it.
    private static async Task<FailureDetector> ConnectDetectorAsync(
        RankMembership membership, Generation generation, CancellationToken cancellationToken)
    {
        RankAddress hub = generation.Addresses[0];
        ProcessGroupOptions options = membership.Options;
        try
        {
            return await FailureDetector.ConnectAsync(
                membership.Node.Route(hub.Host), hub.Port, options.Rank, options.WorldSize, options.Secret!, options.Timeout,
                cancellationToken).ConfigureAwait(false);
        }
        catch (RendezvousException error)
        {
            await membership.Store!.SetAsync(
                Generation.CannotJoinKey(generation.Name), Encoding.UTF8.GetBytes(error.Message), cancellationToken).ConfigureAwait(false);
            throw;
        }
    }
}
