using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>Makes a custom loop's <c>zero_grad</c> calls work under ZeRO. Not thread-safe.</summary>
/// <remarks>
/// Under ZeRO, a gradient is partly on the model's parameter, and partly reduce-scattered to the shards that the optimizer updates.
/// <c>model.zero_grad()</c> reaches only the first part, and <c>optimizer.zero_grad()</c> only the second. TorchSharp has no hook for
/// either call. So each side gets a fake gradient, and when a call has cleared that, this class clears both parts:
/// <list type="bullet">
/// <item>A parameter whose gradient has been reduced gets a <em>marker</em> (see <see cref="UnitGradients"/>), which
/// <c>model.zero_grad()</c> removes. <see cref="ApplyModelZeroGrad"/> checks the markers before a unit's passes.</item>
/// <item>Between steps, an optimizer's shards get a <em>sentinel</em>, which <c>optimizer.zero_grad()</c> sets to zero. An
/// <see cref="OptimizerProbe"/> installs it (is <em>armed</em>) and checks it.</item>
/// </list>
/// A step suspends this detection, clears the gradients that it has used, and arms the probes again (<see cref="EndStep"/>).
/// </remarks>
/// <param name="group">The ranks that shard the model.</param>
/// <param name="units">The model's sharding units: groups of parameters that are gathered and reduced together.</param>
/// <param name="reducer">The reducer, whose pending reduce-scatters must end before a shard is cleared.</param>
internal sealed class GradientClearing(ProcessGroup group, IReadOnlyList<ShardedUnit> units, GradientReducer reducer) : IDisposable
{
    // Each known optimizer, its number of parameter groups when it was registered, and its probe.
    private readonly List<(optim.Optimizer Optimizer, int Groups, OptimizerProbe Probe)> registered = [];

    // Watches all other shards, for the optimizers that the strategy has not been given yet.
    private OptimizerProbe? unregisteredProbe;

    // Whether there may be gradients to clear: a backward pass has begun since the last step, or that step has left some.
    private bool hasBegunBackward;

    /// <summary>Whether a step is running, during which the program clears nothing.</summary>
    public bool IsSuspended { get; private set; }

    // The tensors that optimizers update on this rank. Each holds pieces of the model's parameters.
    private IEnumerable<ParameterHolder> Holders => units.SelectMany(static unit => unit.Shard.Holders);

    private IEnumerable<string> Names => units.SelectMany(static unit => unit.Parameters, static (_, entry) => entry.Name);

    /// <summary>
    /// Returns an optimizer's probe. Collective the first time, because a rank may hold no part of some of its parameters.
    /// </summary>
    public OptimizerProbe Register(optim.Optimizer optimizer)
    {
        int groups = optimizer.ParamGroups.Count();
        if (registered.Find(entry => entry.Optimizer == optimizer && entry.Groups == groups).Probe is { } existing) return existing;

        IReadOnlySet<Parameter> updated = OptimizerParameters.Distinct(optimizer);
        ParameterHolder[] holders = [.. Holders.Where(holder => updated.Contains(holder.Parameter))];
        HashSet<string> localNames = [.. holders.SelectMany(static holder => holder.Pieces, static (_, piece) => piece.Name)];
        bool[] isUpdated = ValueCollectives.AnyTrue(group, [.. Names.Select(localNames.Contains)]);
        HashSet<string> names = [.. Names.Where((_, index) => isUpdated[index])];

        Disarm();
        registered.RemoveAll(entry => entry.Optimizer == optimizer || entry.Probe.Names.Overlaps(names));
        registered.Add((optimizer, groups, new OptimizerProbe([.. holders.Select(static holder => holder.Parameter)], names)));
        return registered[^1].Probe;
    }

    /// <summary>Makes the next steps register their optimizers again, whose parameters may have changed.</summary>
    public void Invalidate()
    {
        for (int i = 0; i < registered.Count; i++) registered[i] = registered[i] with { Groups = -1 };
    }

