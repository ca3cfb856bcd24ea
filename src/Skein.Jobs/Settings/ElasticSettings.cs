using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Training.Elastic;

namespace Skein.Jobs;

/// <summary>Validates the options of elastic training.</summary>
internal static class ElasticSettings
{
    private const string Linear = "linear";
    private const string Sqrt = "sqrt";
    private static readonly string[] Rules = [Linear, Sqrt, "constant"];

    public static IReadOnlyList<string> Options { get; } = ["--elastic", "--elastic-batch", "--redundancy", "--redundancy-every"];

    /// <summary>Returns the range of world sizes. With redundancy alone, the job waits for a failed worker's replacement.</summary>
    public static ElasticSize? Read(JobSpec spec, StrategyKind strategy, int workers) => LaunchSettings.ReadElastic(spec, null)
        ?? (spec.Redundancy is not null && strategy.Options.Contains("--elastic") && !LauncherEnvironment.HasRank()
            ? new(workers, workers)
            : null);

    /// <summary>Returns the redundancy of the workers' state; null for the strategy's default.</summary>
    public static Redundancy? ReadRedundancy(JobSpec spec) => (spec.Redundancy, spec.RedundancyEvery) switch
    {
        (null, null) => null,
        (null, _) => throw new UsageException("--redundancy-every needs --redundancy R"),
        (var text, null) => Redundancy.Parse(text),
        (var text, { } steps) => Redundancy.Parse(text) with { EverySteps = (int)Usage.AtLeast("--redundancy-every", steps, 1) },
    };

    /// <summary>Returns the factors of the batch and of the learning rate for a world size.</summary>
    public static (double Batch, double LearningRate) ReadGrowth(JobSpec spec, ElasticSize? size, int workers)
    {
        if (spec.ElasticBatch is not { } rule) return (1, 1);
        if (size is null) throw new UsageException("--elastic-batch needs --elastic MIN:MAX: without it the number of workers is fixed");
        double part = (double)workers / size.Most;
        return Usage.OneOf("rule", rule, Rules) switch
        {
            Linear => (part, part),
            Sqrt => (part, Math.Sqrt(part)),
            _ => (part, 1),
        };
    }

    /// <summary>Returns the error message for a strategy that is not elastic.</summary>
    public static string Refusal(ElasticSize? size, string strategy) =>
        $"--elastic is {size}, but --strategy {strategy} does not support elastic training: "
        + $"use {StrategyTable.TakersOf("--elastic")}";

    /// <summary>Returns the options if the strategy and the batch size support their elastic settings.</summary>
    public static TrainOptions Checked(JobSpec spec, TrainOptions options)
    {
        if (options.Elastic is not { } size)
        {
            return options.Redundancy is null
                ? options
                : throw new UsageException("--redundancy needs a launcher with --elastic MIN:MAX, or a failure ends the job");
        }

        if (!options.Strategy.IsElastic) throw new UsageException(Refusal(size, options.Strategy.Name));

        // With --elastic-batch, the batch size is already scaled to the current workers.
        return options.BatchSize >= (spec.ElasticBatch is null ? size.Most : options.WorldSize)
            ? options
            : throw new UsageException($"a batch of {options.BatchSize} is too small for the {size.Most} workers of --elastic {size}: "
                + $"use --batch-size {size.Most} or more");
    }
}
