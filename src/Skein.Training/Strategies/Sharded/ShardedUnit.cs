using Skein.Collectives;
using Skein.Training.Optimizers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Parameters whose values are gathered and released, and whose gradients are reduced, as one: their memory is divided among the ranks as
/// <see cref="UnitLayout"/> says, and each rank's optimizer updates its <see cref="UnitShard"/>.
/// </summary>
internal sealed class ShardedUnit : IDisposable
{
    private readonly ProcessGroup group;
    private readonly TensorBackend backend;
    private readonly UnitLayout layout;
    private readonly UnitMemory memory;
    private readonly bool shardAliasesSlice;
    private readonly Tensor[] parameters;

    // Null unless the unit frees its parameters.
    private readonly UnitPlaceholders? placeholders;

    // Views of the memory: this rank's shard, and each parameter's values.
    private readonly Tensor localSlice;
    private readonly Tensor[] parameterViews;
    private IReadOnlyList<nn.Module>? outerModules;
    private ITransfer? pendingAllGather;
    private long checkedVersion;
    private bool isAbandoned;

    /// <summary>Takes the parameters' present values, equal on all ranks.</summary>
    /// <param name="backend">Connects the ranks.</param>
    /// <param name="plan">What belongs to it.</param>
    /// <param name="options">What is divided.</param>
    public ShardedUnit(TensorBackend backend, UnitPlan plan, ShardedOptions options)
    {
        (this.backend, group) = (backend, backend.Group);
        (Name, Modules, Parameters) = plan;
        outerModules = plan.Outer;
        FreesParameters = options.Stage == ZeroStage.Parameters && Modules.Count > 0;
        layout = new UnitLayout(group, Parameters);
        Parameter first = Parameters[0].Parameter;
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        memory = new UnitMemory(Length, first.dtype, first.device);
        bool readsShard = FreesParameters && Parameters.Any(static entry => DeferredWeights.IsDeferred(entry.Parameter));
        if (!readsShard) memory.Flat.zero_();
        Gradients = new UnitGradients(layout, Parameters);
        parameters = [.. Parameters.Select(static entry => entry.Parameter)];
        (localSlice, parameterViews) = MakeViews();
        placeholders = FreesParameters ? new UnitPlaceholders(Parameters, memory.IsOnDevice) : null;
        if (readsShard) LoadDeferredSlice();
        foreach (((_, Parameter parameter), Tensor value) in Parameters.Zip(parameterViews))
        {
            if (!readsShard) DeferredWeights.Copy(parameter, 0, value);
            DeferredWeights.Forget(parameter);
            parameter.set_(value);
        }

        shardAliasesSlice = !FreesParameters && first.dtype == ScalarType.Float32 && !(options.OffloadOptimizer && memory.IsOnDevice);
        Shard = new UnitShard(layout, Parameters, shardAliasesSlice
            ? localSlice.alias()
            : localSlice.to(first.dtype, options.OffloadOptimizer ? CPU : first.device, copy: true));
        RefreshIsTrained();
        Reshard();
    }

    /// <summary>For messages.</summary>
    public string Name { get; }

    /// <summary>Those that need the values, in whose calls they are there.</summary>
    public IReadOnlyList<nn.Module> Modules { get; private set; }

    /// <summary>True if <see cref="UnitFinder"/> has split it from an outer unit.</summary>
    public bool IsAutoBlock => outerModules is not null;

    /// <summary>The parameters in the order of the memory.</summary>
    public IReadOnlyList<NamedParameter> Parameters { get; }

    /// <inheritdoc cref="UnitLayout.Length"/>
    public long Length => layout.Length;

    /// <inheritdoc cref="UnitLayout.ShardLength"/>
    public long ShardLength => layout.ShardLength;

    /// <summary>The shard that this rank updates.</summary>
    public UnitShard Shard { get; }

    public UnitGradients Gradients { get; }