    /// <summary>Starts to watch for <c>optimizer.zero_grad()</c>.</summary>
    public void Arm()
    {
        Disarm();
        IEnumerable<Parameter> otherShards = Holders.Where(static holder => holder.IsTrained).Select(static holder => holder.Parameter)
            .Except(registered.SelectMany(static entry => entry.Probe.Shards), (IEqualityComparer<Parameter>)ModelParameters.Identity);
        IEnumerable<string> otherNames = Names.Except(registered.SelectMany(static entry => entry.Probe.Names));
        unregisteredProbe = new OptimizerProbe([.. otherShards], otherNames.ToHashSet());
        unregisteredProbe.Arm();

        foreach ((optim.Optimizer optimizer, _, OptimizerProbe probe) in registered)
        {
            foreach (ParamGroup parameterGroup in optimizer.ParamGroups.OfType<ParamGroup>())
            {
                parameterGroup.Parameters = EnumerateAndCheckProbe([.. parameterGroup.Parameters], probe);
            }

            probe.Arm();
        }
    }

    /// <summary>Applies the <c>zero_grad</c> of unregistered optimizers, before a backward pass adds new gradients.</summary>
    public void BeginBackward()
    {
        if (IsSuspended) return;
        if (unregisteredProbe?.ReadAndResetCleared() == true && hasBegunBackward) Clear(unregisteredProbe.Names);
        hasBegunBackward = true;
    }

    /// <summary>Clears the reduced gradients of the parameters whose markers <c>model.zero_grad()</c> has removed.</summary>
    public void ApplyModelZeroGrad(ShardedUnit unit)
    {
        if (!IsSuspended) Clear(unit, unit.Gradients.IsCleared);
    }

    /// <summary>Applies <c>model.zero_grad()</c>, and removes the markers, so that a unit's parameters have only real gradients.</summary>
    public void RemoveMarkers(ShardedUnit unit)
    {
        ApplyModelZeroGrad(unit);
        unit.Gradients.RemoveMarkers();
    }

    /// <summary>Stops watching for <c>zero_grad</c> while a step runs.</summary>
    public void Suspend()
    {
        Disarm();
        IsSuspended = true;
    }

    /// <summary>Ends the <see cref="Suspend"/>.</summary>
    public void Resume() => IsSuspended = false;

    /// <summary>Clears all gradients. Those that were assigned to the optimizer keep their values, for a trainer's callbacks.</summary>
    public void ClearAll()
    {
        foreach (ShardedUnit unit in units) Clear(unit, static _ => true);
    }

    /// <summary>Clears the gradients that a custom loop's step has used, and watches those that other optimizers still need.</summary>
    public void EndStep(OptimizerProbe stepped)
    {
        Clear(stepped.Names);
        foreach (Parameter shard in stepped.Shards) shard.grad = null;
        hasBegunBackward = units.Any(static unit => unit.Shard.HasGradient);
        foreach (ShardedUnit unit in units.Where(static unit => unit.Shard.HasGradient)) unit.Gradients.AddMarkers();
        Arm();
    }

    public void Dispose()
    {
        Disarm();
        foreach (ShardedUnit unit in units) unit.Gradients.RemoveMarkers();
    }

    private void Disarm()
    {
        unregisteredProbe?.Dispose();
        foreach ((_, _, OptimizerProbe probe) in registered) probe.Dispose();
    }

    // The optimizer's zero_grad enumerates this sequence, so the call is detected at once, even if the next pass calls no hooked module.
    private IEnumerable<Parameter> EnumerateAndCheckProbe(Parameter[] parameters, OptimizerProbe probe)
    {
        foreach (Parameter parameter in parameters) yield return parameter;
        if (probe.ReadAndResetCleared()) Clear(probe.Names);
    }

    private void Clear(IReadOnlySet<string> names)
    {
        foreach (ShardedUnit unit in units) Clear(unit, index => names.Contains(unit.Parameters[index].Name));
    }

    private void Clear(ShardedUnit unit, Func<int, bool> isCleared)
    {
        int[] cleared = [.. Enumerable.Range(0, unit.Parameters.Count).Where(isCleared)];
        if (cleared.Length == 0) return;
        using var noGradient = no_grad();
        reducer.Finish();
        unit.Shard.ClearGradient(cleared);
        foreach (int index in cleared) unit.Gradients.Discard(index);
    }
}
