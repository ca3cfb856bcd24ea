using System.IO.Compression;
using System.Text;
using Skein.Data.Tables;
using Skein.Data.Tables.Shares;
using Skein.TestKit;

namespace Skein.Data.Tests;

/// <summary>JSON Lines that ranks read without a survey.</summary>
public sealed class SinglePassTests : IDisposable
{
    // Enough rows to pass the first block, which gives the keys.
    private static readonly string[] Texts = [.. Enumerable.Range(0, 3000).Select(static row => $"{row} é {new string('x', row % 300)}")];

    private readonly ThreadLocal<long> bytesRead = new();

    public void Dispose() => bytesRead.Dispose();

    [Fact]
    public void Each_of_four_ranks_reads_at_most_three_tenths()
    {
        DataFile file = Describe("rows.jsonl", string.Concat(Enumerable.Repeat(ToLines(Texts), 16)));

        Share[] shares = Read(4, file);

        Assert.Equal(16 * Texts.Length, shares.Sum(static share => share.Texts.Length));
        Assert.All(shares, share => Assert.InRange(share.BytesRead, 0.24 * file.Length, 0.3 * file.Length));
    }

    [Theory]
    [InlineData(1)]
    [InlineData(3)]
    [InlineData(16)]
    [Trait("Tier", "Full")]
    public void Every_row_is_read_once_in_every_layout(int ranks)
    {
        string lines = ToLines(Texts);
        string[] longRow = [new string('y', 600_000)];
        using var packed = new MemoryStream();
        using (var gzip = new GZipStream(packed, CompressionLevel.NoCompression)) gzip.Write(Encoding.UTF8.GetBytes(lines));
        DataFile[] files =
        [
            Describe("windows.jsonl", "\uFEFF" + lines.Replace("\n", "\r\n\r\n", StringComparison.Ordinal)),
            Describe("long.jsonl", ToLines(longRow).TrimEnd()),
            Describe("packed.json.gz", packed.ToArray()),
            Describe("array.json", $"[\n{lines.Replace("\n", ",\n", StringComparison.Ordinal).TrimEnd(',', '\n')}\n]"),
            Describe("wide.jsonl", [.. Encoding.Unicode.Preamble, .. Encoding.Unicode.GetBytes(lines)]),
        ];

        Share[] shares = Read(ranks, files);

        Assert.Equal([.. Texts, .. longRow, .. Texts, .. Texts, .. Texts], shares.SelectMany(static share => share.Texts));
        Assert.All(shares, static share => Assert.Equal(1, share.Passes));
    }

    [Theory]
    [InlineData("note", 1)]
    [InlineData("needed", 2)]
    public void A_late_key_repeats_the_pass_only_if_it_is_needed(string key, int passes)
    {
        DataFile file = Describe("rows.jsonl", ToLines(Texts) + $$"""{"{{key}}": {"text": [1]}, "text": "last"}""");

        Share[] shares = Read(3, file);

        Assert.Equal([.. Texts, "last"], shares.SelectMany(static share => share.Texts));
        Assert.All(shares, share => Assert.Equal(passes, share.Passes));
        Assert.All(shares, share => Assert.Equal([key, "text"], share.Keys.Order(StringComparer.Ordinal)));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void A_bad_row_is_named_by_its_line_in_the_file()
    {
        DataFile file = Describe("rows.jsonl", ToLines(Texts) + """{"text": "cut of""");

        var error = Assert.Throws<InvalidDataException>(() => Read(3, file));

        MessageAssert.Names("rows.jsonl, line 3001", error.Message);
    }

    private static string ToLines(string[] texts) => string.Concat(texts.Select(static text => $"{{\"text\": \"{text}\"}}\n"));

    private DataFile Describe(string name, string content) => Describe(name, Encoding.UTF8.GetBytes(content));

    private DataFile Describe(string name, byte[] content) =>
        new(name, content.Length, () => new CountingStream(content, bytesRead)) { Version = "1" };

    private Share[] Read(int ranks, params DataFile[] files) => ThreadGroup.Run(ranks, group =>
    {
        int passes = 1;
        bytesRead.Value = 0;
        var whole = Table.FromFiles("rows", files, new() { DefersOpening = true });
        return SinglePass.ReadUnsurveyed(whole, group, static key => key == "needed", ReadRows, undo: () => passes++);

        Share ReadRows(SinglePass pass)
        {
            string?[] texts = group.Together(
                () => pass.Table.Read(new ColumnSpec("text", ColumnKind.Text)).SelectMany(static one => one[0].Texts.ToArray()).ToArray());
            return new(texts, [.. pass.Table.ColumnNames, .. pass.GatherLateKeys()], passes, bytesRead.Value);
        }
    });

    private sealed record Share(string?[] Texts, string[] Keys, int Passes, long BytesRead);

    // A subclass of MemoryStream reads spans through this overload too.
    private sealed class CountingStream(byte[] content, ThreadLocal<long> total) : MemoryStream(content)
    {
        public override int Read(byte[] buffer, int offset, int count)
        {
            int read = base.Read(buffer, offset, count);
            total.Value += read;
            return read;
        }
    }
}
