using System.Collections.ObjectModel;
using System.Diagnostics;
using System.Net;
using System.Runtime.CompilerServices;
using System.Security.Cryptography;
using System.Security.Cryptography.X509Certificates;
using System.Text;
using Microsoft.Extensions.Logging;
using Skein.Federated.Devices;
using Skein.Federated.Privacy;
using Skein.Federated.Server.FrontEnd;
using Skein.Federated.Server.Grains;
using Skein.Federated.Server.Storage;
using Skein.Training;
using static TorchSharp.torch;

namespace Skein.Federated.Server;

/// <summary>
/// The coordinator of federated learning: it enrols devices, runs rounds and aggregates their updates. After a crash, a server started on
/// the same state resumes and produces an identical model.
/// </summary>
public sealed class FederatedServer : IAsyncDisposable
{
    private const string TokenFile = "enrolment.token";
    private const string SignatureName = "model-signature";
    private static readonly TimeSpan Glance = TimeSpan.FromMilliseconds(20);
    private static readonly TimeSpan Pause = TimeSpan.FromSeconds(1);

    private readonly CoordinatorHost host;
    private readonly CoordinatorStore store;
    private readonly GlobalModel model;
    private readonly FederatedServerOptions options;
    private readonly bool startedFinished;

    private FederatedServer(
        CoordinatorHost host, CoordinatorStore store, GlobalModel model, FederatedServerOptions options, X509Certificate2 certificate)
    {
        (this.host, this.store, this.model, this.options) = (host, store, model, options);
        startedFinished = host.Watch.Current.IsFinished;
        Fingerprint = certificate.GetCertHashString(HashAlgorithmName.SHA256);
    }

    /// <summary>The model. Do not use it until <see cref="RoundsAsync"/> has finished; it then holds the trained parameters.</summary>
    public nn.Module<Tensor, Tensor> Model => model.Module;

    /// <summary>The address that devices connect to, with the actual port.</summary>
    public IPEndPoint Endpoint => host.Endpoint;

    /// <summary>The endpoint at which the coordinator's other processes reach this one; null unless the state is in a database.</summary>
    public IPEndPoint? SiloEndpoint => host.SiloEndpoint;

    /// <summary>The SHA-256 fingerprint of the coordinator's TLS certificate, in hexadecimal.</summary>
    public string Fingerprint { get; }

    /// <summary>
    /// The evaluation of the final model by each device that reported one, keyed by client number. Empty until <see cref="RoundsAsync"/>
    /// has finished.
    /// </summary>
    public IReadOnlyDictionary<int, EvaluationReport> ClientEvaluations { get; private set; } =
        ReadOnlyDictionary<int, EvaluationReport>.Empty;

    /// <summary>
    /// True if any device trains on its own data rather than on a partition of a shared data set;
    /// <see cref="FederatedServerOptions.TestData"/> may then be unrepresentative. <see cref="RoundsAsync"/> updates this value before it
    /// yields each round.
    /// </summary>
    public bool DevicesHaveOwnData { get; private set; }

    /// <summary>
    /// The folder with <c>server.crt</c> and <c>enrolment.token</c>, which devices need, and the <see cref="RoundLedger"/>.
    /// </summary>
    public string Folder => store.Folder;

    /// <summary>Checks options as <see cref="StartAsync"/> does, without connecting to anything or writing a file.</summary>
    /// <exception cref="ArgumentException">An option is out of range, or two options conflict.</exception>
    /// <exception cref="FederatedException">The URL in <see cref="FederatedServerOptions.State"/> is invalid.</exception>
    public static void Validate(FederatedServerOptions options)
    {
        ArgumentNullException.ThrowIfNull(options);
        Check(options);
        CoordinatorLimits.Check(options);
    }

