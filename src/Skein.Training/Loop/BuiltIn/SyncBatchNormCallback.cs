using Skein.Core.Notices;
using Skein.Training.Strategies;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Loop.BuiltIn;

/// <summary>
/// Synchronizes the batch norm layers for the rest of a fit, once the ranks' own data has made their statistics disagree. Otherwise each
/// rank would normalize its data's appearance away, which the saved model cannot do. Ranks with alike data save those all-reduces.
/// </summary>
/// <param name="state">The trainer's state.</param>
/// <param name="batch">The fit's batch, whose passes then call collectives.</param>
/// <param name="clock">Tells a step's passes from those of a callback, which only some ranks may run.</param>
internal sealed class SyncBatchNormCallback(TrainerState state, StepBatch batch, StepClock clock)
    : ITrainerCallback, IBatchNormalizer, IDisposable
{
    // The running statistics forget their initial values within these steps, so the checks are frequent. Their interval then doubles.
    private const int EarlySteps = 64, EarlyInterval = 8;

    private readonly GlobalBatchNorm normalizer = new(state.Strategy.Others.Groups.Single());
    private Action? removeHooks;

    // The steps of this process, because a restored state has the statistics of only one rank.
    private long steps;

    public BackwardFailure Failure => normalizer.Failure;

    /// <summary>Returns whether a strategy's ranks run every pass together, on a model with batch norm.</summary>
    public static bool Suits(Strategy strategy, nn.Module model) =>
        strategy is DataParallel or ShardedDataParallel or AutoStrategy
        && strategy is { Workers: > 1, NestedStrategy: null }
        && ListLocalLayers(model) is not [];

    public void OnStepEnd(FitContext fit, StepInfo info)
    {
        steps++;
        bool isDue = removeHooks is null && (steps <= EarlySteps ? steps % EarlyInterval == 0 : long.IsPow2(steps));
        if (!isDue || ListLocalLayers(state.Model) is not [_, ..] layers) return;
        if (BatchNormPool.OfRanks(layers, state.Strategy) is not { Disagrees: true }) return;

        removeHooks = BatchNormHooks.Synchronize(state.Model, this, skipsUnhooked: true);
        if (removeHooks is null) return;
        batch.Collectives.AreCalled = true;
        (state.Strategy as DataParallel ?? (state.Strategy as AutoStrategy)?.DataParallel)?.AllowCollectivesInBackward();
        if (!state.Strategy.IsMain) return;
        NoticeLog.Raise(NoticeCode.ModelChoice,
            $"the workers' data differs, so from step {fit.Position.TotalSteps + 1} on, batch norm uses the statistics of all workers");
    }

    public void OnFitEnd(FitContext fit, TrainingReport report) => Release();

    public void OnFitInterrupted(FitContext fit, Exception? exception) => Release();

    public Tensor Normalize(BatchNorm norm, Tensor input)
    {
        normalizer.IsAlone = clock.Phase is not (StepPhase.Forward or StepPhase.Backward);
        return normalizer.Normalize(norm, input);
    }

    public void Dispose() => normalizer.Dispose();

    // A layer in evaluation mode is frozen.
    private static BatchNormView[] ListLocalLayers(nn.Module model) =>
    [
        .. ModuleTree.All(model).Select(ModuleTree.Unwrap).Where(static module => module.training).Select(BatchNormView.Find)
            .OfType<BatchNormView>().Where(static layer => !layer.IsSynchronized),
    ];

    private void Release()
    {
        removeHooks?.Invoke();
        removeHooks = null;
    }
}
