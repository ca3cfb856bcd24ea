using Skein.Federated.Clients;
using Skein.Federated.Privacy;
using Skein.Federated.Privacy.SecureAggregation;
using Skein.Federated.Simulation;
using Skein.Training.Compression;

namespace Skein.Federated;

/// <content>The settings of a federated simulation, and the combinations of them that it refuses.</content>
public sealed partial class FederatedSimulation
{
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
    internal Func<int, ClientProfile>? Profiles { get; init; }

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

    /// <summary>
    /// The group of each sample, which DP-SGD samples and clips as a whole; null for none. All samples of a group must belong to one
    /// client.
    /// </summary>
    internal int[]? Groups { get; init; }

    /// <inheritdoc cref="ClientModel.ClipsInBatches"/>
    internal bool ClipsInBatches { get; init; }

    /// <summary>
    /// Called after each local step, with the round number and the fraction of the round's work that the step did. Several threads call it
    /// at once. May be null.
    /// </summary>
    internal Action<int, double>? StepCompleted { get; init; }

    private void CheckOptions()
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

        if (HidesUpdates && Strategy.NeedsSingleUpdates is { } reason)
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
    }
}