    /// <summary>Starts the coordinator and listens for devices.</summary>
    /// <param name="model">The model with its initial parameters. The server takes ownership.</param>
    /// <param name="loss">Maps outputs and labels to the mean loss over the batch's samples.</param>
    /// <param name="options">The coordinator's settings.</param>
    /// <param name="cancellationToken">Cancels the start.</param>
    /// <exception cref="FederatedException">
    /// The state is invalid, unreachable, in use or from another run; the model is too large or cannot use the test data; or the address is
    /// unavailable.
    /// </exception>
    public static async Task<FederatedServer> StartAsync(
        nn.Module<Tensor, Tensor> model, Func<Tensor, Tensor, Tensor> loss, FederatedServerOptions options,
        CancellationToken cancellationToken = default)
    {
        Validate(options);
        var global = new GlobalModel(model, loss);
        CoordinatorLimits.CheckModel(model.parameters().Where(static one => one.requires_grad).Sum(static one => one.numel()), options);
        if (options.TestData is { } test) DataCheck.Run(model, loss, test, Enumerable.Range(0, test.Count), "the test data");
        ModelSignature signature = ModuleSignature.Of(model);
        byte[] digest = Encoding.ASCII.GetBytes(signature.Digest);
        CoordinatorStore store = await CoordinatorStore.OpenAsync(options).ConfigureAwait(false);
        CoordinatorHost? host = null;
        try
        {
            await store.CheckFormatAsync().ConfigureAwait(false);
            if (await store.ReadAsync(SignatureName).ConfigureAwait(false) is { } known && !known.AsSpan().SequenceEqual(digest))
            {
                throw new FederatedException(
                    "the state belongs to a model with other tensor names, shapes or frozen values: use the same model, or an empty state");
            }

            X509Certificate2 certificate = await ServerCertificate.LoadAsync(store, options.Listen.Address).ConfigureAwait(false);
            host = await CoordinatorHost.StartAsync(certificate, store, global, signature, options, cancellationToken)
                .ConfigureAwait(false);
            await WriteTokenAsync(store, host.Grains.GetGrain<IPopulationGrain>(0)).ConfigureAwait(false);
            await store.AddAsync(SignatureName, digest).ConfigureAwait(false);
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
    /// Yields each round once it is in the <see cref="RoundLedger"/>, beginning with those completed before a restart. After the last
    /// round it loads the final parameters into <see cref="Model"/>, and waits for connected devices to fetch them.
    /// </summary>
    /// <exception cref="FederatedException">The coordinator's other processes declared this one dead.</exception>
    public async IAsyncEnumerable<RoundRecord> RoundsAsync([EnumeratorCancellation] CancellationToken cancellationToken = default)
    {
        ITrainingGrain training = host.Grains.GetGrain<ITrainingGrain>(0);
        using var ledger = new RoundLedger(Path.Combine(Folder, RoundLedger.FileName));
        HashSet<int> members = [];
        int seen = 0;
        for (TrainingView view = host.Watch.Current; !view.IsFinished || seen < view.Rounds; view = host.Watch.Current)
        {
            if (seen >= view.Rounds)
            {
                await UnlessFailedAsync(host.Watch.NextAsync(view, Timeout.InfiniteTimeSpan, cancellationToken)).ConfigureAwait(false);
                continue;
            }

            DevicesHaveOwnData = DevicesHaveOwnData
                || await AskAsync(host.Grains.GetGrain<IPopulationGrain>(0).HasOwnDataAsync, cancellationToken).ConfigureAwait(false);
            foreach (RoundRecord round in await AskAsync(() => training.RoundsAsync(seen), cancellationToken).ConfigureAwait(false))
            {
                seen++;
                if (startedFinished) members.UnionWith(round.Round.Members);
                await WriteDownAsync(ledger, round, cancellationToken).ConfigureAwait(false);
                yield return round;
            }
        }

        model.Write(await AskAsync(() => store.ReadVectorAsync(host.Watch.Current.Model), cancellationToken).ConfigureAwait(false));
        await DeliverFinalModelAsync([.. members], cancellationToken).ConfigureAwait(false);
        try
        {
            ClientEvaluations = await UnlessFailedAsync(training.EvaluationsAsync()).ConfigureAwait(false);
        }
        catch (Exception error) when (TrainingWatch.IsTakenOver(error))
        {
            // The devices' reports were lost with the silo that received them.
        }
    }

    /// <summary>Returns the name and status of a device; null if no device has that number.</summary>
    /// <exception cref="FederatedException">The coordinator's other processes declared this one dead.</exception>
    public async Task<DeviceStatus?> FindDeviceAsync(int client, CancellationToken cancellationToken = default) =>
        (await AskAsync(host.Grains.GetGrain<IDeviceGrain>(client).DescribeAsync, cancellationToken).ConfigureAwait(false))
            ?.ToStatus(client);

    /// <summary>Stops listening and disposes the model. Devices keep trying to reconnect.</summary>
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

    /// <summary>Retries a call while the database is down or another silo takes over.</summary>
    private async Task<T> AskAsync<T>(Func<Task<T>> ask, CancellationToken cancellationToken)
    {
        while (true)
        {
            try
            {
                return await UnlessFailedAsync(ask().WaitAsync(cancellationToken)).ConfigureAwait(false);
            }
            catch (Exception error) when (TrainingWatch.IsTakenOver(error) && error is not FileNotFoundException)
            {
                await Task.Delay(Glance, cancellationToken).ConfigureAwait(false);
            }
        }
    }

    private async Task<T> UnlessFailedAsync<T>(Task<T> work)
    {
        await Task.WhenAny(work, host.Failure).ConfigureAwait(false);
        return host.Failure.IsCompleted ? throw await host.Failure.ConfigureAwait(false) : await work.ConfigureAwait(false);
    }

    /// <summary>Waits for late devices, and for those <paramref name="members"/> of earlier rounds whose session is still open.</summary>
    private async Task DeliverFinalModelAsync(int[] members, CancellationToken cancellationToken)
    {
        DeviceRecord?[] devices = await AskAsync(() => host.Grains.DescribeAsync(members), cancellationToken).ConfigureAwait(false);
        FinalDelivery delivery = host.Delivery;
        delivery.Begin([.. members.Where((_, index) => devices[index] is { Session: not null, IsRevoked: false })]);
        bool isReported = false;
        for (var clock = Stopwatch.StartNew(); !delivery.IsOver() && !host.Failure.IsCompleted;)
        {
            await Task.Delay(Glance, cancellationToken).ConfigureAwait(false);
            if (isReported || clock.Elapsed < FinalDelivery.Grace / 2) continue;
            isReported = true;
            options.Logger.LogWarning("training is complete; waiting for {Clients} to fetch the final model", List(delivery.Pending));
        }

        if (delivery.Pending is not [_, ..] pending) return;
        options.Logger.LogWarning("{Clients} did not fetch the final model: restart this server to offer it again", List(pending));

        static string List(int[] clients) => clients.Length > 10 ? $"{clients.Length} clients" : $"client {string.Join(", ", clients)}";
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
                if (!isKnown) options.Logger.LogError("cannot write the ledger, and will retry: {Reason}", error.Message);
                isKnown = true;
                await Task.Delay(Pause, cancellationToken).ConfigureAwait(false);
            }
        }
    }

