using Skein.Training.Backends;
using Skein.Training.Optimizers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.Sharded;

/// <summary>
/// A sharding unit: parameters that are all-gathered and freed together, and whose gradients are reduce-scattered together, like the
/// <c>FlatParameter</c> of PyTorch's FSDP. Not thread-safe.
/// </summary>
/// <remarks>
/// The unit's parameters are views of one flat buffer, which consists of one equal slice per rank. The optimizer updates
/// <see cref="Shard"/>, which holds the values of this rank's slice.
/// <list type="bullet">
/// <item>
/// Stage 3: <see cref="Unshard"/> all-gathers the shards into the buffer before a pass, and <see cref="Reshard"/> frees the buffer
/// afterwards.
/// </item>
/// <item>Stages 1 and 2: the buffer is never freed, and <see cref="AllGatherAfterStep"/> refreshes it after each optimizer step.</item>
/// </list>
/// </remarks>
internal sealed class ShardedUnit : IDisposable
{
    private readonly TensorBackend backend;
    private readonly UnitLayout layout;
    private readonly Tensor[] parameters;

    // The flat buffer, [Length], and its views: this rank's slice, [ShardLength], and one view in the shape of each parameter.
    private readonly UnitMemory memory;
    private readonly Tensor localSlice;
    private readonly Tensor[] parameterViews;

    // Whether the shard is the local slice itself. It is a copy if the buffer is freed, or has another dtype or device.
    private readonly bool shardAliasesSlice;

    // The parameters' data while the buffer is freed. Null unless FreesParameters.
    private readonly UnitPlaceholders? placeholders;

    private IReadOnlyList<nn.Module>? outerModules;
    private ITransfer? pendingAllGather;
    private long checkedVersion;
    private bool isAbandoned;

    /// <summary>Moves the parameters into a flat buffer, and shards it. Their values must be equal on all ranks.</summary>
    /// <param name="backend">The backend that runs the all-gathers.</param>
    /// <param name="plan">The unit's name, modules and parameters.</param>
    /// <param name="options">The ZeRO stage and the CPU offload setting.</param>
    public ShardedUnit(TensorBackend backend, UnitPlan plan, ShardedOptions options)
    {
        this.backend = backend;
        (Name, Modules, Parameters) = plan;
        outerModules = plan.Outer;
        FreesParameters = options.Stage == ZeroStage.Parameters && Modules.Count > 0;
        layout = new UnitLayout(backend.Group, Parameters);
        Gradients = new UnitGradients(layout, Parameters);
        parameters = [.. Parameters.Select(static entry => entry.Parameter)];

        Parameter first = Parameters[0].Parameter;
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        memory = new UnitMemory(Length, first.dtype, first.device);
        Casts = new UnitCasts(memory.Flat);
        (localSlice, parameterViews) = MakeViews();
        placeholders = FreesParameters ? new UnitPlaceholders(Parameters, memory.IsOnDevice) : null;
        MoveParametersIntoBuffer();

        bool isOffloaded = options.OffloadOptimizer && memory.IsOnDevice;
        shardAliasesSlice = !FreesParameters && first.dtype == ScalarType.Float32 && !isOffloaded;
        Device shardDevice = options.OffloadOptimizer ? CPU : first.device;
        Tensor shardValues = shardAliasesSlice ? localSlice.alias() : localSlice.to(first.dtype, shardDevice, copy: true);
        Shard = new UnitShard(layout, Parameters, shardValues);
        RefreshIsTrained();
        Reshard();
    }

    /// <summary>The unit's name in messages.</summary>
    public string Name { get; }

    /// <summary>The modules during whose calls the unit must be unsharded.</summary>
    public IReadOnlyList<nn.Module> Modules { get; private set; }

    /// <summary>The parameters, in their order in the flat buffer.</summary>
    public IReadOnlyList<NamedParameter> Parameters { get; }

    /// <inheritdoc cref="UnitLayout.Length"/>
    public long Length => layout.Length;

    /// <inheritdoc cref="UnitLayout.ShardLength"/>
    public long ShardLength => layout.ShardLength;

    /// <summary>The shard that this rank's optimizer updates.</summary>
    public UnitShard Shard { get; }

    /// <summary>Autocast's copies of the weights, which stage 3 frees with the buffer.</summary>
    public UnitCasts Casts { get; }

    /// <summary>This rank's unsharded gradients, before their reduce-scatter.</summary>
    public UnitGradients Gradients { get; }

