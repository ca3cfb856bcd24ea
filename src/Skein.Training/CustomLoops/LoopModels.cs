using Skein.Core.Numerics;
using Skein.Training.Checkpointing;
using Skein.Training.LibTorch.Cuda;
using Skein.Training.Loop;
using Skein.Training.Strategies;
using TorchSharp.Modules;
using static TorchSharp.torch;
using LRScheduler = TorchSharp.torch.optim.lr_scheduler.LRScheduler;
using OptimizerState = Skein.Training.Optimizers.OptimizerState;

namespace Skein.Training.CustomLoops;

/// <summary>
/// All models and optimizers of a <see cref="DistributedLoop"/>. The first model and the first optimizer live in a
/// <see cref="TrainerState"/>, which saves and restores them like a <see cref="Trainer"/>'s. This class does the same for the others, such
/// as a GAN's discriminator.
/// </summary>
/// <remarks>
/// The program registers them with <see cref="Add"/>. Each <em>generation</em>, a period with a fixed set of ranks, then begins with
/// <see cref="Attach"/> and ends with <see cref="Release"/>. To <em>bind</em> an optimizer is to point it at the tensors that it updates in
/// that generation: the model's parameters, or under ZeRO their shards.
/// </remarks>
internal sealed class LoopModels
{
    /// <summary>The optimizer index that means all optimizers.</summary>
    public const int AllOptimizers = -1;

    // Marks a state in which an optimizer that shares a parameter with an earlier one has names of its own, which begin with optimizer-n.
    private const string PrefixesKind = $"{StateKinds.Loop}.optimizer-prefixes";

    private readonly List<LoopModel> models = [];
    private readonly List<LoopOptimizer> optimizers = [];
    private bool hasBegun;

    public IReadOnlyList<LoopModel> All => models;

    public IReadOnlyList<LoopOptimizer> Optimizers => optimizers;

    public nn.Module First => models[0].Module;

    /// <summary>The GPU that holds the models, or the last one that is on a GPU; null if none is.</summary>
    public Device? Gpu => models.FindLast(static model => model.Gpu is not null)?.Gpu;

    public LoopBatchNorm BatchNorm { get; set; } = null!;

    /// <summary>Whether no model is partway through an update.</summary>
    public bool AreConsistent => models.TrueForAll(static model => model.Strategy is { IsConsistent: true });

    public bool HaveGradients => models.Exists(static model => Array.Exists(model.Parameters, LoopModel.HasGradient));

    public bool HaveUnfrozen => models.Exists(static model => model.HasUnfrozen);

