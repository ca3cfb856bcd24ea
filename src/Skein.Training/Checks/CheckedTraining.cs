using Microsoft.Extensions.Logging.Abstractions;
using Skein.Collectives;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>A user's model and training, which a <see cref="StrategyCheck"/> runs alone and then on several ranks.</summary>
internal sealed class CheckedTraining<TModel>(
    Func<TModel> createModel, Func<TModel, Strategy, ProcessGroup, Task> train, StrategyCheckOptions options)
    where TModel : nn.Module
{
    private const long ModelSeed = 1;

    private long stepsAlone;

    public async Task<StrategyCheckResult> CompareAsync(
        MeshShape shape, Func<DeviceMesh, TModel, Strategy> createStrategy, CancellationToken cancellationToken)
    {
        // All models come first, because training may draw from the generator that initializes them.
        TModel[] models = [.. Enumerable.Range(0, shape.WorldSize + 1).Select(_ => CreateModel())];
        if (ReferenceEquals(models[0], models[1]))
        {
            throw new InvalidOperationException(
                $"{nameof(createModel)} returned the same model twice, but every rank needs its own: construct it inside the function");
        }

        byte[] generator = ReadGenerator();
        Task<ExpectedState>[] alone = await InProcessRanks
            .RunAsync(1, options.Timeout, group => TrainAlone(models[^1], group), cancellationToken).ConfigureAwait(false);
        // Otherwise each rank disposes its own.
        if (!alone[0].IsCompletedSuccessfully) foreach (TModel unused in models[..^1]) unused.Dispose();
        ExpectedState expected = await alone[0].ConfigureAwait(false);
        bool drawsRandomNumbers = !generator.SequenceEqual(ReadGenerator());

        var stepsOfRanks = new long[shape.WorldSize];
        Task<Deviation?>[] ranks = await InProcessRanks
            .RunAsync(shape.WorldSize, options.Timeout, TrainRank, cancellationToken).ConfigureAwait(false);
        if (InProcessRanks.FindCause(ranks) is { } error) return new StrategyCheckResult(error);

        Deviation?[] differences = await Task.WhenAll(ranks).ConfigureAwait(false);
        if (differences.Contains(null))
        {
            throw new InvalidOperationException(
                "the training did not use the strategy, so every rank trained alone: set Trainer.Strategy, or call strategy.Attach and "
                + "strategy.Step in a custom training loop");
        }

        Deviation worst = differences.OfType<Deviation>().MaxBy(static difference => difference.Excess);
        var result = new StrategyCheckResult(worst, drawsRandomNumbers);
        if (result.Verdict == StrategyVerdict.Equal) CheckSteps(stepsOfRanks.Max());
        return result;

        // Returns null if the model was never attached.
        Deviation? TrainRank(ProcessGroup world)
        {
            using TModel model = models[world.Rank];
            DeviceMesh mesh = DeviceMesh.CreateAsync(world, shape).Block();
            using var leaving = new Core.OnDispose(() => mesh.DisposeAsync().AsTask().Block());
            using Strategy strategy = createStrategy(mesh, model);
            try
            {
                train(model, strategy, mesh[MeshShape.Data]).Block();
                stepsOfRanks[world.Rank] = strategy.StartedSteps;
                return strategy.Trained.Count == 0 ? null : expected.FindWorst(strategy.FullState(model));
            }
            catch (Exception error)
            {
                // Disposing the strategy waits for its collectives, which the other ranks may never join.
                world.Job.Fail(error);
                // It would also warn that the loop never called Step, which is only a consequence.
                strategy.LoopCheck.Logger = NullLogger.Instance;
                throw;
            }
        }
    }

    private ExpectedState TrainAlone(TModel single, ProcessGroup group)
    {
        using TModel model = single;
        using var strategy = new SingleProcess();
        DeferredWeights.Load(model);
        Dictionary<string, float[]> initial = ExpectedState.Read(strategy.FullState(model));
        train(model, strategy, group).Block();
        stepsAlone = strategy.StartedSteps;
        return new ExpectedState(initial, ExpectedState.Read(strategy.FullState(model)), options.Tolerance);
    }

    // Ranks that load the single process's checkpoint equal it without having trained.
    private void CheckSteps(long stepsOfRanks)
    {
        if (stepsOfRanks > 0 && stepsOfRanks >= stepsAlone) return;
        throw new InvalidOperationException(
            $"the strategy ran {stepsAlone} steps in one process and {stepsOfRanks} on the ranks, so equal models prove nothing: turn off "
            + "CheckpointOptions.Resume for the check, and call strategy.Step in a custom training loop");
    }

    private TModel CreateModel()
    {
        using Lock.Scope locked = Core.HostProcess.GeneratorLock.EnterScope();
        using IDisposable seeded = CommonGenerator.Use(ModelSeed);
        return createModel();
    }

    private static byte[] ReadGenerator()
    {
        using Tensor state = random.get_rng_state();
        return state.bytes.ToArray();
    }
}
