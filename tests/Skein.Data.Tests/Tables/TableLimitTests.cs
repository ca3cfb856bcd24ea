using System.IO.Compression;
using Apache.Arrow;
using Apache.Arrow.Compression;
using Apache.Arrow.Ipc;
using Apache.Arrow.Types;
using Skein.Data.Preprocessing;
using Skein.Data.Storage;
using Skein.Data.Tables;
using Skein.Data.Tables.Shares;
using Skein.Data.Tables.Writing;
using Skein.TestKit;

namespace Skein.Data.Tests;

/// <summary>The limits on the size of a table.</summary>
public sealed class TableLimitTests : TableTest
{
    private static readonly string LargeCell = new('x', 9 << 20);

    [Theory]
    [InlineData("t.csv", "a\n1\n")]
    [InlineData("t.jsonl", "{\"a\":1}\n\n{\"a\":\"")]
    public void A_long_line_is_refused(string name, string start) => AssertRefused(Write(start + LargeCell, name), "line 3", "limit");

    [Theory]
    [InlineData(1, "row 1")]
    [InlineData(3, "'a'")]
    public void A_large_Parquet_cell_is_refused(int rows, string place)
    {
        string path = Path.Join(Folder, "t.parquet");
        TableWriter.Write(path, [new("a", ColumnKind.Text)], [[Column.FromTexts("a", [LargeCell, .. Enumerable.Repeat("y", rows - 1)])]]);
        AssertRefused(path, place, "limit");
    }

