using System.Text;

namespace Skein.Data.Preprocessing.Encoders;

/// <summary>Counts of values in a stream, grouped by a hash, so that one read finds all those of a range of partitions.</summary>
internal sealed class PartitionedCounts
{
    public const int Partitions = 1024;

    private readonly Stream stream;

    // The position of each partition, followed by the end of the last.
    private readonly long[] starts = new long[Partitions + 1];

    private PartitionedCounts(Stream stream) => this.stream = stream;

    public long Bytes => starts[^1] - starts[0];

    /// <summary>Appends counts to a stream, which must stay open while they are read.</summary>
    public static PartitionedCounts Write(Stream stream, Dictionary<string, long> counts)
    {
        KeyValuePair<string, long>[] entries = [.. counts];
        uint[] partitions = Array.ConvertAll(entries, static entry => (uint)Identifier.Of(entry.Key).Check % Partitions);
        Array.Sort(partitions, entries);

        var written = new PartitionedCounts(stream);
        using var writer = new BinaryWriter(stream, Encoding.UTF8, leaveOpen: true);
        written.starts[0] = stream.Position;
        for (int partition = 0, at = 0; partition < Partitions; partition++)
        {
            for (; at < entries.Length && partitions[at] == partition; at++)
            {
                writer.Write(entries[at].Key);
                writer.Write(entries[at].Value);
            }

            written.starts[partition + 1] = stream.Position;
        }

        return written;
    }

    /// <summary>Enumerates the partitions from <paramref name="first"/> to before <paramref name="end"/>. It moves the stream.</summary>
    public IEnumerable<CountedValue> Read(int first, int end)
    {
        using var reader = new BinaryReader(stream, Encoding.UTF8, leaveOpen: true);
        stream.Position = starts[first];
        while (stream.Position < starts[end]) yield return new(reader.ReadString(), reader.ReadInt64());
    }
}
