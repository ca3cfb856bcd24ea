using System.Runtime.InteropServices;

namespace Skein.Federated.Server;

// A run that only scores. Its one query takes the place of the column statistics, and no training follows.
public sealed partial class FederatedServer
{
    /// <summary>Starts a coordinator with <see cref="FederatedServerOptions.OnlyScores"/>.</summary>
    /// <exception cref="FederatedException">The state is invalid, in use or from another run, or the address is unavailable.</exception>
    internal static Task<FederatedServer> StartScoringAsync(FederatedServerOptions options, CancellationToken cancellationToken)
    {
        Validate(options);
        var preparation = new FederatedPreparation(new([], []), static _ => throw new NotSupportedException());
        return OpenAsync(null, preparation, static (_, _) => throw new NotSupportedException(), options, cancellationToken);
    }

    /// <summary>Waits for the sum of the sites' answers, and then for the connected sites to learn that it is complete.</summary>
    /// <returns>The sum, and the sites that it includes.</returns>
    internal async Task<(long[] Total, int[] Sites)> CollectScoreAsync(CancellationToken cancellationToken)
    {
        await training.WaitAsync(cancellationToken).ConfigureAwait(false);
        byte[]? total = await AskAsync(() => store.ReadAsync(StatisticsGrain.SumName(0)), cancellationToken).ConfigureAwait(false);
        int[] sites = await AskAsync(host.Grains.GetGrain<IStatisticsGrain>(options.Run).ListAnsweredAsync, cancellationToken)
            .ConfigureAwait(false);

        // An earlier process may have ended before it told them.
        host.Delivery.Begin([]);
        if (WasFinished) host.Delivery.Invite(sites);
        while (!host.Delivery.IsOver() && !host.Failure.IsCompleted) await Task.Delay(Glance, cancellationToken).ConfigureAwait(false);
        return (MemoryMarshal.Cast<byte, long>(total)[..^1].ToArray(), sites);
    }

    /// <summary>Returns the bytes of a training's column statistics and held-out sums.</summary>
    internal async Task<QueryTraffic> CountQueryTrafficAsync(CancellationToken cancellationToken)
    {
        QueryTraffic heldOut = host.Watch.Current.Scoring?.Traffic ?? default;
        if (model.Plan is null) return heldOut;
        IStatisticsGrain statistics = host.Grains.GetGrain<IStatisticsGrain>(options.Run);
        return heldOut.Add(await AskAsync(statistics.CountTrafficAsync, cancellationToken).ConfigureAwait(false));
    }

    /// <summary>Returns all enrolled devices.</summary>
    internal Task<List<DeviceStatus>> ListDevicesAsync(CancellationToken cancellationToken) =>
        AskAsync(host.Grains.ListAsync, cancellationToken);

    private async Task AwaitScoreAsync()
    {
        bool isComplete = await ReadStatisticsAsync(TimeSpan.Zero).ConfigureAwait(false) is not null;
        WasFinished = isComplete;
        while (!isComplete) isComplete = await ReadStatisticsAsync(10 * Pause).ConfigureAwait(false) is not null;
        model.Fill(preprocessing: "");
    }
}
