using System.Text;
using Skein.Collectives.Chaos;
using Skein.Collectives.Rendezvous;

namespace Skein.Collectives;

/// <content>How a process becomes a rank of a job's groups: it enters a generation, and ties its failure detector to rank 0.</content>
internal sealed partial class Communicator
{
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

        RankMembership member = await RankMembership.OpenAsync(options, cancellationToken).ConfigureAwait(false);
        if (options is { WorldSize: 1, Elastic: null }) return new Communicator(member, new Generation(member.JobName, 0, [member.Address]), null);
        FailureDetector? detector = null;
        try
        {
            if (options.Elastic is not null) return await JoinAsync(member, cancellationToken).ConfigureAwait(false);
            if (options.Rank == 0) detector = FailureDetector.Host(member.Listener!, options.WorldSize, options.Clock);
            Generation generation = await EnterAsync(member, cancellationToken).ConfigureAwait(false);
            detector ??= await ConnectDetectorAsync(member, generation, cancellationToken).ConfigureAwait(false);
            var communicator = new Communicator(member, generation, detector);
            if (options.Rank == 0) _ = communicator.ReportThoseWhoCannotJoinAsync();
            return communicator;
        }
        catch
        {
            if (detector is not null) await detector.DisposeAsync().ConfigureAwait(false);
            await member.DisposeAsync().ConfigureAwait(false);
            throw;
        }
    }

    private static async Task<Generation> EnterAsync(RankMembership member, CancellationToken cancellationToken)
    {
        ProcessGroupOptions options = member.Options;
        try
        {
            return await Generation.JoinAsync(
                member.Store!, member.JobName, options.Rank, options.WorldSize, member.Address, options.Timeout,
                cancellationToken).ConfigureAwait(false);
        }
        catch (MissingRankException error)
        {
            throw member.DidNotJoin(error.Rank, error);
        }
    }

    // The others wait for a rank that cannot reach rank 0; without a failure detector it can tell them only through the store.
    private static async Task<FailureDetector> ConnectDetectorAsync(
        RankMembership member, Generation generation, CancellationToken cancellationToken)
    {
        RankAddress hub = generation.Addresses[0];
        ProcessGroupOptions options = member.Options;
        try
        {
            return await FailureDetector.ConnectAsync(
                member.Node.Route(hub.Host), hub.Port, options.Rank, options.WorldSize, options.Secret!, options.Timeout, cancellationToken)
                    .ConfigureAwait(false);
        }
        catch (RendezvousException error)
        {
            await member.Store!.SetAsync(
                Generation.CannotJoinKey(generation.Name), Encoding.UTF8.GetBytes(error.Message), cancellationToken).ConfigureAwait(false);
            throw;
        }
    }
}
