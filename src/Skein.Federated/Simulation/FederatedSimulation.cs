using System.Diagnostics.CodeAnalysis;
using System.Numerics.Tensors;
using Skein.Federated.Privacy;
using Skein.Federated.Privacy.SecureAggregation;
using Skein.Training;
using Skein.Training.Compression;
using Skein.Training.Data;
using static TorchSharp.torch;
using Tensor = TorchSharp.torch.Tensor;

namespace Skein.Federated;

/// <summary>
/// Federated learning in one process: real training of many clients, a few at a time. Memory grows with the number of worker threads, and
/// not with that of clients, unless the strategy keeps something for each. Not thread-safe.
/// </summary>
/// <remarks>
/// The result depends on the seed, the data and the strategy alone: neither on the number of threads nor on which client is done first.
/// That holds for models that draw no random numbers while they train, as dropout does.
/// </remarks>
public sealed partial class FederatedSimulation : IDisposable
{
    private readonly Func<nn.Module<Tensor, Tensor>> createModel;
    private readonly Func<Tensor, Tensor, Tensor> loss;
    private readonly Dataset<(Tensor Features, Tensor Labels)> data;
    private readonly IReadOnlyList<IReadOnlyList<int>> clients;
    private readonly ClientModel global;
    private readonly float[] parameters;
    private WorkerThreads? threads;
    private Timeline? timeline;
    private PersonalModels? personal;
    private VectorCompression? uplink;
    private VectorCompression? downlink;

    /// <summary>A simulation; the data stay the caller's.</summary>
    /// <param name="createModel">
    /// Makes the model, on the CPU and in float32. Called once here, and once for each worker, whose parameters are then overwritten.
    /// </param>
    /// <param name="loss">Maps outputs and labels to the mean loss over the batch's samples. Called by several threads at once.</param>
    /// <param name="data">The samples of all clients.</param>
    /// <param name="clients">
    /// For each client which samples are its own, one or more: <see cref="DataPartition"/> makes them, or <see cref="DrawnClients"/> for
    /// more
    /// clients than there are samples. They are looked at when they are needed.
    /// </param>
    /// <exception cref="ArgumentException">There is no client, or one has no samples.</exception>
    /// <exception cref="NotSupportedException">The model has something that clients do not send, such as batch normalization.</exception>
    public FederatedSimulation(
        Func<nn.Module<Tensor, Tensor>> createModel, Func<Tensor, Tensor, Tensor> loss, Dataset<(Tensor Features, Tensor Labels)> data,
        IReadOnlyList<IReadOnlyList<int>> clients)
    {
        ArgumentNullException.ThrowIfNull(createModel);
        ArgumentNullException.ThrowIfNull(loss);
        ArgumentNullException.ThrowIfNull(data);
        ArgumentNullException.ThrowIfNull(clients);
        if (clients.Count == 0 || clients.Any(static samples => samples.Count == 0))
        {
            throw new ArgumentException("there is no client, or one without samples: give each at least one", nameof(clients));
        }

        (this.createModel, this.loss, this.data, this.clients) = (createModel, loss, data, clients);
        Model = createModel();
        global = new ClientModel(Model, loss);
        parameters = new float[global.Length];
        global.Read(parameters);
    }

    /// <summary>The global model, as the last round has left it. Changes made to it are not noticed.</summary>
    public nn.Module<Tensor, Tensor> Model { get; }

    /// <summary>The algorithm. Default: <see cref="FedAvg"/>.</summary>
    public FederatedStrategy Strategy { get; init; } = new FedAvg();

    /// <summary>
    /// The work of clients in a round, if the strategy agrees. Default: one epoch in batches of 16 with a learning rate of 0.1.
    /// </summary>
    public LocalTraining Local
    {
        get;
        init => field = value is { Epochs: >= 1, BatchSize: >= 1, LearningRate: > 0 and < double.PositiveInfinity }
            ? value
            : throw new ArgumentOutOfRangeException(nameof(value), $"{value} makes no sense: all of its numbers are positive");
    } = new(Epochs: 1, BatchSize: 16, LearningRate: 0.1);

    /// <summary>The share of all clients that take part in a round, above 0 to 1, drawn anew each time. Default 1.</summary>
    public double Fraction
    {
        get;
        init => field = value is > 0 and <= 1
            ? value
            : throw new ArgumentOutOfRangeException(
                nameof(value), $"a round is to have {value} of the clients: give a number above 0 to 1");
    } = 1;

