using System.CommandLine;
using Skein.Cli.Train;
using Skein.Federated;
using Skein.Workloads;

namespace Skein.Cli.Federated;

/// <summary>The options of <c>skein federated simulate</c>: checked, with the workload's defaults filled in.</summary>
internal sealed record SimulateOptions
{
    private const int MostCompared = 100;

    public static readonly Option<string> StrategyName = NewOption.WithDefault(
        "--strategy", "S", $"Aggregation algorithm: {AlgorithmChoice.Names}", "fedavg");
    public static readonly Option<double> FractionOfClients = NewOption.WithDefault(
        "--fraction", "C", "Fraction of the clients sampled in each round, in (0, 1]", 1.0);
    public static readonly Option<int> RoundCount = NewOption.WithDefault("--rounds", "R", "Number of rounds", 20);
    public static readonly Option<int> LocalEpochs = NewOption.WithDefault(
        "--local-epochs", "E", "Number of epochs that each client trains per round", 5);
    public static readonly Option<int> BatchSize = NewOption.WithDefault("--batch-size", "B", "Batch size of local training", 16);
    public static readonly Option<double?> LearningRate = NewOption.Number<double?>(
        "--learning-rate", "LR", "Learning rate of the clients' local SGD [default: set by the workload]");
    public static readonly Option<int?> WeightCap = NewOption.Number<int?>(
        "--max-client-weight", "SAMPLES", "Weight a client's update as if it had at most this many samples [default: no cap]");
    private static readonly Option<double> DropoutRate = NewOption.WithDefault(
        "--dropout", "P", "Probability that a sampled client drops out without sending an update", 0.0);
    private static readonly Option<int> WorkerCount = NewOption.WithDefault(
        "--workers", "N",
        "Number of clients trained in parallel; does not affect the result [default: the number of CPUs]", Environment.ProcessorCount);
    private static readonly Option<bool> Comparing = NewOption.Flag(
        "--compare", "Also train local-only and centralized baselines, and compare the accuracy for each client");

    /// <summary>Those that <c>skein train</c> has not by itself.</summary>
    public static IReadOnlyList<Option> Own { get; } =
    [
        ClientData.Count, FractionOfClients, RoundCount, LocalEpochs, DropoutRate, .. Protection.Options, .. ClientConduct.Options,
        WeightCap, Comparing,
    ];

    public static IEnumerable<Option> All =>
    [
        .. ClientData.Options.Union(Own), TrainSyntax.Model, StrategyName, BatchSize, LearningRate, WorkerCount, ClientConduct.Up,
        .. TelemetrySyntax.All,
    ];

    public required JobSpec Job { get; init; }
    public required ClientData Data { get; init; }
    public required string Model { get; init; }

    /// <summary>The algorithm as it was written; <see cref="CreateStrategy"/> makes it.</summary>
    public required string Strategy { get; init; }
    public required double Fraction { get; init; }
    public required int Rounds { get; init; }
    public required LocalTraining Local { get; init; }
    public required double Dropout { get; init; }
    public required int? MaxClientWeight { get; init; }
    public required Protection Protection { get; init; }
    public required ClientConduct Conduct { get; init; }

    /// <summary>True when there is to be a <see cref="Comparison"/>.</summary>
    public required bool Compares { get; init; }
    public required int Workers { get; init; }
    public required TelemetrySettings Telemetry { get; init; }
    public required string? RunDirectory { get; init; }
    public required bool Json { get; init; }
    public required bool Verbose { get; init; }

    /// <exception cref="UsageException">Something is unknown or does not fit; lists the choices or shows the arithmetic.</exception>
    public static SimulateOptions Read(ParseResult parsed)
    {
        ClientData data = ClientData.Read(parsed);
        (Workload workload, string model) = TrainSyntax.ReadModel(data.Workload.Name, parsed.GetValue(TrainSyntax.Model));
        double dropout = parsed.GetValue(DropoutRate);
        var options = new SimulateOptions
        {
            Job = FederatedTraining.OfSimulation(parsed),
            Data = data,
            Model = model,
            Strategy = parsed.GetRequiredValue(StrategyName),
            Fraction = Usage.Within(FractionOfClients.Name, parsed.GetValue(FractionOfClients), 0, 1),
            Rounds = Usage.AtLeast(parsed, RoundCount, 1),
            Local = ReadLocal(parsed, workload, model),
            Dropout = dropout == 0 ? 0 : Usage.Within(DropoutRate.Name, dropout, 0, 1),
            Protection = Protection.Read(parsed),
            MaxClientWeight = ReadWeightCap(parsed),
            Conduct = ClientConduct.Read(parsed),
            Compares = parsed.GetValue(Comparing),
            Workers = Usage.AtLeast(parsed, WorkerCount, 1),
            Telemetry = TelemetrySyntax.Read(parsed),
            RunDirectory = parsed.GetValue(CommonOptions.RunDirectory),
            Json = parsed.GetValue(CommonOptions.Json),
            Verbose = parsed.GetValue(CommonOptions.Verbose),
        };
        return data.Clients == 0 ? options : options.For(data.Clients);
    }

    /// <summary>Returns the cap on one client's weight; null for none.</summary>
    public static int? ReadWeightCap(ParseResult parsed) =>
        parsed.GetValue(WeightCap) is { } cap ? (int)Usage.AtLeast(WeightCap.Name, cap, 1) : null;

    /// <summary>Returns what clients do in a round.</summary>
    public static LocalTraining ReadLocal(ParseResult parsed, Workload workload, string model)
    {
        double rate = parsed.GetValue(LearningRate) ?? OptimizerChoice.LearningRateOf("sgd", workload.DefaultsOf(model));
        return new LocalTraining(
            Usage.AtLeast(parsed, LocalEpochs, 1), Usage.AtLeast(parsed, BatchSize, 1), Usage.Within(LearningRate.Name, rate, 0, 1e30));
    }

    /// <summary>Returns the same simulation of that many clients.</summary>
    /// <exception cref="UsageException">They are too few for the strategy.</exception>
    public SimulateOptions For(int clients)
    {
        if (Compares && clients > MostCompared)
        {
            throw new UsageException(
                $"{Comparing.Name} trains a model for each client, and there are {clients}: use at most {MostCompared}");
        }

        SimulateOptions options = this with { Data = Data with { Clients = clients } };
        FederatedStrategy strategy = Usage.Of(options.CreateStrategy);
        Protection.Check(Strategy, strategy);
        int asked = FederatedSimulation.ClientsOf(clients, Fraction), needed = strategy.MinimumUpdates;
        return asked >= needed
            ? options
            : throw new UsageException(
                $"--strategy {Strategy} needs {needed} updates per round, but only {asked} of {clients} clients are selected: "
                + "raise --clients or --fraction");
    }

    /// <summary>Makes the algorithm, without anything that it remembers.</summary>
    public FederatedStrategy CreateStrategy() => AlgorithmChoice.Create(Strategy, Data.Clients);
}
