using System.Diagnostics;
using System.Runtime.ExceptionServices;
using Skein.Collectives.Recording;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using Skein.Training.Optimizers;
using Skein.Training.Strategies;
using Skein.Training.Strategies.DataParallelism;
using Skein.Training.Strategies.Optimizers;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Synchronous data parallelism, like PyTorch's DDP (Li et al. 2020, "PyTorch Distributed"). Every rank holds the whole model and trains on
/// its slice of each global batch. Gradients are all-reduced in buckets, so all ranks apply the same update and stay bitwise equal.
/// </summary>
/// <remarks>
/// A step has three phases:
/// <list type="number">
/// <item>Backward: as soon as all gradients of a bucket are ready, its all-reduce starts in the background.</item>
/// <item>Synchronize: the remaining buckets are all-reduced, and every parameter gets its averaged gradient.</item>
/// <item>Update: every rank runs the same optimizer step.</item>
/// </list>
/// <para>
/// A parameter that no rank used in a step gets no gradient, as in a single process; if only some ranks used it, the others contribute
/// zeros. When communication overlaps the backward pass, do not use the group for anything else between the forward pass and the end of the
/// step. Compression state is reset when the set of trainable parameters changes. Not thread-safe.
/// </para>
/// <para>
/// On one host, each rank copies its gradients into buckets in shared memory and reduces its slice of all ranks' buckets, and the optimizer
/// reads the average from there. The copy remains because autograd cannot write into a given tensor: it can only add to one, which takes
/// more passes. Every rank then updates all parameters, so each has the whole optimizer state, and a survivor can save it or continue an
/// elastic job. To have each rank update only its part, use ZeRO stage 1.
/// </para>
/// <para>
/// Buckets are all-reduced during the backward pass, unless the ranks of a single host keep all its cores busy. Across hosts, uncompressed
/// buckets are cut finer, and large embedding tables on the CPU send only their used rows. An explicit bucket size turns both off. Up to
/// four buckets travel at a time, and errors name the additional groups <c>world.lane1</c> to <c>world.lane3</c>. With gradient
/// accumulation, there is one all-reduce per optimizer step.
/// </para>
/// <para>
/// Under <see cref="MixedPrecision.BFloat16"/>, uncompressed buckets cross a network as bfloat16. That rounds the average, much as autocast
/// has rounded each rank's gradient.
/// </para>
/// </remarks>
public sealed partial class DataParallel : GroupStrategy, IDeclaresTraits
{
    // The setting's name in the log of TimedChoices.
    private const string WireChoice = "gradients";

    private readonly DataParallelOptions options;
    private readonly List<GradientBucket> buckets = [];

    // Null without gradient compression.
    private readonly CompressionHook? compression;

    // The process groups that carry the buckets, so that several all-reduces can be in flight.
    private BucketLanes? lanes;

    // Reports complete buckets during the backward pass. Null without overlap, and if gradient hooks report them.
    private BackwardObserver? observer;

    // The embedding tables that are in no bucket, because only their used rows are sent: those with sparse and with dense gradients.
    private SparseTables? sparseTables;
    private EmbeddingRows? embeddings;

    // For the Muon optimizer: lets the ranks split the orthogonalization of its matrices, and exchange the results.
    private ReplicaOrthogonalizer? orthogonalizer;

    private bool isPrepared;
    private bool overlaps;
    private bool sendsDuringBackward;
    private int noSyncDepth;
    private TimeSpan copyTime;

    // The state of the running step.
    private LocalGradientNorm? localNorm;
    private bool isLastBackward;
    private int startedBuckets;
    private Exception? backwardFailure;

    /// <summary>Creates the strategy for the ranks of <paramref name="group"/>. The caller disposes the group after the strategy.</summary>
    public DataParallel(ProcessGroup group, DataParallelOptions? options = null)
        : base(group)
    {
        this.options = options ?? new DataParallelOptions();
        ArgumentOutOfRangeException.ThrowIfLessThan(this.options.BucketBytes, 1, nameof(options));
        ArgumentOutOfRangeException.ThrowIfLessThan(this.options.FirstBucketBytes, 1, nameof(options));
        if (this.options.Compression is not { } compressionOptions) return;
        compressionOptions.Validate();
        compression = new CompressionHook(group, compressionOptions, AddCommunicationTime);
    }

