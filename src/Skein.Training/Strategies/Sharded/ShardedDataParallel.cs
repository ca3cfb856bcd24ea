using Skein.Core.Memory;
using Skein.Training.Backends;
using Skein.Training.Strategies;
using Skein.Training.Strategies.Sharded;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Sharded data parallelism (ZeRO stages 1 to 3, FSDP): shards optimizer state, gradients and parameters across the ranks (Rajbhandari et
/// al. 2020, "ZeRO: memory optimizations toward training trillion parameter models"; Zhao et al. 2023, "PyTorch FSDP"). The result equals
/// single-process training, as with <see cref="DataParallel"/>.
/// </summary>
/// <remarks>
/// The model is partitioned into sharding units, such as its layers. A unit's parameters are flattened, padded and split into one shard
/// per rank. A step has four phases:
/// <list type="number">
/// <item>Forward: stage 3 all-gathers (unshards) each unit before its module runs, and frees (reshards) it afterwards.</item>
/// <item>Backward: stage 3 unshards each unit again. The unit's gradients are reduce-scattered to the shards, and freed.</item>
/// <item>Update: each rank's optimizer updates its shards. Trained shards are FP32 in any model.</item>
/// <item>All-gather: stages 1 and 2 copy all ranks' updated shards into the model.</item>
/// </list>
/// <para>
/// With stage 3, parameters hold values only while their unit runs. Reading or writing them at other times raises an error that names them;
/// their shapes stay valid. To access them, use <see cref="Strategy.FullParameters"/> or <see cref="GatherParameters"/> before disposing
/// the strategy. A parameter that no rank used in a step is unchanged, but the optimizer's step count still advances for it. Ranks may call
/// different units, such as experts. Not thread-safe.
/// </para>
/// <para>
/// Shared parameters and a module's frozen parameters form separate units. Stages 2 and 3 reduce a unit's gradients as soon as its backward
/// pass ends. Stage 3 always gathers a unit to the same address, so tensors saved by autograd stay valid, and prefetches the next unit if
/// cores are idle. Nested units stay gathered until the outermost ends. A unit whose output is something other than tensors stays gathered
/// until the backward pass ends.
/// </para>
/// <para>
/// Within a unit, parameters that started frozen must be unfrozen together, and those that started trainable must be frozen together. In a
/// custom loop, the model's and the optimizer's <c>zero_grad</c> both work, and <c>Step</c> clears the gradients that it used.
/// </para>
/// </remarks>
public sealed partial class ShardedDataParallel : GroupStrategy, IModelLayout, IDeclaresTraits
{
    // This file shards the model. The class's other files run a step (Step), give access to the shards (Layout), handle parameters that
    // are used outside their module (OutsideUse), and gather the model after training (WholeModel).

    // From this unit size on, returning freed memory to the operating system is worth the time that allocating it again takes.
    private const long LargeUnitBytes = 16 << 20;

    private readonly ShardedOptions options;
    private readonly List<ShardedUnit> units = [];
    private nn.Module? model;
    private IReadOnlyList<NamedParameter> attachedParameters = [];

    // The model's parameters in state_dict order, each with its unit.
    private IReadOnlyList<(string Name, ShardedUnit Unit, Parameter Parameter)> parameterUnits = [];

    // The forward and backward hooks, which unshard, reshard and reduce-scatter the units.
    private UnitPasses? passes;
    private Func<UnitPasses>? createPasses;

    // Keeps a step from changing the parameters that no rank has used in it.
    private UnusedParameters? unusedParameters;

    // For the Muon optimizer, which needs full matrices although a rank has only shards.
    private ShardOrthogonalizer? orthogonalizer;

    // Removes the hooks that make a module throw if it is called while its parameters are resharded.
    private Action? removeGuards;

    private bool trimsHeap;
    private bool isAbandoned;

    /// <summary>
    /// Creates a strategy that shards a model across <paramref name="group"/>. The caller disposes the group after the strategy.
    /// </summary>
    public ShardedDataParallel(ProcessGroup group, ShardedOptions? options = null)
        : base(group)
    {
        this.options = options ?? new ShardedOptions();
        if (!Enum.IsDefined(this.options.Stage))
        {
            throw new ArgumentOutOfRangeException(nameof(options), this.options.Stage, "the ZeRO stage must be 1, 2 or 3");
        }
    }

    /// <inheritdoc/>
    protected override bool ReadsDeferredWeights => IsStage3;

    StrategyTraits IDeclaresTraits.Traits => AddGroupState(DeclaredTraits.ForSharded(shardsParameters: IsStage3));

    internal ZeroStage Stage => options.Stage;

    private bool IsInGatherScope { get; set; }

    private bool IsStage3 => options.Stage == ZeroStage.Parameters;

    /// <summary>
    /// Whether there are automatic blocks: submodules of a large unit that <see cref="UnitFinder"/> has made units of their own, so that
    /// less of the model is unsharded at a time.
    /// </summary>
    private bool HasAutoBlocks => units.Exists(static unit => unit.IsAutoBlock);

    /// <summary>Shards the model on the first call; later calls pick up changes to it.</summary>
    /// <exception cref="NotSupportedException">The model's dtype does not support sharding.</exception>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        ArgumentNullException.ThrowIfNull(model);
        if (this.model is not null)
        {
            Reattach();
            return;
        }

        base.Prepare(model, isChanged);
        bool overlaps = WorldSize > 1 && Overlap.Decide(Group, options.Overlap);
        Device device = model.parameters().FirstOrDefault()?.device ?? CPU;
        var backend = TensorBackend.Of(Group, device, TensorCallKind.AllGather, TensorCallKind.ReduceScatter);

        CreateUnits(model, backend);
        InstallHooks(model, backend, overlaps);
        unusedParameters = new UnusedParameters(Group, units);

        // The allocator would keep the freed memory of a large gradient, although later allocations cannot reuse it.
        trimsHeap = IsStage3 && units.Max(static unit => unit.Length) * sizeof(float) >= LargeUnitBytes;
        if (trimsHeap) NativePages.ReturnLargeBlocks();
        this.model = model;
        attachedParameters = ModelParameters.Of(model);
    }

    /// <summary>
    /// Gathers the full parameters into the attached model until the result is disposed, for example to save or inspect it. Changes that
    /// rank 0 makes meanwhile are kept. All ranks must call it and dispose the result, outside a training step. With stages 1 and 2 the
    /// full parameters are always available.
    /// </summary>
    public IDisposable GatherParameters()
    {
        if (model is null) throw new InvalidOperationException("no model is attached; call Attach first");
        if (IsInGatherScope)
        {
            throw new InvalidOperationException(
                $"the parameters are already gathered: dispose the result of the previous {nameof(GatherParameters)}() call first");
        }

        PinUnits();
        IsInGatherScope = true;
        return new GatherScope(this);
    }

    /// <summary>
    /// Passes a failed collective of a forward pass to a handler, instead of throwing it through the program's loop. The handler must
    /// throw, or call <see cref="Abandon"/>.
    /// </summary>
    internal void HandleForwardFailures(Action<SkeinException> handler) => passes!.ForwardFailed = handler;

    /// <summary>
    /// Stops communicating, after a rank was lost or before the model is sharded anew. Returns true if the model then has zeros for its
    /// weights, as in stage 3.
    /// </summary>
    internal bool Abandon()
    {
        isAbandoned = true;
        passes?.IsAbandoned = true;
        foreach (ShardedUnit unit in units) unit.Abandon();
        return units.Exists(static unit => unit.FreesParameters);
    }

    /// <inheritdoc/>
    protected internal override void OnRestored(nn.Module model, IReadOnlySet<string> names)
    {
        using var noGradient = no_grad();
        // A frozen LoRA base is never restored.
        bool hasLoraBase = Lora.IsApplied(model);
        foreach (ShardedUnit unit in units.Where(unit => unit.IsTrained || !hasLoraBase)) unit.AllGatherShards();
    }

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing)
        {
            passes?.Dispose();
            Func<string, string> describeLost = describeTooLarge ?? MissingWeights.DescribeLost;
            foreach (ShardedUnit unit in units) unit.ExplainMissing(describeLost);
            foreach (ShardedUnit unit in units) unit.Dispose();
            units.Clear();
            removeGuards?.Invoke();
            // The values are gone with the shards, so any later call of the model throws an error that says so.
            if (IsStage3 && model is not null && !isAbandoned && !IsWhole)
            {
                MissingWeights.Guard(model, static _ => true, MissingWeights.IsSharded, describeLost);
            }
        }

        base.Dispose(disposing);
    }

    /// <summary>Partitions the model's parameters into units, and shards each unit.</summary>
    private void CreateUnits(nn.Module model, TensorBackend backend)
    {
        (IReadOnlyList<UnitPlan> plan, string? obstacle) = PlanUnits(model);
        var unitOf = new Dictionary<Parameter, ShardedUnit>(ModelParameters.Identity);
        foreach (UnitPlan planned in plan)
        {
            var unit = new ShardedUnit(backend, planned, options);
            units.Add(unit);
            foreach (NamedParameter entry in planned.Parameters) unitOf[entry.Parameter] = unit;
        }

        parameterUnits = [.. model.named_parameters().Where(entry => unitOf.ContainsKey(entry.parameter))
            .Select(entry => (entry.name, unitOf[entry.parameter], entry.parameter))];

        bool checksUnitSizes = options.Stage != ZeroStage.OptimizerState && WorldSize > 1 && !IsInnerStrategy && model is not ILayeredModel;
        if (checksUnitSizes && UnitPlan.DescribeOversized(plan, obstacle) is { } warning) LoopCheck.Warn(warning);
    }

    /// <summary>
    /// Chooses the units, and splits large ones into blocks (see <see cref="HasAutoBlocks"/>) if that is safe. A custom loop may read a
    /// block's weights between the passes, so it must be known not to. Collective.
    /// </summary>
    /// <returns>The units, and the reason why the loop prevents a split, if it does.</returns>
    private (IReadOnlyList<UnitPlan> Plan, string? Obstacle) PlanUnits(nn.Module model)
    {
        bool isLoop = LoopCheck.IsOfDistributedLoop && IsStage3;
        // An inner strategy, which tensor or pipeline parallelism wraps, sees only a part of the model.
        IReadOnlyList<UnitPlan> plan = UnitPlan.Of(model, options, findsBlocks: (IsAttachingForTrainer || isLoop) && !IsInnerStrategy);
        if (!isLoop || plan.All(static unit => unit.Outer is null)) return (plan, null);
        // The ranks may have come here through different methods of the program, but need the same units.
        string? use = Group.GatherObjects(LoopCheck.FindWeightUse!(model)).FirstOrDefault(static found => found is not null);
        return use is null ? (plan, null) : (UnitPlan.Of(model, options, findsBlocks: false), use);
    }

    private void InstallHooks(nn.Module model, TensorBackend backend, bool overlaps)
    {
        bool hooksUnits = options.Stage != ZeroStage.OptimizerState;
        createPasses = () => new UnitPasses(backend, model, units, hooksUnits, overlaps, AddCommunicationTime)
        {
            TryCompleteGradients = unit => CompleteGradients?.Invoke(unit.Parameters.Select(static entry => entry.Parameter)) ?? true,
            IsNested = IsInnerStrategy,
            MayReadBlocks = !LoopCheck.IsOfDistributedLoop,
        };
        passes = createPasses();
        NativeCasts.Disable(ModuleTree.All(model).Select(ModuleTree.Unwrap));

        // A module that does not unshard a unit itself throws if it is called while its parameters are resharded.
        bool NeedsGuard(nn.Module module) => !units.Any(unit => unit.Modules.Contains(module));
        if (IsStage3) removeGuards = MissingWeights.Guard(model, NeedsGuard, MissingWeights.IsSharded, OutsideUses.Describe);
    }

    /// <summary>Picks up the parameters that the program has loaded, frozen or unfrozen since the model was last attached.</summary>
    private void Reattach()
    {
        // The detection of a custom loop's zero_grad caches each optimizer's parameters, which may have changed.
        passes!.Clearing.Invalidate();
        ModelParameters.CheckSame(attachedParameters, ModelParameters.Of(model!));
        if (WorldSize > 1)
        {
            Replicas.Check(Group, model!);
            Tensor[] unsharded =
                [.. parameterUnits.Where(entry => IsWhole || !entry.Unit.FreesParameters).Select(static entry => entry.Parameter)];
            Replicas.Unify(Group, [.. unsharded, .. model!.buffers()]);
        }

        foreach (ShardedUnit unit in units)
        {
            unit.RefreshIsTrained();
            unit.CopyParametersToShard();
        }
    }

    /// <summary>
    /// Ends <see cref="GatherParameters"/>: broadcasts rank 0's parameters, copies them to the shards, and reshards the units.
    /// </summary>
    private void EndGatherScope()
    {
        IsInGatherScope = false;
        using var noGradient = no_grad();
        Tensor[] gathered = [.. units.SelectMany(static unit => unit.Parameters, static (_, entry) => entry.Parameter)];
        if (WorldSize > 1 && gathered.Length > 0) Replicas.Unify(Group, gathered);
        foreach (ShardedUnit unit in units)
        {
            unit.CopyParametersToShard();
            unit.IsPinned = IsWhole;
            unit.Reshard();
        }
    }

    private void PinUnits()
    {
        using var noGradient = no_grad();
        foreach (ShardedUnit unit in units) unit.Unshard();
        ConfirmCollectives();
        foreach (ShardedUnit unit in units) unit.IsPinned = true;
    }

    private sealed class GatherScope(ShardedDataParallel strategy) : IDisposable
    {
        private bool isDisposed;

        public void Dispose()
        {
            if (isDisposed) return;
            isDisposed = true;
            strategy.EndGatherScope();
        }
    }
}
