using System.Collections.Concurrent;
using Apache.Arrow;
using Apache.Arrow.Ipc;
using ParquetSharp;

namespace Skein.Data.Tables.Formats;

/// <summary>
/// Measures how far the dictionaries of a Parquet file can expand. The file's metadata counts a dictionary entry once, however many rows
/// repeat it, so it does not bound the size of a batch. Thread-safe.
/// </summary>
/// <param name="file">The file.</param>
/// <param name="open">Opens a reader of single rows that returns the given leaf column as a dictionary array.</param>
internal sealed class ParquetDictionaries(DataFile file, Func<Stream, int, ParquetSharp.Arrow.FileReader> open)
{
    // A batch of shorter entries always fits, so they need no look.
    private const int ShortBytes = 8 << 10;

    // Every batch comes with a copy of the dictionary.
    private const int SmallEntries = 1024, SmallEntryBytes = 256;

    private readonly ConcurrentDictionary<(int Group, int Leaf), Size> sizes = [];

    /// <summary>Returns the length of a leaf column's longest dictionary entry, and its mean number of values per row.</summary>
    /// <returns>A length of zero if the leaf has no dictionary, or a small one.</returns>
    public (long Longest, long PerRow) Measure(ParquetSharp.Arrow.FileReader reader, int group, int leaf)
    {
        using ParquetFileReader parquet = reader.ParquetReader;
        using RowGroupReader rows = parquet.RowGroup(group);
        using ColumnChunkMetaData chunk = rows.MetaData.GetColumnChunkMetaData(leaf);
        if (chunk.TotalUncompressedSize <= ShortBytes || !chunk.Encodings.Any(IsDictionary)) return (0, 1);
        long perRow = Math.Clamp(chunk.NumValues / rows.MetaData.NumRows, 1, int.MaxValue);
        return chunk.Type switch
        {
            PhysicalType.ByteArray => (sizes.GetOrAdd((group, leaf), ReadSize).Longest, perRow),
            PhysicalType.FixedLenByteArray => (parquet.FileMetaData.Schema.Column(leaf).TypeLength, perRow),
            _ => (0, 1),
        };
    }

    /// <summary>Returns whether <see cref="Measure"/> has found a flat column with a few short entries.</summary>
    public bool IsSmall(ParquetSharp.Arrow.FileReader reader, int group, int leaf)
    {
        if (sizes.GetValueOrDefault((group, leaf)) is not { Entries: > 0 and <= SmallEntries, Longest: <= SmallEntryBytes }) return false;
        using ParquetFileReader parquet = reader.ParquetReader;
        using RowGroupReader rows = parquet.RowGroup(group);
        using ColumnChunkMetaData chunk = rows.MetaData.GetColumnChunkMetaData(leaf);
        // A larger chunk may continue with plain values, which the reader would add to the dictionary.
        return chunk.TotalUncompressedSize / sizeof(short) <= chunk.NumValues;
    }

    private static bool IsDictionary(Encoding encoding) => encoding is Encoding.RleDictionary or Encoding.PlainDictionary;

    private static long LongestIn(ArrayData data) => data.Dictionary is null
        ? (data.Children ?? []).Select(LongestIn).DefaultIfEmpty().Max()
        : Enumerable.Range(0, data.Dictionary.Length).Select(LengthsOf(ArrowArrayFactory.BuildArray(data.Dictionary)))
            .DefaultIfEmpty().Max();

    private static Func<int, long> LengthsOf(IArrowArray entries) => entries switch
    {
        BinaryArray values => entry => values.GetValueLength(entry),
        LargeBinaryArray values => entry => values.GetValueLength(entry),
        _ => static _ => 0,
    };

    // The first row comes with the whole dictionary.
    private Size ReadSize((int Group, int Leaf) place)
    {
        using Stream stream = file.Open();
        using ParquetSharp.Arrow.FileReader reader = open(stream, place.Leaf);
        using IArrowArrayStream batches = reader.GetRecordBatchReader([place.Group], [place.Leaf]);
        using RecordBatch? first = batches.ReadNextRecordBatchAsync().AsTask().Result;
        if (first is null) return default;
        ArrayData column = first.Column(0).Data;
        return new(LongestIn(column), column.Dictionary?.Length ?? 0);
    }

    private readonly record struct Size(long Longest, int Entries);
}
