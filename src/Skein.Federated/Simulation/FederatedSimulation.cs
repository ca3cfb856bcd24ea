using System.Collections.Concurrent;
using System.Diagnostics.CodeAnalysis;
using System.Numerics.Tensors;
using Skein.Federated.Devices;
using Skein.Federated.Privacy;
using Skein.Federated.Privacy.SecureAggregation;
using Skein.Training;
using Skein.Training.Compression;
using Skein.Training.Data;
using static TorchSharp.torch;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Federated;

/// <summary>
/// Simulates federated learning in one process by training many clients, a few at a time. Memory grows with the number of worker threads,
/// not of clients, unless the strategy keeps per-client state. Not thread-safe.
/// </summary>
/// <remarks>
/// The result depends only on the seed, the data and the strategy, not on the number of threads or the order in which clients finish. That
/// holds for models that use no random numbers in training, such as models without dropout.
/// </remarks>
public sealed partial class FederatedSimulation : IDisposable
{
    private readonly Func<nn.Module<Tensor, Tensor>> createModel;
    private readonly Func<Tensor, Tensor, Tensor> loss;
    private readonly Dataset<(Tensor Features, Tensor Labels)> data;
    private readonly IReadOnlyList<IReadOnlyList<int>> clients;
    private readonly ClientModel global;
    private readonly float[] parameters;
    private readonly ConcurrentDictionary<int, float[]> personalParameters = [];
    private WorkerThreads? threads;
    private VirtualTimeline? timeline;
    private PersonalTraining? personal;
    private VectorCompression? uplink;
    private VectorCompression? downlink;

    /// <summary>Creates a simulation. The caller keeps ownership of the data.</summary>
    /// <param name="createModel">
    /// Creates the model, on the CPU and in float32. Called once here, and once for each worker, whose parameters are then overwritten.
    /// </param>
    /// <param name="loss">Maps outputs and labels to the mean loss over the batch's samples. Called by several threads at once.</param>
    /// <param name="data">The samples of all clients.</param>
    /// <param name="clients">
    /// The sample indices of each client, one or more, read on demand. <see cref="DataPartition"/> creates them, or
    /// <see cref="DrawnClients"/> for more clients than samples. With both, one more sample moves the others, so the ε of
    /// <see cref="SamplePrivacy"/> holds only if each sample belongs to one client whatever the other samples are.
    /// </param>
    /// <exception cref="ArgumentException">There is no client, or one has no samples.</exception>
    /// <exception cref="NotSupportedException">The model has no trainable parameters, or one is not float32 on the CPU.</exception>
    public FederatedSimulation(
        Func<nn.Module<Tensor, Tensor>> createModel, Func<Tensor, Tensor, Tensor> loss, Dataset<(Tensor Features, Tensor Labels)> data,
        IReadOnlyList<IReadOnlyList<int>> clients)
        : this(createModel, loss, data, clients, allowsEmptyClients: false)
    {
    }

    /// <summary>Can take clients without samples. Under differential privacy they act like any other, so as not to stand out.</summary>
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