    /// <summary>
    /// The number of steps skipped on all ranks because a rank had non-finite gradients. Counted only with gradient compression.
    /// </summary>
    public long SkippedSteps => compression?.SkippedSteps ?? 0;

    /// <summary>
    /// The compression rules in use once a model is attached, or null without compression. <c>auto</c> is replaced by the currently
    /// selected method, which may change between steps.
    /// </summary>
    public CompressionRules? Compression => compression?.Rules;

    /// <summary>
    /// Cumulative gradient compression statistics of this rank: bytes sent, compute time and error. With the Muon optimizer, the bytes
    /// include the orthogonalized updates that the ranks have exchanged over a network.
    /// </summary>
    internal CompressionStatistics CompressionStatistics
    {
        get
        {
            var gradients = CompressedAverage.Sum([.. compression?.Averages ?? []]);
            if (orthogonalizer is not { Compresses: true }) return gradients;
            return gradients with
            {
                BytesSent = gradients.BytesSent + orthogonalizer.BytesSent,
                UncompressedBytes = gradients.UncompressedBytes + orthogonalizer.UncompressedBytes,
            };
        }
    }

    /// <inheritdoc cref="EmbeddingRows.UsedBytes"/>
    internal long UsedRowBytes => embeddings?.UsedBytes ?? 0;

    /// <inheritdoc cref="ReplicaOrthogonalizer.SteadyBytes"/>
    internal long ResultBytes => orthogonalizer?.SteadyBytes ?? 0;

    /// <inheritdoc/>
    protected internal override TimeSpan GradientCopyTime => copyTime;

    StrategyTraits IDeclaresTraits.Traits => AddGroupState(DeclaredTraits.ForDataParallel(compresses: compression is not null));

    // A custom loop does not announce its last backward pass, so it overlaps only if the options say so.
    private bool IsAnyPassLast => options.Overlap == true && !LoopCheck.IsOfDistributedLoop;

    private bool MayStartBuckets => noSyncDepth <= 0 && (isLastBackward || IsAnyPassLast) && backwardFailure is null;

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        hasReducedInStep = false;
        if (step.IsFinished) return default;
        ChooseWireType(step.AutocastType, step.Position?.TotalSteps ?? 0);
        orthogonalizer ??= new ReplicaOrthogonalizer(Group, AddCommunicationTime) { Compresses = compression is not null };
        step.Orthogonalizer = orthogonalizer;

        // Loss scaling waits for the gradients anyway, and the local gradient's record needs the local loss at once.
        bool mayDeferLoss = step.Batch is { Scaler: null } && WorldSize > 1 && !IsInnerStrategy && !LocalGradientNorm.IsDue(step);
        Device? gpu = mayDeferLoss ? orthogonalizer.NcclDevice : null;
        if (gpu is not null) step.Batch!.LeavesLossesUnread = true;

