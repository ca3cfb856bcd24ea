using System.Numerics;
using System.Numerics.Tensors;
using Skein.Core.Compression.Codecs;
using Skein.Training.Checkpointing;
using Skein.Training.Compression.AllReduce;

namespace Skein.Training.Compression;

/// <summary>
/// Averages one gradient bucket over the ranks with compression, like a communication hook of PyTorch's DDP. It applies error feedback:
/// each rank adds its compression error (the "residual") to its next gradient (Karimireddy et al. 2019, algorithm 2). It can also clip the
/// gradient and apply momentum before compression (Lin et al. 2018, "Deep gradient compression", algorithm 1).
/// </summary>
/// <remarks>
/// <see cref="Average"/> writes only the next residual and velocity, and <see cref="FinishStep"/> commits them. A step that is skipped
/// because any rank's gradient is not finite thus changes no rank's state. Not thread-safe.
/// </remarks>
internal sealed class CompressedAverage
{
    private const int ErrorSampleInterval = 16;

    private readonly ProcessGroup group;
    private readonly CompressionOptions options;
    private readonly IReadOnlyList<ParameterSlot> slots;
    private readonly int length;
    private readonly int index;
    private CompressedAllReduce allReduce;
    private float[] residual;
    private float[] nextResidual;
    // The momentum buffer; empty without momentum.
    private float[] velocity;
    private float[] nextVelocity;
    private long averageCount;

    // These serve only the statistics. The "earlier" ones are the totals of the methods before the last switch.
    private long errorSamples;
    private double relativeErrorSum;
    private long totalTicks;
    private long earlierBytes;
    private TimeSpan earlierCommunicationTime;

    /// <param name="group">The ranks to average over.</param>
    /// <param name="spec">The compression method; not <c>auto</c>.</param>
    /// <param name="options">The settings for clipping, momentum and warm-up.</param>
    /// <param name="slots">The range of each parameter in the bucket.</param>
    /// <param name="length">The bucket's length, which is the total of its parameters, without padding.</param>
    /// <param name="index">The bucket's index, which gives each bucket its own random seed.</param>
    public CompressedAverage(
        ProcessGroup group, CompressionSpec spec, CompressionOptions options, IEnumerable<ParameterSlot> slots, int length, int index)
    {
        this.group = group;
        this.options = options;
        this.slots = [.. slots];
        this.length = length;
        this.index = index;
        Spec = spec;
        allReduce = CreateAllReduce();
        residual = HasErrorFeedback ? new float[length] : [];
        nextResidual = GC.AllocateArray<float>(length, pinned: true);
        velocity = options.Momentum > 0 ? new float[length] : [];
        nextVelocity = options.Momentum > 0 ? new float[length] : [];
    }

    public CompressionSpec Spec { get; private set; }

    /// <summary>The time that the last average spent in collectives.</summary>
    public TimeSpan LastCommunicationTime { get; private set; }

    /// <summary>The bytes that this rank sent for the last average; null until the first one after the warm-up.</summary>
    public long? SteadyBytes { get; private set; }

    /// <summary>The bytes that this rank would send for one average without compression.</summary>
    public long PlainBytes => 2L * (group.WorldSize - 1) * length * sizeof(float) / group.WorldSize;

    /// <summary>This rank's compression error in the last average. Valid until <see cref="FinishStep"/>.</summary>
    public ReadOnlySpan<float> NextResidual => nextResidual;

    public CompressionStatistics Statistics => new(
        BytesSent: earlierBytes + allReduce.BytesSent,
        UncompressedBytes: averageCount * 2 * (group.WorldSize - 1) * length * sizeof(float) / group.WorldSize,
        ComputeTime: options.Clock.GetElapsedTime(0, totalTicks) - earlierCommunicationTime - allReduce.CommunicationTime,
        RelativeError: errorSamples == 0 ? 0 : relativeErrorSum / errorSamples);

    private bool HasErrorFeedback => options.FeedsBackError(Spec);

    /// <summary>
    /// Replaces this rank's gradients by the compressed average over all ranks. Call <see cref="FinishStep"/> afterwards.
    /// </summary>
    /// <returns>False if this rank's gradients are not finite, or too large for a codec. The rank has then sent zeros instead.</returns>
    public bool Average(Span<float> gradients)
    {
        long start = options.Clock.GetTimestamp();
        TimeSpan communicationBefore = allReduce.CommunicationTime;
        bool isFinite = Magnitude.FindLargest(gradients) <= Codec.LargestValue;
        if (!isFinite) gradients.Clear();

        // Clip, apply momentum, add the residual, and average.
        if (options.ClipNorm is { } norm) Clip(gradients, norm / Math.Sqrt(group.WorldSize));
        if (velocity.Length > 0)
        {
            TensorPrimitives.MultiplyAdd(velocity, (float)options.Momentum, gradients, nextVelocity);
            nextVelocity.CopyTo(gradients);
        }

        if (residual.Length > 0) TensorPrimitives.Add(gradients, residual, gradients);
        AllReduceAndMeasure(gradients);
        if (velocity.Length > 0 && Spec.IsSparse) MaskVelocity();

        LastCommunicationTime = allReduce.CommunicationTime - communicationBefore;
        totalTicks += options.Clock.GetTimestamp() - start;
        return isFinite;
    }

    /// <summary>Commits the residual and the velocity of the last average if the step is applied, and otherwise discards them.</summary>
    public void FinishStep(bool apply)
    {
        allReduce.FinishStep(apply);
        if (!apply) return;
        if (HasErrorFeedback) (residual, nextResidual) = (nextResidual, residual);
        else residual = [];
        (velocity, nextVelocity) = (nextVelocity, velocity);
    }

