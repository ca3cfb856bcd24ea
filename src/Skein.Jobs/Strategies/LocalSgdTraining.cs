using Skein.Jobs.Functions;
using Skein.Training;

namespace Skein.Jobs;

/// <summary><c>--strategy local-sgd</c>: workers train independently and synchronize periodically.</summary>
internal sealed class LocalSgdTraining(LocalSgdOptions options) : TrainStrategy(LocalSgd)
{
    private const string LocalSgd = "local-sgd";

    public static StrategyKind Kind { get; } = new(LocalSgd, Strategies.LocalSgd, Read);

    public override bool ScoresTogether => true;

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

    private static TrainOptions Read(JobSpec spec, TrainOptions asked)
    {
        (LocalSgdOptions options, double rate) = LocalSgdRecipe.Choose(spec, asked);
        TrainStrategy strategy =
            FunctionSettings.Read(spec) is { } functions ? new FunctionTraining(functions, options) : new LocalSgdTraining(options);
        return asked with { Strategy = strategy, LearningRate = rate };
    }
}
