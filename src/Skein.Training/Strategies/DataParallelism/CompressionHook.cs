using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using static TorchSharp.torch;

namespace Skein.Training.Strategies.DataParallelism;

/// <summary>
/// The gradient compression of <see cref="DataParallel"/>, like a communication hook of PyTorch's DDP. It creates buckets whose all-reduce
/// is compressed, and skips a step on all ranks if any rank's gradients are not finite. Not thread-safe.
/// </summary>
/// <param name="group">The data-parallel ranks.</param>
/// <param name="options">The compression settings.</param>
/// <param name="addWait">Receives the time spent in collectives.</param>
internal sealed class CompressionHook(ProcessGroup group, CompressionOptions options, Action<TimeSpan> addWait)
{
    private readonly List<CompressedBucket> buckets = [];

    // The concatenated tails of the buckets: their flags and scalars, which must not be compressed.
    private float[] tails = [];
    private CompressionAudit? audit;

    // Selects the method of the "auto" rule from measured times. Null without that rule.
    private AutoCompression? autoCompression;

    /// <summary>The rules in use, with the currently selected method in place of <c>auto</c>.</summary>
    public CompressionRules Rules => autoCompression is null ? options.Rules : options.Rules.With(autoCompression.Method);

    /// <summary>Whether the method is selected by timing each bucket's exchange.</summary>
    public bool IsAutomatic => autoCompression is not null;

    /// <summary>The number of steps that were skipped because of non-finite gradients.</summary>
    public long SkippedSteps { get; private set; }

    /// <summary>The compressed all-reduce of each bucket.</summary>
    public IEnumerable<CompressedAverage> Averages => buckets.Select(static bucket => bucket.Average);

    /// <summary>Starts the automatic selection of a method, if the rules ask for it. All ranks call it once, before any bucket.</summary>
    public void Prepare(nn.Module model)
    {
        if (options.Rules.Common == CompressionSpec.Auto) autoCompression = new AutoCompression(group, options, model);
    }

    /// <summary>
    /// Creates the next bucket, which the caller must dispose. Call <see cref="FinishAddingBuckets"/> after the last one.
    /// </summary>
    public GradientBucket AddBucket(ProcessGroup lane, IReadOnlyList<NamedParameter> parameters, TaskScheduler scheduler)
    {
        var bucket = new CompressedBucket(lane, parameters, Rules.Of(parameters[0].Name), options, buckets.Count, scheduler);
        buckets.Add(bucket);
        return bucket;
    }

    public void FinishAddingBuckets()
    {
        tails = new float[buckets.Sum(static bucket => bucket.Tail.Length)];
        audit = new CompressionAudit(group, [.. Averages]);
        autoCompression?.ResetTimings(buckets.Count);
    }

    public void ClearBuckets() => buckets.Clear();

    /// <summary>Lists the state to checkpoint, such as the residuals of error feedback.</summary>
    public IEnumerable<StateTensor> State() => buckets.SelectMany(static bucket => bucket.State());

    /// <summary>
    /// Gives the parameters their averaged gradients, once every bucket's all-reduce has ended. If any gradient is not finite, they get
    /// none, so that the optimizer skips the step. Collective.
    /// </summary>
    /// <param name="step">The running step; null if the program runs the backward pass itself.</param>
    /// <param name="embeddings">The embedding tables that were averaged outside the buckets; null if there are none.</param>
    public void AssignGradientsIfFinite(TrainingStep? step, EmbeddingRows? embeddings)
    {
        using (new CommunicationTimer(addWait)) AllReduceTails();
        bool isFinite = buckets.All(static bucket => bucket.IsFinite) && embeddings is not { AreFinite: false };
        isFinite = step?.CanAllPartitionsStep(isFinite) ?? isFinite;
        if (!isFinite)
        {
            SkippedSteps++;
            embeddings?.DropGradients();
        }

        foreach (CompressedBucket bucket in buckets)
        {
            bucket.Average.FinishStep(isFinite);
            if (isFinite) bucket.AssignGradients();
        }

        audit!.WarnIfCostly();
        if (autoCompression is not null) SwitchMethodIfDue(autoCompression);
    }

    // One all-reduce for all buckets, because each call pays the network's latency.
    private void AllReduceTails()
    {
        int offset = 0;
        foreach (CompressedBucket bucket in buckets)
        {
            bucket.Tail.CopyTo(tails.AsSpan(offset));
            offset += bucket.Tail.Length;
        }

        if (offset > 0) group.AllReduce(tails.AsSpan(), ReduceOperation.Average);

        offset = 0;
        foreach (CompressedBucket bucket in buckets)
        {
            bucket.SetTail(tails.AsSpan(offset, bucket.Tail.Length));
            offset += bucket.Tail.Length;
        }
    }

    private void SwitchMethodIfDue(AutoCompression autoCompression)
    {
        using var timer = new CommunicationTimer(addWait);
        if (!autoCompression.ReselectIfNetworkChanged(Averages.Select(static average => average.LastCommunicationTime))) return;
        foreach (CompressedBucket bucket in buckets) bucket.Average.SwitchMethod(Rules.Of(bucket.Parameters[0].Name));
    }
}
