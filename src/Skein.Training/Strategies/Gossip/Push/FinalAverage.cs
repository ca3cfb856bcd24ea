using System.Numerics.Tensors;
using System.Runtime.InteropServices;

namespace Skein.Training;

/// <summary>The end of a push-sum: Σ x / Σ w over those that came.</summary>
/// <param name="Mean">The same on every peer.</param>
/// <param name="Weight">Σ w: the number of peers, as long as nothing was lost.</param>
/// <param name="Distance">√(1/n Σ_i ‖x_i / w_i - mean‖²).</param>
/// <param name="Participants">The ranks that came, in order.</param>
internal sealed record FinalAverage(float[] Mean, double Weight, double Distance, int[] Participants)
{
    private const int HeaderLength = 2 * sizeof(double);
    private const int ModelsPerRound = 4;

    // Shorter slices would cost round trips, and save less memory than a socket's buffer takes.
    private const int MinSliceLength = 1 << 14;

    /// <summary>The parameters to average in one round, so that all peers' slices together are as large as a few models.</summary>
    public static int SliceLength(int parameters, int peers) =>
        Math.Max(MinSliceLength, (int)Math.Ceiling((double)parameters * ModelsPerRound / peers));

    /// <summary>The most bytes of a message.</summary>
    public static int MaximumLength(int parameters, int peers) => checked(HeaderLength + ((parameters + peers) * sizeof(float)));

    /// <summary>Returns what a peer brings.</summary>
    public static byte[] EncodeContribution(ReadOnlySpan<float> x, double weight) =>
        [.. MemoryMarshal.AsBytes(new ReadOnlySpan<double>(in weight)), .. MemoryMarshal.AsBytes(x)];

    /// <summary>Averages one slice of the parameters. The share of a lost peer is null.</summary>
    /// <exception cref="InvalidDataException">Someone brought as many values as no model of ours has.</exception>
    public static FinalAverage OfSlice(byte[]?[] contributions, int parameters)
    {
        var mean = new float[parameters];
        double weight = 0;
        int[] participants = [.. Enumerable.Range(0, contributions.Length).Where(peer => contributions[peer] is not null)];
        foreach (int peer in participants)
        {
            if (contributions[peer]!.Length != sizeof(double) + (parameters * sizeof(float)))
            {
                throw new InvalidDataException(
                    $"rank {peer} sent {contributions[peer]!.Length} bytes for the final average, which does not match the slice's {parameters} "
                    + "parameters");
            }

            TensorPrimitives.Add(mean, ReadVector(contributions[peer]!), mean);
            weight += ReadWeight(contributions[peer]!);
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

    /// <summary>Joins consecutive slices into the message for <see cref="DecodeResult"/>. The peers of the last slice have finished.</summary>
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
            MemoryMarshal.Cast<byte, float>(answer.AsSpan(HeaderLength..end)).ToArray(), header[0], header[1],
            MemoryMarshal.Cast<byte, int>(answer.AsSpan(end)).ToArray());
    }
}