    /// <summary>
    /// Whether <see cref="Reshard"/> frees the buffer: in stage 3, if the unit has a module whose hooks can unshard it again.
    /// </summary>
    public bool FreesParameters { get; }

    /// <summary>Whether the parameters require gradients.</summary>
    public bool IsTrained => Shard.IsTrained;

    /// <summary>Whether <see cref="UnitFinder"/> has split this unit from a larger one, its outer unit.</summary>
    public bool IsAutoBlock => outerModules is not null;

    /// <summary>
    /// Whether <see cref="Reshard"/> must leave the unit unsharded, as inside <see cref="ShardedDataParallel.GatherParameters"/>.
    /// </summary>
    public bool IsPinned { get; set; }

    /// <summary>Whether the parameters hold their full values.</summary>
    public bool IsUnsharded { get; private set; } = true;

    /// <summary>Whether the unit is unsharded or being prefetched, so that <see cref="Unshard"/> would start no collective.</summary>
    public bool IsUnshardedOrPending => IsUnsharded || pendingAllGather is not null;

    /// <summary>Gives the parameters their full values: all-gathers the shards, or waits for the prefetch that is doing so.</summary>
    public void Unshard()
    {
        if (IsUnsharded) return;
        StartUnshard(inBackground: false);
        if (pendingAllGather is null) return;
        pendingAllGather.Wait();
        pendingAllGather = null;
        UseUnshardedViews();
    }

    /// <summary>
    /// Allocates the buffer and all-gathers the shards into it. <see cref="Unshard"/> waits for an all-gather in the background.
    /// </summary>
    public void StartUnshard(bool inBackground)
    {
        if (IsUnshardedOrPending) return;
        memory.Allocate();
        CopyShardToSlice();
        if (inBackground) pendingAllGather = backend.Start(TensorCall.AllGather(localSlice, memory.Flat));
        else RunAllGather();
    }

    /// <summary>In stage 3, frees the buffer until the next <see cref="Unshard"/>. The parameters hold placeholders meanwhile.</summary>
    public void Reshard()
    {
        // A prefetch whose module was never called must end before its buffer is freed.
        if (pendingAllGather is not null) Unshard();
        if (!FreesParameters || !IsUnsharded || IsPinned) return;
        placeholders!.Install();
        Casts.Free();
        memory.Free();
        IsUnsharded = false;
    }

    /// <summary>Brings the parameters up to date after the optimizer step. The shards of a frozen unit have not changed.</summary>
    public void AllGatherAfterStep()
    {
        Reshard();
        if (IsTrained) AllGatherShards();
    }

    /// <summary>
    /// All-gathers changed shards if the unit stays unsharded. Otherwise the next <see cref="Unshard"/> gathers the new values.
    /// </summary>
    public void AllGatherShards()
    {
        Reshard();
        if (!IsUnsharded) return;
        CopyShardToSlice();
        RunAllGather();
    }

    /// <summary>All-gathers the ranks' slices into the buffer, which must already hold this rank's slice.</summary>
    public void RunAllGather()
    {
        if (backend.Group.WorldSize > 1) backend.Run(TensorCall.AllGather(localSlice, memory.Flat));
        UseUnshardedViews();
    }

    /// <summary>Copies the elements that the program has changed in the unsharded parameters to the shard.</summary>
    public void CopyParametersToShard()
    {
        if (IsUnsharded && !shardAliasesSlice) MasterWeights.CopyChangedElements(Shard.Flat, localSlice);
    }

    /// <summary>Keeps the program's in-place writes, such as clamping. Call it before the shard is updated or saved.</summary>
    public void CopyParametersToShardIfWritten()
    {
        if (shardAliasesSlice || (FreesParameters && !IsPinned)) return;
        long version = ParameterData.CountWrites(parameters);
        if (version != checkedVersion) CopyParametersToShard();
        checkedVersion = version;
    }

    /// <summary>Sets <see cref="IsTrained"/> from the parameters' <c>requires_grad</c>, and converts a trained shard to float32.</summary>
    /// <exception cref="InvalidOperationException">The unit has both trainable and frozen parameters; names one of each.</exception>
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

    /// <inheritdoc cref="UnitLayout.CountInShard"/>
    public long CountInShard(int parameter, int shard) => layout.CountInShard(parameter, shard);