        (this.createModel, this.loss, this.data, this.clients) = (createModel, loss, data, clients);
        Model = createModel();
        global = new ClientModel(Model, loss);
        parameters = new float[global.Length];
        global.Read(parameters);
    }

    /// <summary>The global model after the last round. Changes made to it are ignored.</summary>
    public nn.Module<Tensor, Tensor> Model { get; }

    /// <summary>The algorithm. Default: <see cref="FedAvg"/>.</summary>
    public FederatedStrategy Strategy { get; init; } = new FedAvg();

    /// <summary>
    /// The clients' local training, which the strategy may override. Default: one epoch, batch size 16, learning rate 0.1.
    /// </summary>
    public LocalTraining Local
    {
        get;
        init => field = value is { Epochs: >= 1, BatchSize: >= 1, LearningRate: > 0 and < double.PositiveInfinity }
            ? value
            : throw new ArgumentOutOfRangeException(nameof(value), $"{value} is invalid: all of its values must be positive");
    } = new(Epochs: 1, BatchSize: 16, LearningRate: 0.1);

    /// <summary>
    /// Creates each client's optimizer, in place of the one that <see cref="Local"/> names. Called by several threads at once. Default
    /// null.
    /// </summary>
    public LocalOptimizer? CreateOptimizer { get; init; }

    /// <summary>The fraction of the clients that each round selects, above 0 and at most 1. Default 1.</summary>
    public double Fraction
    {
        get;
        init => field = value is > 0 and <= 1
            ? value
            : throw new ArgumentOutOfRangeException(
                nameof(value), $"the fraction of clients is {value}: it must be above 0 and at most 1");
    } = 1;

    /// <summary>The probability that a client of a round sends no update, from 0 to 1. Default 0.</summary>
    public double Dropout
    {
        get;
        init => field = value is >= 0 and <= 1
            ? value
            : throw new ArgumentOutOfRangeException(
                nameof(value), $"the dropout probability is {value}: it must be from 0 to 1");
    }

    /// <summary>
    /// Client-level or sample-level differential privacy. Client-level privacy selects each client independently with probability
    /// <see cref="Fraction"/>. Default null: none.
    /// </summary>
    public DifferentialPrivacy? Privacy { get; init; }

    /// <summary>
    /// True if updates go through secure aggregation, so that the server sees their sum alone, which is exactly the plain one. A round
    /// needs 3 clients, and updates from more than two thirds of them. Default false.
    /// </summary>
    public bool SecureAggregation { get; init; }

    /// <summary>
    /// The threat model of secure aggregation: whether the server may deviate from the protocol. Default:
    /// <see cref="ThreatModel.Active"/>.
    /// </summary>
    public ThreatModel ThreatModel { get; init; }

    /// <summary>
    /// The public number of samples per client, 1 or more, from which <see cref="SamplePrivacy"/> derives its sampling rate. Default: the
    /// clients' exact mean, which ε then does not protect.
    /// </summary>
    public double SamplesPerClient
    {
        get => field > 0 ? field : field = clients.Average(static samples => (double)samples.Count);
        init => field = value >= 1 && double.IsFinite(value)
            ? value
            : throw new ArgumentOutOfRangeException(nameof(value), $"the number of samples per client is {value}: it must be 1 or more");
    }

    /// <summary>
    /// Returns a client's profile by its index. It is called on demand and must be deterministic. If null, all clients have the same
    /// profile.
    /// </summary>
    public Func<int, ClientProfile>? Profiles { get; init; }

    /// <summary>
    /// The factor, 1 or more, by which more clients are selected than a round needs. The round uses the updates that finish first in
    /// virtual time (Bonawitz et al. 2019, "Towards federated learning at scale"). Default 1.
    /// </summary>
    public double OverSelection
    {
        get;
        init => field = value >= 1 && double.IsFinite(value)
            ? value
            : throw new ArgumentOutOfRangeException(
                nameof(value), $"the over-selection factor is {value}: it must be 1 or more");
    } = 1;

    /// <summary>
    /// The compression of the clients' updates. With error feedback, memory grows with the number of clients that have participated.
    /// Null: none.
    /// </summary>
    public CompressionSpec? Compression { get; init; }

    /// <summary>
    /// The compression of the global model sent to clients: fp16, bf16, int8 or QSGD, but not sparsification. Null disables it.
    /// </summary>
    public CompressionSpec? ModelCompression { get; init; }

    /// <summary>
    /// The largest weight of one client's update, in samples, 1 or more. A client with more samples trains on all of them but is weighted
    /// as if it had this many. Default null: no cap.
    /// </summary>
    public int? MaxClientWeight
    {
        get;
        init => field = value is null or >= 1
            ? value
            : throw new ArgumentOutOfRangeException(nameof(value), $"{nameof(MaxClientWeight)} must be at least 1, but is {value}");
    }

    /// <summary>The seed of client selection and sample order. Default 0.</summary>
    public long Seed { get; init; }

    /// <summary>The number of clients that train at once, each on a thread with a model. Default: the number of processors.</summary>
    public int Workers
    {
        get;
        init => field = value >= 1
            ? value
            : throw new ArgumentOutOfRangeException(nameof(value), $"the number of workers is {value}: it must be 1 or more");
    } = Environment.ProcessorCount;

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

    /// <summary>The group of each sample, which DP-SGD samples and clips as a whole; null for none. Each must lie at one client.</summary>
    internal int[]? Groups { get; init; }

    /// <inheritdoc cref="ClientModel.ClipsInBatches"/>
    internal bool ClipsInBatches { get; init; }

    /// <summary>Called after each local step with the round and that step's share of it, by several threads at once; may be null.</summary>
    internal Action<int, double>? StepCompleted { get; init; }

    private int ClientsToSelect => (int)Math.Min(clients.Count, Math.Ceiling(ClientsPerRound * OverSelection));

    // Personal layers end the vector, so the statistics stay on the clients with them.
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
        var clientPrivacy = Privacy as ClientPrivacy;
        var samplePrivacy = Privacy as SamplePrivacy;
        bool isProtected = clientPrivacy is not null || SecureAggregation;
        int round = Rounds + 1;
        if (timeline is null) Prepare();
        samplePrivacy?.Begin(Strategy.Configure(Local), SamplesPerClient, isByGroup: Groups is not null);
        int shared = parameters.Length - (personal?.HeadLength ?? 0);
        (float[] sent, long sentBytes) = SendModel(round, shared);
        RoundSelection turn = Strategy.BufferSize is { } updates
            ? timeline.RunBuffered(round, sent, updates)
            : clientPrivacy is null
                ? timeline.RunSynchronous(timeline.Draw(round, ClientsToSelect), sent, ClientsPerRound)
                : timeline.RunSynchronous(
                    ClientSampler.DropOut(
                        Seed, round, ProtectedSum.AskedOf(clientPrivacy.Draw(clients.Count, Fraction), SecureAggregation), Dropout),
                    sent, int.MaxValue);
        Rounds = round;
        IReadOnlyList<Arrival> arrivals = turn.Arrivals;
        long vectorBytes = sizeof(float) * (long)shared;
        int needed = isProtected
            ? ProtectedSum.MinimumUpdates(clientPrivacy, SecureAggregation, turn.Selected.Count)
            : Strategy.MinimumUpdates;
        int[] members = [.. arrivals.Select(static one => one.Client).Concat(turn.Dropped).Order()];
        var result = new FederatedRound(
            round, members.Length, arrivals.Count, arrivals.Count >= needed, null, 0, 0,
            turn.Selected.Count * (sentBytes + ((Strategy.VectorsSent - 1) * vectorBytes)), arrivals.Count * vectorBytes, turn.Seconds)
        {
            Members = members,
            Minimum = needed,
            Late = turn.Late,
            Dropped = turn.Dropped,
            Privacy = Privacy?.Round,
        };
        if (!result.IsApplied) return result;

        ProtectedSum? hidden = !isProtected ? null
            : SecureAggregation ? new ProtectedSum(clientPrivacy, turn.Selected, shared, ThreatModel) : new ProtectedSum(clientPrivacy);
        var trained = new (double Loss, long Samples, int Steps, long Bytes, double Size)[arrivals.Count];
        FederatedStrategy aggregation = StatisticsAveraging.Around(Strategy, SharedStatisticsLength);
        await Threads.RunAsync(arrivals.Count, Train, cancellationToken).ConfigureAwait(false);
        if (hidden is null) aggregation.Complete(parameters.AsSpan(0, shared));
        else hidden.Complete(aggregation, parameters.AsSpan(0, shared));
        global.Write(parameters);
        long samples = trained.Sum(static client => client.Samples);
        return result with
        {
            Loss = samples == 0 ? null : trained.Sum(static client => client.Loss) / samples,
            Samples = samples,
            Steps = trained.Sum(static client => (long)client.Steps),
            BytesDown = result.BytesDown + (hidden?.BytesDown ?? 0),
            BytesUp = hidden?.BytesUp ?? trained.Sum(static client => client.Bytes),
            LargestUpdate = hidden is not null
                ? null
                : FederatedRound.LargestOf(trained.Select((client, index) => (arrivals[index].Client, client.Size))),
        };

        void Train(ClientModel model, int index)
        {
            (int client, float[] begin, int staleness) = arrivals[index];
            model.Advanced = fraction => StepCompleted?.Invoke(round, fraction / arrivals.Count / (personal?.Trainings ?? 1));
            ClientUpdate update = TrainClient(client, begin, Learn);
            double weight = Profiles?.Invoke(client).Weight ?? 1;
            double capped = Math.Min(CountOf(client), MaxClientWeight ?? int.MaxValue);
            update = update with { Samples = (int)Math.Round(capped / weight), Staleness = staleness };
            // What is no number is not compressed, so that the strategy refuses it.
            if (uplink is not null && Math.Abs(TensorPrimitives.MaxMagnitude(update.Change.Span)) < FixedPointSum.Limit)
            {
                (float[] arrived, trained[index].Bytes) = uplink.Send(client, round, update.Change.Span);
                update = update with { Change = arrived };
            }

            trained[index].Size = TensorPrimitives.Norm(update.Change.Span) / Math.Max(1, update.Steps);
            if (hidden is null) aggregation.Receive(update);
            else hidden.Receive(update);

            ClientUpdate Learn(float[] first, FederatedStrategy strategy)
            {
                SplitMix64 random = LocalRound.OrderOf(Seed, round, client);
                LocalTraining plan = PlanOf(client);
                (ClientUpdate learnt, double losses, long seen) = samplePrivacy is null
                    ? model.Train(client, first, begin, data, clients[client], plan, strategy, random, cancellationToken)
                    : model.TrainPrivately(
                        client, first, begin, data, clients[client], Groups, plan, strategy, samplePrivacy.Round!,
                        samplePrivacy.Round!.SamplingRate * SamplesPerClient, samplePrivacy.GeneratorOf(client), cancellationToken);
                trained[index] = (losses, seen, learnt.Steps, vectorBytes, 0);
                return learnt with { Steps = Math.Max(1, learnt.Steps) };
            }
        }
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
        if (Privacy is not null && global.Statistics.Length > 0 && global.Describe().PrivacyConflict is { } conflict)
        {
            throw new NotSupportedException(conflict);
        }

        if ((CreateOptimizer is not null || Local.Optimizer != LocalTraining.Sgd) && Strategy.NeedsSgd is { } assumption)
        {
            throw new NotSupportedException($"{Strategy.GetType().Name} works only with plain SGD on the clients, because {assumption}");
        }

        if (CreateOptimizer is not null && Local.WeightDecay is not null)
        {
            throw new NotSupportedException($"{nameof(CreateOptimizer)} replaces the optimizer, so set the weight decay there");
        }

        if ((Privacy is ClientPrivacy || SecureAggregation) && Strategy.NeedsSingleUpdates is { } reason)
        {
            throw new NotSupportedException(
                $"{Strategy.GetType().Name} cannot be used with secure aggregation or noise on updates: {reason}");
        }

        if (Privacy is ClientPrivacy && (Profiles is not null || OverSelection > 1))
        {
            throw new NotSupportedException(
                "client-level privacy requires uniform sampling, so it cannot be used with profiles or over-selection");
        }

        if (SecureAggregation && Compression is not null)
        {
            throw new NotSupportedException("secure aggregation masks every value, so it cannot be used with update compression");
        }

        if (Strategy.Personalization is { } personalization) personal = global.Personalize(personalization);
        timeline = new VirtualTimeline(Seed, clients.Count, ClientsPerRound, Dropout, Profiles, SecondsOf);
        if (Compression is not null) uplink = new VectorCompression(Compression, Seed, Compression.HasErrorFeedback, SharedStatisticsLength);
        if (ModelCompression is not null) downlink = new VectorCompression(ModelCompression, ~Seed, hasErrorFeedback: false, SharedStatisticsLength);
    }

    private ClientModel CreateWorkerModel() =>
        new(createModel(), loss) { CreateOptimizer = CreateOptimizer, ClipsInBatches = ClipsInBatches };

    private ClientUpdate TrainClient(int client, float[] begin, PersonalTraining.Training train)
    {
        if (personal is null) return train(begin, Strategy);
        (ClientUpdate update, float[] trained) = personal.Train(begin, personalParameters.GetValueOrDefault(client), Strategy, train);
        personalParameters[client] = trained;
        return update;
    }

    /// <summary>Returns the model as clients get it, and the bytes for each.</summary>
    private (float[] Model, long Bytes) SendModel(int round, int shared)
    {
        if (downlink is null) return (parameters, sizeof(float) * (long)shared);
        (float[] arrived, long bytes) = downlink.Send(0, round, parameters.AsSpan(0, shared));
        return ([.. arrived, .. parameters.AsSpan(shared)], bytes);
    }

    private LocalTraining PlanOf(int client)
    {
        LocalTraining plan = Strategy.Configure(Local);
        if (Profiles is null) return plan;
        long steps = plan.Epochs * (((clients[client].Count - 1L) / plan.BatchSize) + 1);
        return plan with { MaxSteps = (int)Math.Clamp(Math.Round(Profiles(client).Work * steps), 1, plan.MaxSteps) };
    }

    private double SecondsOf(int client)
    {
        ClientProfile profile = Profiles?.Invoke(client) ?? new ClientProfile();
        return profile.Work * Strategy.Configure(Local).Epochs * CountOf(client) / profile.Speed;
    }

    // Under DP-SGD neither a client's weight nor its turn may depend on its own count.
    private double CountOf(int client) => Privacy is SamplePrivacy ? SamplesPerClient : Math.Max(1, clients[client].Count);
}
