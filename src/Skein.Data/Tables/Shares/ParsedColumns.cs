using System.Collections.Concurrent;
using Skein.Core.Memory;

namespace Skein.Data.Tables.Shares;

/// <summary>
/// Keeps the columns that a share has parsed, so that further passes do not read its files: in memory within a budget, and then in a spill
/// file. Files for which neither has room are read again, and so are columns of long texts. Thread-safe.
/// </summary>
/// <remarks>
/// A text file of over 4,096 columns is parsed again in each pass. So is a column of over 1 MiB whose cells average over about 1,000
/// characters.
/// </remarks>
/// <param name="names">The table's columns.</param>
/// <param name="missing">The values that are declared as missing.</param>
/// <param name="memory">The budget in bytes; null for an eighth of each local rank's part of the free memory.</param>
/// <param name="localRanks">The ranks that use this machine's memory and disk.</param>
internal sealed class ParsedColumns(IReadOnlyList<string> names, MissingValues? missing, long? memory, int localRanks)
{
    private const int MinBytes = 16 << 20, BytesOfObjects = 400;

    private readonly ConcurrentDictionary<FileSlice, ParsedPass[]> passes = [];
    private readonly SpillFile spill = new(localRanks);
    private readonly Lazy<long> budget = new(() => memory ?? (HostMemory.MeasureFreeForHeap() / localRanks / 8));
    private long used, held;

    /// <summary>The size of the columns that are in memory.</summary>
    public long HeldBytes => Interlocked.Read(ref held);

    public IEnumerable<RawBatch> Read(FileSlice slice, string[] columns)
    {
        ParsedPass[] earlier = passes.GetValueOrDefault(slice, []);
        // The columns of a window are not among the names, and are filled in later.
        string[] absent = [.. columns.Intersect(names).Except(earlier.SelectMany(static pass => pass.KeptColumns))];
        if (earlier.Length > 0 && absent.Length == 0) return Join(slice, columns, earlier, null);

        bool needsOnlyLongColumns = earlier.Length > 0 && !absent.Except(earlier.SelectMany(static pass => pass.Columns)).Any();
        if (needsOnlyLongColumns) return slice.Read(columns, missing, slice.Rows);

        // Only columnar formats can read a column without the others.
        bool isColumnar = slice.Reader.Kinds is [_, ..];
        return spill.IsFull || (!isColumnar && names.Count > CellPacker.MaxColumns)
            ? slice.Read(columns, missing, slice.Rows)
            : Join(slice, columns, earlier, new(isColumnar ? absent : [.. names]));
    }

    public void Release() => spill.Close();

    private static long BytesOf(Cells cells) => BytesOfObjects + cells.Typed switch
    {
        null => cells.Packed!.Bytes.Length,
        { Kind: ColumnKind.Vector } lists => lists.Vectors.ToArray().Sum(static list => 32 + (8L * (list?.Length ?? 0))),
        var values => values.Length * (values.Kind == ColumnKind.WholeNumber ? 16 : 8),
    };

    private IEnumerable<RawBatch> Join(FileSlice slice, string[] columns, ParsedPass[] earlier, ParsedPass? fresh)
    {
        Dictionary<string, (ParsedPass? Pass, int Index)> places = [];
        foreach (ParsedPass pass in earlier.Append(fresh).OfType<ParsedPass>())
        {
            foreach ((int index, string name) in pass.Columns.Index())
            {
                if (!pass.IsLong(index)) places[name] = (pass, index);
            }
        }

        (ParsedPass? Pass, int Index)[] wanted = Array.ConvertAll(columns, name => places.GetValueOrDefault(name));
        IEnumerable<RawBatch> batches = fresh is null ? earlier[0].Batches.Select(Load) : Parse(slice, earlier, fresh);
        foreach ((int at, RawBatch batch) in batches.Index())
        {
            // Very long Parquet cells make batches smaller, which then do not line up with those of other columns.
            if (earlier.Length > 0 && earlier[0].Batches[at].Batch.Count != batch.Count)
            {
                foreach (RawBatch rest in slice.Read(columns, missing, slice.Rows with { First = batch.Places.First })) yield return rest;
                yield break;
            }

            yield return batch with { Columns = Array.ConvertAll(wanted, place => CellsOf(place.Pass, place.Index)) };

            Cells CellsOf(ParsedPass? pass, int index) => pass is null ? Cells.Constant(null)
                : pass == fresh ? batch.Columns[index]
                : pass.Batches[at].Offset is { } offset ? spill.ReadCells(offset, index, pass.Notations[index]!)
                : pass.Batches[at].Batch.Columns[index];
        }

        RawBatch Load((RawBatch Batch, long? Offset) kept) => kept is ({ Places.Numbers: [] } batch, long offset)
            ? batch with { Places = batch.Places with { Numbers = spill.ReadLines(offset) } }
            : kept.Batch;
    }

    private IEnumerable<RawBatch> Parse(FileSlice slice, ParsedPass[] earlier, ParsedPass pass)
    {
        var packer = new CellPacker();
        foreach (RawBatch raw in slice.Read(pass.Columns, missing, slice.Rows))
        {
            RawBatch batch = pass.Pack(raw, packer);
            Keep(pass.WithoutLongColumns(batch), pass);
            yield return batch;
        }

        if (!spill.IsFull) passes[slice] = [.. earlier, pass];
    }

    private void Keep(RawBatch batch, ParsedPass pass)
    {
        long bytes = batch.Columns.Sum(BytesOf) + (8L * (batch.Places.Numbers?.Length ?? 0));
        long total = Interlocked.Add(ref used, bytes);
        if (total <= (memory ?? MinBytes) || total <= budget.Value)
        {
            Interlocked.Add(ref held, bytes);
            pass.Batches.Add((batch, null));
        }
        else if (spill.TryWrite(batch) is { } offset)
        {
            RowPlaces places = batch.Places with { Numbers = batch.Places.Numbers?[..0] };
            pass.Batches.Add((batch with { Columns = [], Places = places }, offset));
            foreach ((int at, Cells cells) in batch.Columns.Index())
            {
                if (pass.Notations[at]?.Numbers is null) pass.Notations[at] = new(null, null, cells.Numbers) { Zone = cells.Zone };
            }
        }
    }
}
