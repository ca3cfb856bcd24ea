using Microsoft.Extensions.Logging.Abstractions;
using Skein.Collectives.Primitives;
using Skein.Core;
using Skein.Training.Strategies.Auto;
using Skein.Training.Strategies.Optimizers;
using static TorchSharp.torch;

namespace Skein.Training.Checks;

/// <summary>A user's model and training, which a <see cref="StrategyCheck"/> runs alone and then on several ranks.</summary>
internal sealed class CheckedTraining<TModel>(
    MeshShape shape, Func<DeviceMesh, TModel, Strategy> createStrategy, Func<TModel> createModel,
    Func<TModel, Strategy, ProcessGroup, Task> train, StrategyCheckOptions options)
    where TModel : nn.Module
{
    private const long ModelSeed = 1;

    // A check is too short for longer rounds, which run the same code.
    private static readonly SyncMethod[] LossyMethods = [new(SyncMethod.Int8), new(SyncMethod.Qsgd), new(SyncMethod.Int8, LocalSteps: 2)];

    private ExpectedState expected = null!;
    private long stepsAlone;

    public async Task<StrategyCheckResult> CompareAsync(CancellationToken cancellationToken)
    {
        TModel single = CreateModel();
        TModel[] models = CreateModelsOfRanks();
        if (ReferenceEquals(single, models[0]))
        {
            throw new InvalidOperationException(
                $"{nameof(createModel)} returned the same model twice, but every rank needs its own: construct it inside the function");
        }

        byte[] generator = ReadGenerator();
        Task<ExpectedState>[] alone = await InProcessRanks
            .RunAsync(1, options.Timeout, group => TrainAlone(single, group), cancellationToken).ConfigureAwait(false);
        // Otherwise each rank disposes its own.
        if (!alone[0].IsCompletedSuccessfully) foreach (TModel unused in models) unused.Dispose();
        expected = await alone[0].ConfigureAwait(false);
        bool drawsRandomNumbers = !generator.SequenceEqual(ReadGenerator());

        Task<RankResult>[] runs = await TrainRanksAsync(models, SyncMethod.Exact, cancellationToken).ConfigureAwait(false);
        if (InProcessRanks.FindCause(runs) is { } error) return new StrategyCheckResult(error);
        RankResult[] ranks = await Task.WhenAll(runs).ConfigureAwait(false);
        var result = new StrategyCheckResult(FindWorst(ranks), drawsRandomNumbers);
        if (result.Verdict != StrategyVerdict.Equal) return result;
        CheckSteps(ranks.Max(static rank => rank.Steps));
        bool mayTurnLossy = ranks[0].Method is not null && ranks.Length > 1;
        if (!mayTurnLossy) return result;

        // Adam and its kin normalize each rank's gradients, so a few healthy local steps can differ by half of the update.
        double? tolerance = ranks[0].HasOnlySgd ? options.LossyTolerance : null;
        return await CompareLossyMethodsAsync(result, tolerance, cancellationToken).ConfigureAwait(false);
    }

    private static Deviation FindWorst(RankResult[] ranks)
    {
        if (ranks.All(static rank => rank.Comparison is not null))
        {
            return ranks.Select(static rank => rank.Comparison!.Worst).MaxBy(static difference => difference.Excess);
        }

        throw new InvalidOperationException(
            "the training did not use the strategy, so every rank trained alone: set Trainer.Strategy, or call strategy.Attach and "
            + "strategy.Step in a custom training loop");
    }

    /// <summary>Trains again with each method that the strategy would choose on a slow network.</summary>
    private async Task<StrategyCheckResult> CompareLossyMethodsAsync(
        StrategyCheckResult exact, double? tolerance, CancellationToken cancellationToken)
    {
        List<LossyDeviation> deviations = [];
        foreach (SyncMethod method in LossyMethods)
        {
            string name = method.IsLocal ? "local steps" : $"{method.Compression} compression";
            Task<RankResult>[] runs = await TrainRanksAsync(CreateModelsOfRanks(), method, cancellationToken).ConfigureAwait(false);
            if (InProcessRanks.FindCause(runs) is { } error) return new StrategyCheckResult(error, name);
            RankResult[] ranks = await Task.WhenAll(runs).ConfigureAwait(false);
            bool isRuledOut = ranks[0].Method != $"{method}";
            if (isRuledOut) continue;
            Deviation worst = FindWorst(ranks);
            double updateError = ranks.Max(static rank => rank.Comparison!.UpdateError);
            // QSGD's rounding is unbiased, but so coarse that it averages out only over more steps than a check has.
            bool isNoise = method.Compression == SyncMethod.Qsgd && double.IsFinite(updateError);
            if (!isNoise) deviations.Add(new(name, worst, updateError));
        }

        return deviations.Count == 0 ? exact : new StrategyCheckResult(exact, deviations, tolerance);
    }

    private Task<Task<RankResult>[]> TrainRanksAsync(TModel[] models, SyncMethod method, CancellationToken cancellationToken) =>
        InProcessRanks.RunAsync(models.Length, options.Timeout, world => TrainRank(models[world.Rank], world, method), cancellationToken);

    private RankResult TrainRank(TModel local, ProcessGroup world, SyncMethod method)
    {
        using TModel model = local;
        DeviceMesh mesh = DeviceMesh.CreateAsync(world, shape).Block();
        using var leaving = new OnDispose(() => mesh.DisposeAsync().AsTask().Block());
        using Strategy strategy = createStrategy(mesh, model);
        strategy.Choices.Proposal = new(Step: 0, AutoStrategy.ChoiceName, $"{method}");
        try
        {
            train(model, strategy, mesh[MeshShape.Data]).Block();
            StateComparison? comparison = strategy.Trained.Count == 0 ? null : expected.Compare(strategy.FullState(model));
            string? lastMethod = strategy.Choices.FindLatest(AutoStrategy.ChoiceName);
            return new(comparison, strategy.StartedSteps, lastMethod, strategy.OptimizerCheck.HasOnlySgd);
        }
        catch (Exception error)
        {
            // Disposing the strategy waits for its collectives, which the other ranks may never join.
            world.Communicator.Fail(error);
            // It would also warn that the loop never called Step, which is only a consequence.
            strategy.LoopCheck.Logger = NullLogger.Instance;
            throw;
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
        HashSet<string> parameters = [.. model.named_parameters().Select(static entry => entry.name)];
        return new ExpectedState(initial, ExpectedState.Read(strategy.FullState(model)), parameters, options.Tolerance);
    }

    // Ranks that load the single process's checkpoint equal it without having trained.
    private void CheckSteps(long stepsOfRanks)
    {
        if (stepsOfRanks > 0 && stepsOfRanks >= stepsAlone) return;
        throw new InvalidOperationException(
            $"the strategy ran {stepsAlone} steps in one process and {stepsOfRanks} on the ranks, so equal models prove nothing: turn off "
            + "CheckpointOptions.Resume for the check, and call strategy.Step in a custom training loop");
    }

    // Before any rank starts, because training may draw from the generator that initializes them.
    private TModel[] CreateModelsOfRanks() => [.. Enumerable.Range(0, shape.WorldSize).Select(_ => CreateModel())];

    private TModel CreateModel()
    {
        using Lock.Scope locked = HostProcess.GeneratorLock.EnterScope();
        using IDisposable seeded = CommonGenerator.Use(ModelSeed);
        return createModel();
    }

    private static byte[] ReadGenerator()
    {
        using Tensor state = random.get_rng_state();
        return state.bytes.ToArray();
    }

    /// <param name="Comparison">Null if the model was never attached.</param>
    /// <param name="Steps">The steps that the strategy ran.</param>
    /// <param name="Method">The last <see cref="SyncMethod"/> of a strategy that chooses one; otherwise null.</param>
    /// <param name="HasOnlySgd">See <see cref="OptimizerCheck.HasOnlySgd"/>.</param>
    private sealed record RankResult(StateComparison? Comparison, long Steps, string? Method, bool HasOnlySgd);
}
