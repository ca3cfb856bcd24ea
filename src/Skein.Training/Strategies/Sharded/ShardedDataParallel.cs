using Skein.Collectives;
using Skein.Collectives.Memory;
using Skein.Training.Checkpointing;
using Skein.Training.Optimizers;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Sharded data parallelism (ZeRO stages 1 to 3, FSDP): shards optimizer state, gradients and parameters across the ranks (Rajbhandari et
/// al. 2020, "ZeRO: memory optimizations toward training trillion parameter models"; Zhao et al. 2023, "PyTorch FSDP"). The result equals
/// single-process training, as with <see cref="DataParallel"/>.
/// </summary>
/// <remarks>
/// The optimizer updates this rank's shards, one per sharding unit. Trained shards are FP32 in any model. A parameter that no
/// rank used in a step is unchanged, but the optimizer's step count still advances for it. Ranks may call different units, such as experts.
/// With stage 3, parameters hold values only while their unit runs. Reading or writing them at other times raises an error that names them;
/// their shapes stay valid. To access them, use <see cref="Strategy.FullParameters"/> or <see cref="GatherParameters"/> before disposing
/// the strategy. Not thread-safe.
/// <para>A unit's parameters are flattened, padded and split into one shard per rank. Shared parameters and a module's frozen parameters
/// form separate units. Stages 2 and 3 reduce and free a unit's gradients as soon as its backward pass ends. Stage 3 always gathers a unit
/// to the same address, so tensors saved by autograd stay valid, and prefetches the next unit if cores are idle. Nested units stay gathered
/// until the outermost ends. A unit whose output is something other than tensors stays gathered until the backward pass ends.</para>
/// <para>
/// Within a unit, parameters that started frozen must be unfrozen together, and those that started trainable must be frozen together. In a
/// custom loop, the model's and the optimizer's <c>zero_grad</c> both work, and <c>Step</c> clears the gradients that it used.
/// </para>
/// </remarks>
public sealed partial class ShardedDataParallel : GroupStrategy, IModelLayout, IDeclaresTraits
{
    // Bytes of a unit from which the heap's holes take more memory than filling them again is worth of time.
    private const long LargeUnitBytes = 16 << 20;

    private readonly ShardedOptions options;
    private readonly List<ShardedUnit> units = [];
    private IReadOnlyList<(string Name, ShardedUnit Unit, Parameter Parameter)> names = [];
    private UnitPasses? passes;
    private UnusedParameters? unused;
    private ShardOrthogonalizer? orthogonalizer;
    private nn.Module? model;
    private IReadOnlyList<NamedParameter> attachedParameters = [];
    private bool trimsHeap;
    private Func<UnitPasses>? createPasses;
    private Action? removeGuards;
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

    bool IModelLayout.OptimizesPieces => true;

    bool IModelLayout.ForwardIsCollective => IsStage3;

    // A custom unit may be the projection alone, which is not gathered while chunks run backward.
    Objective IModelLayout.LossOf(Objective loss) => loss.OffersLabels && (options.Units is not null || HasBlocks) ? new(loss.Sum!) : loss;

    IReadOnlyList<Parameter> IModelLayout.GetOptimizedParameters(bool byName)
    {
        if (byName) foreach (ShardedUnit unit in units) unit.Shard.Split();
        passes?.Clearing.Arm();
        return [.. units.SelectMany(static unit => unit.Shard.Holders).Where(static holder => holder.IsTrained)
            .Select(static holder => holder.Parameter)];
    }

    /// <inheritdoc/>
    protected override bool ReadsDeferredWeights => IsStage3;

    private bool IsStage3 => options.Stage == ZeroStage.Parameters;

    private bool HasBlocks => units.Exists(static unit => unit.IsAutoBlock);

    StrategyTraits IDeclaresTraits.Traits => AddGroupState(DeclaredTraits.ForSharded(IsStage3));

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
        var unitOf = new Dictionary<Parameter, ShardedUnit>(ModelParameters.Identity);
        bool isNested = CompleteGradients is not null;
        // A custom loop may read the blocks' weights or gradients between its passes, and nothing would report that.
        IReadOnlyList<UnitPlan> plan = UnitPlan.Of(model, options, findsBlocks: IsAttachingForTrainer && !isNested);
        foreach (UnitPlan planned in plan)
        {
            var unit = new ShardedUnit(backend, planned, options);
            units.Add(unit);
            foreach (NamedParameter entry in planned.Parameters) unitOf[entry.Parameter] = unit;
        }

        bool follows = options.Stage != ZeroStage.OptimizerState;
        bool warns = follows && WorldSize > 1 && !isNested && model is not ILayeredModel;
        if (warns && UnitPlan.DescribeOversized(plan) is { } warning) LoopCheck.Warn(warning);
        createPasses = () => new UnitPasses(backend, model, units, follows, overlaps, waited => CommunicationTime += waited)
        {
            TryCompleteGradients = unit => CompleteGradients?.Invoke(unit.Parameters.Select(static entry => entry.Parameter)) ?? true,
            IsNested = isNested,
        };
        passes = createPasses();
        NativeCasts.Disable(ModuleTree.All(model).Select(ModuleTree.Unwrap));
        // A unit's own hooks gather its parameters.
        bool IsInsideUnit(nn.Module module) => !plan.Any(unit => unit.Modules.Contains(module));
        if (IsStage3) removeGuards = MissingWeights.Guard(model, IsInsideUnit, MissingWeights.IsSharded, OutsideUses.Describe);
        names = [.. model.named_parameters().Where(entry => unitOf.ContainsKey(entry.parameter))
            .Select(entry => (entry.name, unitOf[entry.parameter], entry.parameter))];
        unused = new UnusedParameters(Group, units);
        // What a large gradient was in would be of no use to what comes after it.
        trimsHeap = IsStage3 && units.Max(static unit => unit.ShardLength) * sizeof(float) * WorldSize >= LargeUnitBytes;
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
        if (units.Any(static unit => unit.IsPinned))
        {
            throw new InvalidOperationException(
                $"the parameters are already gathered: dispose the result of the previous {nameof(GatherParameters)}() call first");
        }

        using var noGradient = no_grad();
        foreach (ShardedUnit unit in units) unit.Unshard();
        ConfirmCollectives();
        foreach (ShardedUnit unit in units) unit.IsPinned = true;
        return new GatherScope(Group, units);
    }

    /// <summary>
    /// Reports a failure in a forward pass instead of throwing it through the program's loop. The handler must throw, or call
    /// <see cref="Abandon"/>.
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

    IReadOnlyList<ParameterHolder> IModelLayout.Holders(nn.Module model)
    {
        foreach (ShardedUnit unit in units) unit.CopyParametersToShardIfWritten();
        return [.. units.SelectMany(static unit => unit.Shard.Holders)];
    }

    /// <inheritdoc/>
    protected internal override void OnRestored(nn.Module model, IReadOnlySet<string> names)
    {
        using var noGradient = no_grad();
        // A frozen LoRA base is never restored.
        bool hasBase = Lora.IsApplied(model);
        foreach (ShardedUnit unit in units.Where(unit => unit.IsTrained || !hasBase)) unit.AllGatherShards();
    }

    double IModelLayout.SquaredGradientNorm(Func<Parameter, double> weight)
    {
        Span<double> sum = [Gradients.SquaredNorm(WeighGradients(weight))];
        Group.AllReduce(sum);
        return sum[0];
    }

    Tensor IModelLayout.EnqueueSquaredGradientNorm(Func<Parameter, double> weight, Device gpu)
    {
        Tensor sum = Gradients.SquaredNormOnDevice(WeighGradients(weight), gpu);
        TensorBackend.Of(Group, gpu).Run(TensorCall.AllReduce(sum));
        return sum;
    }

    private IEnumerable<(Tensor?, double)> WeighGradients(Func<Parameter, double> weight) =>
        units.SelectMany(static unit => unit.Shard.GradientParts()).Select(part => ((Tensor?)part.Gradient, weight(part.Parameter)));

    IEnumerable<(string Name, Tensor Value)> IModelLayout.Parameters(nn.Module model)
    {
        ShardedUnit? gathered = null;
        try
        {
            foreach ((string name, ShardedUnit unit, Parameter parameter) in names)
            {
                if (unit != gathered) gathered?.Reshard();
                gathered = unit;
                using (var noGradient = no_grad()) unit.Unshard();
                ConfirmCollectives();
                yield return (name, parameter);
            }
        }
        finally
        {
            gathered?.Reshard();
        }
    }

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing)
        {
            passes?.Dispose();
            foreach (ShardedUnit unit in units) unit.Dispose();
            units.Clear();
            removeGuards?.Invoke();
            if (IsStage3 && model is not null && !isAbandoned)
            {
                MissingWeights.Guard(model, static _ => true, MissingWeights.IsSharded, MissingWeights.DescribeLost);
            }
        }

        base.Dispose(disposing);
    }

    private void Reattach()
    {
        passes!.Clearing.Invalidate();
        ModelParameters.CheckSame(attachedParameters, ModelParameters.Of(model!));
        if (WorldSize > 1)
        {
            Replicas.Check(Group, model!);
            Tensor[] present = [.. names.Where(static entry => !entry.Unit.FreesParameters).Select(static entry => entry.Parameter)];
            Replicas.Unify(Group, [.. present, .. model!.buffers()]);
        }

        foreach (ShardedUnit unit in units)
        {
            unit.RefreshIsTrained();
            unit.CopyParametersToShard();
        }
    }

    private sealed class GatherScope(ProcessGroup group, IReadOnlyList<ShardedUnit> units) : IDisposable
    {
        public void Dispose()
        {
            using var noGradient = no_grad();
            IEnumerable<Tensor> held = units.Where(static unit => unit.IsPinned)
                .SelectMany(static unit => unit.Parameters, static (_, entry) => entry.Parameter);
            if (group.WorldSize > 1) Replicas.Unify(group, [.. held]);
            foreach (ShardedUnit unit in units.Where(static unit => unit.IsPinned))
            {
                unit.CopyParametersToShard();
                unit.IsPinned = false;
                unit.Reshard();
            }
        }
    }
}