    /// <summary>The probability that a client of a round sends no update, from 0 to 1. Default 0.</summary>
    public double Dropout
    {
        get;
        init => field = value is >= 0 and <= 1
            ? value
            : throw new ArgumentOutOfRangeException(
                nameof(value), $"clients drop out with a probability of {value}: give a number from 0 to 1");
    }

    /// <summary>
    /// Differential privacy for clients or for their samples. For clients it draws those of a round itself, each with a probability of
    /// <see cref="Fraction"/>. Default null: none.
    /// </summary>
    public DifferentialPrivacy? Privacy { get; init; }

    /// <summary>
    /// True if updates go through secure aggregation, so that the server sees their sum alone, which is exactly the plain one. A round
    /// needs 3 clients, and updates from two thirds of them. Default false.
    /// </summary>
    public bool SecureAggregation { get; init; }

    /// <summary>The kind of server that secure aggregation withstands. Default: <see cref="ThreatModel.Active"/>.</summary>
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
    /// The profile of each client, by its number: looked up whenever it is needed, and always the same. Null: all are alike.
    /// </summary>
    public Func<int, ClientProfile>? Profiles { get; init; }

    /// <summary>
    /// The number of clients that are asked, over the number that a round has, 1 or more: the updates of those count who are done first, in
    /// virtual time (Bonawitz et al. 2019, "Towards federated learning at scale"). Default 1.
    /// </summary>
    public double OverSelection
    {
        get;
        init => field = value >= 1 && double.IsFinite(value)
            ? value
            : throw new ArgumentOutOfRangeException(
                nameof(value), $"{value} times as many clients are to be asked as a round has: give a number from 1");
    } = 1;

    /// <summary>
    /// The compression of the clients' updates. Where the method loses something, each adds that to its next update, and memory grows with
    /// the clients that have taken part. Null: not at all.
    /// </summary>
    public CompressionSpec? Compression { get; init; }

    /// <summary>The compression of the model on its way to the clients: by a method that sends every value. Null: not at all.</summary>
    public CompressionSpec? ModelCompression { get; init; }

    /// <summary>The seed by which clients are drawn and samples put into order. Default 0.</summary>
    public long Seed { get; init; }

    /// <summary>The number of clients that train at once, each on a thread with a model. Default: the number of processors.</summary>
    public int Workers
    {
        get;
        init => field = value >= 1
            ? value
            : throw new ArgumentOutOfRangeException(nameof(value), $"{value} workers train nobody: give 1 or more");
    } = Environment.ProcessorCount;

    /// <summary>The number of clients that take part in a round, 1 or more.</summary>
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

    private int ClientsAsked => (int)Math.Min(clients.Count, Math.Ceiling(ClientsPerRound * OverSelection));

    private WorkerThreads Threads => threads ??= new WorkerThreads(
        [.. Enumerable.Range(0, Workers).Select(_ => new ClientModel(createModel(), loss))]);

    /// <summary>Returns how many that share of the clients is: rounded, and 1 or more.</summary>
    public static int ClientsOf(int clients, double fraction) => Math.Clamp((int)Math.Round(fraction * clients), 1, clients);

