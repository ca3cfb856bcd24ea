using System.IO.Compression;
using Apache.Arrow;
using Apache.Arrow.Ipc;
using Apache.Arrow.Types;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Tables.Inference;
using Skein.Data.Tables.Writing;

namespace Skein.Data.Tests;

/// <summary>Files as people make them: their values stay as written, and every decision is named.</summary>
public sealed class OrdinaryFileTests : TableTest
{
    private const string Names =
        """<row r="1"><c r="A1" t="inlineStr"><is><t>a</t></is></c><c r="B1" t="inlineStr"><is><t>b</t></is></c></row>""";
    private const string Values = """<row r="2"><c r="A2"><v>1</v></c><c r="B2"><v>2</v></c></row>""";

    [Theory]
    [InlineData("12.50 USD\n13 EUR\n14.10 USD", true)]
    [InlineData("US$12\nR$13\n$14", true)]
    [InlineData("CHF 1'200\nCHF 13\nCHF 14", true)]
    [InlineData("USD\nEUR\nA12", false)]
    public void Amounts_that_name_their_currency_get_a_notice(string cells, bool isNamed) => Assert.Equal(
        isNamed,
        TableProfile.Infer(Table.Open(Write($"price\n{cells}\n"), new() { Separator = ',' })).Notices
            .Any(static notice => notice.Contains("name a currency", StringComparison.Ordinal)));

    [Theory]
    [InlineData("a,b,a,a.1\n1,2,3,4\n", "a:number|b:number|a.2:number|a.1:number / 1|2|3|4", "'a.2'")]
    [InlineData(",a\nAda,1\nBob,2\n", "column_1:identifier|a:number / Ada|1 / Bob|2", "column_1")]
    [InlineData("\"a\"\t\"b\"\n\"Ada\"\t1\t3\n\"Bob\"\t2\t4\n", "column_1:identifier|a:number|b:number / Ada|1|3 / Bob|2|4", "column_1")]
    [InlineData(",a\n2024-01-01,1\n2024-01-02,2\n", "column_1:datetime|a:number / 2024-01-01|1 / 2024-01-02|2", "column_1")]
    [InlineData("a\n$5\n€6\n", "a:number / 5 / 6", "$ and €")]
    [InlineData("a\n12%\n0.12\n", "a:number / 12 / 0.12", "percent")]
    [InlineData("a\n2024-01-01T01:00+01:00\n2024-01-02\n", "a:datetime / 2024-01-01 / 2024-01-02", "offset")]
    public void A_decision_is_named(string text, string expected, string notice)
    {
        Table table = Table.Open(Write(text));
        Assert.Equal(expected, Dump(table));
        Assert.Contains(notice, Assert.Single(TableProfile.Infer(table).Notices), StringComparison.Ordinal);
    }

    [Fact]
    public void A_stated_header_keeps_a_numeric_index() =>
        Assert.Equal("column_1:identifier|a:number / 7|1 / 3|2", Dump(Write(",a\n7,1\n3,2\n"), new() { HasHeader = true }));

    [Theory]
    [InlineData("008.45\n250.10\n250.1", "category")]
    [InlineData("008.45\n250.10\n250.15", "number")]
    [InlineData("+4930123456\n+14155550123", "category")]
    [InlineData("CCO\nc1ccccc1\nCC1CC1\nCCBr", "sequence")]
    [InlineData("CC(=O)O\nc1ccccc1\nC[C@H](N)Cl\nCCO", "sequence")]
    [InlineData("CN-12\nCN-13\nBS-7", "category")]
    public void Codes_and_molecules_are_recognized(string cells, string type) =>
        Assert.Equal(type, TableProfile.Infer(Table.Open(Write("a\n" + cells))).Columns[0].Type.ToName());

    [Theory]
    [InlineData("t.jsonl")]
    [InlineData("t.parquet")]
    public void Conversion_keeps_declared_strings(string name)
    {
        string[] lines = ["""{"+/-":"250.10","flag":"yes","n":1.5}""", """{"+/-":"250.1","flag":"no","n":2}"""];
        string path = Convert(Write(string.Join('\n', lines), "in.jsonl"), name);
        Assert.Equal(lines, File.ReadAllLines(Convert(path, "out.jsonl")));
        Assert.Equal(["+/-", "flag", "n"], Table.Open(Convert(path, "out.csv")).ColumnNames);
    }

