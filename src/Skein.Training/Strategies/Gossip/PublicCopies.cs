using System.Diagnostics;
using Skein.Training.Checkpointing;
using Skein.Training.Compression;
using TensorPrimitives = System.Numerics.Tensors.TensorPrimitives;

namespace Skein.Training.Strategies.Gossip;

/// <summary>
/// The state of CHOCO-SGD, which is gossip with compression (Koloskova, Stich and Jaggi 2019, algorithm 2). Not thread-safe.
/// </summary>
/// <remarks>
/// Each peer i has a public copy x̂_i of its parameters x_i, which its neighbours also know. In each step, the peer sends the compressed
/// difference x_i - x̂_i, and everyone adds it to x̂_i. The neighbours' copies are needed only in the weighted sum Σ_j W_ij x̂_j, where W
/// is the mixing matrix, so only x̂_i and that sum are stored. A step calls <see cref="EncodeDifference"/>, then
/// <see cref="AddToWeightedSum"/> for each neighbour's message, and then <see cref="ComputeChange"/>.
/// </remarks>
internal sealed class PublicCopies
{
    /// <summary>The prefix of the copies' names in a checkpoint.</summary>
    public const string Kind = "gossip.public";

    private readonly Codec codec;
    private readonly float[] localCopy;
    private readonly float[] weightedSum;
    private readonly float[] decoded;
    private double sumOfRelativeErrors;
    private long messages;
    private long ticks;

    /// <summary>Starts all copies at <paramref name="initial"/>, which must be the same on every peer.</summary>
    public PublicCopies(CompressionSpec compression, long seed, ReadOnlySpan<float> initial)
    {
        codec = compression.CreateCodec(seed);
        localCopy = initial.ToArray();
        weightedSum = initial.ToArray();
        decoded = new float[initial.Length];
        Capacity = codec.MaxEncodedLength(initial.Length);
    }

    /// <summary>The time that <see cref="EncodeDifference"/> has taken.</summary>
    public TimeSpan ComputeTime => Stopwatch.GetElapsedTime(0, ticks);

    /// <summary>The mean compression error of a message, relative to the norm of the uncompressed difference.</summary>
    public double RelativeError => messages == 0 ? 0 : sumOfRelativeErrors / messages;

    /// <summary>The maximum length of a message, in bytes.</summary>
    public int Capacity { get; }

    /// <summary>Computes the change of the parameters, γ Σ_j W_ij (x̂_j - x̂_i), where γ is the consensus step.</summary>
    public void ComputeChange(double consensusStep, Span<float> change)
    {
        TensorPrimitives.Subtract(weightedSum, localCopy, change);
        TensorPrimitives.Multiply(change, (float)consensusStep, change);
    }

    /// <summary>Compresses x_i - x̂_i into a payload, and adds the compressed difference to x̂_i and to the weighted sum.</summary>
    /// <param name="values">The parameters x_i.</param>
    /// <param name="selfWeight">The mixing weight W_ii.</param>
    /// <param name="payload">The destination, of at least <see cref="Capacity"/> bytes.</param>
    /// <returns>The payload's length in bytes.</returns>
    public int EncodeDifference(ReadOnlySpan<float> values, double selfWeight, Span<byte> payload)
    {
        long start = Stopwatch.GetTimestamp();
        TensorPrimitives.Subtract(values, localCopy, decoded);
        double differenceNorm = TensorPrimitives.Norm<float>(decoded);
        int length = codec.Encode(decoded, payload);
        AddToWeightedSum(payload[..length], selfWeight);
        // That call has left the decompressed difference in decoded.
        TensorPrimitives.Add(localCopy, decoded, localCopy);
        if (differenceNorm > 0) sumOfRelativeErrors += TensorPrimitives.Distance<float>(values, localCopy) / differenceNorm;
        messages++;
        ticks += Stopwatch.GetTimestamp() - start;
        return length;
    }

    /// <summary>Decodes a peer's compressed difference, and adds it to the weighted sum with that peer's mixing weight.</summary>
    /// <exception cref="InvalidDataException">The payload does not encode a vector of the model's size.</exception>
    public void AddToWeightedSum(ReadOnlySpan<byte> payload, double weight)
    {
        codec.Decode(payload, decoded);
        TensorPrimitives.MultiplyAdd(decoded, (float)weight, weightedSum, weightedSum);
    }

    /// <summary>
    /// Returns the checkpoint state: the codec's position, and the copies by parameter name. The copies are valid only for the same number
    /// of ranks and the same graph.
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

    /// <summary>Restarts all copies at <paramref name="initial"/>, which must be the same on every peer.</summary>
    public void Reset(ReadOnlySpan<float> initial)
    {
        initial.CopyTo(localCopy);
        initial.CopyTo(weightedSum);
    }
}