        StepOutcome local = RunPasses(step);
        StepOutcome mean = AllReduceGradients(step, local);
        return gpu is null ? step.Update(mean) : UpdateInOneWait(step, mean, gpu);
    }

    /// <summary>Updates the parameters, and adds the losses that the passes have left on the GPU to the outcome.</summary>
    private StepOutcome UpdateInOneWait(TrainingStep step, StepOutcome mean, Device gpu)
    {
        using var loss = new DeviceLossAverage(step.Batch!, AddCommunicationTime);
        loss.Start(Group, gpu);
        step.WaitForLoss = loss.Wait;
        step.Update(mean);
        return mean with { Loss = mean.Loss + loss.Value };
    }

    /// <summary>Lets the buckets cross a network as bfloat16 if the gradients were computed in that type.</summary>
    private void ChooseWireType(ScalarType? autocastType, long completedSteps)
    {
        // Automatic choices take this strategy for the exact method. The partitions of a model must round their shared parameters alike.
        bool isAllowed = autocastType == bfloat16 && Group.UsesNetwork && compression is null && !IsNested && !IsInnerStrategy;
        // A replay may have one host for a run that had several.
        if (Choices.IsReplaying) isAllowed = Choices.Find(completedSteps, WireChoice) is not null;
        if (isAllowed) Choices.Record(completedSteps, WireChoice, "bfloat16");
        foreach (GradientBucket bucket in buckets) bucket.AllowsBFloat16 = isAllowed;
    }

    /// <summary>Runs the forward and backward passes. With overlap, the last one calls <see cref="StartCompleteBuckets"/>.</summary>
    private StepOutcome RunPasses(TrainingStep step)
    {
        localNorm = step.LocalNorm;
        localNorm?.Begin(step);
        try
        {
            // The all-reduce divides by the world size, so scaling the loss by it gives the mean over the global batch.
            StepOutcome local = step.Backward(WorldSize, BeginLastBackward);
            localNorm?.End(local);
            return local;
        }
        finally
        {
            observer?.RestoreEarlierGradients();
        }
    }

    private void BeginLastBackward()
    {
        isLastBackward = true;
        // The observer takes a parameter with a gradient for complete, so it must not see the gradients of earlier micro-batches.
        observer?.SetEarlierGradientsAside();
    }

    /// <summary>The backward hook: starts the all-reduce of each complete bucket, in order. The last bucket waits for the loss.</summary>
    /// <param name="call">The number of the module call that the backward pass has reached.</param>
    private void StartCompleteBuckets(int call)
    {
        if (!MayStartBuckets) return;
        try
        {
            using var noGradient = no_grad();
            while (startedBuckets < buckets.Count - 1 && observer!.IsComplete(startedBuckets, call))
            {
                observer.RestoreEarlierGradients(startedBuckets);
                StartNextBucket(inBackground: true);
            }
        }
        catch (Exception error)
        {
            // An exception inside the backward pass would end the process, so AllReduceGradients throws it later.
            backwardFailure = error;
        }
    }

    /// <summary>All-reduces the remaining buckets, assigns the averaged gradients, and returns the averaged loss.</summary>
    private StepOutcome AllReduceGradients(TrainingStep? step, StepOutcome local)
    {
        if (WorldSize == 1) return local;
        try
        {
            if (backwardFailure is not null) ExceptionDispatchInfo.Throw(backwardFailure);
            using var noGradient = no_grad();

            // The loss travels with the last bucket if its dtype is precise enough, which saves an all-reduce.
            GradientBucket? lossCarrier = buckets.Count > 0 && buckets[^1].CarriesScalars ? buckets[^1] : null;
            lossCarrier?.SetScalars(local);
            while (startedBuckets < buckets.Count) StartNextBucket(inBackground: lanes!.AreSeveral && startedBuckets < buckets.Count - 1);

            // Compressed buckets call their group from another thread, which must not race with this call. Group is free by now: it is the
            // lane of the last bucket, which has waited for the lane's earlier buckets and then run on this thread.
            using (TimeCommunication()) embeddings?.Average(Group);
            foreach (GradientBucket bucket in buckets)
            {
                using (TimeCommunication()) bucket.Wait();
                if (compression is null) bucket.AssignGradients();
            }

            using (TimeCommunication()) sparseTables?.Average(Group);
            compression?.AssignGradientsIfFinite(step, embeddings);
            return step is null ? local : lossCarrier?.GetScalars() ?? Average(local);
        }
        finally
        {
            startedBuckets = 0;
            isLastBackward = false;
            backwardFailure = null;
            foreach (GradientBucket bucket in buckets) bucket.AllowsBFloat16 = false;
            ResetMissingGradients();
            observer?.Reset();
        }
    }

    private void StartNextBucket(bool inBackground)
    {
        GradientBucket bucket = buckets[startedBuckets++];
        FillBucket(bucket);
        using (TimeCommunication()) bucket.AllReduce(inBackground);
    }

    /// <summary>Moves the local gradients into a bucket, and records how long that takes.</summary>
    private void FillBucket(GradientBucket bucket)
    {
        long start = Stopwatch.GetTimestamp();
        localNorm?.Add(bucket.Parameters);
        Gradients.Scale(parametersOfBucket[startedBuckets - 1], gradientWeight);
        bucket.MoveGradientsIn();
        long end = Stopwatch.GetTimestamp();
        copyTime += Stopwatch.GetElapsedTime(start, end);
        if (TraceLog.OfThisProcess is { IsOn: true } trace) trace.Add(TraceKind.Backward, $"bucket {startedBuckets}", start, end);
    }

    /// <summary>Keeps compressed buckets out of the backward pass, whose own collectives they would race with.</summary>
    internal void AllowCollectivesInBackward()
    {
        if (compression is null) return;
        sendsDuringBackward = false;
        observer?.Dispose();
        observer = null;
    }

    /// <inheritdoc/>
    protected override IDisposable BeginNoSync()
    {
        noSyncDepth++;
        return new Core.OnDispose(() =>
        {
            noSyncDepth--;
            // The passes so far have only accumulated gradients. The next pass alone decides when a bucket is complete.
            observer?.Reset();
        });
    }

    /// <inheritdoc/>
    public override IEnumerable<StateTensor> State(nn.Module model) => [.. base.State(model), .. compression?.State() ?? []];

    /// <inheritdoc/>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        base.Prepare(model, isChanged);
        if (!isChanged || WorldSize == 1) return;
        if (!isPrepared)
        {
            // The buckets depend on this decision, so the ranks make it together.
            overlaps = Overlap.Decide(Group, options.Overlap);
            compression?.Prepare(model);
            isPrepared = true;
        }

        DisposeBuckets();
        CreateBuckets(PlanBuckets(model));
        IndexBuckets(model);
        // Compressed buckets use the group from another thread, which would race with SyncBatchNorm's all-reduces in the backward pass.
        sendsDuringBackward = overlaps && buckets.Count > 1 && (compression is null || !SyncBatchNorm.IsIn(model));
        if (!sendsDuringBackward || TryHookGradients(model)) return;
        observer = new BackwardObserver(model, [.. buckets.Select(static bucket => bucket.Parameters)], StartCompleteBuckets);
    }

    /// <summary>Finds the embedding tables that send only their used rows, and assigns all other parameters to buckets.</summary>
    private IReadOnlyList<IReadOnlyList<NamedParameter>> PlanBuckets(nn.Module model)
    {
        BucketLayout layout = BucketLayouts.Choose(Group, options, overlaps, Choices);
        sparseTables = KeepsSparseGradients ? new SparseTables(model) : null;
        bool sendsUsedRows = !Group.SharesMemory && (layout == BucketLayout.Refined || options.SendsUsedRows);
        embeddings = sendsUsedRows ? new EmbeddingRows(model, isExcluded: IsSparse) : null;

        var plan = BucketPlan.Of(model, options, smallFirst: layout != BucketLayout.Plain, isExcluded: IsSentByRows);
        return layout == BucketLayout.Refined ? BucketPlan.Refine(plan, WorldSize) : plan;

        bool IsSparse(Tensor parameter) => sparseTables?.Contains(parameter) == true;

        bool IsSentByRows(Tensor parameter) => IsSparse(parameter) || embeddings?.Contains(parameter) == true;
    }

    private void CreateBuckets(IReadOnlyList<IReadOnlyList<NamedParameter>> plan)
    {
        // Automatic compression times each bucket's exchange, which must therefore have the link to itself.
        lanes = BucketLanes.Open(Group, plan.Count, mayOverlap: overlaps && compression is not { IsAutomatic: true });
        foreach (IReadOnlyList<NamedParameter> parameters in plan)
        {
            (ProcessGroup lane, TaskScheduler scheduler) = lanes[buckets.Count];
            buckets.Add(compression?.AddBucket(lane, parameters, scheduler) ?? GradientBucket.Create(lane, parameters));
        }

        compression?.FinishAddingBuckets();
    }

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing) DisposeBuckets();
        base.Dispose(disposing);
    }

    private void DisposeBuckets()
    {
        observer?.Dispose();
        observer = null;
        gradientHooks?.Dispose();
        gradientHooks = null;
        foreach (GradientBucket bucket in buckets) bucket.Dispose();
        buckets.Clear();
        compression?.ClearBuckets();
        lanes?.Dispose();
        lanes = null;
    }
}
