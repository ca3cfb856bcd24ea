using System.Text;
using Skein.Data.Tables;

namespace Skein.Data.Tests;

[Trait("Kind", "Numeric")]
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
    [InlineData("\"city\",\"cost\"\n\"4\",\"Zürich\",1234.5\n\"2\",\"Bern\",-7\n")]
    [InlineData("\"city\" \"cost\"\n\"1\" \"Zürich\" 1234.5\n\"2\" \"Bern\" -7\n")]
    [InlineData("city,cost\n\u00A0Zürich\u00A0,1234.5\nBern\u00A0,-7\n")]
    [InlineData("Unnamed: 0,city,cost\n0,Zürich,1234.5\n1,Bern,-7\n")]
    [InlineData(",,,\n,,city,cost\n,0,Zürich,1234.5\n,1,Bern,-7\n")]
    public void Ordinary_variants_read_as_the_clean_file(string text) => Assert.Equal(Expected, Dump(Write(text)));

    [Theory]
    [InlineData(",a\n7,1\n3,2\n", "a:number / 1 / 2")]
    [InlineData("1,2\n3,4\n", "column_1:number|column_2:number / 1|2 / 3|4")]
    [InlineData("a,b\n5\" nail,1\n\"x,\"\"y\"\"\nz\",2\n\"s\\\"t\",3\n", "a:category|b:number / 5\" nail|1 / x,\"y\"\nz|2 / s\"t|3")]
    [InlineData("a,b,c\n01,NA,None\n2,?,NA\n3,4,\"NA\"\n", "a:category|b:number|c:category / 01||None / 2|| / 3|4|NA")]
    [InlineData("a,b\n01/02/2024,TRUE\n13/02/2024,no\n", "a:datetime|b:boolean / 2024-02-01|true / 2024-02-13|false")]
    [InlineData("a\n2024-01-31T05:30:00+05:30\n3 Feb 2024\n01.02.2024 10:00\n",
        "a:datetime / 2024-01-31 / 2024-02-03 / 2024-02-01T10:00:00")]
    [InlineData("id,v,s\n7,[1 2],ACGTACGTAC\n9,\"[3, 4]\",TTGTACGTAC\n",
        "id:identifier|v:vector|s:sequence / 7|[1, 2]|ACGTACGTAC / 9|[3, 4]|TTGTACGTAC")]
    [InlineData(",0,1\n0,5,6\n1,7,8\n", "0:number|1:number / 5|6 / 7|8")]
    [InlineData("By:,me\na,b,c,d\nw,x,y,z\nw,x,y,z\n", "a:category|b:category|c:category|d:category / w|x|y|z / w|x|y|z")]
    [InlineData("a\n18446744073709551615\n7\n", "a:category / 18446744073709551615 / 7")]
    [InlineData("zip\n1\n2\n3\n4\n5-6\n", "zip:category / 1 / 2 / 3 / 4 / 5-6")]
    [InlineData("USERID,PAID\n5,1\n9,2\n", "USERID:identifier|PAID:number / 5|1 / 9|2")]
    [InlineData("a,b\nx,1\ny,2\nTotal,7\n", "a:category|b:number / x|1 / y|2 / Total|7")]
    public void Cells_have_the_expected_types_and_values(string text, string expected) => Assert.Equal(expected, Dump(Write(text)));

    [Theory]
    [InlineData("a,b\n1,2\n3\n4,5\n", "line 3", "1 columns")]
    [InlineData("a,b\nx,2\n\"y,3\nz,4\n", "line 3", "quote")]
    [InlineData("a,b\n01/02/2024,1\n", "line 2", "--date-order")]
    [InlineData("a,b\n01-02-24,1\n01-03-24,1\n", "line 2", "--date-order")]
    [InlineData("a;b\n1,5;1\n2.5;1\n", "line 3", "--decimal")]
    [InlineData("a,b\noops,x\n1,y\n2,x\n3,y\n4,x\n", "line 2", "'oops'")]
    [InlineData("a,b,c\nx,1,2\ny,2,3\nz", "line 4", "truncated")]
    [InlineData("a,b\nx,1\ny\0,2\n", "line 3", "zero byte")]
    [InlineData("BZh91AY&SY", "bzip2")]
    [InlineData("", "empty")]
    public void Bad_and_ambiguous_files_are_refused(string text, params string[] parts) => AssertRefused(Write(text), parts);

    [Theory]
    [InlineData(",kg,[m]\nx,1,2.5\ny,2,3\n", "units")]
    [InlineData("x,1,2.5\ny,2,3\nTotal,3,5.5\n", "totals")]
    [InlineData("x,1,2.5\ny,2,3\nGrand Total:,,5.5\n\nSource: a survey\n", "totals")]
    [InlineData("x,1,2.5\ny,2,3\n(2 rows)\n", "notes")]
    public void Rows_around_the_data_are_skipped_with_a_notice(string rows, string notice)
    {
        Table table = Table.Open(Write("a,b,c\n" + rows));
        Assert.Equal("a:category|b:number|c:number / x|1|2.5 / y|2|3", Dump(table));
        Assert.Contains(table.Notices, line => line.Contains(notice, StringComparison.Ordinal));
    }

    [Fact]
    public void The_last_part_read_alone_leaves_out_the_totals()
    {
        string path = Write("a,b\n" + string.Concat(Enumerable.Repeat("sample,2\n", 40_000)) + "Total,80000\n");
        ColumnSpec[] columns = [new("b", ColumnKind.Number)];
        IReadOnlyList<TablePart> parts = Table.Open(path).GetParts(0, columns);
        Assert.Equal((2, 40_000), (parts.Count, parts.Sum(static part => part.Rows)));
        Assert.Equal(parts[1].Rows, Table.Open(path).ReadPart(parts[1], columns).Sum(static batch => batch.RowCount));
    }

    [Fact]
    public void A_point_that_may_mark_thousands_gets_a_notice()
    {
        Assert.Contains("--decimal", Assert.Single(Table.Open(Write("a;b\nx;3.750\n")).Notices), StringComparison.Ordinal);
        Assert.Empty(Table.Open(Write("a;b\n0.5;3.750\n")).Notices);
    }

    [Fact]
    public void Wavelengths_above_numbers_are_names() => Assert.Equal(
        ["400", "402.5", "405", "kind"],
        Table.Open(Write("400,402.5,405,kind\n" + string.Concat(Enumerable.Repeat("3,1,2,oak\n", 5)))).ColumnNames);

    [Theory]
    [InlineData("cat\ndog\nCat.", "'cat' and 'Cat.'")]
    [InlineData("New York\nNew\u00A0York", "different categories")]
    [InlineData("Z\u00FCrich\nZu\u0308rich", "different categories")]
    [InlineData("1kg\n2kg\n3kg\n4kg\n5kg\n6kg\n7kg\n8kg\n9kg\n9.5 kg", "unit")]
    public void Suspicious_spellings_get_a_notice(string cells, string notice) =>
        Assert.Contains(notice, Assert.Single(TableProfile.Infer(Table.Open(Write("a\n" + cells))).Notices), StringComparison.Ordinal);

    [Theory]
    [InlineData('.')]
    [InlineData(',')]
    public void Numbers_of_every_length_are_correctly_rounded(char mark)
    {
        var random = new Random(1);
        string[] cells = [.. Enumerable.Range(0, 5000).Select(_ =>
        {
            string digits = random.GetString("0123456789", random.Next(1, 20));
            return (random.Next(2) == 0 ? "-" : "") + (random.Next(4) == 0 ? digits : digits.Insert(random.Next(digits.Length + 1), "."));
        })];
        string text = "a;b\n" + string.Concat(cells.Select(cell => $"é語;{cell.Replace('.', mark)}\n"));
        Table table = Table.Open(Write(text), new() { DecimalMark = mark });
        Assert.Equal(
            cells.Select(static cell => double.Parse(cell, System.Globalization.CultureInfo.InvariantCulture)),
            table.Read(new ColumnSpec("b", ColumnKind.Number)).SelectMany(static batch => batch[0].Numbers.ToArray()));
    }

    [Theory]
    [InlineData("-")]
    [InlineData(".")]
    public void A_lone_sign_or_point_is_missing(string cell) =>
        Assert.EndsWith(" / y| / z|2", Dump(Write($"name,a_long_name\nx,1.5\ny,{cell}\nz,2\n")), StringComparison.Ordinal);

    [Fact]
    public void Options_decide_what_detection_cannot()
    {
        var flags = new Dictionary<string, string>
        {
            ["--separator"] = ":",
            ["--decimal"] = ",",
            ["--date-order"] = "dmy",
            ["--header"] = "false",
            ["--encoding"] = "cp1251",
        };
        string path = Write([0xCC, 0xEE, 0xF1, 0xEA, 0xE2, 0xE0, .. ":1.234:01/02/2024\n"u8]);
        AssertRefused(path, "line 1", "--encoding");
        Assert.Equal(
            "column_1:category|column_2:number|column_3:datetime / Москва|1234|2024-02-01",
            Dump(path, Parse(flags.GetValueOrDefault)));
        Assert.All(flags.Keys, flag => Assert.StartsWith(
            flag, Assert.Throws<FormatException>(() => Parse(name => name == flag ? "wrong" : null)).Message,
            StringComparison.Ordinal));

        static TableOptions Parse(Func<string, string?> read) => TableOptions.Parse(
            read("--separator"), read("--decimal"), read("--date-order"), read("--header"), read("--encoding"), null, null);
    }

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
        byte[] bytes = Compress(Encoding.UTF8.GetBytes(Clean));
        Assert.Equal(Expected, Dump(Write(bytes)));
        for (int length = 4; length < bytes.Length; length++) AssertRefused(Write(bytes[..length]), "truncated");
    }
}
