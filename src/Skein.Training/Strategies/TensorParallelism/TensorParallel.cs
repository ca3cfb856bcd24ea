using System.Security.Cryptography;
using Skein.Training.Checkpointing;
using Skein.Training.Strategies;
using Skein.Training.Strategies.Optimizers;
using Skein.Training.Strategies.TensorParallelism;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Tensor parallelism: each rank holds a shard of every large weight and computes its part of the layer on the same samples (Shoeybi et al.
/// 2019, "Megatron-LM: Training multi-billion parameter language models using model parallelism"). The plan can also enable sequence
/// parallelism for the layers in between (Korthikanti et al. 2022, "Reducing activation recomputation in large transformer models").
/// </summary>
/// <remarks>
/// Attaching a model shards its layers in place. They then communicate inside their own forward and backward passes. The inner
/// strategy then trains this rank's shards as if they were the whole model. Before each update, the gradients of the parameters that are
/// not sharded (the replicated ones) are made equal on all ranks of the group.
/// <para>
/// The <see cref="Trainer"/> must create the optimizer. If the plan has a <see cref="TensorParallelKind.Head"/>, the loss must be the
/// cross-entropy over positions whose label is not -100, as a mean or a <see cref="LossSum"/>: it is computed from the sharded logits,
/// without calling the trainer's loss function on them. With dropout, all ranks of a tensor group must draw the same random numbers. Not
/// thread-safe.
/// </para>
/// <para>
/// Communication does not overlap computation, and sums of bfloat16 values are rounded to bfloat16. <c>Attach</c> checks the ranks' seeds
/// if the model has dropout. Dropout inside attention uses the same mask on every rank's heads, unlike a single process.
/// </para>
/// </remarks>
public sealed class TensorParallel : ModelParallelStrategy, IModelLayout, IDeclaresTraits
{
    private readonly TensorParallelPlan plan;
    private readonly TensorCollectives collectives;
    private readonly BackwardFailure failure = new();
    private readonly ParallelRegion region;
    private nn.Module? model;
    private TensorShardedModel? sharded;
    private IReadOnlyList<Parameter> optimized = [];
    private ReplicatedGradients? replicated;

    /// <summary>
    /// Creates a strategy that shards a model across <paramref name="group"/>. The caller disposes the group after the strategy.
    /// </summary>
    /// <param name="group">The ranks that hold one copy of the model; they see the same samples.</param>
    /// <param name="plan">Specifies how each module is sharded.</param>
    /// <param name="inner">
    /// The strategy across model replicas: <see cref="DataParallel"/> or <see cref="ShardedDataParallel"/> over a mesh's data axis,
    /// disposed by this strategy. Null for a single replica.
    /// </param>
    public TensorParallel(ProcessGroup group, TensorParallelPlan plan, Strategy? inner = null)
        : base(group, inner)
    {
        ArgumentNullException.ThrowIfNull(plan);
        this.plan = plan;
        collectives = new TensorCollectives(group);
        region = new ParallelRegion(collectives, failure, plan.SequenceParallel);
    }

    /// <summary>On the first call, broadcasts the model from the group's rank 0 and keeps only this rank's shards.</summary>
    /// <exception cref="ArgumentException">The plan does not fit the model; the message names the module and the sizes.</exception>
    /// <exception cref="InvalidOperationException">The ranks' models or random generators differ.</exception>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        ArgumentNullException.ThrowIfNull(model);
        TensorShardedModel shardedModel = sharded ?? ShardModel(model, isStage: false);
        if (this.model is not null && Group.WorldSize > 1 && !Layout.ForwardIsCollective)
        {
            // Between fits, the program may have changed the replicated parameters or the buffers on rank 0.
            Replicas.Unify(Group, [.. model.parameters().Where(parameter => !shardedModel.IsSharded(parameter)), .. model.buffers()]);
        }

        Inner.Attach(model);
        // The tensors whose gradients are synchronized. If the inner strategy is ZeRO, the optimizer has flat pieces, so these are the
        // model's parameters. Otherwise they are the optimizer's tensors, such as master weights.
        optimized = Layout.OptimizesPieces ? Inner.Trained : Inner.Layout.GetOptimizedParameters();
        this.model = model;
        if (!isChanged) return;
        replicated = new ReplicatedGradients(collectives, Inner.Trained.Zip(optimized, static (trained, optimized) => (trained, optimized))
            .Where(pair => !shardedModel.IsSharded(pair.trained))
            .Select(pair => (pair.optimized, shardedModel.HasPartialGradient(pair.trained))));
    }

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        StepOutcome outcome = Inner.Run(new TensorStep(this, step));
        CommunicationTime = collectives.Time + Inner.CommunicationTime;
        return outcome;
    }

    /// <summary>Gives all ranks the same model, and then keeps only this rank's shards of it. Collective.</summary>
    private TensorShardedModel ShardModel(nn.Module model, bool isStage)
    {
        if (Group.WorldSize > 1)
        {
            Replicas.Unify(Group, model);
            if (ModuleTree.OfType<Dropout>(model).Any(static dropout => dropout.p > 0)) CheckGenerators();
        }

        return sharded = new TensorShardedModel(model, plan, region, isStage);
    }

    // An inner strategy that shards gradients calls this first, while each gradient still has its parameter's shape.
    private protected override bool TryCompleteGradients(IEnumerable<Parameter> parameters)
    {
        if (!base.TryCompleteGradients(parameters)) return false;
        DenseGradients.Make(parameters);
        SynchronizeReplicated(parameters);
        return true;
    }

    /// <summary>True, because a rank loads only its own shards from a lazily loaded model.</summary>
    protected override bool ReadsDeferredWeights => true;

    StrategyTraits IDeclaresTraits.Traits => AddState(DeclaredTraits.ForTensorParallel(Inner.Traits, Group.WorldSize)) with
    {
        OptimizerInput = Group.WorldSize > 1 && !Layout.OptimizesPieces ? OptimizerInput.Slices : Inner.Traits.OptimizerInput,
    };

    // IModelLayout tells the trainer how the model is distributed. Most answers are those of the inner strategy.
    bool IModelLayout.ForwardIsCollective => Inner.Layout.ForwardIsCollective;

    bool IModelLayout.OptimizesPieces => Inner.Layout.OptimizesPieces;

    IReadOnlyList<Parameter> IModelLayout.GetOptimizedParameters(bool byName) => Inner.Layout.GetOptimizedParameters(byName);

    void IModelLayout.ReadMissingAsNaN(bool isAllowed) => Inner.Layout.ReadMissingAsNaN(isAllowed);

    void IModelLayout.ExplainNonFinite(Func<bool> isFinite) =>
        Inner.Layout.ExplainNonFinite(() => ValueCollectives.AllTrue(Group, isFinite()));

    void IModelLayout.ReplaceModules(nn.Module model) => ShardModel(model, isStage: true);

    void IModelLayout.SendGradients() => Inner.Layout.SendGradients();

    void IModelLayout.WatchOptimizer(optim.Optimizer optimizer) => Inner.Layout.WatchOptimizer(optimizer);

    void IModelLayout.BeginCustomStep() => Inner.Layout.BeginCustomStep();

    /// <inheritdoc/>
    protected override IDisposable BeginNoSync() => Inner.NoSync();

    IReadOnlyList<ParameterHolder> IModelLayout.Holders(nn.Module model) =>
    [
        .. Inner.Layout.Holders(model)
            .Select(holder => holder.Map(piece => piece with { Placement = PlaceInFullParameter(piece.Name, piece.Placement) })),
    ];

    /// <inheritdoc/>
    public override IEnumerable<StateTensor> State(nn.Module model) => Inner.State(model).Select(PlaceInFullModel);

    /// <inheritdoc/>
    protected internal override void OnRestored(nn.Module model, IReadOnlySet<string> names) => Inner.OnRestored(model, names);

    /// <summary>Translates the checkpoint state of a local shard into state of the full model.</summary>
    private StateTensor PlaceInFullModel(StateTensor part)
    {
        if (part.FollowsParameter) return part with { Placement = PlaceInFullParameter(part.Parameter, part.Placement) };
        if (ShardingOf(part.Parameter) is null || part.Placement.Slice.Shape.Count == 0) return part;
        // Other state that was derived from a shard is valid only for the same shard, so its name includes the rank.
        return part with { Kind = $"{part.Kind}@{Group.Rank}/{Group.WorldSize}" };
    }

    // The inner strategy treats a shard as the entire parameter, so its placement is relative to the shard.
    private Placement PlaceInFullParameter(string name, Placement inShard) =>
        ShardingOf(name) is { } sharding
            ? inShard with { Slice = inShard.Slice.Within(sharding.SliceOf(inShard.Slice.Shape, Group)) }
            : inShard;

    private ParameterSharding? ShardingOf(string name) => Group.WorldSize > 1 ? sharded!.ShardingOf(name) : null;

    /// <summary>Replaces the loss by <see cref="ParallelCrossEntropy"/> if the logits are sharded by vocabulary.</summary>
    Objective IModelLayout.LossOf(Objective loss)
    {
        Objective innerLoss = Inner.Layout.LossOf(loss);
        if (sharded?.Vocabulary is not { } vocabulary) return innerLoss;
        // An output with the full vocabulary was gathered by Predict, and goes to the original loss.
        if (innerLoss.Mean is { } mean)
        {
            return new Objective((output, labels) =>
                output.shape[^1] == vocabulary
                    ? mean(output, labels)
                    : ParallelCrossEntropy.Compute(region, output, labels, vocabulary).Loss);
        }

        return new Objective((output, labels) =>
        {
            if (output.shape[^1] == vocabulary) return innerLoss.Sum!(output, labels);
            (Tensor sum, long count) = ParallelCrossEntropy.Compute(region, output, labels, vocabulary, average: false);
            return new LossSum(sum, count);
        });
    }

    bool IModelLayout.RunsModel => sharded?.Vocabulary is not null;

    /// <summary>Runs the attached model. Sharded logits stay sharded, unless they are [batch, classes].</summary>
    Tensor? IModelLayout.Predict(nn.Module<Tensor, Tensor> model, Tensor features)
    {
        Tensor? output = Inner.Layout.Predict(model, features);
        if (output is null || sharded?.Vocabulary is not { } vocabulary || output.dim() != 2) return output;
        return region.GatherFeatures(output, vocabulary);
    }

    double IModelLayout.SquaredGradientNorm(Func<Parameter, double> weight)
    {
        // Every rank counts a replicated parameter, so each counts only its fraction.
        Span<double> sum =
            [Inner.Layout.SquaredGradientNorm(parameter => weight(parameter) / (sharded!.IsSharded(parameter) ? 1 : Group.WorldSize))];
        Group.AllReduce(sum);
        return sum[0];
    }

    /// <inheritdoc/>
    protected override void BroadcastBuffers()
    {
        Inner.SynchronizeBuffers();
        if (Group.WorldSize > 1) Replicas.Broadcast(Group, model!.buffers());
    }

    /// <inheritdoc/>
    protected internal override void Sum(Span<double> values)
    {
        // The values may come from this group's asynchronous collectives, and the inner sum would not notice that one was aborted.
        ConfirmCollectives();
        Inner.Sum(values);
    }

    IEnumerable<(string Name, Tensor Value)> IModelLayout.Parameters(nn.Module model)
    {
        foreach ((string name, Tensor value) in Inner.FullParameters(model))
        {
            if (ShardingOf(name) is not { } sharding)
            {
                yield return (name, value);
                continue;
            }

            using Tensor part = value.detach();
            using Tensor full = collectives.AllGather(part, sharding.Dimension, sharding.Length);
            ConfirmCollectives();
            yield return (name, full);
        }
    }

    /// <inheritdoc/>
    protected override double[][] GatherValues(ReadOnlySpan<double> values)
    {
        double[] local = [.. Inner.Gather(values).SelectMany(static row => row)];
        var all = new double[Group.WorldSize * local.Length];
        Group.AllGather(local, all.AsSpan());
        int length = values.Length;
        // The rows are in the rank order of a mesh whose innermost axis is the tensor axis.
        return [.. Enumerable.Range(0, all.Length / Math.Max(length, 1)).Select(row =>
        {
            (int replica, int rank) = Math.DivRem(row, Group.WorldSize);
            return all.AsSpan((rank * local.Length) + (replica * length), length).ToArray();
        })];
    }

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        base.Dispose(disposing);
        if (disposing) collectives.Dispose();
    }

    private void SynchronizeReplicated(IEnumerable<Parameter> parameters)
    {
        if (Group.WorldSize == 1) return;
        using var noGradient = no_grad();
        replicated!.Synchronize(parameters);
    }

    // With different dropout masks, the activations that are replicated would differ between the ranks.
    private void CheckGenerators()
    {
        using Tensor state = random.get_rng_state();
        long hash = BitConverter.ToInt64(SHA256.HashData(state.bytes));
        if (ValueCollectives.AllEqual(Group, hash)) return;
        throw new InvalidOperationException(
            "the tensor-parallel ranks have different random generator states, so their dropout masks would differ: call "
            + "torch.random.manual_seed with the same seed on all of them, and make the same random calls before training");
    }

    /// <summary>The training step as the inner strategy sees it, whose model is this rank's shards.</summary>
    /// <remarks>
    /// The sums over the data axis and the tensor axis can run in either order. Unless the inner strategy shards gradients, it goes first,
    /// so that it can overlap with the backward pass. It also spreads a stop request along the data axis, and <see cref="Apply"/> then
    /// spreads it along the tensor axis.
    /// </remarks>
    private sealed class TensorStep(TensorParallel owner, TrainingStep outer) : PartitionStep(outer)
    {
        internal override StepOutcome Run(double scale, Action<Tensor, bool> backward, int passes)
        {
            StepOutcome local = base.Run(scale, BackwardAndCheck, passes);
            owner.failure.ThrowIfAny();
            return local;

            void BackwardAndCheck(Tensor loss, bool last)
            {
                backward(loss, last);
                owner.failure.ThrowIfAny();
            }
        }

        internal override bool CanAllPartitionsStep(bool local) => base.CanAllPartitionsStep(ValueCollectives.AllTrue(owner.Group, local));

        internal override StepOutcome Apply(StepOutcome outcome)
        {
            // With ZeRO, TryCompleteGradients has already done this.
            if (!owner.Layout.OptimizesPieces) owner.SynchronizeReplicated(owner.optimized);
            bool anyRankStops = !ValueCollectives.AllTrue(owner.Group, !outcome.Stop);
            return base.Apply(outcome with { Stop = anyRankStops });
        }
    }
}
