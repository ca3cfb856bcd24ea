using Skein.Training.Strategies;

namespace Skein.Jobs.Strategies;

/// <summary>The strategy <c>single</c>: one process.</summary>
internal sealed class SingleTraining() : TrainStrategy("single")
{
    public static StrategyKind Kind { get; } = new(
        "single", StrategySet.Single, static (_, asked) => asked.WorldSize == 1
            ? new SingleTraining()
            : throw new UsageException(
                $"--strategy single uses one process, but there are {asked.WorldSize} workers: use --strategy ddp, or one worker"));

    public override StrategyTraits Traits => DeclaredTraits.Single;

    public override Task<JoinedStrategy> JoinAsync(Worker worker, CancellationToken cancellationToken) =>
        // It sends nothing that could be compressed.
        Task.FromResult(new JoinedStrategy(worker, new SingleProcess()) { Report = static summary => summary with { Compression = null } });
}
