using System.Collections.Concurrent;
using System.Diagnostics.CodeAnalysis;
using System.Numerics.Tensors;
using Skein.Core.Numerics;
using Skein.Federated.Clients;
using Skein.Federated.Devices;
using Skein.Federated.Privacy;
using Skein.Federated.Simulation;
using Skein.Federated.Strategies;
using Skein.Training.Data;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Federated;

/// <summary>
/// Simulates federated learning in one process by training many clients, a few at a time. Memory grows with the number of worker threads,
/// not of clients, unless the strategy keeps per-client state. Not thread-safe.
/// </summary>
/// <remarks>
/// A round has the steps of federated averaging (McMahan et al. 2017): the server selects clients and sends them the global model, each
/// client trains on its own samples, and the <see cref="Strategy"/> aggregates their updates into the next global model. The result depends
/// only on the seed, the data and the strategy, not on the number of threads or the order in which clients finish. That holds for models
/// that use no random numbers in training, such as models without dropout.
/// </remarks>
public sealed partial class FederatedSimulation : IDisposable
{
    private readonly Func<nn.Module<Tensor, Tensor>> createModel;
    private readonly Func<Tensor, Tensor, Tensor> loss;
    private readonly Dataset<(Tensor Features, Tensor Labels)> data;
    private readonly IReadOnlyList<IReadOnlyList<int>> clients;

    // The global model, and its parameters as one flat vector.
    private readonly ClientModel global;
    private readonly float[] parameters;

    // With personalization (FedPer, Ditto), the parameters that each client keeps for itself.
    private readonly ConcurrentDictionary<int, float[]> personalParameters = [];
    private PersonalTraining? personal;

    // The compression of the clients' updates, and of the model sent to the clients.
    private VectorCompression? uplink, downlink;

    private WorkerThreads? threads;
    private VirtualTimeline? timeline;

    /// <summary>Creates a simulation. The caller keeps ownership of the data.</summary>
    /// <param name="createModel">
    /// Creates the model, on the CPU and in float32. Called once here, and once for each worker, whose parameters are then overwritten.
    /// </param>
    /// <param name="loss">Maps outputs and labels to the mean loss over the batch's samples. Called by several threads at once.</param>
    /// <param name="data">The samples of all clients.</param>
    /// <param name="clients">
    /// The sample indices of each client, one or more, read on demand. <see cref="DataPartition"/> creates them, or
    /// <see cref="DrawnClients"/> for more clients than samples. With either, adding a sample moves other samples between clients. The ε
    /// of <see cref="SamplePrivacy"/> holds only if each sample belongs to one client, which does not depend on the other samples.
    /// </param>
    /// <exception cref="ArgumentException">There is no client, or one has no samples.</exception>
    /// <exception cref="NotSupportedException">The model has no trainable parameters, or one is not float32 on the CPU.</exception>
    public FederatedSimulation(
        Func<nn.Module<Tensor, Tensor>> createModel, Func<Tensor, Tensor, Tensor> loss, Dataset<(Tensor Features, Tensor Labels)> data,
        IReadOnlyList<IReadOnlyList<int>> clients)
        : this(createModel, loss, data, clients, allowsEmptyClients: false)
    {
    }

    /// <summary>
    /// Also accepts clients without samples. Under differential privacy they must act like any other client, so that they do not stand out.
    /// </summary>
    internal FederatedSimulation(
        Func<nn.Module<Tensor, Tensor>> createModel, Func<Tensor, Tensor, Tensor> loss, Dataset<(Tensor Features, Tensor Labels)> data,
        IReadOnlyList<IReadOnlyList<int>> clients, bool allowsEmptyClients)
    {
        ArgumentNullException.ThrowIfNull(createModel);
        ArgumentNullException.ThrowIfNull(loss);
        ArgumentNullException.ThrowIfNull(data);
        ArgumentNullException.ThrowIfNull(clients);
        if (clients.Count == 0 || (!allowsEmptyClients && clients.Any(static samples => samples.Count == 0)))
        {
            throw new ArgumentException("there must be at least one client, and each needs at least one sample", nameof(clients));
        }

        this.createModel = createModel;
        this.loss = loss;
        this.data = data;
        this.clients = clients;
        Model = createModel();
        global = new ClientModel(Model, loss);
        parameters = new float[global.Length];
        global.Read(parameters);
    }

