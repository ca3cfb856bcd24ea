using System.CommandLine;
using Skein.Cli.Train;

namespace Skein.Cli.Help;

/// <summary>Arranges the help of <c>skein train</c>: examples, the common options, then the rest by topic.</summary>
internal static class TrainHelp
{
    /// <summary>The title of the options that no group lists.</summary>
    public const string Ungrouped = "Other options";

    public static IReadOnlyList<HelpExample> Examples { get; } =
    [
        new("Train with data parallelism on two processes", "skein train digits --workers 2"),
        new(
            "Shard the model and save checkpoints; run the same command again to resume",
            "skein train fashion-mnist --workers 2 --strategy sharded --run-dir run --checkpoint-every 100 --resume"),
    ];

    /// <summary>The groups in display order, each with the names of its options.</summary>
    public static IReadOnlyList<(string Title, string[] Names)> Groups { get; } =
    [
        ("Common options",
        [
            "--workers", "--strategy", "--epochs", "--batch-size", "--learning-rate", "--optimizer", "--model", "--run-dir",
            "--checkpoint-every", "--resume",
        ]),
        ("Your own data",
        [
            "--target", "--task", "--test-data", "--validation-split", "--ignore", "--column", "--skip-bad-rows", "--image-size",
            "--augment",
        ]),
        ("Table format", ["--separator", "--decimal", "--date-order", "--header", "--encoding", "--sheet"]),
        ("Training",
            ["--max-steps", "--gradient-accumulation", "--precision", "--device", "--seed", "--evaluate-every", "--allow-non-finite"]),
        ("Learning-rate schedule", ["--lr-schedule", "--warmup-steps", "--decay-steps"]),
        ("LoRA", ["--lora", "--lora-alpha", "--lora-dropout", "--lora-targets", "--lora-trainable"]),
        ("Comparing runs", ["--validation-metrics", "--pause-at"]),
        ("Smaller models", ["--quantization-aware", "--sparsity"]),
        ("Job files and custom workloads", ["--config", "--workloads"]),
        ("Language models", ["--text", "--tokenizer", "--context"]),
        ("Checkpoints", ["--checkpoint-dir", "--resume-from", "--keep", "--keep-every", "--checkpoint-sync", "--grace", "--s3-endpoint"]),
        ("Communication",
        [
            "--transport", "--algorithm", "--bucket-mib", "--backup-workers", "--compression", "--compression-warmup",
            "--compression-clip",
        ]),
        ("Elastic training", ["--elastic", "--elastic-batch", "--redundancy", "--redundancy-every"]),
        ("Sharded, pipeline and tensor parallelism",
        [
            "--mesh", "--zero", "--offload-optimizer", "--activation-checkpointing", "--schedule", "--micro-batches", "--split",
            "--sequence-parallel",
        ]),
        ("Local SGD", ["--local-steps", "--outer", "--outer-learning-rate", "--outer-momentum", "--synchronous-steps", "--fragments"]),
        ("Serverless functions", ["--functions", "--storage", "--function-timeout", "--function-price", "--process-price"]),
        ("Gossip", ["--gossip", "--topology", "--consensus-step", "--partition", "--restarts"]),
        ("Parameter servers",
        [
            "--servers", "--replicas", "--consistency", "--staleness-weighting", "--server-optimizer", "--delay-compensation", "--balance",
            "--aggregate", "--coordinator",
        ]),
        ("Federated learning",
        [
            "--clients", "--fraction", "--rounds", "--local-epochs", "--dropout", "--selection", "--over-selection", "--speeds",
            "--availability", "--local-work", "--model-compression", "--compare", "--schema", "--max-client-weight",
        ]),
        ("Federated privacy",
        [
            "--noise-multiplier", "--target-epsilon", "--delta", "--clip", "--privacy", "--secure-aggregation", "--threat-model",
            "--device-samples", "--statistics-noise",
        ]),
        ("Monitoring and debugging",
        [
            "--where", "--trace", "--detect-anomaly", "--verify-replicas", "--hang-after", "--on-hang", "--metrics-port", "--otlp",
            "--planned-step",
        ]),
        ("Fault injection", ["--straggler", "--chaos", "--chaos-seed"]),
        ("Output", ["--json", "--verbose", "--help"]),
    ];

    public static bool IsFor(Command command) => command.Name == "train" && command.Options.Contains(TrainSyntax.Strategy);

    /// <summary>Returns whether the help of a strategy lists an option.</summary>
    public static bool Applies(Option option, string strategy) => JobOption.Find(option.Name)?.AppliesTo(strategy)
        ?? (FederatedTraining.IsNamed(strategy) || !FederatedTraining.Options.Contains(option));

    /// <summary>Sorts options into their groups, and omits empty groups.</summary>
    /// <param name="options">All options of the command.</param>
    /// <param name="strategy">The strategy whose options to show; null for all.</param>
    /// <exception cref="UsageException">The strategy is unknown.</exception>
    public static IEnumerable<(string Title, Option[] Options)> Arrange(IEnumerable<Option> options, string? strategy)
    {
        if (strategy is not null) options = options.Where(option => Applies(option, strategy));
        ILookup<string, Option> byName = options.ToLookup(static option => option.Name);
        (string Title, Option[] Options)[] groups =
            [.. Groups.Select(group => (group.Title, group.Names.SelectMany(name => byName[name]).ToArray()))];
        Option[] rest = [.. options.Except(groups.SelectMany(static group => group.Options))];
        return groups.Append((Title: Ungrouped, Options: rest)).Where(static group => group.Options.Length > 0);
    }
}
