using System.Collections.ObjectModel;
using System.Diagnostics;
using System.Net;
using System.Net.Sockets;
using System.Runtime.CompilerServices;
using System.Security.Cryptography;
using System.Security.Cryptography.X509Certificates;
using System.Text;
using Microsoft.Extensions.Logging;
using Skein.Federated.Privacy;
using Skein.Federated.Server.FrontEnd;
using Skein.Federated.Server.Grains;
using Skein.Federated.Server.Storage;
using Skein.Training;
using static TorchSharp.torch;

namespace Skein.Federated.Server;

/// <summary>
/// The coordinator of federated learning: devices enrol, train in rounds, and send updates, of which it makes the next model. It may end
/// at any
/// moment; started again on the same state, it goes on, and ends with the same bits.
/// </summary>
public sealed class FederatedServer : IAsyncDisposable
{
    private const string TokenFile = "enrolment.token";
    private static readonly TimeSpan TimeToPart = TimeSpan.FromSeconds(10);
    private static readonly TimeSpan Glance = TimeSpan.FromMilliseconds(20);
    private static readonly TimeSpan Pause = TimeSpan.FromSeconds(1);

    private readonly CoordinatorHost host;
    private readonly CoordinatorStore store;
    private readonly GlobalModel model;
    private readonly FederatedServerOptions options;

    private FederatedServer(
        CoordinatorHost host, CoordinatorStore store, GlobalModel model, FederatedServerOptions options, X509Certificate2 certificate)
    {
        (this.host, this.store, this.model, this.options) = (host, store, model, options);
        Fingerprint = certificate.GetCertHashString(HashAlgorithmName.SHA256);
    }

    /// <summary>The model: after the last of <see cref="RoundsAsync"/> the trained one. Until then it is the server's alone.</summary>
    public nn.Module<Tensor, Tensor> Model => model.Module;

    /// <summary>The address at which devices reach it, with the port that the system chose if none was asked for.</summary>
    public IPEndPoint Endpoint => host.Endpoint;

    /// <summary>The SHA-256 of its certificate, in hexadecimal.</summary>
    public string Fingerprint { get; }

    /// <summary>
    /// The quality of the last model for each device that was still there and has test data, by its number; empty before the end of
    /// <see cref="RoundsAsync"/>.
    /// </summary>
    public IReadOnlyDictionary<int, EvaluationReport> ClientEvaluations { get; private set; } =
        ReadOnlyDictionary<int, EvaluationReport>.Empty;

    /// <summary>
    /// The folder with <c>server.crt</c> and <c>enrolment.token</c>, which devices need, and the <see cref="RoundLedger"/>.
    /// </summary>
    public string Folder => store.Folder;

    /// <summary>Starts to wait for devices.</summary>
    /// <param name="model">The model, with the parameters that the first round begins with. The server takes it over.</param>
    /// <param name="loss">Maps outputs and labels to the mean loss over the batch's samples.</param>
    /// <param name="options">What it does, and where.</param>
    /// <param name="cancellationToken">Gives up.</param>
    /// <exception cref="FederatedException">
    /// The state is another training's, or another coordinator has it, or the address cannot be listened at.
    /// </exception>
    public static async Task<FederatedServer> StartAsync(
        nn.Module<Tensor, Tensor> model, Func<Tensor, Tensor, Tensor> loss, FederatedServerOptions options,
        CancellationToken cancellationToken = default)
    {
        ArgumentNullException.ThrowIfNull(options);
        Check(options);
        var global = new GlobalModel(model, loss);
        CoordinatorStore store = await OpenStoreAsync(options).ConfigureAwait(false);
        CoordinatorHost? host = null;
        try
        {
            await store.CheckFormatAsync().ConfigureAwait(false);
            X509Certificate2 certificate = await ServerCertificate.LoadAsync(store, options.Listen.Address).ConfigureAwait(false);
            host = await CoordinatorHost.StartAsync(certificate, store, global, options, cancellationToken).ConfigureAwait(false);
            await WriteTokenAsync(store, host.Grains.GetGrain<IPopulationGrain>(0)).ConfigureAwait(false);
            return new FederatedServer(host, store, global, options, certificate);
        }
        catch
        {
            if (host is not null) await host.DisposeAsync().ConfigureAwait(false);
            store.Dispose();
            throw;
        }
    }

