using System.Diagnostics;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using TensorPrimitives = System.Numerics.Tensors.TensorPrimitives;

namespace Skein.Training;

/// <summary>
/// The copy of a peer's parameters that all neighbours know in CHOCO-SGD (Koloskova, Stich and Jaggi 2019, algorithm 2): x̂, to which every
/// compressed difference that was sent is added, and the weighted sum Σ_j W_ij x̂_j of the peer's and its neighbours' copies, which is all
/// that is needed of theirs. Not thread-safe.
/// </summary>
internal sealed class PublicCopies
{
    /// <summary>The beginning of their state's names.</summary>
    public const string Kind = "gossip.public";

    private readonly Codec codec;
    private readonly float[] localCopy;
    private readonly float[] weightedSum;
    private readonly float[] decoded;
    private double sumOfRelativeErrors;
    private long messages;
    private long ticks;

    /// <summary>All copies begin with <paramref name="initial"/>, which is the same on every peer.</summary>
    public PublicCopies(CompressionSpec compression, long seed, ReadOnlySpan<float> initial)
    {
        codec = compression.CreateCodec(seed);
        localCopy = initial.ToArray();
        weightedSum = initial.ToArray();
        decoded = new float[initial.Length];
        Capacity = codec.MaxEncodedLength(initial.Length);
    }

    /// <summary>
    /// The copies by the parameters' names, of use to as many ranks in the same graph only, and how many messages were encoded.
    /// </summary>
    public IEnumerable<StateTensor> State(int rank, int ranks, FlatParameters parameters)
    {
        yield return StateTensor.OfNumber(
            "gossip.codec-position", "", codec.Position, Placement.Whole(), restored => codec.Position = restored);
        foreach ((string name, int offset, long[] shape) in parameters.Places)
        {
            var placement = new Placement(TensorSlice.Whole(shape), StateRule.Dropped, rank, ranks);
            yield return StateTensor.OfArray(Kind, name, localCopy, offset, placement);
            yield return StateTensor.OfArray($"{Kind}-mixed", name, weightedSum, offset, placement);
        }
    }

    /// <summary>All copies begin anew, with values that are the same on every peer.</summary>
    public void Reset(ReadOnlySpan<float> initial)
    {
        initial.CopyTo(localCopy);
        initial.CopyTo(weightedSum);
    }

    /// <summary>The time that <see cref="EncodeDifference"/> has taken.</summary>
    public TimeSpan ComputeTime => Stopwatch.GetElapsedTime(0, ticks);

    /// <summary>The mean over messages of what was left out, relative to the difference.</summary>
    public double RelativeError => messages == 0 ? 0 : sumOfRelativeErrors / messages;

    /// <summary>The most bytes of a message.</summary>
    public int Capacity { get; }

    /// <summary>Writes the compressed difference of <paramref name="values"/> to the own copy, and moves the copy by it.</summary>
    /// <param name="values">The parameters.</param>
    /// <param name="selfWeight">W_ii.</param>
    /// <param name="payload">At least <see cref="Capacity"/> bytes.</param>
    /// <returns>The bytes used.</returns>
    public int EncodeDifference(ReadOnlySpan<float> values, double selfWeight, Span<byte> payload)
    {
        long start = Stopwatch.GetTimestamp();
        TensorPrimitives.Subtract(values, localCopy, decoded);
        double differenceNorm = TensorPrimitives.Norm<float>(decoded);
        int length = codec.Encode(decoded, payload);
        AddToWeightedSum(payload[..length], selfWeight);
        TensorPrimitives.Add(localCopy, decoded, localCopy);
        if (differenceNorm > 0) sumOfRelativeErrors += TensorPrimitives.Distance<float>(values, localCopy) / differenceNorm;
        messages++;
        ticks += Stopwatch.GetTimestamp() - start;
        return length;
    }

    /// <summary>Moves a copy by what was received, or published.</summary>
    /// <exception cref="InvalidDataException">No such payload is encoded from as many values.</exception>
    public void AddToWeightedSum(ReadOnlySpan<byte> payload, double weight)
    {
        codec.Decode(payload, decoded);
        TensorPrimitives.MultiplyAdd(decoded, (float)weight, weightedSum, weightedSum);
    }

    /// <summary>γ Σ_j W_ij (x̂_j - x̂_i).</summary>
    public void ComputeChange(double consensusStep, Span<float> change)
    {
        TensorPrimitives.Subtract(weightedSum, localCopy, change);
        TensorPrimitives.Multiply(change, (float)consensusStep, change);
    }
}