    /// <summary>True if the parameters have values only while they are needed: in stage 3, where a module tells when that is.</summary>
    public bool FreesParameters { get; }

    /// <summary>True if the parameters require gradients; if not, the shard has none either.</summary>
    public bool IsTrained => Shard.IsTrained;

    /// <summary>True if the parameters are to keep their values, whoever releases them.</summary>
    public bool IsPinned { get; set; }

    /// <summary>True if the parameters have their values.</summary>
    public bool IsUnsharded { get; private set; } = true;

    /// <summary>True if <see cref="Unshard"/> would start no collective.</summary>
    public bool IsUnshardedOrPending => IsUnsharded || pendingAllGather is not null;

    /// <inheritdoc cref="UnitLayout.CountInShard"/>
    public long CountInShard(int parameter, int shard) => layout.CountInShard(parameter, shard);

    /// <summary>Makes a block follow the modules of the unit that it was split from. The hooks must then be made anew.</summary>
    public void MergeIntoOuterUnit()
    {
        Modules = outerModules ?? Modules;
        outerModules = null;
    }

    /// <summary>
    /// Begins to collect all shards, if they are not there; in the background for <see cref="Unshard"/> to wait for, or at once.
    /// </summary>
    public void StartUnshard(bool inBackground)
    {
        if (IsUnshardedOrPending) return;
        memory.Allocate();
        CopyShardToSlice();
        if (inBackground) pendingAllGather = backend.Start(TensorCall.AllGather(localSlice, memory.Flat));
        else RunAllGather();
    }

    /// <summary>Gives the parameters their values.</summary>
    public void Unshard()
    {
        if (IsUnsharded) return;
        StartUnshard(inBackground: false);
        if (pendingAllGather is null) return;
        pendingAllGather.Wait();
        pendingAllGather = null;
        UseUnshardedViews();
    }

    /// <summary>Returns a module's output, or a copy if it is a view of parameters whose memory will be freed.</summary>
    public Tensor CopyIfView(Tensor output) =>
        FreesParameters && !output.is_sparse && BorrowedTensor.StorageAddress(output) == BorrowedTensor.StorageAddress(memory.Flat)
            ? output.clone()
            : output;

    /// <summary>Frees the parameters' memory until the next <see cref="Unshard"/>.</summary>
    public void Reshard()
    {
        // Whoever was to use what is under way did not come.
        if (pendingAllGather is not null) Unshard();
        if (!FreesParameters || !IsUnsharded || IsPinned) return;
        placeholders!.Install();
        memory.Free();
        IsUnsharded = false;
    }

    /// <summary>Gives parameters that need other ranks zeros for good. The shard keeps its values.</summary>
    public void Abandon()
    {
        if (!FreesParameters || isAbandoned) return;
        pendingAllGather?.Abandon();
        pendingAllGather = null;
        if (!IsUnsharded) memory.Allocate();
        using (no_grad()) memory.Flat.zero_();
        UseUnshardedViews();
        IsPinned = true;
        isAbandoned = true;
    }

    /// <summary>Makes released parameters read as NaN, or throw again when they are used.</summary>
    public void ReadAsNaN(bool isAllowed)
    {
        if (placeholders is not { CanLock: true }) return;
        placeholders.ReadAsNaN = isAllowed;
        if (!IsUnsharded) placeholders.Install();
    }

    /// <inheritdoc cref="UnitPlaceholders.CheckNothingWritten"/>
    public void CheckNothingWritten()
    {
        if (!IsUnsharded) placeholders!.CheckNothingWritten();
    }

    /// <inheritdoc cref="UnitPlaceholders.Fill"/>
    public void FillPlaceholders(float value, int? parameter = null) => placeholders?.Fill(value, parameter);

