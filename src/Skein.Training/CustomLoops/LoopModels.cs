using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Optimizers;
using static TorchSharp.torch;
using LRScheduler = TorchSharp.torch.optim.lr_scheduler.LRScheduler;

namespace Skein.Training;

/// <summary>The models and optimizers of a <see cref="DistributedLoop"/>, and their joint state.</summary>
internal sealed class LoopModels
{
    /// <summary>Stands for all optimizers where an index names one.</summary>
    public const int AllOptimizers = -1;

    private readonly List<LoopModel> models = [];
    private readonly List<LoopOptimizer> optimizers = [];
    private bool hasBegun;

    public IReadOnlyList<LoopModel> All => models;

    public IReadOnlyList<LoopOptimizer> Optimizers => optimizers;

    public nn.Module First => models[0].Module;

    public LoopBatchNorm BatchNorm { get; set; } = null!;

    public bool AreConsistent => models.TrueForAll(static model => model.Strategy is { IsConsistent: true });

    public bool HaveGradients => models.Exists(static model => Array.Exists(model.Parameters, LoopModel.HasGradient));

    /// <summary>Whether the program has prepared an evaluation, by <c>no_grad</c> or <c>eval</c>.</summary>
    public bool AreEvaluating => !is_grad_enabled() || models.TrueForAll(static model => !model.Module.training);

    /// <inheritdoc cref="DistributedLoop.Add"/>
    public void Add(nn.Module module, optim.Optimizer optimizer, LRScheduler? scheduler)
    {
        if (hasBegun) throw new InvalidOperationException("training has begun: add all models and optimizers before the first loop");
        if (optimizers.Exists(known => known.Optimizer == optimizer))
        {
            throw new ArgumentException("the loop has this optimizer already: put its models into one module", nameof(optimizer));
        }

        ModelParameters.CheckSupportedDevices(module);
        LoopModel model = models.Find(known => known.Module == module) ?? AddModel(module);
        model.MoveToRankDevice(optimizer);
        optimizers.Add(new LoopOptimizer(model, optimizer, scheduler));
        model.Optimizers.Add(optimizers[^1]);
    }

    /// <summary>Makes the models' GPU the calling thread's current device.</summary>
    public void SelectGpu()
    {
        if (models.FindLast(static model => model.Gpu is not null)?.Gpu is { } gpu) CurrentGpu.Select(gpu);
    }

    public int IndexOf(optim.Optimizer optimizer)
    {
        int index = optimizers.FindIndex(known => known.Optimizer == optimizer);
        return index >= 0 ? index : throw new ArgumentException("the loop lacks this optimizer: pass it to Add first", nameof(optimizer));
    }

    public int IndexOf(nn.Module model)
    {
        int index = models.FindIndex(known => known.Module == model);
        return index >= 0 ? index : throw new ArgumentException("the loop lacks this model: pass it to Add first", nameof(model));
    }

    public OptimizerBinding BindFirstOptimizer() => optimizers[0].Bind();

    /// <summary>Attaches all models, and binds the optimizers that <paramref name="state"/> does not have. Collective.</summary>
    public void Attach(TrainerState state, Func<Strategy> createStrategy, Action<SkeinException> handleFailure)
    {
        hasBegun = true;
        foreach (LoopOptimizer optimizer in optimizers.Skip(1)) optimizer.Bind();
        foreach (LoopModel model in models)
        {
            BatchNorm.Synchronize(model.Module);
            Strategy strategy = model == models[0] ? state.Strategy : createStrategy();
            model.Attach(strategy);
            (strategy as ShardedDataParallel)?.HandleForwardFailures(handleFailure);
        }

        foreach (LoopOptimizer optimizer in optimizers.Skip(1)) optimizer.Binding.Bind(optimizer.Owner.Strategy!, optimizer.Owner.Module);
    }

    /// <summary>Lets a sharding strategy see the program's calls of <c>zero_grad</c>. Collective.</summary>
    public void WatchOptimizers()
    {
        foreach (LoopOptimizer optimizer in optimizers) optimizer.Owner.Strategy!.Layout.WatchOptimizer(optimizer.Optimizer);
    }

