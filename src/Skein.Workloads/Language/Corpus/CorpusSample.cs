using System.Text;
using Skein.Core.Numerics;
using Skein.Data;
using Skein.Data.Tables.Inference;
using Skein.Data.Tables.Shares;

namespace Skein.Workloads.Language.Corpus;

/// <summary>
/// A bounded sample of a corpus: its distinct excerpts with the lowest hashes. Every part of every file is equally likely to be in it, and
/// it depends neither on the ranks nor on the order of the documents.
/// </summary>
internal sealed class CorpusSample
{
    private const int ExcerptLength = 1024;

    // Bounds the number of excerpts when documents are very short.
    private const int MinExcerptBytes = 64;

    private readonly ReadingGroup group;
    private readonly int capacity;
    private readonly Dictionary<ulong, byte[]> excerpts = [];
    private ulong highestHash = ulong.MaxValue;
    private long heldBytes;
    private long readBytes;
    private ulong sumOfHashes;

    private CorpusSample(ReadingGroup group, int capacity)
    {
        this.group = group;
        this.capacity = capacity;
    }

    /// <summary>Reads this rank's share of texts, of a table's documents, or else of all its cells. Collective.</summary>
    /// <param name="files">The corpus.</param>
    /// <param name="reading">The settings for reading a table.</param>
    /// <param name="capacity">The most bytes that will be gathered.</param>
    /// <param name="options">Has the ranks.</param>
    /// <exception cref="InvalidDataException">The data is bad, or the hosts' files differ.</exception>
    public static CorpusSample Read(CorpusFiles files, TableOptions reading, int capacity, CorpusOptions options)
    {
        if (!files.IsText) return files.ReadTable(reading, DocumentTable.IsColumn, undo: static () => { }, options, ReadRows);
        var ofTexts = new CorpusSample(options.Group, capacity);
        var shares = new TextShares(files, reading.Encoding, TextCuts.Anywhere, options);
        shares.Read(pieces => ofTexts.Add(pieces.Select(static piece => piece.Text)));
        return ofTexts;

        CorpusSample ReadRows(SinglePass pass)
        {
            var ofRows = new CorpusSample(options.Group, capacity);
            IReadOnlyList<string> names = pass.Table.FindColumn(DocumentTable.Column) is { } name ? [name] : pass.Table.ColumnNames;
            IEnumerable<TableBatch> batches = pass.Table.Read([.. names.Select(static one => new ColumnSpec(one, ColumnKind.Text))]);
            IEnumerable<Column> columns = batches.SelectMany(static batch => batch.Columns);
            options.Group.Together(() => ofRows.Add(columns.SelectMany(static column => column.Texts.ToArray().OfType<string>())));
            return ofRows;
        }
    }

    /// <summary>Returns the size of the whole corpus in UTF-8. Collective.</summary>
    public long CountCorpusBytes() => group.Total(readBytes);

    /// <summary>Identifies the text of the whole corpus, in any order. Runs store the value, so it must not change. Collective.</summary>
    public string ComputeDigest()
    {
        ulong total = group.Concat(sumOfHashes).Aggregate(static (sum, ofRank) => sum + ofRank);
        return $"{total:x16}";
    }

    /// <summary>Returns up to so many bytes of excerpts on rank 0, and none on the other ranks. Collective.</summary>
    public string[] Gather(int bytes)
    {
        Size[] sizes = group.Concat(ListSizes());
        ulong limit = FindHighestHash(sizes, bytes);
        ulong highest = group.Concat(highestHash).Append(limit).Min();
        byte[][] chosen = [.. excerpts.Where(excerpt => excerpt.Key <= highest).Select(static excerpt => excerpt.Value)];
        int[] lengths = SendToFirstRank(Array.ConvertAll(chosen, static excerpt => excerpt.Length));
        byte[] content = SendToFirstRank(chosen.SelectMany(static excerpt => excerpt).ToArray());

        SortedSet<string> texts = new(StringComparer.Ordinal);
        int start = 0;
        foreach (int length in lengths)
        {
            texts.Add(Encoding.UTF8.GetString(content, start, length));
            start += length;
        }

        return [.. texts];
    }

    private static long Weigh(byte[] excerpt) => Math.Max(excerpt.Length, MinExcerptBytes);

    private static ulong FindHighestHash(Size[] sizes, long bytes)
    {
        foreach (Size size in sizes.Distinct().OrderBy(static size => size.Hash))
        {
            bytes -= size.Bytes;
            if (bytes < 0) return size.Hash - 1;
        }

        return ulong.MaxValue;
    }

    private void Add(IEnumerable<string> texts)
    {
        foreach (ReadOnlyMemory<char> excerpt in texts.SelectMany(static text => TextPieces.Cut(text, ExcerptLength)))
        {
            readBytes += Encoding.UTF8.GetByteCount(excerpt.Span);
            ulong hash = SplitMix64.Hash(DistinctSample.HashText(excerpt.Span));
            sumOfHashes += hash;
            if (hash > highestHash || excerpts.ContainsKey(hash)) continue;
            excerpts[hash] = Encoding.UTF8.GetBytes(excerpt.ToString());
            heldBytes += Weigh(excerpts[hash]);
            if (heldBytes > 2L * capacity) Shrink();
        }
    }

    private void Shrink()
    {
        highestHash = FindHighestHash(ListSizes(), capacity);
        foreach (ulong hash in excerpts.Keys.Where(hash => hash > highestHash).ToArray()) excerpts.Remove(hash);
        heldBytes = excerpts.Values.Sum(Weigh);
    }

    private Size[] ListSizes() => [.. excerpts.Select(static excerpt => new Size(excerpt.Key, Weigh(excerpt.Value)))];

    private T[] SendToFirstRank<T>(T[] values)
        where T : unmanaged
    {
        T[][] received = group.Exchange<T>([values, .. Enumerable.Repeat<T[]>([], group.Size - 1)]);
        return [.. received.SelectMany(static part => part)];
    }

    private readonly record struct Size(ulong Hash, long Bytes);
}
