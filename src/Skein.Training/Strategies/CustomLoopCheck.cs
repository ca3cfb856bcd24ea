using Microsoft.Extensions.Logging;
using Skein.Collectives.Rendezvous;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies;

/// <summary>
/// Finds the mistakes of a custom training loop that would otherwise end with exit code 0: keeping <c>optimizer.step()</c>, which is enough
/// under PyTorch's DDP, and relying on the launcher's checkpoint options. The strategy calls the <c>On</c> methods for each batch, for each
/// step, and when training completes. Other classes also log their warnings through <see cref="Warn"/>.
/// </summary>
internal sealed class CustomLoopCheck(Strategy strategy)
{
    private const string Remedy = "replace optimizer.step() with strategy.Step(optimizer), which synchronizes the gradients";

    private bool hasStepped;

    // Whether the end of the loop has been checked, so that no second warning follows.
    private bool isChecked;

    // The number of calls of Strategy.PartOf.
    private int batches;

    // Those of them that were made with autograd on.
    private int trainingBatches;

    /// <summary>Called before any strategy attaches a model. <c>skein launch --check</c> uses it to end other kinds of training.</summary>
    public static Action? BeforeAttach { get; set; }

    /// <summary>The logger for the warnings; null for standard error.</summary>
    public ILogger? Logger { get; set; }

    /// <summary>Whether a <see cref="DistributedLoop"/> drives the strategy, and makes its own checks.</summary>
    public bool IsOfDistributedLoop { get; set; }

    /// <summary>Whether a trainer drives the strategy, and has followed the launcher's strategy and precision.</summary>
    public bool FollowsLauncher { get; set; }

    /// <summary>Describes how such a loop may use a model's weights outside the model's call, or returns null.</summary>
    public Func<nn.Module, string?>? FindWeightUse { get; set; }

    /// <summary>Whether the loop has loaded a checkpoint, after which it may have no step left to take.</summary>
    public bool HasResumed { get; set; }

    public void OnBatch()
    {
        batches++;
        if (is_grad_enabled()) trainingBatches++;
    }

    /// <summary>Warns at the first step about launcher options that this kind of training ignores.</summary>
    public void OnStep(bool isCustom)
    {
        if (isCustom && !hasStepped && Environment.GetEnvironmentVariable("SKEIN_CHECKPOINT_DIR") is { Length: > 0 } directory)
        {
            Warn("the launcher's checkpoint options apply only to a Trainer or a DistributedLoop: this custom training loop is neither "
                + $"saved nor resumed unless it does so itself, in {directory} (SKEIN_CHECKPOINT_DIR)");
        }

        if (!hasStepped && !IsOfDistributedLoop && !FollowsLauncher)
        {
            const string Reason = "has no effect on this training, which is not that of a launched Trainer or DistributedLoop";
            if (LaunchedStrategy.Read() is not null) Warn($"--strategy {Reason}");
            if (LaunchedStrategy.Precision is not null) Warn($"--precision {Reason}");
        }

        hasStepped = true;
    }

    /// <summary>Compares the ranks' final parameters. All ranks must call it.</summary>
    /// <exception cref="InvalidOperationException">The ranks' parameters differ, or a sharded model was not trained.</exception>
    public void OnComplete()
    {
        // Other strategies build one model from the ranks' parts or copies, so a comparison would show nothing.
        bool sharesGradients = strategy.Traits.StepsInLockstep || strategy.Traits.ChoosesMethod;
        bool areReplicas = strategy.Traits.HasReplicas && (sharesGradients || !hasStepped);
        if (strategy.WorldSize == 1 || !areReplicas)
        {
            RefuseUntrainedShards();
            WarnIfNeverStepped();
            return;
        }

        isChecked = true;
        ulong hash = strategy.Trained.Aggregate(0UL, static (seed, parameter) => Replicas.Hash(parameter, seed));
        if (IsEqualOnAllRanks(hash)) return;
        throw new InvalidOperationException(hasStepped
            ? "the ranks ended with different parameters: if the loop calls optimizer.step() besides strategy.Step, remove that call; "
                + "if it loads or changes weights on one rank, do that before Attach, or on every rank"
            : $"the ranks ended with different parameters, because the loop never called Step: {Remedy}");
    }

    /// <summary>Returns whether all ranks have the same hash. Collective.</summary>
    public bool IsEqualOnAllRanks(ulong hash)
    {
        // Two halves, because a double cannot hold 64 bits.
        double[][] hashes = strategy.Gather([hash >> 32, hash & uint.MaxValue]);
        return hashes.All(rankHash => rankHash.SequenceEqual(hashes[0]));
    }

    /// <summary>
    /// Warns about a loop that seems to have trained without the strategy. It needs no other rank, and so has no proof: the program may
    /// only evaluate, or all-reduce its gradients itself.
    /// </summary>
    public void WarnIfNeverStepped()
    {
        if (hasStepped || isChecked || IsOfDistributedLoop || (strategy.WorldSize == 1 && !strategy.ShardsParameters)) return;
        isChecked = true;
        bool seemsToHaveTrained = (batches > 1 && strategy.AttachedOptimizer is not null) || strategy.Trained.Any(HasGradient);
        if (seemsToHaveTrained) Warn($"the training loop never called Step, so the ranks have not trained one model together: {Remedy}");
    }

    /// <summary>Logs a warning on the main rank.</summary>
    public void Warn(string message)
    {
        if (strategy.IsMain) WarnOnThisRank(message);
    }

    /// <summary>Logs a warning about something that the main rank may not see.</summary>
    public void WarnOnThisRank(string message) => (Logger ?? LauncherEnvironment.CreateLogger()).LogWarning("{Message}", message);

    /// <summary>Only <c>Step</c> gives shards their gradients, so a training that completes without it has changed no weight.</summary>
    private void RefuseUntrainedShards()
    {
        if (hasStepped || HasResumed || !strategy.ShardsParameters) return;
        bool meantToTrain = (trainingBatches > 1 && strategy.AttachedOptimizer is not null) || strategy.Trained.Any(HasGradient);
        if (!meantToTrain) return;
        isChecked = true;
        throw new InvalidOperationException(
            $"the sharded model is untrained, because the loop never called Step: {Remedy}; "
            + "if the loop only evaluates, run it inside using (no_grad())");
    }

    private static bool HasGradient(Parameter parameter)
    {
        using var scope = NewDisposeScope();
        return !parameter.IsInvalid && parameter.grad is { is_sparse: false } gradient && gradient.any().item<bool>();
    }
}