    /// <summary>Lists the state of all but the first model and optimizer. The names of the n-th model start with <c>model-n</c>.</summary>
    public IEnumerable<StateTensor> ListAddedState(TrainingState? saved) =>
    [
        .. ListAdditionalOptimizerState(models[0], saved),
        .. from entry in models.Index().Skip(1)
           let model = entry.Item
           let learned = LearnedState.ListParts(model.Strategy!, model.Module, model.Optimizers[0].Optimizer, saved)
           from part in learned.Concat(ListAdditionalOptimizerState(model, saved))
           select part with { Parameter = $"model-{entry.Index + 1}.{part.Parameter}" },
    ];

    public double[] SaveSchedules() => [.. optimizers.SelectMany(static optimizer => optimizer.Schedule.Save())];

    /// <summary>Completes a restore that has written the tensors. Collective.</summary>
    public void Restore(ReadOnlySpan<double> schedules, Action<string> warn)
    {
        using (no_grad())
        {
            foreach (LoopModel model in models.Skip(1)) model.Strategy!.OnRestored(model.Module, new HashSet<string>());
        }

        foreach (LoopModel model in models) model.LacksWeights = false;
        if (schedules.Length != optimizers.Sum(static optimizer => optimizer.Schedule.SavedLength))
        {
            warn("the checkpoint has other schedulers or parameter groups than the program, so the learning rates start again");
            return;
        }

        foreach (LoopOptimizer optimizer in optimizers)
        {
            optimizer.Schedule.Restore(schedules[..optimizer.Schedule.SavedLength], warn);
            schedules = schedules[optimizer.Schedule.SavedLength..];
        }
    }

    /// <summary>Returns a number that is the same on ranks whose optimizers have the same learning rates.</summary>
    public long HashLearningRates()
    {
        long hash = 0;
        foreach (LoopOptimizer optimizer in optimizers)
        {
            foreach (optim.ILearningRateController group in optimizer.Optimizer.ParamGroups)
            {
                hash = (long)new SplitMix64(hash, BitConverter.DoubleToInt64Bits(group.LearningRate)).State;
            }
        }

        return hash;
    }

    /// <summary>Gives every rank the schedules of one. Collective.</summary>
    public void BroadcastSchedules(ProcessGroup group, int root)
    {
        foreach (LoopOptimizer optimizer in optimizers)
        {
            double[] values = optimizer.Schedule.Read();
            group.Broadcast<double>(values, root);
            optimizer.Schedule.Write(values);
        }
    }

    /// <exception cref="InvalidOperationException">A lost rank held a shard of the weights, and no state can be restored.</exception>
    public void CheckWeightsPresent()
    {
        if (!models.Exists(static model => model.LacksWeights)) return;
        throw new InvalidOperationException("a rank was lost with its shard before the first step, so this process must start again");
    }

    /// <inheritdoc cref="LoopModel.AbandonShards"/>
    public void AbandonShards() => models.ForEach(static model => model.AbandonShards());

    /// <inheritdoc cref="LoopModel.Release"/>
    public void Release(bool isLast)
    {
        foreach (LoopModel model in models) model.Release(isLast);
        BatchNorm.Release();
    }

    private static IEnumerable<StateTensor> ListAdditionalOptimizerState(LoopModel model, TrainingState? saved) =>
        model.Optimizers.Skip(1).SelectMany(
            optimizer => OptimizerState.Of(optimizer.Optimizer, model.Strategy!.LearnedHolders(model.Module), saved?.OptimizerFields));

    private LoopModel AddModel(nn.Module model)
    {
        HashSet<Tensor> known = new(models.SelectMany(static added => added.Module.parameters()), ModelParameters.Identity);
        if (model.named_parameters().FirstOrDefault(entry => known.Contains(entry.parameter)).name is { } shared)
        {
            throw new ArgumentException(
                $"the parameter '{shared}' belongs to another of the loop's models: pass a module that holds both, with each optimizer",
                nameof(model));
        }

        models.Add(new LoopModel(model));
        return models[^1];
    }
}
