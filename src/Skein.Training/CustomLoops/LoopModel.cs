using Skein.Training.LibTorch.Cuda;
using Skein.Training.Strategies;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// One of a <see cref="DistributedLoop"/>'s models, with its optimizers and its strategy. The strategy is replaced in each
/// <em>generation</em>, a period in which an elastic job has a fixed set of ranks.
/// </summary>
internal sealed class LoopModel(nn.Module module)
{
    private NamedParameter[] frozen = [];

    public nn.Module Module => module;

    public List<LoopOptimizer> Optimizers { get; } = [];

    /// <summary>The strategy; null between generations.</summary>
    public Strategy? Strategy { get; private set; }

    /// <summary>The strategy, or the current method of <c>auto</c>, if that is local SGD; otherwise null.</summary>
    public LocalSgd? LocalSgd => Strategy is AutoStrategy auto ? auto.LocalSgd : Strategy as LocalSgd;

    /// <summary>The strategy, or the current method of <c>auto</c>, if that is data parallelism; otherwise null.</summary>
    public DataParallel? DataParallel => Strategy is AutoStrategy auto ? auto.DataParallel : Strategy as DataParallel;

    /// <summary>Whether the next step has collectives. Under <c>auto</c>, the first step of a round may review the method.</summary>
    public bool DoesStepCommunicate =>
        LocalSgd is not { } local || local.IsSynchronizationNext || (Strategy is AutoStrategy && !local.HasUnsynchronizedSteps);

    /// <summary>Whether the program has unfrozen a parameter since the model was attached.</summary>
    public bool HasUnfrozen => Array.Exists(frozen, static entry => entry.Parameter.requires_grad);

    /// <summary>The GPU that holds the model; null if the model is on the CPU or on several GPUs.</summary>
    public Device? Gpu { get; private set; }

    /// <summary>The model's parameters, frozen or not.</summary>
    public Parameter[] Parameters { get; private set; } = [];

    /// <summary>Whether the weights were lost with the shards of an earlier generation, and have not been restored yet.</summary>
    public bool LacksWeights { get; set; }

    /// <summary>The errors that the model's autograd hooks record during backward passes, where they must not throw.</summary>
    public IReadOnlyList<BackwardFailure> Failures { get; private set; } = [];

    public static bool HasGradient(Parameter parameter)
    {
        using Tensor? gradient = parameter.grad;
        return gradient is not null;
    }

    /// <summary>
    /// Makes the model's GPU the current device, which <c>torch.CUDA</c> stands for. A model on GPU 0 first moves to this rank's GPU,
    /// because a program that names <c>cuda:0</c>, or runs without Skein's startup hook, puts every rank's model there. The parameters stay
    /// the same objects, which the optimizer holds.
    /// </summary>
    public void MoveToRankDevice(optim.Optimizer optimizer)
    {
        Tensor[] tensors = [.. module.parameters().Concat(module.buffers()).Where(static tensor => tensor.device_type == DeviceType.CUDA)];
        if (tensors.Length == 0) return;
        bool isOnFirstGpu = Array.TrueForAll(tensors, static tensor => tensor.device_index == 0);
        if (isOnFirstGpu && RankDevice.Choose() is { index: > 0 } device)
        {
            using DisposeScope scope = NewDisposeScope();
            ParameterData.Exchange(tensors, Array.ConvertAll(tensors, tensor => tensor.detach().to(device)));
            RecurrentLayers.Flatten(module);
        }

        int index = tensors[0].device_index;
        if (Array.Exists(tensors, tensor => tensor.device_index != index)) return;
        Gpu = tensors[0].device;
        CurrentGpu.Select(Gpu);
        OptimizerParameters.MoveState(optimizer, Gpu);
    }

    /// <summary>
    /// Attaches the model to a strategy, like wrapping it in DDP or FSDP. Its optimizers must be bound first. Collective.
    /// </summary>
    public void Attach(Strategy strategy)
    {
        Strategy = strategy;
        strategy.LoopCheck.IsOfDistributedLoop = true;
        strategy.LoopCheck.FindWeightUse = static model => new LoopWeightUses(model).Find();
        foreach (LoopOptimizer optimizer in Optimizers) optimizer.Binding.PrepareToShard(strategy, module);
        strategy.Attach(module);
        CacheParameters();
        Failures = BackwardFailure.Of(module);
    }

    /// <summary>Attaches the model again if the program has unfrozen a parameter. Collective.</summary>
    /// <exception cref="NotSupportedException">The model is sharded.</exception>
    public void ReattachIfUnfrozen()
    {
        int unfrozen = Array.FindIndex(frozen, static entry => entry.Parameter.requires_grad);
        if (unfrozen < 0) return;
        if (Strategy!.ShardsParameters)
        {
            throw new NotSupportedException(
                $"the parameter '{frozen[unfrozen].Name}' was frozen when the model was sharded, and cannot be unfrozen: use "
                + "--strategy ddp, or unfreeze it before the first loop");
        }

        Strategy.Attach(module);
        CacheParameters();
    }

    /// <summary>
    /// Under ZeRO stage 3, replaces the sharded weights by zeros, so that the program can still call the model after a rank is lost.
    /// </summary>
    public void AbandonShards() => LacksWeights |= (Strategy as ShardedDataParallel)?.Abandon() == true;

    /// <summary>Disposes the strategy at the end of a generation.</summary>
    /// <param name="isLast">False if the model is going to be attached again.</param>
    public void Release(bool isLast)
    {
        if (Strategy is null) return;
        if (!isLast)
        {
            AbandonShards();
            foreach (LoopOptimizer optimizer in Optimizers) optimizer.Reset();
        }

        Strategy.Dispose();
        Strategy = null;
    }

    private void CacheParameters()
    {
        IReadOnlyList<NamedParameter> all = ModelParameters.Of(module);
        Parameters = [.. all.Select(static entry => entry.Parameter)];
        frozen = [.. all.Where(static entry => !entry.Parameter.requires_grad)];
    }
}
