using System.Numerics.Tensors;
using System.Runtime.InteropServices;

namespace Skein.Training.Strategies.Gossip.Push;

/// <summary>
/// The exact average of a push-sum, Σx / Σw, where each peer has a parameter vector x and a weight w. Rank 0 computes it slice by slice
/// from the peers' contributions, and then broadcasts it.
/// </summary>
/// <param name="Mean">The averaged parameters.</param>
/// <param name="Weight">Σw, which equals the number of peers unless one was lost.</param>
/// <param name="Distance">The consensus distance before averaging: √(1/n Σ_i ‖x_i / w_i - mean‖²).</param>
/// <param name="Participants">The ranks that contributed, in ascending order.</param>
internal sealed record FinalAverage(float[] Mean, double Weight, double Distance, int[] Participants)
{
    // A result has the weight and the distance, followed by the mean and the participants.
    private const int HeaderLength = 2 * sizeof(double);
    private const int ModelsPerRound = 4;

    // Shorter slices would cost round trips, and save less memory than a socket's buffer takes.
    private const int MinSliceLength = 1 << 14;

    /// <summary>Returns the number of parameters to average in one round, so that rank 0 holds only a few models' worth at once.</summary>
    public static int SliceLength(int parameters, int peers) =>
        Math.Max(MinSliceLength, (int)Math.Ceiling((double)parameters * ModelsPerRound / peers));

    /// <summary>Returns the length in bytes of a result from all peers, which is the longest message.</summary>
    public static int MaximumLength(int parameters, int peers) => checked(HeaderLength + ((parameters + peers) * sizeof(float)));

    /// <summary>Encodes a peer's weight, followed by a slice of its vector.</summary>
    public static byte[] EncodeContribution(ReadOnlySpan<float> x, double weight) =>
        [.. MemoryMarshal.AsBytes(new ReadOnlySpan<double>(in weight)), .. MemoryMarshal.AsBytes(x)];

    /// <summary>Averages one slice of the parameters. A lost peer's contribution is null.</summary>
    /// <exception cref="InvalidDataException">A contribution has the wrong length.</exception>
    public static FinalAverage OfSlice(byte[]?[] contributions, int parameters)
    {
        var mean = new float[parameters];
        double weight = 0;
        int[] participants = [.. Enumerable.Range(0, contributions.Length).Where(peer => contributions[peer] is not null)];
        foreach (int peer in participants)
        {
            byte[] contribution = contributions[peer]!;
            if (contribution.Length != sizeof(double) + (parameters * sizeof(float)))
            {
                throw new InvalidDataException(
                    $"rank {peer} sent {contribution.Length} bytes for the final average, which does not match the slice's {parameters} "
                    + "parameters");
            }

            TensorPrimitives.Add(mean, ReadVector(contribution), mean);
            weight += ReadWeight(contribution);
        }

        TensorPrimitives.Divide(mean, (float)weight, mean);
        double squares = 0;
        var estimate = new float[parameters];
        foreach (int peer in participants)
        {
            TensorPrimitives.Divide(ReadVector(contributions[peer]!), (float)ReadWeight(contributions[peer]!), estimate);
            double distance = TensorPrimitives.Distance<float>(estimate, mean);
            squares += distance * distance;
        }

        return new FinalAverage(mean, weight, Math.Sqrt(squares / participants.Length), participants);

        static double ReadWeight(byte[] bytes) => MemoryMarshal.Read<double>(bytes);

        static ReadOnlySpan<float> ReadVector(byte[] bytes) => MemoryMarshal.Cast<byte, float>(bytes.AsSpan(sizeof(double)));
    }

    /// <summary>
    /// Joins consecutive slices into the message for <see cref="DecodeResult"/>. The weight and participants are those of the last slice.
    /// </summary>
    public static byte[] EncodeResult(IReadOnlyList<FinalAverage> slices)
    {
        FinalAverage last = slices[^1];
        double[] header = [last.Weight, Math.Sqrt(slices.Sum(static slice => slice.Distance * slice.Distance))];
        var answer = new byte[MaximumLength(slices.Sum(static slice => slice.Mean.Length), last.Participants.Length)];
        using var writer = new MemoryStream(answer);
        writer.Write(MemoryMarshal.AsBytes(header.AsSpan()));
        foreach (FinalAverage slice in slices) writer.Write(MemoryMarshal.AsBytes(slice.Mean.AsSpan()));
        writer.Write(MemoryMarshal.AsBytes(last.Participants.AsSpan()));
        return answer;
    }

    /// <exception cref="InvalidDataException">The answer does not fit the model or the number of peers.</exception>
    public static FinalAverage DecodeResult(byte[] answer, int parameters, int peers)
    {
        int end = HeaderLength + (parameters * sizeof(float));
        if (answer.Length <= end || (answer.Length - end) % sizeof(int) != 0
            || MemoryMarshal.Cast<byte, int>(answer.AsSpan(end)).ContainsAnyExceptInRange(0, peers - 1))
        {
            throw new InvalidDataException(
                $"rank 0 sent a final average of {answer.Length} bytes that does not fit {parameters} parameters and {peers} ranks");
        }

        ReadOnlySpan<double> header = MemoryMarshal.Cast<byte, double>(answer.AsSpan(0, HeaderLength));
        return new FinalAverage(
            Mean: MemoryMarshal.Cast<byte, float>(answer.AsSpan(HeaderLength..end)).ToArray(), Weight: header[0], Distance: header[1],
            Participants: MemoryMarshal.Cast<byte, int>(answer.AsSpan(end)).ToArray());
    }
}
