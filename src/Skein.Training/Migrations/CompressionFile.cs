using System.Runtime.InteropServices;
using System.Text;
using Skein.Core.Files;
using Skein.Training.Checkpointing;
using Skein.Training.Strategies.DataParallelism;

namespace Skein.Training.Migrations;

/// <summary>Reads one rank's compression state, which <c>DataParallel.SaveCompression</c> wrote up to release 0.6.0.</summary>
/// <remarks>
/// Each bucket begins with its method as a string. Version 1 (release 3c5282c) has no header, and holds vectors in which every parameter
/// is padded to a cache line. Version 2 begins with an empty string and the version, and holds the bucket's state tensors by name.
/// </remarks>
internal static class CompressionFile
{
    private const int PaddedTo = 16;

    private static readonly StoredFormat Format = new("skein-compression", 2);

    /// <exception cref="InvalidDataException">The stream is truncated, or is of another model or compression.</exception>
    public static void Read(Stream stream, IReadOnlyList<CompressedBucket> buckets, int rank, int worldSize)
    {
        using var reader = new BinaryReader(stream, Encoding.UTF8, leaveOpen: true);
        // These are copies: the buckets change only when all of the stream has been read.
        StateTensor[][] states = [.. buckets.Select(static bucket => bucket.State().ToArray())];
        try
        {
            bool isNamed = false;
            foreach ((int index, CompressedBucket bucket) in buckets.Index())
            {
                string method = reader.ReadString();
                if (index == 0 && method.Length == 0)
                {
                    Format.Check((stream as FileStream)?.Name ?? "the compression state", reader.ReadInt32());
                    (isNamed, method) = (true, reader.ReadString());
                }

                Expect(method, bucket.Average.Spec.ToString());
                if (isNamed) ReadNamed(reader, states[index]);
                else ReadPadded(reader, bucket, states[index], rank, worldSize);
            }

            foreach (StateTensor part in states.SelectMany(static state => state)) part.Restored?.Invoke();
        }
        catch (EndOfStreamException error)
        {
            throw new InvalidDataException("the compression state is truncated, or was saved for a smaller model", error);
        }
        finally
        {
            foreach (StateTensor part in states.SelectMany(static state => state)) part.Value.Dispose();
        }
    }

    private static void ReadNamed(BinaryReader reader, StateTensor[] state)
    {
        foreach (StateTensor part in state)
        {
            Expect(reader.ReadString(), Describe(part));
            reader.ReadExactly(part.Value.bytes);
        }
    }

    private static void ReadPadded(BinaryReader reader, CompressedBucket bucket, StateTensor[] state, int rank, int worldSize)
    {
        var offsets = new Dictionary<string, int>();
        int length = 0;
        foreach (NamedParameter entry in bucket.Parameters)
        {
            offsets[entry.Name] = length;
            length += (int)(entry.Parameter.numel() + PaddedTo - 1) / PaddedTo * PaddedTo;
        }

        Expect($"{reader.ReadInt32()} values", $"{length} values");
        string method = bucket.Average.Spec.Name;
        if (method is not ("none" or "powersgd"))
        {
            long position = reader.ReadInt64();
            foreach (StateTensor part in Of("position")) MemoryMarshal.Write(part.Value.bytes, in position);
        }

        foreach (StateTensor factor in Of("q")) reader.ReadExactly(factor.Value.bytes);
        var ofAverage = new float[length];
        if (method is "int8" or "signsgd")
        {
            var own = new Range((int)((long)length * rank / worldSize), (int)((long)length * (rank + 1) / worldSize));
            reader.ReadExactly(MemoryMarshal.AsBytes(ofAverage.AsSpan(own)));
            foreach (StateTensor part in Of("average-residual"))
            {
                Span<float> saved = Place(ofAverage, part);
                saved.CopyTo(Values(part));
                saved.Clear();
            }
        }

        foreach (string kind in (string[])["residual", "velocity"])
        {
            if (!Of(kind).Any()) continue;
            var vector = new float[length];
            reader.ReadExactly(MemoryMarshal.AsBytes(vector.AsSpan()));
            // Without padding, a few elements of the average belong to a neighbouring rank. What is owed to them joins this rank's
            // residual, which the next average divides by the world size.
            for (int i = 0; kind == "residual" && i < length; i++) vector[i] += ofAverage[i] * worldSize;
            foreach (StateTensor part in Of(kind)) Place(vector, part).CopyTo(Values(part));
        }

        IEnumerable<StateTensor> Of(string kind) => state.Where(part => part.Kind == $"compression.{kind}");

        Span<float> Place(float[] vector, StateTensor part) =>
            vector.AsSpan(offsets[part.Parameter] + (int)part.Placement.Slice.First, (int)part.Placement.Slice.Count);
    }

    private static Span<float> Values(StateTensor part) => MemoryMarshal.Cast<byte, float>(part.Value.bytes);

    private static string Describe(StateTensor part) => $"{part.Name} with {part.Value.numel()} values";

    private static void Expect(string saved, string here)
    {
        if (saved == here) return;
        throw new InvalidDataException(
            $"the compression state was saved for {saved}, but this strategy has {here}: use the same model, compression and world size");
    }
}
