using Skein.Training.Loop;
using Skein.Training.Strategies;
using TorchSharp.Modules;
using static TorchSharp.torch;
using LRScheduler = TorchSharp.torch.optim.lr_scheduler.LRScheduler;

namespace Skein.Training.CustomLoops;

/// <summary>
/// One of a <see cref="DistributedLoop"/>'s optimizers, with its learning-rate schedule. Under ZeRO, the optimizer is rebound to new shards
/// in each <em>generation</em>, a period in which an elastic job has a fixed set of ranks.
/// </summary>
internal sealed class LoopOptimizer(LoopModel owner, optim.Optimizer optimizer, LRScheduler? scheduler)
{
    private Parameter[][] initialGroups = [];
    private Parameter[] updated = [];
    private int cachedGroupCount = -1;

    public LoopModel Owner => owner;

    public optim.Optimizer Optimizer => optimizer;

    /// <summary>The schedule; null until the first <see cref="Bind"/>, since the program may still set it up.</summary>
    public LoopSchedule Schedule { get; private set; } = null!;

    /// <summary>Points the optimizer at this generation's parameters or shards.</summary>
    public OptimizerBinding Binding { get; private set; } = null!;

    /// <summary>The model's parameters that this optimizer trains, even while the optimizer holds their shards instead.</summary>
    public IReadOnlySet<Parameter> Parameters { get; private set; } = null!;

    /// <summary>The parameters or shards that the optimizer holds now. They are cached until the program adds a parameter group.</summary>
    public IReadOnlyList<Parameter> UpdatedParameters
    {
        get
        {
            int count = optimizer.ParamGroups.Count();
            if (count != cachedGroupCount) updated = [.. OptimizerParameters.Distinct(optimizer)];
            cachedGroupCount = count;
            return updated;
        }
    }

    /// <summary>Whether the program has added a parameter group since training began, which a restarted program would lack.</summary>
    public bool HasNewGroup => optimizer.ParamGroups.Count() > initialGroups.Length;

    /// <summary>Creates the binding for a new generation. The first call also records the parameter groups and the schedule.</summary>
    public OptimizerBinding Bind()
    {
        if (Schedule is null)
        {
            initialGroups = OptimizerParameters.ListGroups(optimizer);
            Parameters = initialGroups.SelectMany(static group => group).ToHashSet<Parameter>(ModelParameters.Identity);
            Schedule = new LoopSchedule(optimizer, scheduler, owner.Module.parameters().Where(Parameters.Contains));
        }

        cachedGroupCount = -1;
        return Binding = new OptimizerBinding(optimizer, null);
    }

    /// <summary>Points the optimizer at the model's parameters again and clears its state, which the next generation restores.</summary>
    public void Reset() => OptimizerParameters.Reset(optimizer, initialGroups);
}