    [Theory]
    [InlineData("t.csv")]
    [InlineData("t.jsonl")]
    [InlineData("t.parquet")]
    public void Declared_values_are_missing_in_every_format(string name)
    {
        string path = Convert(Write("n,c,d\n-999.0,?,9999-12-31\n1.5,NA,2024-01-31\n2,x,2024-01-31\n", "in.csv"), name);
        Table table = Table.Open(path, TableOptions.Parse(null, null, null, null, null, null, missing: "-999, ?,9999-12-31,typo"));
        Assert.Equal("n:number|c:category|d:datetime / || / 1.5||2024-01-31 / 2|x|2024-01-31", Dump(table));
        Assert.Contains("'typo'", Assert.Single(TableProfile.Infer(table).Notices), StringComparison.Ordinal);
    }

    [Fact]
    public void A_class_named_NA_is_shown_with_the_way_to_keep_it()
    {
        string message = Assert.Throws<InvalidDataException>(() => Prepare(["NA", "EU", "APAC"])).Message;
        Assert.Contains("'NA' counts as missing", message, StringComparison.Ordinal);
        Assert.Contains(Prepare(["NA", "EU", "APAC"], new() { SkipBadRows = true }).Notices, static line => line.Contains("'NA'"));
        Assert.Equal(["APAC", "EU", "NA"], Prepare(["NA", "EU", "APAC"], new() { Missing = [""] }).Preprocessor.Target.Labels);
    }

    [Theory]
    [InlineData("Yes,Yes,yes,Y,1,No,No,no,N", "No,Yes")]
    [InlineData("F,F,f,N,T", "F,N,T")]
    [InlineData("1,1,1.0,1.1,1.10", "1,1.1,1.10")]
    public void Spellings_of_a_label_are_one_class(string cells, string classes)
    {
        Target target = Prepare(cells.Split(','), isClassification: true).Preprocessor.Target;
        Assert.Equal(classes.Split(','), target.Labels);
        Assert.DoesNotContain(-1, cells.Split(',').Select(new TargetReader(target).ClassOf));
    }

    [Theory]
    [InlineData("['a', 'b']", "['a']", "[]")]
    [InlineData("[a, b]", "[b, c]")]
    [InlineData("[1, 2]", "[3]")]
    public void A_list_as_the_target_is_refused(params string[] cells) => Assert.Contains(
        "lists", Assert.Throws<InvalidDataException>(() => Prepare(cells, isClassification: true)).Message, StringComparison.Ordinal);

    [Fact]
    public void Joined_labels_get_a_notice_and_intervals_do_not()
    {
        Assert.Contains(Prepare(["a", "b", "c", "a|b", "a|c"]).Notices, static line => line.Contains("'a|b'"));
        Assert.Empty(Prepare(["[0, 10)", "[10, 20)", "[20, 30]"]).Notices);
    }

    [Fact]
    public void The_system_folder_of_a_volume_is_not_entered()
    {
        Write("a\n1\n");
        Write("b\n2\n", "lost+found/t.csv");
        Assert.Equal("a:number / 1", Dump(Folder));
    }

    [Fact]
    public void A_wide_table_survives_Parquet()
    {
        Column[] batch = [.. Enumerable.Range(0, 600).Select(static at => Column.FromNumbers($"c{at}", [at, double.NaN]))];
        ColumnSpec[] columns = [.. batch.Select(static column => new ColumnSpec(column.Name, column.Kind))];
        string path = Path.Join(Folder, "t.parquet");
        TableWriter.Write(path, columns, [batch, batch]);
        TableBatch read = Assert.Single(Table.Open(path).Read(columns));
        Assert.All(read.Columns.Index(), static one =>
            Assert.Equal([one.Index, double.NaN, one.Index, double.NaN], one.Item.Numbers.ToArray()));
    }

