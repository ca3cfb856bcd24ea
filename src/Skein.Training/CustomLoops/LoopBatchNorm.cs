using Skein.Collectives;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Gives the batch norm layers of a <see cref="DistributedLoop"/> the statistics of the global batch, as in one process. The layers stay
/// in the model, and are synchronized through their hooks. A pass that only some ranks run, such as a generator's samples on the main rank,
/// uses its own statistics.
/// </summary>
internal sealed class LoopBatchNorm(LoopJob job, LoopNegotiator negotiator) : IBatchNormalizer
{
    private readonly PassCollectives passes = new();
    private GlobalBatchNorm? globalNorm;
    private Action? removeHooks;

    // The pass for which the ranks have last met: its first layer, its gradient mode and the meeting.
    private (BatchNorm? Layer, bool HasGradients, long Round, long Tick) pass;
    private bool isPassSynchronized;

    public BackwardFailure Failure => globalNorm!.Failure;

    /// <summary>Synchronizes a model's layers until <see cref="Release"/>, if there are other ranks.</summary>
    public void Synchronize(nn.Module model)
    {
        if (job.Generation.Group.WorldSize == 1) return;
        globalNorm ??= new GlobalBatchNorm(job.Generation.Group);
        foreach ((string name, nn.Module module) in ModuleTree.Named(model).ToArray())
        {
            if (module is not BatchNorm norm) continue;
            BatchNormHooks hooks = BatchNormHooks.Install(norm);
            hooks.Normalizer = this;
            removeHooks += () => hooks.Normalizer = null;
            removeHooks += ModuleTree.SubstituteField(model, name, () => new HookedCall(norm));
        }
    }

    public void Release()
    {
        removeHooks?.Invoke();
        removeHooks = null;
        globalNorm?.Dispose();
        globalNorm = null;
        pass = default;
    }

    /// <summary>Says whether all ranks run the next backward pass. Otherwise its layers exchange nothing.</summary>
    public void BeginBackward(bool runsOnAllRanks) => globalNorm?.IsAlone = !runsOnAllRanks;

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

        globalNorm!.IsAlone = true;
        using var alone = new Core.OnDispose(() => globalNorm.IsAlone = false);
        return globalNorm.Normalize(norm, input);
    }

    private bool NegotiateForwardPass(BatchNorm norm)
    {
        if (!negotiator.CanNegotiate) return false;
        bool hasGradients = is_grad_enabled();
        bool isSamePass = pass.Layer is not null && pass.Layer != norm && pass.HasGradients == hasGradients
            && pass.Round == negotiator.Round && pass.Tick == job.Position.LogicalTime;
        if (isSamePass) return isPassSynchronized;
        isPassSynchronized = negotiator.Negotiate(hasGradients ? LoopOperation.Forward : LoopOperation.Inference) && negotiator.IsUnanimous;
        pass = (norm, hasGradients, negotiator.Round, job.Position.LogicalTime);
        return isPassSynchronized;
    }

    /// <summary>Takes a layer's place in its parent's field, so that the hooks run even if the parent calls <c>forward</c>.</summary>
    private sealed class HookedCall(BatchNorm norm) : nn.Module<Tensor, Tensor>(nameof(BatchNorm))
    {
        public override bool training => norm.training;

        public override Tensor forward(Tensor input) => norm.call(input);

        public override void train(bool train = true) => norm.train(train);

        public override IEnumerable<(string name, Parameter parameter)> named_parameters(bool recurse = true) =>
            norm.named_parameters(recurse);

        // The layer is its parent's to dispose.
        protected override void Dispose(bool disposing) => base.Dispose(disposing: false);
    }
}