    /// <summary>Changes the compression method between two steps. The residual carries over to the next average.</summary>
    public void SwitchMethod(CompressionSpec spec)
    {
        if (spec == Spec) return;
        if (residual.Length == 0) residual = new float[length];
        allReduce.AddAverageResidual(residual);
        earlierBytes += allReduce.BytesSent;
        earlierCommunicationTime += allReduce.CommunicationTime;
        Spec = spec;
        allReduce = CreateAllReduce();
    }

    /// <summary>
    /// Returns the checkpoint state, by parameter name. Only the mean of the ranks' residuals matters, so a job can resume with another
    /// world size.
    /// </summary>
    public IEnumerable<StateTensor> State()
    {
        foreach (ParameterSlot slot in slots)
        {
            var placement = new Placement(TensorSlice.Whole(slot.Shape), StateRule.Averaged, group.Rank, group.WorldSize);
            if (residual.Length > 0)
            {
                yield return StateTensor.OfArray("compression.residual", slot.Name, residual, slot.Offset, placement);
            }

            if (velocity.Length > 0)
            {
                yield return StateTensor.OfArray("compression.velocity", slot.Name, velocity, slot.Offset, placement);
            }
        }

        foreach (StateTensor part in allReduce.State(slots)) yield return part;
    }

    /// <summary>Combines the statistics of several buckets. Their relative errors are weighted by bucket length.</summary>
    public static CompressionStatistics Sum(IReadOnlyList<CompressedAverage> averages)
    {
        CompressionStatistics[] perBucket = [.. averages.Select(static average => average.Statistics)];
        double values = averages.Sum(static average => (double)average.length);
        return new CompressionStatistics(
            perBucket.Sum(static bucket => bucket.BytesSent),
            perBucket.Sum(static bucket => bucket.UncompressedBytes),
            TimeSpan.FromTicks(perBucket.Sum(static bucket => bucket.ComputeTime.Ticks)),
            values > 0 ? averages.Zip(perBucket, (average, statistics) => statistics.RelativeError * average.length / values).Sum() : 0);
    }

    /// <summary>Averages the values, writes the next residual, and records the bytes sent and the relative compression error.</summary>
    private void AllReduceAndMeasure(Span<float> values)
    {
        // Without error feedback, the residual serves only the statistics, so it is computed only in some steps.
        bool computesResidual = HasErrorFeedback || averageCount % ErrorSampleInterval == 0;
        double inputNorm = computesResidual ? TensorPrimitives.Norm<float>(values) : 0;
        long sentBefore = allReduce.BytesSent;
        allReduce.Average(values, computesResidual ? nextResidual : default);

        averageCount++;
        if (averageCount > options.WarmupSteps) SteadyBytes = allReduce.BytesSent - sentBefore;
        if (!computesResidual) return;
        errorSamples++;
        if (inputNorm > 0) relativeErrorSum += TensorPrimitives.Norm<float>(nextResidual) / inputNorm;
    }

    private CompressedAllReduce CreateAllReduce()
    {
        // A shared codec makes the same random choices on all ranks, so that payloads can be summed. A local codec has a seed for each
        // rank.
        long seed = unchecked((options.Seed * 1_000_003) + index);
        Codec CreateSharedCodec() => Spec.CreateCodec(seed, options.WarmupSteps);
        Codec CreateLocalCodec() => Spec.CreateCodec(unchecked((seed * 1_000_003) + group.Rank + 1), options.WarmupSteps);

        CompressedAllReduce created = (Spec.IsCustom ? null : Spec.Name) switch
        {
            "none" => new PlainAllReduce(group),
            "fp16" => new Float16AllReduce(group, CreateSharedCodec(), length),
            "bf16" => new ReducedAllReduce<BFloat16>(group, CreateSharedCodec(), headerLength: 0, length),
            "topk" => new GatheredAllReduce(group, CreateLocalCodec(), length),
            "randomk" => new ReducedAllReduce<float>(group, CreateSharedCodec(), RandomKCodec.HeaderLength, length),
            "powersgd" => new PowerSgdAllReduce(group, slots, (int)Spec.Parameter, seed),
            "auto" => throw new NotSupportedException(
                $"compression {Spec} cannot run directly: it must first be resolved to a concrete method"),
            _ => new TwoPassAllReduce(group, CreateLocalCodec(), length, HasErrorFeedback),
        };
        created.Clock = options.Clock;
        return created;
    }

    private static void Clip(Span<float> values, double max)
    {
        double norm = TensorPrimitives.Norm<float>(values);
        if (norm > max) TensorPrimitives.Multiply(values, (float)(max / norm), values);
    }

    /// <summary>
    /// Zeroes the velocity of the values that were sent, so that stale momentum does not push them further (Lin et al. 2018, "momentum
    /// factor masking").
    /// </summary>
    private void MaskVelocity()
    {
        // A value is unsent if all of it (velocity plus old residual) is in the new residual, bit for bit.
        int i = 0;
        for (; i <= length - Vector<float>.Count; i += Vector<float>.Count)
        {
            var next = new Vector<float>(nextVelocity, i);
            Vector<int> unsent = Vector.Equals(next + new Vector<float>(residual, i), new Vector<float>(nextResidual, i));
            Vector.ConditionalSelect(unsent, next, Vector<float>.Zero).CopyTo(nextVelocity, i);
        }

        for (; i < length; i++)
        {
            if (nextVelocity[i] + residual[i] != nextResidual[i]) nextVelocity[i] = 0;
        }
    }
}
