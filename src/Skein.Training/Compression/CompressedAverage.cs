using System.Numerics;
using System.Numerics.Tensors;
using Skein.Collectives;
using Skein.Training.Checkpointing;
using Skein.Training.Compression.AllReduce;
using Skein.Training.Compression.Codecs;

namespace Skein.Training.Compression;

/// <summary>
/// Averages one bucket's gradients over the ranks, compressed, and remembers on each rank what has not been sent yet: error
/// feedback (Karimireddy et al. 2019, algorithm 2) and, where wanted, momentum before compression (Lin et al. 2018,
/// algorithm 1).
/// </summary>
/// <remarks>
/// An average's effect on the state is settled apart, so that a step which turns out to be unusable on any rank leaves no
/// trace on all of them. One thread at a time.
/// </remarks>
internal sealed class CompressedAverage
{
    private const int ObservationInterval = 16;

    private readonly ProcessGroup group;
    private readonly CompressionOptions options;
    private readonly IReadOnlyList<ParameterSlot> slots;
    private readonly int length;
    private readonly int index;
    private CompressedAllReduce allReduce;
    private float[] residual;
    private float[] nextResidual;
    private float[] velocity;
    private float[] nextVelocity;
    private long averages;
    private long observations;
    private long ticks;
    private long earlierBytes;
    private TimeSpan earlierCommunicationTime;
    private double relativeErrorSum;

    /// <param name="group">The ranks.</param>
    /// <param name="spec">The method; not auto.</param>
    /// <param name="options">What else is to be done.</param>
    /// <param name="slots">Where the parameters lie.</param>
    /// <param name="length">The number of values, which are the parameters' and no others.</param>
    /// <param name="index">Tells this rank's averages apart, for other random choices.</param>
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

    /// <summary>The time that the last average has waited for other ranks.</summary>
    public TimeSpan LastCommunicationTime { get; private set; }

    /// <summary>The bytes that this rank sent for the last average; null until the first one after the warm-up.</summary>
    public long? SteadyBytes { get; private set; }

    /// <summary>The bytes that this rank would send for one average without compression.</summary>
    public long PlainBytes => 2L * (group.WorldSize - 1) * length * sizeof(float) / group.WorldSize;

    /// <summary>The part of the last average's values that was not sent, until it is settled.</summary>
    public ReadOnlySpan<float> NextResidual => nextResidual;

    public CompressionStatistics Statistics => new(
        earlierBytes + allReduce.BytesSent, averages * 2 * (group.WorldSize - 1) * length * sizeof(float) / group.WorldSize,
        options.Clock.GetElapsedTime(0, ticks) - earlierCommunicationTime - allReduce.CommunicationTime,
        observations == 0 ? 0 : relativeErrorSum / observations);

    private bool HasErrorFeedback => options.FeedsBackError(Spec);

    /// <summary>Goes on with another method between two steps. What has not been sent yet comes with the next average.</summary>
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

    /// <summary>Adds up what several averages have done.</summary>
    public static CompressionStatistics Sum(IReadOnlyList<CompressedAverage> averages)
    {
        CompressionStatistics[] all = [.. averages.Select(static average => average.Statistics)];
        double values = averages.Sum(static average => (double)average.length);
        return new CompressionStatistics(
            all.Sum(static average => average.BytesSent),
            all.Sum(static average => average.UncompressedBytes),
            TimeSpan.FromTicks(all.Sum(static average => average.ComputeTime.Ticks)),
            values > 0 ? averages.Zip(all, (average, statistics) => statistics.RelativeError * average.length / values).Sum() : 0);
    }

    /// <summary>
    /// Replaces this rank's gradients by the ranks' average, as far as it got through. Call <see cref="FinishStep"/> after it.
    /// </summary>
    /// <returns>False when this rank's gradients are not finite, or beyond what codecs take; it has then sent zeros for them.</returns>
    public bool Average(Span<float> gradients)
    {
        long start = options.Clock.GetTimestamp();
        TimeSpan before = allReduce.CommunicationTime;
        bool finite = Magnitude.FindLargest(gradients) <= Codec.LargestValue;
        if (!finite) gradients.Clear();
        if (options.ClipNorm is { } norm) Clip(gradients, norm / Math.Sqrt(group.WorldSize));
        if (velocity.Length > 0)
        {
            TensorPrimitives.MultiplyAdd(velocity, (float)options.Momentum, gradients, nextVelocity);
            nextVelocity.CopyTo(gradients);
        }

        if (residual.Length > 0) TensorPrimitives.Add(gradients, residual, gradients);
        // What is not needed later is looked at now and then only.
        bool observed = HasErrorFeedback || averages % ObservationInterval == 0;
        double inputNorm = observed ? TensorPrimitives.Norm<float>(gradients) : 0;
        long sentBefore = allReduce.BytesSent;
        allReduce.Average(gradients, observed ? nextResidual : default);
        averages++;
        if (averages > options.WarmupSteps) SteadyBytes = allReduce.BytesSent - sentBefore;
        if (observed)
        {
            observations++;
            if (inputNorm > 0) relativeErrorSum += TensorPrimitives.Norm<float>(nextResidual) / inputNorm;
        }

        if (velocity.Length > 0 && Spec.IsSparse) MaskVelocity();
        LastCommunicationTime = allReduce.CommunicationTime - before;
        ticks += options.Clock.GetTimestamp() - start;
        return finite;
    }

    /// <summary>Keeps the state that the last average has led to, or forgets it when the step is not to count on any rank.</summary>
    public void FinishStep(bool apply)
    {
        allReduce.FinishStep(apply);
        if (!apply) return;
        if (HasErrorFeedback) (residual, nextResidual) = (nextResidual, residual);
        else residual = [];
        (velocity, nextVelocity) = (nextVelocity, velocity);
    }

    /// <summary>
    /// Returns the state between two averages, by the parameters' names. The ranks' mean of what they have kept is what has still to be
    /// sent.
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

    private CompressedAllReduce CreateAllReduce()
    {
        // A shared codec makes the same random choices on all ranks.
        long seed = unchecked((options.Seed * 1_000_003) + index);
        Codec CreateSharedCodec() => Spec.CreateCodec(seed, options.WarmupSteps);
        Codec CreateLocalCodec()
        {
            Codec codec = Spec.CreateCodec(unchecked((seed * 1_000_003) + group.Rank + 1), options.WarmupSteps);
            if (codec is QsgdCodec qsgd) qsgd.MayWriteRice = true;
            return codec;
        }

        CompressedAllReduce created = (Spec.IsCustom ? null : Spec.Name) switch
        {
            "none" => new PlainAllReduce(group),
            "fp16" => new Float16AllReduce(group, CreateSharedCodec(), length),
            "bf16" => new ReducedAllReduce<BFloat16>(group, CreateSharedCodec(), headerLength: 0, length),
            "topk" => new GatheredAllReduce(group, CreateLocalCodec(), length),
            "randomk" => new ReducedAllReduce<float>(group, CreateSharedCodec(), PayloadLayout.RandomKHead, length),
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
    /// Stops momentum where a value has been sent, or it would push stale values on (Lin et al. 2018, "momentum factor masking").
    /// </summary>
    private void MaskVelocity()
    {
        // A value of which nothing was sent is kept to the last bit.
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