    /// <summary>Does a round: draws clients, lets them train, and makes the new model of their updates.</summary>
    /// <exception cref="ArgumentException">An update is no number any more, since training has diverged; names the client.</exception>
    /// <exception cref="InvalidOperationException">The round would exceed the budget of <see cref="Privacy"/>.</exception>
    /// <exception cref="NotSupportedException">The strategy needs single updates, which privacy does not leave.</exception>
    public async Task<FederatedRound> RunRoundAsync(CancellationToken cancellationToken = default)
    {
        var clientPrivacy = Privacy as ClientPrivacy;
        var samplePrivacy = Privacy as SamplePrivacy;
        bool isProtected = clientPrivacy is not null || SecureAggregation;
        int round = Rounds + 1;
        if (timeline is null) Prepare();
        samplePrivacy?.Begin(Strategy.Configure(Local), SamplesPerClient);
        int shared = personal?.Shared ?? parameters.Length;
        (float[] sent, long sentBytes) = SendModel(round, shared);
        Turn turn = Strategy.BufferSize is { } updates
            ? timeline.Collect(round, sent, updates)
            : clientPrivacy is null
                ? timeline.Wait(timeline.Draw(round, ClientsAsked), sent, ClientsPerRound)
                : timeline.Wait(
                    ClientSampler.DropOut(
                        Seed, round, ProtectedSum.AskedOf(clientPrivacy.Draw(clients.Count, Fraction), SecureAggregation), Dropout),
                    sent, int.MaxValue);
        Rounds = round;
        IReadOnlyList<Arrival> arrivals = turn.Arrivals;
        long vectorBytes = sizeof(float) * (long)shared;
        int needed = isProtected
            ? ProtectedSum.MinimumUpdates(clientPrivacy, SecureAggregation, turn.Asked.Count)
            : Strategy.MinimumUpdates;
        int[] members = [.. arrivals.Select(static one => one.Client).Concat(turn.Dropped).Order()];
        var result = new FederatedRound(
            round, members.Length, arrivals.Count, arrivals.Count >= needed, null, 0, 0,
            turn.Asked.Count * (sentBytes + ((Strategy.VectorsSent - 1) * vectorBytes)), arrivals.Count * vectorBytes, turn.Seconds)
        {
            Members = members,
            Minimum = needed,
            Late = turn.Late,
            Dropped = turn.Dropped,
            Privacy = Privacy?.Round,
        };
        if (!result.IsApplied) return result;

        ProtectedSum? hidden = !isProtected ? null
            : SecureAggregation ? new ProtectedSum(clientPrivacy, turn.Asked, shared, ThreatModel) : new ProtectedSum(clientPrivacy);
        var trained = new (double Loss, long Samples, int Steps, long Bytes, double Size)[arrivals.Count];
        await Threads.RunAsync(arrivals.Count, Train, cancellationToken).ConfigureAwait(false);
        if (hidden is null) Strategy.Complete(parameters.AsSpan(0, shared));
        else hidden.Complete(Strategy, parameters.AsSpan(0, shared));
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
            ClientUpdate update = personal?.Train(client, begin, Strategy, Learn) ?? Learn(begin, begin, Strategy);
            double weight = Profiles?.Invoke(client).Weight ?? 1;
            update = update with { Samples = (int)Math.Round(CountOf(client) / weight), Staleness = staleness };
            // What is no number is not compressed, so that the strategy refuses it.
            if (uplink is not null && Math.Abs(TensorPrimitives.MaxMagnitude(update.Change.Span)) < FixedPointSum.Limit)
            {
                (float[] arrived, trained[index].Bytes) = uplink.Send(client, round, update.Change.Span);
                update = update with { Change = arrived };
            }

            trained[index].Size = TensorPrimitives.Norm(update.Change.Span) / Math.Max(1, update.Steps);
            if (hidden is null) Strategy.Receive(update);
            else hidden.Receive(update);

            ClientUpdate Learn(float[] first, float[] common, FederatedStrategy strategy)
            {
                SplitMix64 random = ClientDraw.OrderOf(Seed, round, client);
                LocalTraining plan = PlanOf(client);
                (ClientUpdate learnt, double losses, long seen) = samplePrivacy is null
                    ? model.Train(client, first, common, data, clients[client], plan, strategy, random, cancellationToken)
                    : model.TrainPrivately(
                        client, first, common, data, clients[client], plan.LearningRate, strategy, samplePrivacy.Round!,
                        samplePrivacy.Round!.SamplingRate * SamplesPerClient, samplePrivacy.GeneratorOf(client), cancellationToken);
                trained[index] = (losses, seen, learnt.Steps, vectorBytes, 0);
                return learnt;
            }
        }
    }

    /// <summary>Ends the threads, and frees the model.</summary>
    public void Dispose()
    {
        threads?.Dispose();
        global.Dispose();
    }

    [MemberNotNull(nameof(timeline))]
    private void Prepare()
    {
        global.CheckLayers();
        if ((Privacy is ClientPrivacy || SecureAggregation) && Strategy.NeedsSingleUpdates is { } reason)
        {
            throw new NotSupportedException(
                $"{Strategy.GetType().Name} goes with no protection that leaves the sum of updates alone: {reason}");
        }

        if (Privacy is ClientPrivacy && (Profiles is not null || OverSelection > 1))
        {
            throw new NotSupportedException(
                "noise that hides clients counts on each being drawn with the same probability: leave out profiles and over-selection");
        }

        if (SecureAggregation && Compression is not null)
        {
            throw new NotSupportedException("secure aggregation sends every value, hidden: leave out the compression of updates");
        }

        timeline = new Timeline(Seed, clients.Count, ClientsPerRound, Dropout, Profiles, SecondsOf);
        personal = PersonalModels.Of(Strategy, global);
        if (Compression is not null) uplink = new VectorCompression(Compression, Seed, Compression.HasErrorFeedback);
        if (ModelCompression is not null) downlink = new VectorCompression(ModelCompression, ~Seed, keepsRest: false);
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
    private double CountOf(int client) => Privacy is SamplePrivacy ? SamplesPerClient : clients[client].Count;
}
