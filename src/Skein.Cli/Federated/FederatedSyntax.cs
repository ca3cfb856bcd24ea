using System.CommandLine;
using Skein.Cli.Data;
using Skein.Cli.LibTorch;
using Skein.Cli.Train;
using Skein.Federated;
using Skein.Workloads;

namespace Skein.Cli.Federated;

/// <summary>The options that several <c>skein federated</c> commands share.</summary>
internal static class FederatedSyntax
{
    public static readonly Option<string?> WorkloadName = NewOption.Text(
        "--workload", "W",
        $"Workload to train: {string.Join(", ", Workload.All.Select(static workload => workload.Name))}, or one from --workloads "
        + "[default: digits; for a client, the coordinator's]");

    public static readonly Option<int?> Clients = NewOption.Number<int?>("--clients", "N", "Number of clients [default: 10]");

    public static readonly Option<string> Partition = NewOption.WithDefault(
        "--partition", "P",
        "How data is split across clients: iid, dirichlet:ALPHA or shards:K (label skew), quantity:ALPHA (size skew), natural (by data "
        + "source), column:NAME (by a table's column), or drawn:K (K random samples each, which allows more clients than samples)",
        "iid");

    private static readonly Option<string> Strategy = NewOption.WithDefault(
        "--strategy", "S", $"Aggregation algorithm: {FederatedJob.StrategyNames}", "fedavg");
    private static readonly Option<double> Fraction = NewOption.WithDefault(
        "--fraction", "C", "Fraction of the clients sampled in each round, in (0, 1]", 1.0);
    private static readonly Option<int> Rounds = NewOption.WithDefault("--rounds", "R", "Number of rounds", 20);
    private static readonly Option<int?> LocalEpochs = NewOption.Number<int?>(
        "--local-epochs", "E", "Number of epochs that each client trains per round [default: 5; 2 for your own data; 1 for BERT]");
    private static readonly Option<int?> BatchSize = NewOption.Number<int?>(
        "--batch-size", "B", "Batch size of local training [default: 16; 32 for your own table or images]");
    private static readonly Option<string?> Optimizer = NewOption.Text(
        "--optimizer", "NAME",
        $"Optimizer of local training, restarted in each round: {string.Join(", ", LocalTraining.Optimizers)} "
        + "[default: sgd; adam for a table; adamw for BERT]");
    private static readonly Option<double?> LearningRate = NewOption.Number<double?>(
        "--learning-rate", "LR", "Learning rate of local training [default: set by the model and the optimizer]");
    private static readonly Option<int?> WeightCap = NewOption.Number<int?>(
        "--max-client-weight", "SAMPLES", "Weight a client's update as if it had at most this many samples [default: no cap]");
    private static readonly Option<double> OverSelection = NewOption.WithDefault(
        "--over-selection", "TIMES", "Invite this many times more clients than a round needs, and use those that finish first", 1.0);
    private static readonly Option<string?> Compression = NewOption.Text(
        "--compression", "C",
        "Compression of client updates: fp16, bf16, int8, qsgd:BITS, topk:RATIO, randomk:RATIO or signsgd [default: none]");
    private static readonly Option<string?> ModelCompression = NewOption.Text(
        "--model-compression", "C", "Compression of the model sent to clients: fp16, bf16, int8 or qsgd:BITS [default: none]");

    private static readonly IReadOnlyList<Option> LoraFlags =
        JobFlags.Named("--lora", "--lora-alpha", "--lora-targets", "--lora-trainable");

    /// <summary>The options of every <see cref="FederatedJob"/> that <c>skein train</c> does not have itself.</summary>
    public static IReadOnlyList<Option> RoundOptions { get; } =
        [SchemaSyntax.Schema, Fraction, Rounds, LocalEpochs, .. PrivacySyntax.Options, OverSelection, ModelCompression, WeightCap];

    /// <summary>All options of every <see cref="FederatedJob"/>.</summary>
    public static IReadOnlyList<Option> JobOptions { get; } =
    [
        WorkloadName, TrainSyntax.Model, Strategy, BatchSize, Optimizer, LearningRate, Compression, .. RoundOptions, .. LoraFlags,
        .. TelemetrySyntax.All,
    ];

    /// <summary>Returns the workload that <c>--workload</c> names; null if it is not given.</summary>
    public static Workload? ReadWorkload(ParseResult parsed) =>
        parsed.GetValue(WorkloadName) is { } name ? WorkloadChoice.Find(name) : null;

    /// <summary>Returns the job with the values of <see cref="JobOptions"/>.</summary>
    public static T Read<T>(ParseResult parsed, T job) where T : FederatedJob => (T)((FederatedJob)job with
    {
        Schema = SchemaSyntax.Read(parsed),
        Model = parsed.GetValue(TrainSyntax.Model),
        Lora = LoraSettings.Read(JobFlags.Read(parsed)),
        Strategy = parsed.GetRequiredValue(Strategy),
        Rounds = parsed.GetValue(Rounds),
        Fraction = parsed.GetValue(Fraction),
        LocalEpochs = parsed.GetValue(LocalEpochs),
        BatchSize = parsed.GetValue(BatchSize),
        Optimizer = parsed.GetValue(Optimizer),
        LearningRate = parsed.GetValue(LearningRate),
        Privacy = PrivacySyntax.Read(parsed),
        MaxClientWeight = parsed.GetValue(WeightCap),
        OverSelection = parsed.GetValue(OverSelection),
        Compression = parsed.GetValue(Compression),
        ModelCompression = parsed.GetValue(ModelCompression),
        Seed = parsed.GetValue(CommonOptions.Seed),
        RunDirectory = parsed.GetValue(CommonOptions.RunDirectory),
        InstallLibTorch = static () => LibTorchFetch.EnsureLoadedAsync(),
    });
}
