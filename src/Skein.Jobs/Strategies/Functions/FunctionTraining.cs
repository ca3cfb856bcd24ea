using Skein.Training;

namespace Skein.Jobs.Functions;

/// <summary><c>--strategy local-sgd --functions URL</c>: this process drives the job, and its workers are invocations.</summary>
internal sealed class FunctionTraining(FunctionSettings settings, LocalSgdRecipe recipe) : TrainStrategy(LocalSgdTraining.Kind.Name)
{
    public override StrategyTraits Traits => DeclaredTraits.Functions;

    public override string SelectingOption => "--functions";

    public override bool IsLaunched(int worldSize) => false;

    public override PlanLayout DescribeLayout(int worldSize) => new(worldSize) { RaisesAdamRate = recipe.RaisesAdamRate };

    public override TrainStrategy Follow(ValidatedJob job, TrainingPlan plan) =>
        new FunctionTraining(settings, LocalSgdRecipe.Choose(job, plan.Optimizer));

    public override TrainConfiguration Describe(TrainConfiguration configuration) => configuration with { LocalSgd = recipe.Options };

    public override Task<JoinedStrategy> JoinAsync(Worker worker, CancellationToken cancellationToken)
    {
        var rounds = new FunctionRounds(worker, settings, recipe.Options, cancellationToken);
        return Task.FromResult(
            new JoinedStrategy(worker, rounds.Strategy) { Configure = rounds.Attach, Report = rounds.AddTo, Beneath = rounds });
    }
}

/// <summary>SIGTERM arrived during a round, whose <see cref="RoundProgress"/> is stored.</summary>
/// <param name="savedStep">The step of the driver's latest checkpoint.</param>
internal sealed class RoundCanceledException(long savedStep) : OperationCanceledException
{
    public long SavedStep => savedStep;
}
