using System.Net;
using Microsoft.Extensions.Logging;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Federated.Privacy;
using Skein.Federated.Privacy.SecureAggregation;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using Skein.Training.Data;
using static TorchSharp.torch;

namespace Skein.Federated.Server;

/// <summary>The settings of a coordinator.</summary>
public sealed record FederatedServerOptions
{
    /// <summary>The port that is listened at where no other is asked for.</summary>
    public const int DefaultPort = 7443;

    /// <summary>The number of rounds, 1 or more; those that were done before a restart count.</summary>
    public required int Rounds { get; init; }

    /// <summary>The fewest updates that a round is applied with, 1 or more. No round begins before so many clients could take
    /// part.</summary>
    public required int MinimumClients { get; init; }

    /// <summary>
    /// The number of clients that the first round waits for, if they come within <see cref="RoundTime"/>. Default: as many as it needs.
    /// </summary>
    public int Clients { get; init; }

    /// <summary>Makes the algorithm; called for each round, and given what it remembers. Default: <see cref="FedAvg"/>.</summary>
    public Func<FederatedStrategy> CreateStrategy { get; init; } = static () => new FedAvg();

    /// <summary>
    /// The work of clients in a round, if the strategy agrees. Default: one epoch in batches of 16 with a learning rate of 0.1.
    /// </summary>
    public LocalTraining Local { get; init; } = new(Epochs: 1, BatchSize: 16, LearningRate: 0.1);

    /// <summary>The share of the present clients that take part in a round, above 0 to 1, drawn anew each time. Default 1.</summary>
    public double Fraction { get; init; } = 1;

    /// <summary>
    /// The number of clients that are asked, over the number that a round has, 1 or more: it ends with the updates of those who are done
    /// first, so that nobody waits for the slowest (Bonawitz et al. 2019, "Towards federated learning at scale"). Default 1.
    /// </summary>
    public double OverSelection { get; init; } = 1;

    /// <summary>
    /// Creates the differential privacy of a run that has spent nothing: <see cref="SamplePrivacy"/>, or <see cref="ClientPrivacy"/>, which
    /// selects each client with probability <see cref="Fraction"/>. Called for each round. The run ends before a round would exceed the
    /// <see cref="DifferentialPrivacy.Budget"/>, which is stored with the state and still applies after a restart. Null: none.
    /// </summary>
    public Func<DifferentialPrivacy>? CreatePrivacy { get; init; }

    /// <summary>True to replace the stored privacy budget with this run's. Default false: a different budget is refused.</summary>
    public bool ChangesBudget { get; init; }

    /// <summary>
    /// The number of samples that a device has on average, which <see cref="SamplePrivacy"/> has to know: each is drawn so often that a
    /// step has as many as <see cref="Local"/> says. Null: unknown.
    /// </summary>
    public double? SamplesPerClient { get; init; }

    /// <summary>
    /// True if devices hide their updates from the coordinator, which learns their sum alone. A round needs 3 clients, and updates from
    /// more than two thirds of them. Default false.
    /// </summary>
    public bool SecureAggregation { get; init; }

    /// <summary>The kind of server that secure aggregation withstands. Default: <see cref="ThreatModel.Active"/>.</summary>
    public ThreatModel ThreatModel { get; init; }

    /// <summary>
    /// The compression of the devices' updates; what that loses they add to the next one. Not with <see cref="SecureAggregation"/>, which
    /// hides every value. Null: not at all.
    /// </summary>
    public CompressionSpec? Compression { get; init; }

    /// <summary>The compression of the model on its way to them: by a method that sends every value. Null: not at all.</summary>
    public CompressionSpec? ModelCompression { get; init; }

    /// <summary>
    /// The largest weight of one client's update, in samples, 1 or more. A client that reports more samples is weighted as if it had this
    /// many. With <see cref="SecureAggregation"/> the devices apply the cap, and the coordinator cannot verify it. Default null: no cap.
    /// </summary>
    public int? MaxClientWeight { get; init; }

    /// <summary>The seed by which clients are drawn and samples put into order. Default 0.</summary>
    public long Seed { get; init; }

    /// <summary>
    /// The time for which a round waits for updates; whenever a new part of one or of the model is through, it waits as long again.
    /// Default: 10 minutes.
    /// </summary>
    public TimeSpan RoundTime { get; init; } = TimeSpan.FromMinutes(10);

    /// <summary>The data that each new model is measured on. Null: nothing.</summary>
    public Dataset<(Tensor Features, Tensor Labels)>? TestData { get; init; }

    /// <summary>
    /// Where the coordinator keeps its state; a server restarted on the same state resumes. Either a folder, <c>memory:</c> (nothing is
    /// kept), or a database that several processes can share: <c>redis[s]://[USER@]HOST:PORT/NAME</c> or
    /// <c>postgres[ql]://USER@HOST:PORT/DATABASE/NAME[?sslmode=MODE]</c>. Other URL schemes and passwords in the URL are refused.
    /// </summary>
    public required string State { get; init; }

    /// <summary>
    /// The storage of models and updates, such as a bucket in S3; the caller disposes it. Null: they are with the rest of the state.
    /// </summary>
    public CheckpointStorage? Updates { get; init; }

    /// <summary>The password of the Redis server. Null: none.</summary>
    public string? RedisPassword { get; init; }

    /// <summary>
    /// The folder for what people and devices read, when the state is no folder; each process has its own.
    /// </summary>
    public string Folder { get; init; } = "federation";

    /// <summary>The address at which devices reach it; port 0 lets the system choose. Default: loopback, port 7443.</summary>
    public IPEndPoint Listen { get; init; } = new(IPAddress.Loopback, DefaultPort);

    /// <summary>
    /// The port on which this process (an Orleans silo) talks to the coordinator's other processes, 0 to 65535. Default 0: a free port
    /// from 20000 to 31999.
    /// </summary>
    public int SiloPort { get; init; }

    /// <summary>
    /// The address at which the coordinator's other processes reach this one. Default null: the address of <see cref="Listen"/>, or, if
    /// that is a wildcard, a non-loopback address of this host.
    /// </summary>
    public IPAddress? SiloAddress { get; init; }

    /// <summary>Hears of what goes wrong. Default: nobody.</summary>
    public ILogger Logger { get; init; } = NullLogger.Instance;

    /// <summary>Tells whether another round stays within the budget of what has spent so much.</summary>
    internal bool Allow(DifferentialPrivacy? privacy) => privacy switch
    {
        ClientPrivacy clients => clients.Allows(Fraction),
        SamplePrivacy samples => samples.Allows(CreateStrategy().Configure(Local), SamplesPerClient!.Value),
        _ => true,
    };
}