    [Fact]
    public void A_large_dictionary_entry_is_refused_before_its_rows_are_expanded()
    {
        Table table = Table.Open(WriteRepeated(LargeCell, 3));
        string message = Assert.Throws<InvalidDataException>(() => table.Read(new ColumnSpec("a", ColumnKind.Text)).Count()).Message;
        Assert.Contains($"column 'a': a cell of {LargeCell.Length} bytes", message, StringComparison.Ordinal);
        Assert.Equal(3, table.Read(new ColumnSpec("n", ColumnKind.Number)).Sum(static batch => batch.RowCount));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Long_repeated_Parquet_cells_are_read_in_batches_of_bounded_size()
    {
        const int Length = 512 << 10, Rows = 140;
        TableBatch first = Table.Open(WriteRepeated(LargeCell[..Length], Rows)).Read(new ColumnSpec("a", ColumnKind.Text)).First();
        Assert.InRange(first.RowCount * Length, 1, 64 << 20);
        Assert.Equal(Length, first[0].Texts[^1]!.Length);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Long_cells_line_up_with_columns_that_a_share_has_kept()
    {
        Table share = Table.Open(WriteRepeated(LargeCell[..(512 << 10)], 140)).ShareOf(ReadingGroup.Alone);
        Assert.Equal(140, share.ReadRaw([1]).Single().Count);
        Assert.Equal([(127, 127), (13, 13)], share.ReadRaw([0, 1]).Select(static batch => (batch.Count, batch.Columns[1].Typed!.Length)));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Too_many_Parquet_rows_are_refused_before_any_is_read()
    {
        string path = Path.Join(Folder, "t.parquet");
        TableWriter.Write(path, [new("y", ColumnKind.Number)], [[Column.FromNumbers("y", new double[3_000_000])]]);
        var file = new DataFile(path, new FileInfo(path).Length, () => File.OpenRead(path));
        Table table = Table.FromFiles("all", [.. Enumerable.Repeat(file, 1000)], new() { Progress = static _ => Assert.Fail("read") });

        MessageAssert.Names($"all…{3e9:N0}…limit", Assert.Throws<InvalidDataException>(() => new PreparedTable(table, new("y"))).Message);
        Table share = table.ShareOf(ReadingGroup.Alone);
        MessageAssert.Names("2 workers", Assert.Throws<InvalidDataException>(() => RowLimit.CheckDeclaredPerRank(share)).Message);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Too_many_columns_are_refused()
    {
        IEnumerable<int> columns = Enumerable.Range(0, 100_001);
        AssertRefused(Write(string.Join(',', columns.Select(static at => $"c{at}"))), "100001 columns", "100000");
        AssertRefused(Write($"{{{string.Join(',', columns.Select(static at => $"\"c{at}\":1"))}}}", "t.jsonl"), "100001 columns", "100000");
    }

    [Fact]
    public void Deep_JSON_is_refused() =>
        AssertRefused(Write($"{{\"a\":{new string('[', 32)}{new string(']', 32)}}}", "t.jsonl"), "line 1", "32");

    [Fact]
    public void Deep_folders_are_refused()
    {
        Write("a\n1\n", string.Concat(Enumerable.Repeat("d/", 33)) + "t.csv");
        AssertRefused(Folder, "32 folders");
    }

    [Fact]
    public void Sparse_JSON_is_read_in_batches_of_bounded_size()
    {
        Table table = Table.Open(Write(string.Concat(Enumerable.Range(0, 1500).Select(static at => $"{{\"k{at}\":1}}\n")), "t.jsonl"));
        int[] rows = [.. table.Read([.. table.ColumnNames.Select(static name => new ColumnSpec(name, ColumnKind.Text))])
            .Select(static batch => batch.RowCount)];
        Assert.Equal(1500, rows.Sum());
        Assert.InRange(rows.Max() * 1500, 1, 1 << 20);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Gzip_that_expands_too_much_is_refused()
    {
        byte[] lines = [.. Enumerable.Repeat((byte)' ', 1 << 20)];
        lines[^1] = (byte)'\n';
        byte[] member = Compress(lines);
        byte[] file = [.. Compress("a\n1\n"u8), .. Enumerable.Repeat(member, 300).SelectMany(static bytes => bytes)];
        AssertRefused(Write(file, "t.csv.gz"), "500 times");
    }

    [Fact]
    public void A_workbook_that_expands_too_much_is_refused()
    {
        string path = Path.Join(Folder, "t.xlsx");
        using (ZipArchive zip = ZipFile.Open(path, ZipArchiveMode.Create))
        {
            using Stream sheet = zip.CreateEntry("xl/sharedStrings.xml").Open();
            sheet.Write(new byte[65 << 20]);
        }

        AssertRefused(path, "expands", "100 times");
    }

    [Fact]
    public void An_Arrow_buffer_that_claims_to_expand_too_much_is_refused()
    {
        const int Rows = 16_384;
        using var memory = new MemoryStream();
        using RecordBatch batch =
            new RecordBatch.Builder().Append("n", false, new Int64Array.Builder().Append(new long[Rows]).Build()).Build();
        var options = new IpcOptions
        {
            CompressionCodec = CompressionCodecType.Zstd,
            CompressionCodecFactory = new CompressionCodecFactory(),
        };
        using (var writer = new ArrowStreamWriter(memory, batch.Schema, leaveOpen: true, options))
        {
            writer.WriteRecordBatch(batch);
            writer.WriteEnd();
        }

        // A compressed buffer starts with its expanded size.
        byte[] bytes = memory.ToArray();
        BitConverter.GetBytes(1L << 30).CopyTo(bytes, bytes.AsSpan().LastIndexOf(BitConverter.GetBytes(8L * Rows)));
        AssertRefused(Write(bytes, "t.arrow"), "1,000 times");
    }

    private string WriteRepeated(string cell, int rows)
    {
        string path = Path.Join(Folder, "t.parquet");
        using var batch = new RecordBatch.Builder()
            .Append("a", false, new DictionaryArray(
                new DictionaryType(Int32Type.Default, StringType.Default, false), new Int32Array.Builder().Append(new int[rows]).Build(),
                new StringArray.Builder().Append(cell).Build()))
            .Append("n", false, new Int32Array.Builder().Append(new int[rows]).Build()).Build();
        using var writer = new ParquetSharp.Arrow.FileWriter(path, batch.Schema);
        writer.WriteRecordBatch(batch);
        writer.Close();
        return path;
    }
}