    /// <summary>The global model after the last round. Changes made to it are ignored.</summary>
    public nn.Module<Tensor, Tensor> Model { get; }

    /// <summary>The number of clients that participate in a round, 1 or more.</summary>
    public int ClientsPerRound => ClientsOf(clients.Count, Fraction);

    /// <summary>True if another round stays within the budget of <see cref="Privacy"/>.</summary>
    public bool IsWithinBudget => Privacy switch
    {
        ClientPrivacy privacy => privacy.Allows(Fraction),
        SamplePrivacy privacy => privacy.Allows(Strategy.Configure(Local), SamplesPerClient),
        _ => true,
    };

    /// <summary>The number of rounds so far.</summary>
    public int Rounds { get; private set; }

    // Under client-level privacy or secure aggregation, the strategy sees only the sum of the updates.
    private bool HidesUpdates => Privacy is ClientPrivacy || SecureAggregation;

    // The number of parameters that clients and server exchange: all except the personal layers, which end the vector.
    private int SharedLength => parameters.Length - (personal?.HeadLength ?? 0);

    private long SharedBytes => sizeof(float) * (long)SharedLength;

    // Running statistics (such as batch norm's) are at the end of the vector. With personal layers, that end stays on the clients.
    private int SharedStatisticsLength => Strategy.HasPersonalHead ? 0 : global.Statistics.Length;

    private WorkerThreads Threads => threads ??= new WorkerThreads([.. Enumerable.Range(0, Workers).Select(_ => CreateWorkerModel())]);

    /// <summary>Returns the number of clients that a round selects: the total times the fraction, rounded, and at least 1.</summary>
    public static int ClientsOf(int clients, double fraction) => Math.Clamp((int)Math.Round(fraction * clients), 1, clients);

    /// <summary>Runs a round: selects clients, trains them, and aggregates their updates.</summary>
    /// <exception cref="ArgumentException">Training diverged, so that an update is NaN or too large; names the client.</exception>
    /// <exception cref="InvalidOperationException">The round would exceed the budget of <see cref="Privacy"/>.</exception>
    /// <exception cref="NotSupportedException">Options conflict, or <see cref="Privacy"/> meets batch norm that is not frozen.</exception>
    /// <exception cref="FederatedException">A running statistic is NaN or too large; names it.</exception>
    public async Task<FederatedRound> RunRoundAsync(CancellationToken cancellationToken = default)
    {
        if (timeline is null) Prepare();
        int round = Rounds + 1;
        if (Privacy is SamplePrivacy dpSgd) dpSgd.Begin(Strategy.Configure(Local), SamplesPerClient, isByGroup: Groups is not null);

        // 1. Select the clients, and send them the global model. A round with too few updates leaves the model unchanged.
        (float[] sentModel, long modelBytes) = SendModel(round);
        RoundSelection selection = SelectClients(timeline, round, sentModel);
        Rounds = round;
        FederatedRound summary = SummarizeSelection(round, selection, modelBytes);
        if (!summary.IsApplied) return summary;

        // 2. Train the clients. Each update is passed on as soon as it is ready, so the simulation need not store the updates.
        ProtectedSum? protectedSum = CreateProtectedSum(selection);
        FederatedStrategy aggregator = StatisticsAveraging.Around(Strategy, SharedStatisticsLength);
        Action<ClientUpdate> receive = protectedSum is not null ? protectedSum.Receive : update => aggregator.Receive(update);
        ClientReport[] reports = await TrainClientsAsync(round, selection.Arrivals, receive, cancellationToken).ConfigureAwait(false);

        // 3. Aggregate the updates into the next global model.
        if (protectedSum is null) aggregator.Complete(parameters.AsSpan(0, SharedLength));
        else protectedSum.Complete(aggregator, parameters.AsSpan(0, SharedLength));
        global.Write(parameters);
        return SummarizeTraining(summary, reports, protectedSum);
    }

