using Skein.Jobs.Resolving.Plan;
using Skein.Jobs.Results;
using Skein.Training.Strategies;

namespace Skein.Jobs.Strategies.Functions;

/// <summary><c>--strategy local-sgd --functions URL</c>: this process drives the job, and its workers are invocations.</summary>
/// <remarks>
/// <para>
/// The driver applies the outer optimizer, validates and writes the run directory. The model is bitwise that of the same job on processes
/// with the same CPU type and thread count, whichever invocations fail. Every synchronization, validation and checkpoint ends a round.
/// </para>
/// <para>
/// Any instance may serve any worker, so each reads all data once. The driver copies a pretrained model, or that of <c>--init-from</c>, to
/// the storage. Only the base of a LoRA adapter that <c>--init-from</c> continues must be at the driver's path on the functions too. The
/// driver needs memory for the data and about four copies of the model. A function needs temporary disk space for the base model, the
/// trained weights and the optimizer state.
/// </para>
/// <para>
/// After SIGTERM to the driver, the functions save within two thirds of <c>--grace</c>, and <c>--resume</c> continues the round. A killed
/// driver resumes with the same <c>--run-dir</c>, <c>--storage</c> and <c>--workers</c>. The storage keeps any base model and the last two
/// rounds. The reported seconds and costs cover a resumed job from its start. They exclude the lost round, process start-up and the driver.
/// </para>
/// <para>
/// A resumed job repeats at most one round. The cost estimate excludes the charges for requests and storage. A job with <c>--workloads</c>
/// needs that option on <c>skein function</c> too.
/// </para>
/// </remarks>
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