    [Fact]
    public void A_wide_Arrow_batch_is_read_in_slices_and_keeps_its_time_zone()
    {
        const int Rows = 5000, Width = 300;
        using Int64Array seconds = new Int64Array.Builder().AppendRange(Enumerable.Range(0, Rows).Select(static row => (long)row)).Build();
        using var times = new TimestampArray(new(new TimestampType(TimeUnit.Second, "-08:00"), Rows, 0, 0, seconds.Data.Buffers));
        using StringArray texts = new StringArray.Builder().AppendRange(Enumerable.Range(0, Rows).Select(static row => $"t{row}")).Build();
        var builder = new RecordBatch.Builder().Append("at", true, times).Append("text", true, texts);
        for (int at = 2; at < Width; at++) builder.Append($"c{at}", true, new NullArray(Rows));
        using RecordBatch batch = builder.Build();
        using var memory = new MemoryStream();
        using (var writer = new ArrowFileWriter(memory, batch.Schema))
        {
            writer.WriteRecordBatch(batch);
            writer.WriteEnd();
        }

        Table table = Table.Open(Write(memory.ToArray(), "t.arrow"));
        TableProfile profile = TableProfile.Infer(table);
        TableBatch last = table.Read([.. profile.Columns.Select(static column => column.ToSpec())]).Last();
        Assert.InRange(last.RowCount * Width, 1, 1 << 20);
        Assert.Equal((Rows - 1, $"t{Rows - 1}"), (last[0].Numbers[^1], last[1].Texts[^1]));
        Assert.Equal(-8 * 60, profile.Reading.Find("at")!.MinOffset);
    }

    [Fact]
    public void A_far_cell_of_a_workbook_is_ignored_if_it_is_empty_and_named_otherwise()
    {
        Assert.Equal("a:number|b:number / 1|2", Dump(Workbook(Names + Values + """<row r="1048576"><c r="XFD1048576" s="0"/></row>""")));
        AssertRefused(Workbook(Names + Values + """<row r="1048576"><c r="XFD1048576"><v>1</v></c></row>"""), "XFD1048576");
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void The_limit_for_a_cell_applies_to_a_workbook() => AssertRefused(
        Workbook($"""{Names}<row r="2"><c r="A2" t="inlineStr"><is><t>{new string('x', 9 << 20)}</t></is></c></row>"""), "row 2", "limit");

    [Fact]
    public void Workbook_without_evidence_follows_the_others()
    {
        File.Move(WithText("1.250"), Path.Combine(Folder, "first.xlsx"));
        WithText("2,5");
        Assert.Equal("a:number|b:number / 1250|1.125 / 2.5|1.125", Dump(Folder));

        string WithText(string text) =>
            Workbook($"""{Names}<row r="2"><c r="A2" t="inlineStr"><is><t>{text}</t></is></c><c r="B2"><v>1.125</v></c></row>""");
    }

    [Fact]
    public void An_empty_row_of_a_workbook_can_be_kept()
    {
        string path = Workbook(Names + Values + Values.Replace("2\"", "4\""));
        Assert.Equal("a:number|b:number / 1|2 / 1|2", Dump(path));
        Assert.Equal("a:number|b:number / 1|2 / | / 1|2", Dump(path, new() { KeepsEmptyRows = true }));
    }

    private string Convert(string path, string name)
    {
        Table table = Table.Open(path);
        TableWriter.Convert(table, TableProfile.Infer(table), Path.Join(Folder, name));
        return Path.Join(Folder, name);
    }

    private PreparedTable Prepare(string[] labels, TableOptions? options = null, bool? isClassification = null)
    {
        string rows = string.Concat(Enumerable.Range(0, 10 * labels.Length).Select(row => $"{row}.5\t{labels[row % labels.Length]}\n"));
        return new(Table.Open(Write("x\ty\n" + rows), options), new TableTask("y") { IsClassification = isClassification });
    }

    private string Workbook(string rows)
    {
        const string Main = "http://schemas.openxmlformats.org/spreadsheetml/2006/main";
        const string Links = "http://schemas.openxmlformats.org/officeDocument/2006/relationships";
        using var memory = new MemoryStream();
        using (var zip = new ZipArchive(memory, ZipArchiveMode.Create))
        {
            Add("xl/workbook.xml", $"""
                <workbook xmlns="{Main}" xmlns:r="{Links}"><sheets><sheet name="Data" sheetId="1" r:id="rId1"/></sheets></workbook>
                """);
            Add("xl/_rels/workbook.xml.rels", $"""
                <Relationships xmlns="http://schemas.openxmlformats.org/package/2006/relationships">
                <Relationship Id="rId1" Type="{Links}/worksheet" Target="worksheets/sheet1.xml"/></Relationships>
                """);
            Add("xl/worksheets/sheet1.xml", $"""<worksheet xmlns="{Main}"><sheetData>{rows}</sheetData></worksheet>""");

            void Add(string name, string xml)
            {
                using var writer = new StreamWriter(zip.CreateEntry(name).Open());
                writer.Write(xml);
            }
        }

        return Write(memory.ToArray(), "t.xlsx");
    }
}