    /// <summary>Whether the program is evaluating: it is under <c>no_grad</c>, or all models are in <c>eval</c> mode.</summary>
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
        // LBFGS wraps its native handles anew in every enumeration, and each wrapper would free its handle. This stores one list of them.
        if (optimizer is not OptimizerHelper) OptimizerParameters.Distinct(optimizer);
        LoopModel model = models.Find(known => known.Module == module) ?? AddModel(module);
        model.MoveToRankDevice(optimizer);
        optimizers.Add(new LoopOptimizer(model, optimizer, scheduler));
        model.Optimizers.Add(optimizers[^1]);
    }

    /// <summary>Makes the models' GPU the calling thread's current device.</summary>
    public void SelectGpu()
    {
        if (Gpu is { } gpu) CurrentGpu.Select(gpu);
    }

    public int IndexOf(optim.Optimizer optimizer)
    {
        int index = optimizers.FindIndex(known => known.Optimizer == optimizer);
        return index >= 0 ? index : throw new ArgumentException("the loop lacks this optimizer: pass it to Add first", nameof(optimizer));
    }

    /// <summary>Returns a model's index; -1 if it is not one of the loop's.</summary>
    public int IndexOf(nn.Module model) => models.FindIndex(known => known.Module == model);

    public OptimizerBinding BindFirstOptimizer() => optimizers[0].Bind();

    /// <summary>
    /// Attaches each model to a strategy, and binds all optimizers but the first, which <paramref name="state"/> binds. Collective.
    /// </summary>
    public void Attach(TrainerState state, Func<Strategy> createStrategy, Action<SkeinException> handleFailure)
    {
        hasBegun = true;
        // Attaching needs the optimizers' bindings, but creates the shards. So the bindings are created before it, and completed after it.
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

    /// <summary>
    /// Lists the state of all but the first model and optimizer. The n-th model's tensor names start with <c>model-n</c>.
    /// <paramref name="saved"/> is the state that is about to be restored into these tensors; null when saving.
    /// </summary>
    public IEnumerable<StateTensor> ListAddedState(TrainingState? saved) =>
    [
        .. ListAdditionalOptimizerState(models[0], saved),
        .. from entry in models.Index().Skip(1)
           let model = entry.Item
           let learned = LearnedState.ListParts(model.Strategy!, model.Module, model.Optimizers[0].Optimizer, saved)
           from part in learned.Concat(ListAdditionalOptimizerState(model, saved))
           select part with { Parameter = $"model-{entry.Index + 1}.{part.Parameter}" },
        .. saved is null && optimizers.Exists(SharesParameters) ? [StateTensor.OfNumbers(PrefixesKind, [1])] : Array.Empty<StateTensor>(),
    ];

    /// <summary>Serializes all learning-rate schedules, for <see cref="Restore"/>.</summary>
    public double[] SaveSchedules() => [.. optimizers.SelectMany(static optimizer => optimizer.Schedule.Save())];

    /// <summary>
    /// Completes a restore after the tensors have been loaded: notifies the strategies, and restores the schedules. Collective.
    /// </summary>
    /// <param name="schedules">The result of <see cref="SaveSchedules"/>.</param>
    /// <param name="warn">Receives a warning.</param>
    /// <param name="refuse">Receives the reason why the schedules cannot be restored. If it returns, they start again.</param>
    public void Restore(ReadOnlySpan<double> schedules, Action<string> warn, Action<string> refuse)
    {
        using (no_grad())
        {
            foreach (LoopModel model in models.Skip(1)) model.Strategy!.OnRestored(model.Module, new HashSet<string>());
        }

        foreach (LoopModel model in models) model.LacksWeights = false;
        if (schedules.Length != optimizers.Sum(static optimizer => optimizer.Schedule.SavedLength))
        {
            refuse("the checkpoint has other schedulers or parameter groups than the program, so the learning rates start again: pass "
                + "the same optimizers and schedulers to new DistributedLoop and to Add as when it was saved");
            return;
        }

        foreach (LoopOptimizer optimizer in optimizers)
        {
            optimizer.Schedule.Restore(schedules[..optimizer.Schedule.SavedLength], warn);
            schedules = schedules[optimizer.Schedule.SavedLength..];
        }
    }

    /// <summary>Returns a hash of the learning rates of all parameter groups, to compare across ranks.</summary>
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

    /// <summary>Copies the learning-rate schedules of the rank <paramref name="root"/> to all ranks. Collective.</summary>
    public void BroadcastSchedules(ProcessGroup group, int root)
    {
        foreach (LoopOptimizer optimizer in optimizers)
        {
            double[] values = optimizer.Schedule.Read();
            group.Broadcast<double>(values, root);
            optimizer.Schedule.Write(values);
        }
    }

    /// <summary>Checks that training can start from the models' current weights.</summary>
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

    /// <summary>Lists the state of a model's optimizers other than its first.</summary>
    private static IEnumerable<StateTensor> ListAdditionalOptimizerState(LoopModel model, TrainingState? saved)
    {
        bool hasPrefixes = saved is null || saved.Numbers(PrefixesKind).Length > 0;
        return from entry in model.Optimizers.Index().Skip(1)
               let isPrefixed = hasPrefixes && SharesParameters(entry.Item)
               from part in OptimizerState.Of(entry.Item.Optimizer, model.Strategy!.LearnedHolders(model.Module), saved?.OptimizerFields)
               select isPrefixed ? part with { Parameter = $"optimizer-{entry.Index + 1}.{part.Parameter}" } : part;
    }

    private static bool SharesParameters(LoopOptimizer optimizer) => optimizer.Owner.Optimizers
        .TakeWhile(earlier => earlier != optimizer)
        .Any(earlier => earlier.Parameters.Overlaps(optimizer.Parameters));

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
