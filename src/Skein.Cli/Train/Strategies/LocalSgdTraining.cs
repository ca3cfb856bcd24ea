using System.CommandLine;
using Skein.Cli.Launch;
using Skein.Training;

namespace Skein.Cli.Train.Strategies;

/// <summary><c>--strategy local-sgd</c>: workers train by themselves, and meet now and then.</summary>
internal sealed class LocalSgdTraining : TrainStrategy
{
    private const string LocalSgd = "local-sgd";

    private static readonly Option<int?> LocalSteps = NewOption.Number<int?>(
        "--local-steps", "H", "Number of local steps between synchronizations [default: 16]");
    private static readonly Option<string?> Outer = NewOption.Text(
        "--outer", "O",
        "Outer optimizer applied at each synchronization: average, or diloco (Nesterov momentum on the mean update) [default: "
        + "average]");
    private static readonly Option<double?> OuterLearningRate = NewOption.Number<double?>(
        "--outer-learning-rate", "LR", "Outer learning rate of DiLoCo [default: 0.7]");
    private static readonly Option<double?> OuterMomentum = NewOption.Number<double?>(
        "--outer-momentum", "M", "Outer momentum of DiLoCo [default: 0.9]");
    private static readonly Option<long?> SynchronousSteps = NewOption.Number<long?>(
        "--synchronous-steps", "K", "Synchronize after every step for the first K steps (post-local SGD) [default: 0]");
    private static readonly Option<int?> Fragments = NewOption.Number<int?>(
        "--fragments", "F", "Split the model into F fragments that synchronize in turn [default: 1]");

    public static StrategySyntax Syntax { get; } = new(
        LocalSgd,
        [
            LocalSteps, Outer, OuterLearningRate, OuterMomentum, SynchronousSteps, Fragments,
            SharedOptions.Precision, SharedOptions.Transport, SharedOptions.Algorithm, .. CompressionSyntax.All,
            .. CheckpointSyntax.All, .. ElasticSyntax.All,
        ],
        static (parsed, asked) => asked with { Strategy = new LocalSgdTraining(parsed, asked) });

    private readonly LocalSgdOptions options;

    private LocalSgdTraining(ParseResult parsed, TrainOptions asked)
        : base(LocalSgd)
    {
        LocalSgdOptions chosen = ReadOuter(parsed);
        options = chosen with
        {
            OuterLearningRate = parsed.GetValue(OuterLearningRate) ?? chosen.OuterLearningRate,
            OuterMomentum = parsed.GetValue(OuterMomentum) ?? chosen.OuterMomentum,
            SynchronousSteps = parsed.GetValue(SynchronousSteps) ?? chosen.SynchronousSteps,
            Fragments = parsed.GetValue(Fragments) ?? chosen.Fragments,
            Compression = asked.Compression,
        };
        options.Validate();
    }

    public override bool IsElastic => true;

    public override TrainConfiguration Describe(TrainConfiguration configuration) => configuration with { LocalSgd = options };

    public override Task<JoinedStrategy> JoinAsync(Worker worker, CancellationToken cancellationToken)
    {
        var strategy = new LocalSgd(worker.Group!, options);
        return Task.FromResult(new JoinedStrategy(worker, strategy)
        {
            Report = summary => options.Compression is { Rules: var rules }
                ? summary.WithCompression($"{rules}", strategy.CompressionStatistics)
                : summary,
        });
    }

    private static LocalSgdOptions ReadOuter(ParseResult parsed)
    {
        int steps = parsed.GetValue(LocalSteps) ?? new LocalSgdOptions().LocalSteps;
        return parsed.GetValue(Outer) switch
        {
            null or "average" when parsed.GetValue(OuterLearningRate) is not null =>
                throw new UsageException("--outer-learning-rate needs --outer diloco"),
            null or "average" when parsed.GetValue(OuterMomentum) is not null =>
                throw new UsageException("--outer-momentum needs --outer diloco"),
            null or "average" => new LocalSgdOptions { LocalSteps = steps },
            "diloco" => LocalSgdOptions.DiLoCo(steps),
            var other => throw new UsageException($"unknown outer optimizer '{other}'; choose one of: average, diloco"),
        };
    }
}
