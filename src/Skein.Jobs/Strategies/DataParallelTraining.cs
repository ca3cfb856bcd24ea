using Skein.Training.Compression;
using Skein.Training.Strategies;
using Skein.Training.Strategies.DataParallelism;

namespace Skein.Jobs.Strategies;

/// <summary>The strategy <c>ddp</c>: each worker has the whole model, and all average their gradients.</summary>
internal sealed class DataParallelTraining(ValidatedJob asked, int backups) : TrainStrategy(Ddp)
{
    public const string Ddp = "ddp";

    public static StrategyKind Kind { get; } = new(
        Ddp, StrategySet.Ddp, static (spec, asked) => new DataParallelTraining(asked, ReadBackups(spec, asked)));

    public override StrategyTraits Traits { get; } =
        backups > 0 ? DeclaredTraits.BackupWorkers : DeclaredTraits.ForDataParallel(Compresses(asked));

    public override string SelectingOption => backups == 0 ? base.SelectingOption : "--backup-workers";

    /// <summary>Tells whether gradients are compressed.</summary>
    /// <exception cref="UsageException">They are to be, and cannot.</exception>
    public static bool Compresses(ValidatedJob asked) => asked is { Compression.Rules: var rules, Precision: "bf16" }
        ? throw new UsageException(
            $"--compression is {rules}, which requires fp32 gradients, but --precision is {asked.Precision}: remove one of the two options")
        : asked.Compression is not null;

    /// <summary>Returns the library's options.</summary>
    public static DataParallelOptions Options(ValidatedJob asked) =>
        new() { BucketBytes = asked.BucketBytes, RefinesBuckets = asked.Spec.BucketMib is null, Compression = asked.Compression };

    public override async Task<JoinedStrategy> JoinAsync(Worker worker, CancellationToken cancellationToken)
    {
        if (backups > 0) return new JoinedStrategy(worker, await BackupWorkers.CreateAsync(worker.Group!, backups));
        PreparedJob job = worker.Options;
        CompressionOptions? compression = job.Compression is { } given ? given with { CorrectsQsgd = job.CorrectsQsgd } : null;
        var strategy = new DataParallel(worker.Group!, Options(job) with { Compression = compression });
        return new JoinedStrategy(worker, strategy)
        {
            Choice = () => Choice(worker.Options, strategy),
            Report = summary => worker.Options.Compression is null ? summary : Report(summary, strategy),
        };
    }

    private static int ReadBackups(JobSpec spec, ValidatedJob asked)
    {
        if (spec.BackupWorkers is not { } backups) return 0;
        if (backups < 0 || backups >= asked.WorldSize)
        {
            throw new UsageException(
                $"--backup-workers is {backups}, but with {asked.WorldSize} workers it must be between 0 and {asked.WorldSize - 1}");
        }

        return backups == 0 || asked.Compression is null
            ? backups
            : throw new UsageException(
                $"--backup-workers is {backups}, but backup workers do not support compression: remove --compression");
    }

    /// <summary>Returns the compression in use where that was left to the strategy.</summary>
    public static string? Choice(ValidatedJob asked, DataParallel strategy) =>
        asked.Compression?.Rules.Common == CompressionSpec.Auto ? $"compression {strategy.Compression}" : null;

    /// <summary>Adds what compression did.</summary>
    public static TrainSummary Report(TrainSummary summary, DataParallel strategy) => summary
        .WithCompression($"{strategy.Compression}", strategy.CompressionStatistics) with
    { SkippedSteps = strategy.SkippedSteps };
}