    /// <summary>Looks which parameters are trained now.</summary>
    /// <exception cref="InvalidOperationException">Some are and some are not; names one of each.</exception>
    public void RefreshIsTrained()
    {
        NamedParameter[] trained = [.. Parameters.Where(static entry => entry.Parameter.requires_grad)];
        if (trained.Length > 0 && trained.Length < Parameters.Count)
        {
            string frozen = Parameters.First(static entry => !entry.Parameter.requires_grad).Name;
            throw new InvalidOperationException(
                $"'{trained[0].Name}' is trainable and '{frozen}' is frozen, but they were sharded together when the model was attached: "
                + "freeze and unfreeze them together, or before attaching the model");
        }

        Shard.IsTrained = trained.Length > 0;
        if (IsTrained) Shard.ConvertToFloat32();
    }

    /// <summary>
    /// The shard takes what was put into the parameters since it was last rounded into them; while they have their values.
    /// </summary>
    public void CopyParametersToShard()
    {
        if (IsUnsharded && !shardAliasesSlice) MasterWeights.TakeChanges(Shard.Flat, localSlice);
    }

    /// <summary>Before the shard is updated or saved: if it is a copy, it takes the program's writes, such as clamping.</summary>
    public void CopyParametersToShardIfWritten()
    {
        if (shardAliasesSlice || (FreesParameters && !IsPinned)) return;
        long version = ParameterData.CountWrites(parameters);
        if (version != checkedVersion) CopyParametersToShard();
        checkedVersion = version;
    }

    /// <summary>After the optimizer's step: the parameters take what the shards have become.</summary>
    public void AllGatherAfterStep()
    {
        Reshard();
        if (IsTrained) AllGatherShards();
    }

    /// <summary>After the shards have got other values on all ranks: the parameters take them.</summary>
    public void AllGatherShards()
    {
        Reshard();
        if (!IsUnsharded) return;
        CopyShardToSlice();
        RunAllGather();
    }

    /// <summary>All-gathers the shards into the unit's memory, which must already hold this rank's.</summary>
    public void RunAllGather()
    {
        if (group.WorldSize > 1) backend.Run(TensorCall.AllGather(localSlice, memory.Flat));
        UseUnshardedViews();
    }

    /// <summary>The parameters get memory of their own: with their values, or none where those were divided.</summary>
    public void Dispose()
    {
        pendingAllGather?.Abandon();
        if (placeholders is null || isAbandoned) DetachParameters();
        else placeholders.InstallPermanently();
        Shard.Dispose();
        localSlice.Dispose();
        foreach (Tensor value in parameterViews) value.Dispose();
        placeholders?.Dispose();
        memory.Dispose();
    }

    private void DetachParameters()
    {
        using DisposeScope scope = NewDisposeScope();
        foreach (Tensor parameter in parameters.Where(static parameter => !parameter.IsInvalid))
        {
            ParameterData.Exchange([parameter], [parameter.detach().clone()]);
        }
    }

    private (Tensor OwnPart, Tensor[] Values) MakeViews()
    {
        using DisposeScope scope = NewDisposeScope();
        return (
            memory.Flat.narrow(0, group.Rank * ShardLength, ShardLength).DetachFromDisposeScope(),
            [.. parameters.Select((parameter, index) =>
                memory.Flat.narrow(0, layout.OffsetOf(index), parameter.numel()).view(parameter.shape).DetachFromDisposeScope())]);
    }

    // The other ranks' pages of the unit's memory stay untouched, and so take no memory.
    private void LoadDeferredSlice()
    {
        localSlice.zero_();
        foreach (UnitPart part in layout.LocalParts)
        {
            DeferredWeights.Copy(Parameters[part.Parameter].Parameter, part.From, localSlice.narrow(0, part.Start, part.Count));
        }
    }

    private void UseUnshardedViews()
    {
        CheckNothingWritten();
        if (!IsUnsharded) ParameterData.Exchange(parameters, parameterViews);
        IsUnsharded = true;
    }

    private void CopyShardToSlice()
    {
        if (!shardAliasesSlice) localSlice.copy_(Shard.Flat);
    }
}
