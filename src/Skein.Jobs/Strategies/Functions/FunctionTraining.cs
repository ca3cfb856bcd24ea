using Skein.Training;

namespace Skein.Jobs.Functions;

/// <summary><c>--strategy local-sgd --functions URL</c>: this process drives the job, and its workers are invocations.</summary>
internal sealed class FunctionTraining(FunctionSettings settings, LocalSgdOptions options) : TrainStrategy(LocalSgdTraining.Kind.Name)
{
    public override string SelectingOption => "--functions";

    public override bool PreparesDataOnWorkers => false;

    public override bool IsLaunched(int worldSize) => false;

    public override TrainConfiguration Describe(TrainConfiguration configuration) => configuration with { LocalSgd = options };

    public override Task<JoinedStrategy> JoinAsync(Worker worker, CancellationToken cancellationToken)
    {
        var rounds = new FunctionRounds(worker, settings, options, cancellationToken);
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
