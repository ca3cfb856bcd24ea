using System.IO.Compression;
using System.Text;

namespace Skein.Data.Tests;

public sealed class CsvTests : TableTest
{
    private const string Clean = "city,cost\nZürich,1234.5\nBern,-7\n", Expected = "city:category|cost:number / Zürich|1234.5 / Bern|-7";

    [Theory]
    [InlineData(Clean)]
    [InlineData("\uFEFF\"city\",\"cost\"\r\n\"Zürich\",\"1,234.5\"\r\n\"Bern\",\"(7)\"")]
    [InlineData("city;cost\rZürich;1.234,5\rBern;-7\r")]
    [InlineData("sep=;\ncity;cost;\nZürich;1\u00A0234,5;\n;;\nBern;\u22127;\n")]
    [InlineData("city\tcost\n\nZürich\t1.2345E+3\n   \nBern\t-7\n")]
    [InlineData("Report,\n,\ncity , cost\n Zürich , \"$1,234.50\"\nBern, -7\n")]
    [InlineData("# Exported: today\n,city,cost\n0,Zürich,1234.5\n1,Bern,-7\n")]
    [InlineData("\"city\",\"cost\"\n\"a\",\"Zürich\",1234.5\n\"b\",\"Bern\",-7\n")]
    [InlineData("\"city\" \"cost\"\n\"1\" \"Zürich\" 1234.5\n\"2\" \"Bern\" -7\n")]
    public void Ordinary_variants_read_as_the_clean_file(string text) => Assert.Equal(Expected, Dump(Write(text)));

    [Theory]
    [InlineData("utf-16", true)]
    [InlineData("utf-16", false)]
    [InlineData("utf-16BE", false)]
    [InlineData("latin1", false)]
    public void Encodings_are_detected(string encoding, bool hasMark) =>
        Assert.Equal(Expected, Dump(Write(Encoding.GetEncoding(encoding).GetBytes((hasMark ? "\uFEFF" : "") + Clean))));

    [Theory]
    [InlineData("a,b\n03/01/09,1\n", "a:category|b:number / 03/01/09|1")]
    [InlineData("1,2\n3,4\n", "column_1:number|column_2:number / 1|2 / 3|4")]
    [InlineData("a,b\n5\" nail,1\n\"x,\"\"y\"\"\nz\",2\n\"s\\\"t\",3\n", "a:category|b:number / 5\" nail|1 / x,\"y\"\nz|2 / s\"t|3")]
    [InlineData("a,b,c\n01,NA,None\n2,?,NA\n3,4,\"NA\"\n", "a:category|b:number|c:category / 01||None / 2|| / 3|4|NA")]
    [InlineData("a,b\n01/02/2024,TRUE\n13/02/2024,no\n", "a:datetime|b:boolean / 2024-02-01|true / 2024-02-13|false")]
    [InlineData("a\n2024-01-31T05:30:00+05:30\n3 Feb 2024\n01.02.2024 10:00\n",
        "a:datetime / 2024-01-31 / 2024-02-03 / 2024-02-01T10:00:00")]
    [InlineData("id,v,s\n7,[1 2],ACGTACGTAC\n9,\"[3, 4]\",TTGTACGTAC\n",
        "id:identifier|v:vector|s:sequence / 7|[1, 2]|ACGTACGTAC / 9|[3, 4]|TTGTACGTAC")]
    public void Cells_have_the_expected_types_and_values(string text, string expected) => Assert.Equal(expected, Dump(Write(text)));

    [Theory]
    [InlineData("a,b\n1,2\n3\n4,5\n", "line 3", "1 columns")]
    [InlineData("a,b\nx,2\n\"y,3\nz,4\n", "line 3", "quote")]
    [InlineData("a,a\n1,2\n", "two columns", "'a'")]
    [InlineData("a,b\n01/02/2024,1\n", "line 2", "--date-order")]
    [InlineData("a;b\n1,5;1\n2.5;1\n", "line 3", "--decimal")]
    [InlineData("a,b\nx,1\ny,2\nTotal,3\n", "line 4", "totals")]
    public void Bad_and_ambiguous_files_are_refused(string text, params string[] parts) => AssertRefused(Write(text), parts);

    [Fact]
    public void A_late_word_among_numbers_is_refused_or_skipped()
    {
        string path = Write("x,y\n" + string.Concat(Enumerable.Range(0, 60_000).Select(static row => $"{row}.5,1\n")) + "oops,1\n1,2,3\n");
        TableProfile profile = TableProfile.Infer(Table.Open(path, new() { SkipBadRows = true }));
        Assert.Equal((60_000, 2, 30_000), (profile.Rows, profile.SkippedRows, profile.Columns[0].Mean));
        AssertRefused(Write(File.ReadAllText(path)[..^6]), "line 60002", "'x'", "'oops'");
    }

    [Fact]
    public void Parts_can_be_read_in_reverse_and_keep_their_line_numbers()
    {
        Table table =
            Table.Open(Write("n,text\r\n" + string.Concat(Enumerable.Range(0, 50_000).Select(static n => $"{n},\"é,\n{n}\"\r\n"))));
        ColumnSpec[] columns = [new("N", ColumnKind.Number), new("text", ColumnKind.Text)];
        IReadOnlyList<TablePart> parts = table.GetParts(0, columns);
        Assert.True(parts.Count > 2);
        long first = 50_000;
        foreach (TablePart part in parts.Reverse())
        {
            TableBatch batch = Assert.Single(table.ReadPart(part, columns));
            first -= part.Rows;
            Assert.Equal((part.Rows, first, $"é,\n{first}"), (batch.RowCount, (long)batch[0].Numbers[0], batch[1].Texts[0]));
            Assert.EndsWith($"line {(2 * first) + 2}", batch.Locate(0), StringComparison.Ordinal);
        }

        Assert.Equal(0, first);
    }

    [Fact]
    public void Gzip_is_read_and_refused_wherever_it_is_truncated()
    {
        using var memory = new MemoryStream();
        using (var gzip = new GZipStream(memory, CompressionLevel.Optimal)) gzip.Write(Encoding.UTF8.GetBytes(Clean));
        byte[] bytes = memory.ToArray();
        Assert.Equal(Expected, Dump(Write(bytes)));
        for (int length = 4; length < bytes.Length; length++) AssertRefused(Write(bytes[..length]), "truncated");
    }

    [Fact]
    public void A_row_above_the_limit_is_refused() => AssertRefused(Write("a\n1\n" + new string('x', 9 << 20)), "line 3", "limit");
}
