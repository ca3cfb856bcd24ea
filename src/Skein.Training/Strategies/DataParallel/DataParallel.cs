using System.Diagnostics;
using System.Runtime.ExceptionServices;
using Skein.Collectives;
using Skein.Collectives.Recording;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// Synchronous data parallelism, like PyTorch's DDP (Li et al. 2020, "PyTorch Distributed"). Every rank holds the whole model and trains on
/// its slice of each global batch. Gradients are all-reduced in buckets, so all ranks apply the same update and stay bitwise equal.
/// </summary>
/// <remarks>
/// A parameter that no rank used in a step gets no gradient, as in a single process; if only some ranks used it, the others contribute
/// zeros. When communication overlaps the backward pass, do not use the group for anything else between the forward pass and the end of the
/// step. Compression state is reset when the set of trainable parameters changes. Not thread-safe.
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
/// </remarks>
public sealed partial class DataParallel : GroupStrategy, IDeclaresTraits
{
    private readonly DataParallelOptions options;
    private readonly List<GradientBucket> buckets = [];
    private LocalGradientNorm? localNorm;
    private float[] tails = [];
    private BucketLanes? lanes;
    private CompressionAudit? audit;
    private SparseTables? sparseTables;
    private EmbeddingRows? embeddings;
    private bool isPrepared;
    private AutoCompression? choice;
    private BackwardObserver? observer;
    private ReplicaOrthogonalizer? orthogonalizer;
    private bool overlaps;
    private bool isLastBackward;
    private int startedBuckets;
    private int noSyncDepth;
    private Exception? backwardFailure;
    private TimeSpan copyTime;

    /// <summary>Creates the strategy for the ranks of <paramref name="group"/>. The caller disposes the group after the strategy.</summary>
    public DataParallel(ProcessGroup group, DataParallelOptions? options = null)
        : base(group)
    {
        this.options = options ?? new DataParallelOptions();
        ArgumentOutOfRangeException.ThrowIfLessThan(this.options.BucketBytes, 1, nameof(options));
        ArgumentOutOfRangeException.ThrowIfLessThan(this.options.FirstBucketBytes, 1, nameof(options));
        this.options.Compression?.Validate();
    }

    /// <summary>
    /// The number of steps skipped on all ranks because a rank had non-finite gradients. Counted only with gradient compression.
    /// </summary>
    public long SkippedSteps { get; private set; }

    /// <summary>
    /// The compression rules in use once a model is attached, or null without compression. <c>auto</c> is replaced by the currently
    /// selected method, which may change between steps.
    /// </summary>
    public CompressionRules? Compression =>
        choice is null ? options.Compression?.Rules : options.Compression!.Rules.With(choice.Method);