    /// <summary>Returns a module's output, or a copy if the output is a view of the buffer that <see cref="Reshard"/> will free.</summary>
    public Tensor CopyIfView(Tensor output)
    {
        if (!FreesParameters || output.is_sparse) return output;
        nint storage = BorrowedTensor.StorageAddress(output);
        return storage == BorrowedTensor.StorageAddress(memory.Flat) || Casts.IsAt(storage) ? output.clone() : output;
    }

    /// <summary>
    /// Unshards an <see cref="IsAutoBlock"/> together with its outer unit from now on. The caller must recreate the hooks.
    /// </summary>
    public void MergeIntoOuterUnit()
    {
        Modules = outerModules ?? Modules;
        outerModules = null;
    }

    /// <summary>Chooses whether resharded parameters read as NaN, or throw when they are used.</summary>
    public void ReadAsNaN(bool isAllowed)
    {
        if (placeholders is null) return;
        placeholders.ReadAsNaN = isAllowed;
        if (!IsUnsharded) placeholders.Install();
    }

    /// <inheritdoc cref="UnitPlaceholders.CheckNothingWritten"/>
    public void CheckNothingWritten()
    {
        if (!IsUnsharded) placeholders!.CheckNothingWritten();
    }

    /// <inheritdoc cref="UnitPlaceholders.Explain"/>
    public void ExplainMissing(Func<string, string> describe) => placeholders?.Explain(describe);

    /// <inheritdoc cref="UnitPlaceholders.Fill"/>
    public void FillPlaceholders(float value, int? parameter = null) => placeholders?.Fill(value, parameter);

    /// <summary>Stops all-gathering for good, as after a lost rank: stage 3's parameters become zeros. The shard is unchanged.</summary>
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

    /// <summary>Frees the buffer. The parameters keep copies of their values, or their placeholders if they are sharded.</summary>
    public void Dispose()
    {
        pendingAllGather?.Abandon();
        if (placeholders is null || isAbandoned || IsPinned) DetachParameters();
        else placeholders.InstallPermanently();
        Shard.Dispose();
        localSlice.Dispose();
        foreach (Tensor view in parameterViews) view.Dispose();
        placeholders?.Dispose();
        Casts.Dispose();
        memory.Dispose();
    }

    private void CopyShardToSlice()
    {
        if (!shardAliasesSlice) localSlice.copy_(Shard.Flat);
    }

    /// <summary>Replaces the parameters' placeholders with their views of the buffer.</summary>
    private void UseUnshardedViews()
    {
        CheckNothingWritten();
        if (IsUnsharded) return;
        ParameterData.Exchange(parameters, parameterViews);
        Casts.Watch();
        IsUnsharded = true;
    }

    private (Tensor LocalSlice, Tensor[] ParameterViews) MakeViews()
    {
        using DisposeScope scope = NewDisposeScope();
        Tensor slice = memory.Flat.narrow(0, backend.Group.Rank * ShardLength, ShardLength).DetachFromDisposeScope();
        return (slice, [.. parameters.Select(MakeView)]);

        Tensor MakeView(Tensor parameter, int index) =>
            memory.Flat.narrow(0, layout.OffsetOf(index), parameter.numel()).view(parameter.shape).DetachFromDisposeScope();
    }

    /// <summary>Copies the parameters' values into the buffer, and makes the parameters views of it.</summary>
    private void MoveParametersIntoBuffer()
    {
        // Deferred weights are still in their file. Stage 3 reads only its slice, so the other slices' pages take no memory.
        bool loadsSliceOnly = FreesParameters && Parameters.Any(static entry => DeferredWeights.IsDeferred(entry.Parameter));
        if (loadsSliceOnly) LoadDeferredSlice();
        else memory.Flat.zero_();

        foreach (((_, Parameter parameter), Tensor view) in Parameters.Zip(parameterViews))
        {
            if (!loadsSliceOnly) DeferredWeights.Copy(parameter, 0, view);
            DeferredWeights.Forget(parameter);
            parameter.set_(view);
        }
    }

    private void LoadDeferredSlice()
    {
        localSlice.zero_();
        foreach (UnitPart part in layout.LocalParts)
        {
            DeferredWeights.Copy(Parameters[part.Parameter].Parameter, part.From, localSlice.narrow(0, part.Start, part.Count));
        }
    }

    /// <summary>Gives each parameter a copy of its values, which outlives the buffer.</summary>
    private void DetachParameters()
    {
        using DisposeScope scope = NewDisposeScope();
        foreach (Tensor parameter in parameters.Where(static parameter => !parameter.IsInvalid))
        {
            ParameterData.Exchange([parameter], [parameter.detach().clone()]);
        }
    }
}