    private static void Check(FederatedServerOptions options)
    {
        string? problem = options switch
        {
            { Rounds: < 1 } => $"Rounds must be at least 1, but is {options.Rounds}",
            { MinimumClients: < 1 } => $"MinimumClients must be at least 1, but is {options.MinimumClients}",
            { Fraction: not (> 0 and <= 1) } => $"Fraction must be in (0, 1], but is {options.Fraction}",
            { OverSelection: not (>= 1 and < double.PositiveInfinity) } =>
                $"OverSelection must be finite and at least 1, but is {options.OverSelection}",
            { Local: not { Epochs: >= 1, BatchSize: >= 1, LearningRate: > 0 and < double.PositiveInfinity } } =>
                $"all settings of {options.Local} must be positive",
            _ when options.RoundTime <= TimeSpan.Zero => $"RoundTime must be positive, but is {options.RoundTime}",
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
                $"{strategy.GetType().Name} cannot be used with secure aggregation or client-level privacy: {need}", nameof(options));
        }

        if (options.OverSelection > 1 && needsAll)
        {
            throw new ArgumentException(
                "over-selection cannot be used with secure aggregation or client-level privacy", nameof(options));
        }

        if (options is { SecureAggregation: true, Compression: not null })
        {
            throw new ArgumentException(
                "compression of updates cannot be used with secure aggregation, which masks every value", nameof(options));
        }

        if (strategy.BufferSize is not null && (options.Fraction < 1 || options.OverSelection > 1))
        {
            throw new ArgumentException(
                $"{strategy.GetType().Name} is asynchronous and uses all devices: set the fraction and over-selection to 1",
                nameof(options));
        }

        if (privacy is SamplePrivacy && options.SamplesPerClient is not >= 1)
        {
            throw new ArgumentException(
                $"sample-level privacy needs the expected number of samples per device: set {nameof(options.SamplesPerClient)}",
                nameof(options));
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
                + "raise the noise multiplier or the budget", nameof(options));
        }
    }
}