    /// <summary>
    /// Cumulative gradient compression statistics of this rank: bytes sent, compute time and error. The bytes include those of Muon's
    /// results that crossed a network.
    /// </summary>
    public CompressionStatistics CompressionStatistics
    {
        get
        {
            var gradients = CompressedAverage.Sum([.. buckets.OfType<CompressedBucket>().Select(static bucket => bucket.Average)]);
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

    StrategyTraits IDeclaresTraits.Traits => AddGroupState(DeclaredTraits.ForDataParallel(compresses: options.Compression is not null));

    /// <inheritdoc/>
    protected override void Prepare(nn.Module model, bool isChanged)
    {
        base.Prepare(model, isChanged);
        if (!isChanged || WorldSize == 1) return;
        if (!isPrepared)
        {
            // The buckets depend on it, so all ranks have to agree.
            overlaps = Overlap.Decide(Group, options.Overlap);
            if (options.Compression is { } compression && compression.Rules.Common == CompressionSpec.Auto)
            {
                choice = new AutoCompression(Group, compression, model);
            }

            isPrepared = true;
        }

        MakeBuckets(model);
    }

    /// <inheritdoc/>
    protected override IDisposable BeginNoSync()
    {
        noSyncDepth++;
        return new Core.OnDispose(() =>
        {
            noSyncDepth--;
            // What ran so far is accumulated; only the passes from here on decide when a bucket is complete.
            observer?.Reset();
        });
    }

    /// <inheritdoc/>
    public override IEnumerable<StateTensor> State(nn.Module model) =>
        [.. base.State(model), .. buckets.OfType<CompressedBucket>().SelectMany(static bucket => bucket.State())];

    /// <inheritdoc/>
    protected override StepOutcome Step(TrainingStep step)
    {
        ArgumentNullException.ThrowIfNull(step);
        orthogonalizer ??= new(Group, waited => CommunicationTime += waited) { Compresses = options.Compression is not null };
        step.Orthogonalizer = orthogonalizer;
        localNorm = step.LocalNorm;
        localNorm?.Begin(step);
        StepOutcome local = RunPasses(step);
        localNorm?.End(local);
        return step.Update(AllReduceGradients(step, local));
    }

    /// <inheritdoc/>
    protected override void Dispose(bool disposing)
    {
        if (disposing) DisposeBuckets();
        base.Dispose(disposing);
    }

    private StepOutcome RunPasses(TrainingStep step)
    {
        try
        {
            // The average over ranks divides by the world size; scaling each share by it leaves the mean over samples.
            return step.Backward(WorldSize, BeginLastBackward);
        }
        finally
        {
            observer?.RestoreEarlierGradients();
        }
    }

    private void BeginLastBackward()
    {
        isLastBackward = true;
        observer?.SetEarlierGradientsAside();
    }

    private void MakeBuckets(nn.Module model)
    {
        DisposeBuckets();
        BucketLayout layout = BucketLayouts.Choose(Group, options, overlaps, Choices);
        sparseTables = KeepsSparseGradients ? new SparseTables(model) : null;
        bool sendsUsedRows = !Group.SharesMemory && (layout == BucketLayout.Refined || options.SendsUsedRows);
        embeddings = sendsUsedRows ? new EmbeddingRows(model, IsSparse) : null;
        IReadOnlyList<IReadOnlyList<NamedParameter>> plan = BucketPlan.Of(
            model, options, smallFirst: layout != BucketLayout.Plain, table => IsSparse(table) || embeddings?.Contains(table) == true);
        if (layout == BucketLayout.Refined) plan = BucketPlan.Refine(plan, WorldSize);
        // Automatic compression times each bucket's exchange, which must therefore have the link to itself.
        lanes = BucketLanes.Open(Group, plan.Count, mayOverlap: overlaps && choice is null);
        foreach (IReadOnlyList<NamedParameter> parameters in plan)
        {
            (ProcessGroup lane, TaskScheduler inOrder) = lanes[buckets.Count];
            buckets.Add(options.Compression is { } chosen
                ? new CompressedBucket(lane, parameters, Compression!.Of(parameters[0].Name), chosen, buckets.Count, inOrder)
                : GradientBucket.Create(lane, parameters));
        }

        tails = new float[buckets.OfType<CompressedBucket>().Sum(static bucket => bucket.Tail.Length)];
        audit = new CompressionAudit(Group, [.. buckets.OfType<CompressedBucket>().Select(static bucket => bucket.Average)]);
        choice?.ResetTimings(buckets.Count);
        if (!overlaps || buckets.Count <= 1) return;
        // Compressed buckets call the group from another thread, which would race with the all-reduces of these layers' backward pass.
        if (options.Compression is not null && SyncBatchNorm.IsIn(model)) return;
        observer = new BackwardObserver(model, [.. buckets.Select(static bucket => bucket.Parameters)], StartCompleteBuckets);
    }

    private bool IsSparse(Tensor parameter) => sparseTables?.Contains(parameter) == true;

    private void DisposeBuckets()
    {
        observer?.Dispose();
        observer = null;
        foreach (GradientBucket bucket in buckets) bucket.Dispose();
        buckets.Clear();
        lanes?.Dispose();
        lanes = null;
    }

    // Waits for what the backward pass has started, and sends the rest.
    private StepOutcome AllReduceGradients(TrainingStep? step, StepOutcome local)
    {
        if (WorldSize == 1) return local;
        try
        {
            if (backwardFailure is not null) ExceptionDispatchInfo.Throw(backwardFailure);
            using var noGradient = no_grad();
            GradientBucket? carrier = buckets.Count > 0 && buckets[^1].CarriesScalars ? buckets[^1] : null;
            carrier?.SetScalars(local);
            while (startedBuckets < buckets.Count) StartNextBucket(inBackground: lanes!.AreSeveral && startedBuckets < buckets.Count - 1);
            AverageEmbeddings();
            foreach (GradientBucket bucket in buckets)
            {
                long start = Stopwatch.GetTimestamp();
                bucket.Wait();
                CommunicationTime += Stopwatch.GetElapsedTime(start);
                if (options.Compression is null) bucket.AssignGradients();
            }

            AverageSparseTables();
            if (options.Compression is not null) GiveIfFinite(step);
            return carrier?.GetScalars() ?? Average(local);
        }
        finally
        {
            startedBuckets = 0;
            isLastBackward = false;
            backwardFailure = null;
            observer?.Reset();
        }
    }

    private void AverageSparseTables()
    {
        long start = Stopwatch.GetTimestamp();
        sparseTables?.Average(Group);
        CommunicationTime += Stopwatch.GetElapsedTime(start);
    }

    // No compressed bucket is using the group by now: the last bucket has waited for those on its lane, and has run on this thread.
    private void AverageEmbeddings()
    {
        long start = Stopwatch.GetTimestamp();
        embeddings?.Average(Group);
        CommunicationTime += Stopwatch.GetElapsedTime(start);
    }

    // Without gradients an optimizer does nothing.
    private void GiveIfFinite(TrainingStep? step)
    {
        AverageTails();
        bool finite = buckets.Cast<CompressedBucket>().All(static bucket => bucket.IsFinite);
        finite &= embeddings is not { AreFinite: false };
        finite = step?.CanAllPartitionsStep(finite) ?? finite;
        if (!finite)
        {
            SkippedSteps++;
            embeddings?.DropGradients();
        }

        foreach (CompressedBucket bucket in buckets.Cast<CompressedBucket>())
        {
            bucket.Average.FinishStep(finite);
            if (finite) bucket.AssignGradients();
        }

        audit!.WarnIfCostly();
        if (choice is not null) Review(choice);
    }

    // One call for all buckets, because the network's delay counts once for each call.
    private void AverageTails()
    {
        long start = Stopwatch.GetTimestamp();
        int offset = 0;
        foreach (CompressedBucket bucket in buckets.Cast<CompressedBucket>())
        {
            bucket.Tail.CopyTo(tails.AsSpan(offset));
            offset += bucket.Tail.Length;
        }

        if (offset > 0) Group.AllReduce(tails.AsSpan(), ReduceOperation.Average);
        offset = 0;
        foreach (CompressedBucket bucket in buckets.Cast<CompressedBucket>())
        {
            bucket.SetTail(tails.AsSpan(offset, bucket.Tail.Length));
            offset += bucket.Tail.Length;
        }

        CommunicationTime += Stopwatch.GetElapsedTime(start);
    }

    private void Review(AutoCompression choice)
    {
        long start = Stopwatch.GetTimestamp();
        if (choice.ReselectIfNetworkChanged(buckets.Cast<CompressedBucket>().Select(static bucket => bucket.Average.LastCommunicationTime)))
        {
            foreach (CompressedBucket bucket in buckets.Cast<CompressedBucket>())
            {
                bucket.Average.SwitchMethod(Compression!.Of(bucket.Parameters[0].Name));
            }
        }

        CommunicationTime += Stopwatch.GetElapsedTime(start);
    }

    private void StartNextBucket(bool inBackground)
    {
        GradientBucket bucket = buckets[startedBuckets++];
        long begin = Stopwatch.GetTimestamp();
        localNorm?.Add(bucket.Parameters);
        bucket.MoveGradientsIn();
        long start = Stopwatch.GetTimestamp();
        copyTime += Stopwatch.GetElapsedTime(begin, start);
        if (TraceLog.OfThisProcess is { IsOn: true } trace) trace.Add(TraceKind.Backward, $"bucket {startedBuckets}", begin, start);
        bucket.AllReduce(inBackground);
        CommunicationTime += Stopwatch.GetElapsedTime(start);
    }

    // Runs inside the backward pass, where an exception would end the process: it is kept for the end of the step.
    private void StartCompleteBuckets(int call)
    {
        if (noSyncDepth > 0 || backwardFailure is not null || !(isLastBackward || options.Overlap == true)) return;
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
            backwardFailure = error;
        }
    }
}