    /// <summary>Checks the model and the options as the first round does, without training.</summary>
    /// <exception cref="NotSupportedException">Options conflict, or <see cref="Privacy"/> meets batch norm that is not frozen.</exception>
    /// <exception cref="ArgumentException">The model has too few layers for the strategy's personal layers.</exception>
    public void Validate()
    {
        if (timeline is null) Prepare();
    }

    /// <summary>Stops the threads and disposes the model.</summary>
    public void Dispose()
    {
        threads?.Dispose();
        global.Dispose();
    }

    [MemberNotNull(nameof(timeline))]
    private void Prepare()
    {
        CheckOptions();
        if (Privacy is SamplePrivacy && Groups is null && !ClipsInBatches) RowLossCheck.Run(Model, loss, data);
        if (Strategy.Personalization is { } personalization) personal = global.Personalize(personalization);
        timeline = new VirtualTimeline(Seed, clients.Count, ClientsPerRound, Dropout, Profiles, TrainingSecondsOf);
        int statistics = SharedStatisticsLength;
        if (Compression is not null) uplink = new VectorCompression(Compression, Seed, Compression.HasErrorFeedback, statistics);
        if (ModelCompression is not null) downlink = new VectorCompression(ModelCompression, ~Seed, hasErrorFeedback: false, statistics);
    }

    /// <summary>Returns the global parameters as the clients decode them, and the bytes sent to each client.</summary>
    private (float[] Model, long Bytes) SendModel(int round)
    {
        if (downlink is null) return (parameters, SharedBytes);
        (float[] decoded, long bytes) = downlink.Send(sender: 0, round, parameters.AsSpan(0, SharedLength));
        return ([.. decoded, .. parameters.AsSpan(SharedLength)], bytes);
    }

    /// <summary>Samples the round's clients, and decides in virtual time which of their updates arrive.</summary>
    private RoundSelection SelectClients(VirtualTimeline time, int round, float[] sentModel)
    {
        if (Strategy.BufferSize is { } bufferSize) return time.RunBuffered(round, sentModel, bufferSize);
        if (Privacy is ClientPrivacy privacy)
        {
            // The privacy accounting assumes that each client is sampled independently, and that every sampled client is awaited.
            // AskedOf returns all drawn clients, or none if they are too few for secure aggregation.
            IReadOnlyList<int> sampled = ProtectedSum.AskedOf(privacy.Draw(clients.Count, Fraction), SecureAggregation);
            return time.RunSynchronous(ClientSampler.DropOut(Seed, round, sampled, Dropout), sentModel, max: int.MaxValue);
        }

        int count = (int)Math.Min(clients.Count, Math.Ceiling(ClientsPerRound * OverSelection));
        return time.RunSynchronous(time.Draw(round, count), sentModel, max: ClientsPerRound);
    }

    /// <summary>Returns the sum that hides single updates from the strategy; null if the strategy may see them.</summary>
    private ProtectedSum? CreateProtectedSum(RoundSelection selection)
    {
        var privacy = Privacy as ClientPrivacy;
        if (SecureAggregation) return new ProtectedSum(privacy, selection.Selected, SharedLength, ThreatModel);
        return privacy is null ? null : new ProtectedSum(privacy);
    }

    /// <summary>Trains the clients on the worker threads, and passes each weighted update to <paramref name="receive"/>.</summary>
    private async Task<ClientReport[]> TrainClientsAsync(
        int round, IReadOnlyList<Upload> arrivals, Action<ClientUpdate> receive, CancellationToken cancellationToken)
    {
        ClientReport[] reports = [.. arrivals.Select(static arrival => new ClientReport(arrival.Client))];
        await Threads.RunAsync(arrivals.Count, RunClient, cancellationToken).ConfigureAwait(false);
        return reports;

        void RunClient(ClientModel model, int index)
        {
            Upload arrival = arrivals[index];
            // Reports progress. A step's fraction of one local training becomes a fraction of the round, in which a client may train twice.
            model.Advanced = fraction => StepCompleted?.Invoke(round, fraction / arrivals.Count / (personal?.Trainings ?? 1));
            ClientUpdate update = TrainClient(model, round, arrival, reports[index], cancellationToken);
            update = update with { Samples = AggregationWeightOf(arrival.Client), Staleness = arrival.Staleness };
            receive(SendUpdate(round, update, reports[index]));
        }
    }