    /// <summary>
    /// Returns the rounds as they end, those first that ended before a restart, each once it is in the <see cref="RoundLedger"/>. After
    /// the last
    /// one the model has its parameters, and the devices know.
    /// </summary>
    public async IAsyncEnumerable<RoundRecord> RoundsAsync([EnumeratorCancellation] CancellationToken cancellationToken = default)
    {
        ITrainingGrain training = host.Grains.GetGrain<ITrainingGrain>(0);
        using var ledger = new RoundLedger(Path.Combine(Folder, RoundLedger.FileName));
        int seen = 0;
        while (true)
        {
            TrainingView view = host.Watch.Current;
            RoundRecord[] ended;
            try
            {
                ended = await training.RoundsAsync(seen).ConfigureAwait(false);
            }
            catch (Exception error) when (TrainingWatch.IsTakenOver(error))
            {
                await Task.Delay(Glance, cancellationToken).ConfigureAwait(false);
                continue;
            }

            foreach (RoundRecord round in ended)
            {
                seen++;
                await WriteDownAsync(ledger, round, cancellationToken).ConfigureAwait(false);
                yield return round;
            }

            if (view.IsFinished) break;
            await host.Watch.NextAsync(view, Timeout.InfiniteTimeSpan, cancellationToken).ConfigureAwait(false);
        }

        model.Write(await store.ReadVectorAsync(host.Watch.Current.Model).ConfigureAwait(false));
        for (var clock = Stopwatch.StartNew(); !host.Service.HaveAllLastModel && clock.Elapsed < TimeToPart;)
        {
            await Task.Delay(Glance, cancellationToken).ConfigureAwait(false);
        }

        try
        {
            ClientEvaluations = await training.EvaluationsAsync().ConfigureAwait(false);
        }
        catch (Exception error) when (TrainingWatch.IsTakenOver(error))
        {
            // What devices have said is lost with the silo that they said it to.
        }
    }

    /// <summary>Stops listening, and frees the model. Devices go on trying to reach it.</summary>
    public async ValueTask DisposeAsync()
    {
        await host.DisposeAsync().ConfigureAwait(false);
        store.Dispose();
        model.Dispose();
    }

    /// <summary>Writes the enrolment token to where the operator finds it.</summary>
    internal static async Task WriteTokenAsync(CoordinatorStore store, IPopulationGrain population)
    {
        string token = await population.TokenAsync().ConfigureAwait(false);
        store.Publish(TokenFile, Encoding.ASCII.GetBytes(token + "\n"), ownerOnly: true);
    }

    private static async Task<CoordinatorStore> OpenStoreAsync(FederatedServerOptions options)
    {
        string state = options.State;
        IPAddress address = AddressOf(options.Listen);
        CoordinatorStore store = state == MemoryStore.Name ? new MemoryStore(options.Folder)
            : state.StartsWith(RedisStore.Scheme, StringComparison.Ordinal)
                ? await RedisStore.ConnectAsync(state, options.RedisPassword, options.Folder, address).ConfigureAwait(false)
            : state.StartsWith(PostgresStore.Scheme, StringComparison.Ordinal)
                ? await PostgresStore.ConnectAsync(state, options.Folder, address).ConfigureAwait(false)
            : new FolderStore(state);
        return options.Updates is { } updates ? new BucketStore(store, updates) : store;
    }

