using Skein.Training.Checkpointing;
using TorchSharp.Modules;
using static TorchSharp.torch;
using OptimizerState = Skein.Training.Optimizers.OptimizerState;

namespace Skein.Training.Strategies.Sharded;

/// <summary>Keeps a ZeRO step from changing the parameters that no rank used, like DDP's <c>find_unused_parameters</c>.</summary>
/// <remarks>
/// In one process, the optimizer skips a parameter whose gradient is null. But a flat shard has one gradient for several parameters, with
/// zeros for the unused ones, so momentum and weight decay would still move them. Therefore <see cref="AllReduceOutcomeAndUsage"/> finds
/// the unused parameters, and <see cref="StepAndRestore"/> restores their values and optimizer state after the update.
/// </remarks>
/// <param name="group">The ranks that shard the model.</param>
/// <param name="units">The model's sharding units.</param>
internal sealed class UnusedParameters(ProcessGroup group, IReadOnlyList<ShardedUnit> units)
{
    // The elements of the step's all-reduce. The two flags are 0 or 1, so their means are fractions of the ranks.
    private const int Loss = 0, Weight = 1, StopFlag = 2, HasUnusedFlag = 3;

    private readonly HashSet<string> unusedNames = [];

    /// <summary>
    /// Averages the step's outcome over the ranks, and finds the parameters that no rank used. Usually one all-reduce does both. Call it
    /// on all ranks, after the gradients are reduced.
    /// </summary>
    public StepOutcome AllReduceOutcomeAndUsage(StepOutcome local)
    {
        unusedNames.Clear();
        // One flag per parameter. Frozen parameters count as used, because the optimizer does not update them.
        bool[] isUsedLocally = [.. units.SelectMany(static unit => unit.Gradients.Used.Select(isUsed => isUsed || !unit.IsTrained))];
        bool hasUnused = isUsedLocally.Contains(false);

        Span<float> scalars = [local.Loss, local.Weight, local.Stop ? 1 : 0, hasUnused ? 1 : 0];
        group.AllReduce(scalars, ReduceOperation.Average);

        // A parameter can be unused on all ranks only if every rank has an unused parameter. The 0.5 allows for rounding.
        float ranksWithUnused = scalars[HasUnusedFlag] * group.WorldSize;
        if (ranksWithUnused > group.WorldSize - 0.5) FindUnusedOnAllRanks(isUsedLocally);
        return new StepOutcome(scalars[Loss], Stop: scalars[StopFlag] > 0, scalars[Weight]);
    }

    /// <summary>
    /// Treats a parameter as used if a custom loop's <c>optimizer.zero_grad()</c> has zeroed its earlier gradient. In one process, that
    /// gradient would be zero instead of null, so the optimizer would update the parameter.
    /// </summary>
    public void IncludeZeroed(OptimizerProbe optimizer)
    {
        string[] zeroedNames = optimizer.RemoveZeroed(unusedNames);
        if (zeroedNames.Length == 0) return;
        // The optimizer would skip a shard that has no gradient at all.
        foreach (ShardedUnit unit in units.Where(static unit => !unit.Shard.HasGradient))
        {
            if (!unit.Parameters.Any(entry => zeroedNames.Contains(entry.Name))) continue;
            using Tensor zeros = zeros_like(unit.Shard.Flat, requires_grad: false);
            unit.Shard.AddGradient(zeros, start: 0);
        }
    }

    /// <summary>
    /// Runs the optimizer step, and undoes it for the unused parameters. The optimizer's step count belongs to the whole shard, and so
    /// still advances.
    /// </summary>
    public void StepAndRestore(optim.Optimizer optimizer, Action runStep)
    {
        if (unusedNames.Count == 0)
        {
            runStep();
            return;
        }

        using var noGradient = no_grad();
        var snapshot = new Dictionary<string, Tensor>();
        foreach (StateTensor state in ListUnusedState(optimizer))
        {
            using Tensor values = state.Value;
            snapshot.Add(state.Name, values.clone().DetachFromDisposeScope());
        }

        runStep();

        foreach (StateTensor state in ListUnusedState(optimizer))
        {
            using Tensor values = state.Value;
            // State that the optimizer created in this step, such as a first momentum buffer, is reset to zero.
            if (snapshot.Remove(state.Name, out Tensor? saved)) values.copy_(saved);
            else values.zero_();
            saved?.Dispose();
        }
    }

    private void FindUnusedOnAllRanks(bool[] isUsedLocally)
    {
        bool[] isUsedOnAnyRank = ValueCollectives.AnyTrue(group, isUsedLocally);
        foreach ((int index, NamedParameter parameter) in units.SelectMany(static unit => unit.Parameters).Index())
        {
            if (!isUsedOnAnyRank[index]) unusedNames.Add(parameter.Name);
        }
    }

    /// <summary>Lists views of this rank's part of each unused parameter, and of its elementwise optimizer state.</summary>
    private IEnumerable<StateTensor> ListUnusedState(optim.Optimizer optimizer)
    {
        ParameterHolder[] shards = [.. units.SelectMany(static unit => unit.Shard.Holders).Where(HasUnusedParameter)];
        IEnumerable<StateTensor> values = shards.SelectMany(static shard => shard.Parts("model", shard.Parameter));
        IEnumerable<StateTensor> optimizerState = optimizer is OptimizerHelper ? OptimizerState.Of(optimizer, shards) : [];
        return values.Concat(optimizerState).Where(state => state.FollowsParameter && unusedNames.Contains(state.Parameter));
    }

    private bool HasUnusedParameter(ParameterHolder shard) => shard.Pieces.Any(piece => unusedNames.Contains(piece.Name));
}
