using System.Runtime.InteropServices;
using Skein.Core.Numerics;
using Skein.Workloads.Language.Corpus;

namespace Skein.Workloads.Language.Splitting;

/// <summary>Some stretches of a corpus as one text, in their order. It is one side of a split, and the same on every rank.</summary>
internal sealed class TextSelection : TokenSource
{
    private readonly TokenCorpus corpus;

    // The start of each stretch in the corpus, and in this text. The latter end with the length.
    private readonly List<long> starts = [];
    private readonly List<long> offsets = [0];

    /// <param name="corpus">The tokens.</param>
    /// <param name="stretches">In ascending order, without overlaps.</param>
    public TextSelection(TokenCorpus corpus, IEnumerable<(long Start, long End)> stretches)
    {
        this.corpus = corpus;
        SourceNames = corpus.SourceNames;
        foreach ((long start, long end) in stretches.Where(static stretch => stretch.End > stretch.Start))
        {
            starts.Add(start);
            offsets.Add(offsets[^1] + end - start);
        }
    }

    public override long Length => offsets[^1];

    public static TextSelection OfAll(TokenCorpus corpus) => new(corpus, [(0, corpus.Length)]);

    public static TextSelection Of(TokenCorpus corpus, IEnumerable<Passage> passages) =>
        new(corpus, passages.Select(static passage => (passage.Range.Start, passage.Range.End)));

    /// <summary>Returns the rest of the corpus.</summary>
    public TextSelection Invert()
    {
        IEnumerable<long> ends = Locate(0, Length).Select(static stretch => stretch.End);
        return new(corpus, ends.Prepend(0).Zip(starts.Append(corpus.Length)));
    }

    /// <summary>Returns whether a range of the corpus lies within one stretch.</summary>
    public bool Contains(TokenRange range)
    {
        int at = FindLast(starts, range.Start);
        return at >= 0 && range.End <= starts[at] + offsets[at + 1] - offsets[at];
    }

    /// <summary>Makes a range of this text readable on this rank. Collective.</summary>
    public void Hold(long start, long end) => corpus.Hold(Locate(start, end));

    /// <summary>Returns a number that changes with the corpus, the stretches and the length of their windows.</summary>
    public uint ComputeChecksum(int context)
    {
        long[] values = [.. Locate(0, Length).SelectMany(static stretch => (long[])[stretch.Start, stretch.End]), context];
        return Crc32C.Of(MemoryMarshal.AsBytes(values.AsSpan()), corpus.ComputeChecksum());
    }

    public override int FindSource(long position)
    {
        int at = FindLast(offsets, position);
        return corpus.FindSource(starts[at] + position - offsets[at]);
    }

    public override void Read(long start, Span<int> values)
    {
        for (int at = FindLast(offsets, start); !values.IsEmpty; at++)
        {
            int count = (int)Math.Min(values.Length, offsets[at + 1] - start);
            corpus.Read(starts[at] + start - offsets[at], values[..count]);
            start += count;
            values = values[count..];
        }
    }

    private static int FindLast(List<long> sorted, long position)
    {
        int found = sorted.BinarySearch(position);
        return found >= 0 ? found : ~found - 1;
    }

    /// <summary>Returns the parts of the corpus that make up a range of this text.</summary>
    private IEnumerable<(long Start, long End)> Locate(long start, long end)
    {
        for (int at = FindLast(offsets, start); offsets[at] < end; at++)
        {
            long shift = starts[at] - offsets[at];
            yield return (Math.Max(start, offsets[at]) + shift, Math.Min(end, offsets[at + 1]) + shift);
        }
    }
}
