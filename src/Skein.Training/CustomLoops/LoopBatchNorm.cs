using Skein.Core;
using Skein.Training.Strategies;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Gives the batch norm layers of a <see cref="DistributedLoop"/> the statistics of the global batch, like PyTorch's <c>SyncBatchNorm</c>.
/// The layers stay in the model, and hooks call <see cref="Normalize"/>. At the first layer of each forward pass, the ranks "negotiate":
/// they all-gather their next operations, to learn whether all of them run that pass. A pass that only some ranks run, such as sampling
/// from a generator on the main rank, uses local statistics.
/// </summary>
internal sealed class LoopBatchNorm(LoopJob job, LoopNegotiator negotiator) : IBatchNormalizer
{
    private readonly PassCollectives passes = new();
    private GlobalBatchNorm? globalNorm;
    private Action? removeHooks;

    // Identifies the last forward pass that was negotiated. When its first layer runs again, a new pass has begun.
    private (BatchNorm? FirstLayer, bool HasGradients, long Round, long LogicalTime) pass;
    private bool isPassSynchronized;

    public BackwardFailure Failure => globalNorm!.Failure;

    /// <summary>Whether any layer is synchronized.</summary>
    public bool HasLayers => removeHooks is not null;

    /// <summary>Synchronizes a model's layers until <see cref="Release"/>, if there are other ranks.</summary>
    public void Synchronize(nn.Module model)
    {
        // Synchronizing in every pass would defeat local SGD.
        if (job.Group.WorldSize == 1 || job.Generation.Strategy is LocalSgd) return;
        globalNorm ??= new GlobalBatchNorm(job.Group) { ReportWait = AddWait, ReadWeight = job.Backward.PredictWeight };
        removeHooks += BatchNormHooks.Synchronize(model, this, skipsUnhooked: false);
    }

    public void Release()
    {
        removeHooks?.Invoke();
        removeHooks = null;
        globalNorm?.Dispose();
        globalNorm = null;
        pass = default;
    }

    /// <summary>Sets whether all ranks run the next backward pass. Otherwise the layers do not communicate during that pass.</summary>
    public void BeginBackward(bool runsOnAllRanks) => globalNorm?.IsAlone = !runsOnAllRanks;

    /// <summary>Runs a layer's forward pass, with the statistics of all ranks if they all run this pass.</summary>
    public Tensor Normalize(BatchNorm norm, Tensor input)
    {
        try
        {
            if (NegotiateForwardPass(norm))
            {
                using PassCollectives.Scope scope = passes.Begin(isDummy: job.Position.BatchSizes is { Local: 0 });
                return globalNorm!.Normalize(norm, input);
            }
        }
        catch (SkeinException error)
        {
            job.HandleFailure(error);
        }

        // Some rank does not run this pass, or has failed, so use the local statistics.
        globalNorm!.IsAlone = true;
        using var alone = new OnDispose(() => globalNorm.IsAlone = false);
        return globalNorm.Normalize(norm, input);
    }

    private void AddWait(TimeSpan waited)
    {
        job.Generation.Strategy.AddCommunicationTime(waited);
        (job.Generation.Strategy as AutoStrategy)?.CountPassAllReduce();
    }

    /// <summary>Returns whether all ranks run the current forward pass. Collective at the first layer of a pass.</summary>
    private bool NegotiateForwardPass(BatchNorm norm)
    {
        if (!negotiator.CanNegotiate || job.LocalSteps.AreActive) return false;
        bool hasGradients = is_grad_enabled();
        bool isSamePass = pass.FirstLayer is not null && pass.FirstLayer != norm && pass.HasGradients == hasGradients
            && pass.Round == negotiator.Round && pass.LogicalTime == job.Position.LogicalTime;
        if (isSamePass) return isPassSynchronized;
        isPassSynchronized = negotiator.Negotiate(hasGradients ? LoopOperation.Forward : LoopOperation.Inference) && negotiator.IsUnanimous;
        pass = (norm, hasGradients, negotiator.Round, job.Position.LogicalTime);
        return isPassSynchronized;
    }
}
