using System.Runtime.InteropServices;
using System.Text;
using Skein.Federated.Devices;

namespace Skein.Jobs.Federated.Sites;

/// <summary>The latest known cells of the rows in a <see cref="SiteHistory"/>. It never leaves the state folder.</summary>
/// <param name="Tables">The rows, by the columns that they had.</param>
internal sealed record CellRecord(PrintedRows[] Tables)
{
    private const string FileName = "cells.bin";

    // 128 MB for the rows that have left a table, beyond which the oldest are forgotten.
    private const int MaxEarlierCells = 1 << 26;

    private static readonly StoredFormat Stored = new("skein-site-cells", 1);

    public static CellRecord Empty { get; } = new([]);

    /// <exception cref="InvalidDataException">The file is damaged, or a newer version of Skein wrote it.</exception>
    public static CellRecord Read(string state)
    {
        string path = Path.Combine(state, FileName);
        if (!File.Exists(path)) return Empty;
        using var reader = new BinaryReader(File.OpenRead(path));
        try
        {
            if (reader.ReadString() != Stored.Name) throw new FormatException("it has another format");
            Stored.Check(path, reader.ReadInt32());
            return new(ReadList(reader, () => ReadTable(reader)));
        }
        catch (Exception error) when (error is IOException or FormatException)
        {
            throw new InvalidDataException(
                $"{path} is damaged: restore it, or delete it if no cell has changed since the last training", error);
        }
    }

    /// <summary>Returns the record with some of today's rows, and with those other rows that a condition keeps.</summary>
    public CellRecord Merge(PrintedRows today, Func<RowPrint, bool> keeps)
    {
        HashSet<long> added = [.. today.Rows.Select(static row => row.Key)];
        PrintedRows[] earlier = [.. Tables.Select(table => table.Filter(row => keeps(row) && !added.Contains(row.Key)))];
        ILookup<bool, PrintedRows> hasSameColumns = earlier.ToLookup(table => table.Columns.SequenceEqual(today.Columns));
        int max = MaxEarlierCells / Math.Max(1, today.Columns.Length);
        IEnumerable<RowPrint> kept = hasSameColumns[true].SelectMany(static table => table.Rows).Take(max);
        PrintedRows merged = today with { Rows = [.. today.Rows, .. kept] };
        return new([.. hasSameColumns[false].Prepend(merged).Where(static table => table.Rows is not [])]);
    }

    /// <summary>Replaces the file. The caller holds the folder's lock.</summary>
    public void Write(string state) => DeviceFiles.Write(Path.Combine(state, FileName), WriteTo, ownerOnly: true);

    private static PrintedRows ReadTable(BinaryReader reader)
    {
        string[] columns = ReadList(reader, reader.ReadString);
        return new(columns, ReadList(reader, ReadRow));

        RowPrint ReadRow()
        {
            var row = new RowPrint(reader.ReadInt64(), reader.ReadInt64(), new ushort[columns.Length]);
            reader.BaseStream.ReadExactly(MemoryMarshal.AsBytes(row.Cells.AsSpan()));
            return row;
        }
    }

    // The list grows with its items, so a damaged count allocates nothing.
    private static T[] ReadList<T>(BinaryReader reader, Func<T> readItem)
    {
        List<T> items = [];
        for (uint left = reader.ReadUInt32(); left > 0; left--) items.Add(readItem());
        return [.. items];
    }

    private void WriteTo(FileStream file)
    {
        using var writer = new BinaryWriter(file, Encoding.UTF8, leaveOpen: true);
        writer.Write(Stored.Name);
        writer.Write(Stored.Version);
        writer.Write(Tables.Length);
        foreach (PrintedRows table in Tables)
        {
            writer.Write(table.Columns.Length);
            foreach (string column in table.Columns) writer.Write(column);
            writer.Write(table.Rows.Length);
            foreach (RowPrint row in table.Rows)
            {
                writer.Write(row.Key);
                writer.Write(row.BlankedKey);
                writer.Write(MemoryMarshal.AsBytes(row.Cells.AsSpan()));
            }
        }
    }
}
