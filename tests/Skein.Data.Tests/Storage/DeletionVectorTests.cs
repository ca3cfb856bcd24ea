using System.Net;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Storage;
using Skein.Data.Tables;

namespace Skein.Data.Tests;

/// <summary>Each row holds its own index, so the live rows are known without reading.</summary>
public sealed class DeletionVectorTests : DeltaTableTest
{
    // PROTOCOL.md gives this encoding of this name.
    private const string Encoded = "ab^-aqEH.-t@S}K{vb[*k^", Stored = "ab/deletion_vector_d2c639aa-8816-431a-aaf6-d3fe2512ff61.bin";
    private const string Part = "p=1/1.parquet";
    private const int Container = 1 << 16;

    private static readonly ColumnSpec[] Columns = [new("x", ColumnKind.Number), new("text", ColumnKind.Text)];

    [Fact]
    [Trait("Tier", "Full")]
    public void Ranks_parts_and_reread_blocks_have_only_the_live_rows()
    {
        const int Rows = (2 * Container) + 100;
        int[] live = [.. Enumerable.Range(0, Rows).Where(static row => (row / Container) switch
        {
            0 => row is > 1 and < 20_000 or > 64_999,
            1 => row % 16 == 0,
            _ => row % Container is not (0 or 99),
        })];
        // Runs, one of which covers a row group; a bitset; and an array.
        int[] header = [0, 45_001, 1, 61_439, 2, 1];
        int[] containers = [2, 0, 1, 20_000, 44_999, .. Enumerable.Repeat(0xFFFE, 4096), 0, 99];
        byte[] bitmap = Serialize([.. Words(12347, 2), 1, .. Words(header), .. Words(containers)]);
        Create(Rows);
        Commit(Add(Part, deletionVector: Store(bitmap, Rows - live.Length)), new { remove = new { path = Part } });

        Assert.All(Places, place => Assert.Equal(live, Indices(Table.Open($"{place}/p=1").Read(Columns))));
        var table = Table.Open(Root, new() { KeptBytes = 100_000 });
        Assert.Equal(live, ThreadGroup.Run(3, ReadKept).SelectMany(static rows => rows));
        IReadOnlyList<TablePart> parts = table.GetParts(0, Columns);
        Assert.Equal(live.CountBy(static row => row / 30_000).Select(static one => (long)one.Value), parts.Select(static one => one.Rows));
        Assert.Equal(live, Indices(parts.SelectMany(part => table.ReadPart(part, Columns))));
        RowBlock[] blocks = [.. table.ReadRaw([0]).Select(static batch => RowBlock.Of(batch.Places, new RowRole[batch.Count]))];
        Assert.Equal(live, Indices(blocks.SelectMany(block => table.Select(block.File, block.Rows).Read(Columns))));

        int[] ReadKept(ReadingGroup group)
        {
            Table share = table.ShareOf(group);
            int count = share.Read(Columns[0]).Sum(static batch => batch.RowCount);
            int[] rows = Indices(share.Read(Columns));
            share.Release();
            Assert.Equal(count, rows.Length);
            return rows;
        }
    }

    [Fact]
    public void A_later_vector_replaces_the_rows_and_the_cache_key()
    {
        Create(4);
        Descriptor first = Store(SerializeArray(1), 1) with { StorageType = "p", PathOrInlineDv = new Uri($"{Root}/{Stored}").AbsoluteUri };
        Commit(Add(Part, deletionVector: first));
        Assert.Equal([0, 2, 3], Indices(Table.Open(Root).Read(Columns)));
        string key = DataVersion.Of(Root);

        byte[] bitmap = SerializeArray(1, 3);
        Commit(Add(Part, deletionVector: new Descriptor("i", EncodeZ85(bitmap), null, bitmap.Length, 2)));
        Commit(new { remove = new { path = Part, deletionVector = first } });
        Assert.Equal([0, 2], Indices(Table.Open(Root).Read(Columns)));
        Assert.NotEqual(key, DataVersion.Of(Root));
    }

    [Fact]
    public void A_damaged_vector_is_refused()
    {
        Create(4);
        Refused(Store(SerializeArray(4), 1), "deletes row 5");
        Refused(Store(SerializeArray(2, 1), 2), "out of order");
        Refused(Store(Serialize(Words(12346, 0, 0xFFFF, 0xFFFF)), 1), "truncated");
        Descriptor valid = Store(SerializeArray(1), 1);
        Refused(valid with { Cardinality = 2 }, "the log says 2");
        Refused(valid with { SizeInBytes = int.MaxValue }, "truncated");
        Refused(valid with { PathOrInlineDv = $"../{Encoded}" }, "outside its folder");
        byte[] bytes = File.ReadAllBytes($"{Root}/{Stored}");
        bytes[^6]++;
        File.WriteAllBytes($"{Root}/{Stored}", bytes);
        Refused(valid, "checksum");
        File.Delete($"{Root}/{Stored}");
        Refused(valid, "missing");

        void Refused(Descriptor vector, string problem)
        {
            Commit(Add(Part, deletionVector: vector));
            AssertRefused(Root, problem, Path.GetFileName(Stored));
        }
    }

    // A row whose cells disagree is -1.
    private static int[] Indices(IEnumerable<TableBatch> batches) => [.. batches.SelectMany(static batch =>
        batch[0].Numbers.ToArray().Select((index, row) => batch[1].Texts[row] == $"r{index}" ? (int)index : -1))];

    private static byte[] Words(params int[] words) => [.. words.SelectMany(static word => BitConverter.GetBytes((ushort)word))];

    private static byte[] Serialize(byte[] bucket) => [.. BitConverter.GetBytes(1681511377), .. Words(1, 0, 0, 0, 0, 0), .. bucket];

    private static byte[] SerializeArray(params int[] rows) => Serialize(Words([12346, 0, 1, 0, 0, rows.Length - 1, 16, 0, .. rows]));

    private static string EncodeZ85(byte[] bytes)
    {
        const string Digits = "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ.-:+=^!/*?&<>()[]{}@%$#";
        return string.Concat(
            from word in bytes.Chunk(4)
            let value = (uint)IPAddress.NetworkToHostOrder(BitConverter.ToInt32(word))
            from place in Enumerable.Range(0, 5)
            select Digits[(int)(value / (uint)Math.Pow(85, 4 - place) % 85)]);
    }

    private void Create(int rows)
    {
        IEnumerable<int> indices = Enumerable.Range(0, rows);
        WritePart(Part, ("x", Numbers(indices)), ("text", Strings(indices.Select(static row => $"r{row}"))));
        Commit(Protocol, Metadata("none", Declare("x", "integer"), Declare("text", "string")), Add(Part));
    }

    private Descriptor Store(byte[] bitmap, int cardinality)
    {
        // A gzip trailer has the same CRC-32 and length, in the other byte order.
        byte[] trailer = Compress(bitmap)[^8..];
        Array.Reverse(trailer);
        Write([1, 0, 0, 0, .. trailer[..4], .. bitmap, .. trailer[4..]], $"a/t/{Stored}");
        return new("u", Encoded, 4, bitmap.Length, cardinality);
    }

    private sealed record Descriptor(string StorageType, string PathOrInlineDv, int? Offset, int SizeInBytes, int Cardinality);
}
