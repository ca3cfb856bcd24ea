using Skein.Edge.Federation;
using Skein.Federated;
using Skein.Federated.Devices.Client;

namespace Skein.Edge;

// The short calls of an app that is mostly asleep.
public sealed partial class EdgeClient
{
    private static readonly TimeSpan DefaultWait = TimeSpan.FromSeconds(20);

    private int isBusy;

    /// <summary>The number and score of the model in <see cref="ModelPath"/>; null if there is none, or it was not published.</summary>
    public PublishedModel? Published => served.Current;

    /// <summary>
    /// Fetches any newer published model, trains in at most one round, answers the queries that follow it, and returns. It returns at once
    /// if the device has no data, its traffic limit is reached, or the next round is further away than <paramref name="wait"/>.
    /// </summary>
    /// <param name="wait">
    /// How long to wait for the coordinator, for a round, and for the queries after it: above 0, and at most a day. Default: 20 seconds.
    /// </param>
    /// <param name="cancellationToken">Limits the whole call, including transfers, training and a secure sum.</param>
    /// <inheritdoc cref="RunAsync" path="/exception"/>
    public async Task<EdgeRound> RunRoundAsync(TimeSpan? wait = null, CancellationToken cancellationToken = default)
    {
        var visit = new Visit(wait ?? DefaultWait);
        ArgumentOutOfRangeException.ThrowIfLessThanOrEqual(visit.Wait, TimeSpan.Zero, nameof(wait));
        ArgumentOutOfRangeException.ThrowIfGreaterThan(visit.Wait, TimeSpan.FromDays(1), nameof(wait));
        using var call = new ExclusiveCall(this);
        await device.VisitAsync(visit, () => TakePartOnceAsync(visit, cancellationToken)).ConfigureAwait(false);
        return new(visit.HasContributed, visit.IsFinished, visit.NextRound);
    }

    /// <summary>Enrols if necessary, and saves any newer published model in <see cref="ModelPath"/>. It needs no data.</summary>
    /// <returns><see cref="Published"/>.</returns>
    /// <exception cref="FederatedException">The coordinator refuses the device, or stays unreachable.</exception>
    public async Task<PublishedModel?> FetchModelAsync(CancellationToken cancellationToken = default)
    {
        using var call = new ExclusiveCall(this);
        served.SkipsOversized = false;
        await device.FetchPublishedAsync(cancellationToken).ConfigureAwait(false);
        return Published;
    }

    /// <summary>Deletes the records that were added at least this long ago. It works offline, and leaves data files alone.</summary>
    /// <param name="age">By <see cref="FederatedClientOptions.TimeProvider"/>; zero deletes all records.</param>
    /// <returns>The number of deleted records.</returns>
    /// <exception cref="InvalidOperationException">The device is training or fetching.</exception>
    /// <exception cref="IOException">The records cannot be rewritten; none is deleted.</exception>
    public int ExpireRecords(TimeSpan age)
    {
        ArgumentOutOfRangeException.ThrowIfLessThan(age, TimeSpan.Zero);
        using var call = new ExclusiveCall(this);
        LocalSamples.DeleteLeftovers(connection.StateDirectory);
        return records.Expire(age);
    }

    private async Task TakePartOnceAsync(Visit visit, CancellationToken cancellationToken)
    {
        var data = new LocalData(options.Data, options.Encoding, records, connection.Logger);
        bool hasRows = HasRows(data);
        served.SkipsOversized = hasRows;

        // A device with rows checks them before it enrols.
        if (Client is not null || !hasRows) visit.IsFinished = await device.FetchPublishedAsync(cancellationToken).ConfigureAwait(false);
        if (!hasRows || (visit.IsFinished && Published is not null)) return;
        await device.FollowRunsAsync(run => TrainAsync(run, data, cancellationToken), cancellationToken).ConfigureAwait(false);
    }

    /// <summary>Keeps apart the calls that read the records by their offsets, or write the model.</summary>
    private readonly struct ExclusiveCall : IDisposable
    {
        private readonly EdgeClient client;

        public ExclusiveCall(EdgeClient client)
        {
            this.client = client;
            if (Interlocked.Exchange(ref client.isBusy, 1) == 0) return;
            throw new InvalidOperationException("this device is still training or fetching: await or cancel that call first");
        }

        public void Dispose() => Volatile.Write(ref client.isBusy, 0);
    }
}
