using Skein.Jobs.Resolving.Plan;
using Skein.Jobs.Results;
using Skein.Jobs.Strategies.Functions;
using Skein.Training.Strategies;

namespace Skein.Jobs.Strategies;

/// <summary><c>--strategy local-sgd</c>: workers train independently and synchronize periodically.</summary>
internal sealed class LocalSgdTraining(LocalSgdRecipe recipe) : TrainStrategy(LocalSgd)
{
    private const string LocalSgd = "local-sgd";

    public static StrategyKind Kind { get; } = new(LocalSgd, StrategySet.LocalSgd, Read);

    public override StrategyTraits Traits => DeclaredTraits.LocalSgd;

    public override PlanLayout DescribeLayout(int worldSize) => new(worldSize) { RaisesAdamRate = recipe.RaisesAdamRate };

    public override TrainStrategy Follow(ValidatedJob job, TrainingPlan plan) =>
        new LocalSgdTraining(LocalSgdRecipe.Choose(job, plan.Optimizer));

    public override TrainConfiguration Describe(TrainConfiguration configuration) => configuration with { LocalSgd = recipe.Options };

    public override Task<JoinedStrategy> JoinAsync(Worker worker, CancellationToken cancellationToken)
    {
        var strategy = new LocalSgd(worker.Group!, recipe.Options);
        return Task.FromResult(new JoinedStrategy(worker, strategy)
        {
            Report = summary => recipe.Options.Compression is { Rules: var rules }
                ? summary.WithCompression($"{rules}", strategy.CompressionStatistics)
                : summary,
        });
    }

    private static TrainStrategy Read(JobSpec spec, ValidatedJob asked)
    {
        var recipe = LocalSgdRecipe.Choose(asked, optimizer: null);
        return FunctionSettings.Read(spec) is { } functions ? new FunctionTraining(functions, recipe) : new LocalSgdTraining(recipe);
    }
}
