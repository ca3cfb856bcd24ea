using System.CommandLine;
using Skein.Cli.Train;
using Skein.Cli.Train.Strategies;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Training.Elastic;

namespace Skein.Cli.Launch;

/// <summary>The options of jobs whose ranks may come and go.</summary>
internal static class ElasticSyntax
{
    /// <summary>The number of times that workers are started again which have ended by themselves with an error.</summary>
    public const int UsualRestarts = 3;

    private const string Linear = "linear";
    private const string Sqrt = "sqrt";
    private static readonly string[] Rules = [Linear, Sqrt, "constant"];

    /// <summary>The numbers of ranks that the job may have.</summary>
    public static readonly Option<string?> Size = NewOption.Text(
        "--elastic", "MIN:MAX", "Keep training while at least MIN ranks are alive, and admit new ranks up to MAX");

    /// <summary>The rule for batch and learning rate when workers come and go; for trainings alone.</summary>
    public static readonly Option<string?> Growth = NewOption.Text(
        "--elastic-batch", "RULE",
        "Scale the batch with the number of workers (--batch-size is for MAX workers) and the learning rate by this rule: linear, sqrt or "
        + "constant [default: fixed global batch size]");

    /// <summary>The state of ranks in others' memory; for trainings alone.</summary>
    public static readonly Option<string?> Mirrored = NewOption.Text(
        "--redundancy", "R[:parity]",
        "Survive R simultaneous failures of ranks that hold model shards, using in-memory copies or parity on other ranks [default: 1 with "
        + "--elastic]");

    /// <summary>The steps between two mirrors; for trainings alone.</summary>
    public static readonly Option<int?> MirroredEvery = NewOption.Number<int?>(
        "--redundancy-every", "K",
        "Refresh the redundant copies every K steps; a failure loses at most K steps [default: an interval that costs 2% of training "
        + "time]");

    /// <summary>The options of trainings whose workers can come and go.</summary>
    public static IReadOnlyList<Option> All { get; } = [Size, Growth, Mirrored, MirroredEvery];

    /// <summary>Reads the numbers of ranks; null if the job has always as many.</summary>
    /// <param name="parsed">The command line.</param>
    /// <param name="started">How many are started.</param>
    /// <exception cref="FormatException">It is no range.</exception>
    /// <exception cref="UsageException">So many are not in it.</exception>
    public static ElasticSize? Read(ParseResult parsed, int? started)
    {
        // Whoever started this worker has checked it, and may have started more.
        if (parsed.GetValue(Size) is not { } text) return LauncherEnvironment.HasRank() ? LauncherEnvironment.Read().Elastic : null;
        var size = ElasticSize.Parse(text);
        return started is not { } count || (count >= size.Least && count <= size.Most) || LauncherEnvironment.HasRank()
            ? size
            : throw new UsageException($"{Size.Name} is {size}, but {count} workers are started: start from {size.Least} to {size.Most}");
    }

    /// <summary>Reads the numbers of a training's workers. With redundancy alone, one that is lost is replaced and waited for.</summary>
    /// <exception cref="FormatException">It is no range.</exception>
    public static ElasticSize? Read(ParseResult parsed, StrategySyntax strategy, int workers) => Read(parsed, null)
        ?? (parsed.IsWritten(Mirrored) && strategy.Options.Contains(Size) && !LauncherEnvironment.HasRank() ? new(workers, workers) : null);

    /// <summary>Reads what is kept in others' memory; null for the strategy's usual.</summary>
    /// <exception cref="FormatException">It is no redundancy.</exception>
    /// <exception cref="UsageException">The steps are out of range, or of no redundancy.</exception>
    public static Redundancy? ReadRedundancy(ParseResult parsed) => (parsed.GetValue(Mirrored), parsed.GetValue(MirroredEvery)) switch
    {
        (null, null) => null,
        (null, _) => throw new UsageException($"{MirroredEvery.Name} needs {Mirrored.Name} R"),
        (var text, null) => Redundancy.Parse(text),
        (var text, { } steps) => Redundancy.Parse(text) with { EverySteps = (int)Usage.AtLeast(MirroredEvery.Name, steps, 1) },
    };

    /// <summary>Returns the factors of the batch and of the learning rate for so many workers.</summary>
    /// <exception cref="UsageException">There is no such rule, or the number of workers does not change.</exception>
    public static (double Batch, double LearningRate) ReadGrowth(ParseResult parsed, ElasticSize? size, int workers)
    {
        if (parsed.GetValue(Growth) is not { } rule) return (1, 1);
        if (size is null) throw new UsageException($"{Growth.Name} needs {Size.Name} MIN:MAX: without it the number of workers is fixed");
        double part = (double)workers / size.Most;
        return Usage.OneOf("rule", rule, Rules) switch
        {
            Linear => (part, part),
            Sqrt => (part, Math.Sqrt(part)),
            _ => (part, 1),
        };
    }

    /// <summary>Returns what is said of a strategy whose workers cannot come and go.</summary>
    public static string Refusal(ElasticSize? size, string strategy) =>
        $"{Size.Name} is {size}, but --strategy {strategy} does not support elastic training: use {StrategyTable.TakersOf(Size)}";

    /// <summary>Returns the training, if its workers can come and go as they are to.</summary>
    /// <exception cref="UsageException">They cannot.</exception>
    public static TrainOptions Checked(ParseResult parsed, TrainOptions options)
    {
        if (options.Elastic is not { } size)
        {
            return options.Redundancy is null
                ? options
                : throw new UsageException($"{Mirrored.Name} needs a launcher with {Size.Name} MIN:MAX, or a failure ends the job");
        }

        if (!options.Strategy.IsElastic) throw new UsageException(Refusal(size, options.Strategy.Name));

        // A batch that grows with the workers is that of the present ones here.
        return options.BatchSize >= (parsed.GetValue(Growth) is null ? size.Most : options.WorldSize)
            ? options
            : throw new UsageException($"a batch of {options.BatchSize} is too small for the {size.Most} workers of {Size.Name} {size}: "
                + $"use --batch-size {size.Most} or more");
    }
}
