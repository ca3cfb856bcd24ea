using System.Numerics;
using System.Runtime.CompilerServices;
using System.Runtime.InteropServices;
using Skein.Core.Numerics;

namespace Skein.Workloads.Language.Corpus;

/// <summary>
/// The values of a tokenized corpus as one array, which does not depend on how it was cut into segments. A rank reads only the parts that
/// it holds. It finds them in its cache, or else receives them from another rank, so hosts need not share a disk. Reading is thread-safe.
/// </summary>
internal sealed class TokenCorpus : TokenSource
{
    // Bounds the memory of a rank from which many others want a segment.
    private const int MaxSentAtOnce = 4;

    private readonly SegmentStore store;
    private readonly Segment[] segments;
    private readonly int width;
    private readonly ReadingGroup group;

    // The position of each segment's first value, and the rank that always has it open.
    private readonly long[] starts;
    private readonly int[] keepers;

    /// <param name="store">This rank's segments.</param>
    /// <param name="segments">All segments, in order.</param>
    /// <param name="writers">The number of ranks that wrote them.</param>
    /// <param name="width">The size of a value.</param>
    /// <param name="group">The ranks that read them.</param>
    public TokenCorpus(SegmentStore store, Segment[] segments, int writers, int width, ReadingGroup group)
    {
        this.store = store;
        this.segments = segments;
        this.width = width;
        this.group = group;
        starts = new long[segments.Length + 1];
        keepers = new int[segments.Length];
        foreach ((int at, Segment segment) in segments.Index())
        {
            starts[at + 1] = starts[at] + (segment.ValueBytes / width);
            keepers[at] = writers == group.Size ? segment.Rank : (int)((long)at * group.Size / segments.Length);
        }
    }

    public override long Length => starts[^1];

    /// <summary>The number of sequences or passages on all ranks.</summary>
    public long Records => segments.Sum(static segment => (long)segment.Records);

    private IEnumerable<int> Share => Enumerable.Range(0, segments.Length).Where(at => keepers[at] == group.Rank);

    /// <summary>Returns the checksum of all values.</summary>
    public uint ComputeChecksum() => segments.Aggregate(0u, static (sum, next) => Crc32C.Join(sum, next.Checksum, next.ValueBytes));

    /// <summary>Returns the segments that are in no rank's cache. If there are none, each goes to its keeper. Collective.</summary>
    public Segment[] HoldShare()
    {
        int[][] missing = FindMissing(Share);
        int[] wanted = [.. missing.SelectMany(static own => own)];
        if (wanted.Length == 0) return [];

        int[][] offers = group.Gather(Array.FindAll(wanted, at => store.TryOpen(segments[at])));
        var senders = new int[segments.Length];
        Array.Fill(senders, -1);
        foreach ((int rank, int[] offered) in offers.Index())
        {
            foreach (int at in offered) senders[at] = rank;
        }

        Segment[] lost = [.. wanted.Where(at => senders[at] < 0).Select(at => segments[at])];
        if (lost is []) Transfer(missing, senders);
        return lost;
    }

    /// <summary>Makes ranges readable on this rank. Collective.</summary>
    /// <exception cref="IOException">The cache has no room for them.</exception>
    public void Hold(IEnumerable<(long Start, long End)> ranges)
    {
        SortedSet<int> needed = [];
        foreach ((long start, long end) in ranges)
        {
            for (int at = FindSegment(start); at < segments.Length && starts[at] < end; at++) needed.Add(at);
        }

        Transfer(FindMissing(needed), keepers);
    }

    public override int FindSource(long position) => segments[FindSegment(position)].Source;

    public override void Read(long start, Span<int> values)
    {
        Span<byte> buffer = stackalloc byte[4 << 10];
        while (!values.IsEmpty)
        {
            int at = FindSegment(start);
            int count = (int)Math.Min(Math.Min(values.Length, buffer.Length / width), starts[at + 1] - start);
            Span<byte> bytes = buffer[..(count * width)];
            Span<ushort> pairs = MemoryMarshal.Cast<byte, ushort>(bytes);
            store.Read(segments[at], (int)(start - starts[at]) * width, bytes);
            if (width == sizeof(byte)) Widen<byte>(bytes, values);
            else if (width == sizeof(ushort)) Widen<ushort>(pairs, values);
            else bytes.CopyTo(MemoryMarshal.AsBytes(values));
            start += count;
            values = values[count..];
        }
    }

    /// <summary>Returns this rank's share of the sequences with their positions. The shares are consecutive, in rank order.</summary>
    /// <param name="hasLabels">Whether a label follows the tokens of each record. The passages of plain text have none.</param>
    public IEnumerable<(long Start, TokenRecord Record)> ReadShare(bool hasLabels = true)
    {
        var records = new TokenRecord[Share.Select(at => segments[at].Records).DefaultIfEmpty().Max()];
        foreach (int at in Share)
        {
            int count = segments[at].Records;
            store.Read(segments[at], segments[at].ValueBytes, MemoryMarshal.AsBytes(records.AsSpan(0, count)));
            long start = starts[at];
            foreach (TokenRecord record in records.Take(count))
            {
                yield return (start, record);
                start += record.Length + (hasLabels ? 1 : 0);
            }
        }
    }

    // TensorPrimitives would stay unoptimized throughout a job's start, and take several times as long.
    [MethodImpl(MethodImplOptions.AggressiveOptimization)]
    private static void Widen<T>(ReadOnlySpan<T> stored, Span<int> values)
        where T : IBinaryInteger<T>
    {
        for (int at = 0; at < stored.Length; at++) values[at] = int.CreateTruncating(stored[at]);
    }

    private int FindSegment(long position)
    {
        int found = Array.BinarySearch(starts, position);
        return found >= 0 ? found : ~found - 1;
    }

    /// <summary>Opens the segments that this rank's cache has, and returns those that each rank still lacks. Collective.</summary>
    private int[][] FindMissing(IEnumerable<int> needed) => group.Gather(needed.Where(at => !store.TryOpen(segments[at])).ToArray());

    /// <summary>In each round, a rank receives at most one segment. All ranks derive the same rounds. Collective.</summary>
    private void Transfer(int[][] missing, int[] senders)
    {
        // Ranks that lack the same segments start at different senders.
        Queue<int>[] waiting =
            [.. missing.Select((own, rank) => new Queue<int>(own.OrderBy(at => (senders[at] - rank + group.Size) % group.Size)))];
        while (Array.Exists(waiting, static queue => queue.Count > 0))
        {
            var sent = new int[group.Size];
            byte[][] outgoing = Array.ConvertAll(waiting, static _ => Array.Empty<byte>());
            int? incoming = null;
            foreach ((int rank, Queue<int> queue) in waiting.Index())
            {
                if (!queue.TryPeek(out int at) || sent[senders[at]] == MaxSentAtOnce) continue;
                queue.Dequeue();
                sent[senders[at]]++;
                if (rank == group.Rank) incoming = at;
                if (senders[at] != group.Rank) continue;
                outgoing[rank] = new byte[segments[at].CountBytes()];
                store.Read(segments[at], 0, outgoing[rank]);
            }

            byte[][] received = group.Exchange(outgoing);
            if (incoming is { } index) store.Add(segments[index], received[senders[index]]);
        }
    }
}