    /// <summary>Runs one client's local training in a worker thread's model, and returns the client's update.</summary>
    private ClientUpdate TrainClient(
        ClientModel model, int round, Upload arrival, ClientReport report, CancellationToken cancellationToken)
    {
        int client = arrival.Client;
        if (personal is null) return Train(arrival.Model, Strategy);

        // Personalization chooses the initial parameters, and may train twice: a personal model and the global one.
        (ClientUpdate sharedUpdate, float[] trainedPersonal) =
            personal.Train(arrival.Model, personalParameters.GetValueOrDefault(client), Strategy, Train);
        personalParameters[client] = trainedPersonal;
        return sharedUpdate;

        ClientUpdate Train(float[] initial, FederatedStrategy strategy)
        {
            SplitMix64 sampleOrder = LocalRound.OrderOf(Seed, round, client);
            LocalTraining plan = LocalTrainingOf(client);
            (ClientUpdate update, report.LossSum, report.Samples) = Privacy is SamplePrivacy dpSgd
                ? model.TrainPrivately(
                    client, initial, arrival.Model, data, clients[client], Groups, plan, strategy, dpSgd.Round!,
                    dpSgd.Round!.SamplingRate * SamplesPerClient, dpSgd.GeneratorOf(client), cancellationToken)
                : model.Train(client, initial, arrival.Model, data, clients[client], plan, strategy, sampleOrder, cancellationToken);
            report.Steps = update.Steps;
            return update with { Steps = Math.Max(1, update.Steps) };
        }
    }

    /// <summary>Returns a client's update as the server decodes it, and records its size.</summary>
    private ClientUpdate SendUpdate(int round, ClientUpdate update, ClientReport report)
    {
        report.BytesUp = SharedBytes;
        // An update that is NaN or too large is not compressed, so that the strategy sees it and refuses it.
        if (uplink is not null && Math.Abs(TensorPrimitives.MaxMagnitude(update.Change.Span)) < FixedPointSum.Limit)
        {
            (float[] decoded, report.BytesUp) = uplink.Send(report.Client, round, update.Change.Span);
            update = update with { Change = decoded };
        }

        report.NormPerStep = TensorPrimitives.Norm(update.Change.Span) / Math.Max(1, update.Steps);
        return update;
    }

    /// <summary>Returns a client's local training, shortened to the fraction of the work that its profile completes.</summary>
    private LocalTraining LocalTrainingOf(int client)
    {
        LocalTraining plan = Strategy.Configure(Local);
        if (Profiles is null) return plan;
        long steps = plan.Epochs * (((clients[client].Count - 1L) / plan.BatchSize) + 1);
        return plan with { MaxSteps = (int)Math.Clamp(Math.Round(Profiles(client).Work * steps), 1, plan.MaxSteps) };
    }

    /// <summary>Returns the weight of a client's update: its capped sample count, divided by its relative chance of selection.</summary>
    private int AggregationWeightOf(int client)
    {
        double selectionWeight = Profiles?.Invoke(client).Weight ?? 1;
        double cappedSamples = Math.Min(SampleCountOf(client), MaxClientWeight ?? int.MaxValue);
        return (int)Math.Round(cappedSamples / selectionWeight);
    }

    private double TrainingSecondsOf(int client)
    {
        ClientProfile profile = Profiles?.Invoke(client) ?? new ClientProfile();
        return profile.Work * Strategy.Configure(Local).Epochs * SampleCountOf(client) / profile.Speed;
    }

    // Under DP-SGD, a client's true sample count is private, so neither its weight nor its training time may depend on that count.
    private double SampleCountOf(int client) => Privacy is SamplePrivacy ? SamplesPerClient : Math.Max(1, clients[client].Count);

    private ClientModel CreateWorkerModel() =>
        new(createModel(), loss) { CreateOptimizer = CreateOptimizer, ClipsInBatches = ClipsInBatches };
}