    private async Task WriteDownAsync(RoundLedger ledger, RoundRecord round, CancellationToken cancellationToken)
    {
        for (bool isKnown = false; round.Round.Round > ledger.Rounds;)
        {
            try
            {
                ledger.Add(round.Round.ForLedger(round.Model, options.SecureAggregation));
            }
            catch (IOException error)
            {
                if (!isKnown) options.Logger.LogError("the ledger waits until this is over: {Reason}", error.Message);
                isKnown = true;
                await Task.Delay(Pause, cancellationToken).ConfigureAwait(false);
            }
        }
    }

    // Where other silos reach this one: as devices do, or where that is everywhere, by this host's name.
    private static IPAddress AddressOf(IPEndPoint listen) =>
        listen.Address.Equals(IPAddress.Any) || listen.Address.Equals(IPAddress.IPv6Any)
            ? Dns.GetHostAddresses(Dns.GetHostName(), AddressFamily.InterNetwork).FirstOrDefault() ?? IPAddress.Loopback
            : listen.Address;

    private static void Check(FederatedServerOptions options)
    {
        string? problem = options switch
        {
            { Rounds: < 1 } => $"{options.Rounds} rounds were asked for: give 1 or more",
            { MinimumClients: < 1 } => $"rounds are to need {options.MinimumClients} clients: give 1 or more",
            { Fraction: not (> 0 and <= 1) } => $"a round is to have {options.Fraction} of the clients: give a number above 0 to 1",
            { OverSelection: not (>= 1 and < double.PositiveInfinity) } =>
                $"{options.OverSelection} times as many clients are to be asked as a round has: give a number from 1",
            { Local: not { Epochs: >= 1, BatchSize: >= 1, LearningRate: > 0 and < double.PositiveInfinity } } =>
                $"{options.Local} makes no sense: all of its numbers are positive",
            _ when options.RoundTime <= TimeSpan.Zero => $"a round is to wait for {options.RoundTime}: give a time above 0",
            _ => null,
        };
        if (problem is not null) throw new ArgumentException(problem, nameof(options));
        FederatedStrategy strategy = options.CreateStrategy();
        if (strategy.NeedsSimulation is { } reason)
        {
            throw new ArgumentException($"{strategy.GetType().Name} works in simulations only: {reason}", nameof(options));
        }

        DifferentialPrivacy? privacy = options.CreatePrivacy?.Invoke();
        bool needsAll = privacy is ClientPrivacy || options.SecureAggregation;
        if (needsAll && strategy.NeedsSingleUpdates is { } need)
        {
            throw new ArgumentException(
                $"{strategy.GetType().Name} goes with no protection that leaves the sum of updates alone: {need}", nameof(options));
        }

        if (options.OverSelection > 1 && needsAll)
        {
            throw new ArgumentException(
                "over-selection goes neither with secure sums nor with noise that hides clients: leave it out", nameof(options));
        }

        if (options is { SecureAggregation: true, Compression: not null })
        {
            throw new ArgumentException(
                "secure aggregation sends every value, hidden: leave the compression of updates out", nameof(options));
        }

        if (strategy.BufferSize is not null && (options.Fraction < 1 || options.OverSelection > 1))
        {
            throw new ArgumentException(
                $"{strategy.GetType().Name} has devices train whenever they can: ask for all of them, and leave over-selection out",
                nameof(options));
        }

        if (privacy is SamplePrivacy && options.SamplesPerClient is not >= 1)
        {
            throw new ArgumentException(
                $"noise that hides samples is for a number of them: set {nameof(options.SamplesPerClient)}", nameof(options));
        }

        if (privacy is ClientPrivacy { AdaptiveClip: not null })
        {
            throw new ArgumentException(
                $"{nameof(ClientPrivacy.AdaptiveClip)} works only in simulations: set a fixed {nameof(ClientPrivacy.Clip)}",
                nameof(options));
        }

        if (!options.Allow(privacy))
        {
            throw new ArgumentException(
                $"with a noise multiplier of {privacy!.NoiseMultiplier} one round alone costs more than an epsilon of {privacy.Budget}: "
                + "give more noise", nameof(options));
        }
    }
}
