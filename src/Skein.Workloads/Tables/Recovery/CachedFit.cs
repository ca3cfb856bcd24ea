using System.Runtime.InteropServices;
using System.Text.Json;
using Skein.Data.Preprocessing.Plan;
using Skein.Workloads.Tables.Streaming;

namespace Skein.Workloads.Tables.Recovery;

/// <summary>
/// The cache entry that keeps a rank's fitted preprocessing and split until its <see cref="RowFile"/> is complete, so that an interruption
/// repeats only the encoding. It has the length of a JSON header, that header, the roles of the rows that the rank reads, and the keys of
/// those that it owns.
/// </summary>
/// <remarks>
/// <para>
/// The entry takes up to 16 bytes a row. Nothing is kept of a half-written part, and the workers encode in step, so an interruption usually
/// repeats the encoding on all of them. An interruption before this entry is complete repeats everything. After a host's cache is lost,
/// only its rows are read and encoded again, and the surviving hosts may have other ranks. A table's entries are checked only for
/// truncation.
/// </para>
/// <para>
/// Of images and of tables in memory, only downloads and a segmenter's large volumes are cached. Every start indexes such data and decodes
/// it again.
/// </para>
/// </remarks>
/// <param name="cache">This rank's cache.</param>
/// <param name="partKey">The key of this rank's encoded rows, which names the build, the options and the files' versions.</param>
/// <param name="group">The ranks.</param>
internal sealed class CachedFit(DataCache cache, string partKey, ReadingGroup group)
{
    private const int MaxKeyBytes = sizeof(short) + sizeof(int) + sizeof(double) + sizeof(bool);

    // Ranks read different rows even if all of them hold the same.
    private readonly string key = $"{partKey}\nfit of rank {group.Rank} of {group.Size}, share {group.Peers}";

    /// <summary>Writes the entry, if the cache has room. It is not kept open, so the encoded rows may evict it.</summary>
    public void Save(FittedTable table, RowSource source)
    {
        RowRole[][] roles = table.Split.RolesByClass;
        int[] classRows = Array.ConvertAll(roles, static ofClass => ofClass.Length);
        byte[] json = JsonSerializer.SerializeToUtf8Bytes(new Header(RowSummary.Of(source), TableFit.Of(table), classRows));
        long keyBytes = MaxKeyBytes * source.Splits.Sum(static rows => (long)rows.Held);
        using IDisposable? reservation = cache.Reserve(key);
        try
        {
            cache.Add(key, keyBytes + json.Length + classRows.Sum(), Fill).Dispose();
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // This job does not need it.
        }

        void Fill(FileStream file)
        {
            file.Write(BitConverter.GetBytes(json.Length));
            file.Write(json);
            foreach (RowRole[] ofClass in roles) file.Write(MemoryMarshal.AsBytes(ofClass.AsSpan()));
            for (int split = 0; split < source.Splits.Length; split++) source.Keys.Of((RowRole)split).Write(file);
        }
    }

    /// <summary>Returns the table and its rows, ready for encoding; null if any rank lacks its entry. Collective.</summary>
    /// <exception cref="InvalidDataException">The hosts' data differ.</exception>
    public (FittedTable Table, RowSource Source)? Resume(Func<OpenedTables> open, Func<bool> isUnchanged)
    {
        Content? content = Read();
        bool[] lacksEntry = group.Concat(content is null);
        if (lacksEntry.Contains(true)) return null;

        RowSummary summary = content!.Header.Summary;
        RowKeys[] keys = content.Keys;
        OpenedTables files = group.Together(open);
        FittedTable table = content.Header.Fit.Restore(files, group, content.Preprocessor, content.Roles);
        var byRole = new SplitKeys(role => keys[Math.Min((int)role, keys.Length - 1)]);
        var encode = RowSource.PlanEncoding(table, summary.Splits, summary.Index, isUnchanged);
        return (table, summary.ToSource(table.Preprocessor, byRole, encode));
    }

    /// <summary>Returns this rank's keys of each split, with the index of their first row; none without the entry.</summary>
    public IEnumerable<(int First, RowKeys Keys)> ReadKeys() =>
        Read() is { } content ? content.Header.Summary.Splits.Select(rows => rows.OwnedBy(group.Rank).First).Zip(content.Keys) : [];

    public void Delete()
    {
        try
        {
            using FileStream? file = cache.Find(key);
            if (file is not null) File.Delete(file.Name);
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // It is evicted in time.
        }
    }

    private static T[] ReadArray<T>(FileStream file, int count)
        where T : struct
    {
        if (count < 0 || count > file.Length - file.Position) throw new EndOfStreamException();
        var values = new T[count];
        file.ReadExactly(MemoryMarshal.AsBytes(values.AsSpan()));
        return values;
    }

    private Content? Read()
    {
        using FileStream? file = cache.Find(key);
        if (file is null) return null;
        try
        {
            int length = ReadArray<int>(file, 1)[0];
            Header? header = JsonSerializer.Deserialize<Header>(ReadArray<byte>(file, length));
            if (header is not { Summary: not null, Fit: not null, ClassRows: not null }) return null;
            RowRole[][] roles = Array.ConvertAll(header.ClassRows, rows => ReadArray<RowRole>(file, rows));
            RowKeys[] keys = Array.ConvertAll(header.Summary.Splits, _ => RowKeys.Read(file));
            return new(header, header.Summary.ReadPreprocessor(), roles, keys);
        }
        catch (Exception error) when (error is InvalidDataException or JsonException or IOException)
        {
            return null;
        }
    }

    private sealed record Header(RowSummary Summary, TableFit Fit, int[] ClassRows);

    private sealed record Content(Header Header, TablePreprocessor Preprocessor, RowRole[][] Roles, RowKeys[] Keys);
}
