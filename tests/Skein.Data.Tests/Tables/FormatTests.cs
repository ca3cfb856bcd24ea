using Apache.Arrow;
using Apache.Arrow.Ipc;
using Apache.Arrow.Types;
using Microsoft.ML;
using Microsoft.ML.Data;
using Skein.Data.Tables.Writing;

namespace Skein.Data.Tests;

public sealed class FormatTests : TableTest
{
    private static readonly Table Sample = Table.FromColumns(
        Column.FromNumbers("x", [-1.5, double.NaN, 0.1 + 0.2, double.NaN]),
        Column.FromTexts("label", ["=1+1", "NA", " a;\"b\"\n", null]),
        Column.FromBooleans("flag", [true, null, false, null]),
        Column.FromDateTimes("day",
            [new DateTimeOffset(2024, 2, 1, 1, 0, 0, 250, TimeSpan.FromHours(1)), null, DateTimeOffset.UnixEpoch, null]),
        Column.FromVectors("v", [[1, 2], null, [3.5, double.NaN], null]),
        Column.FromIntegers("id", [9007199254740993, 2, -3, null]));

    [Theory]
    [InlineData("t.csv")]
    [InlineData("t.tsv.gz")]
    [InlineData("t.parquet")]
    [InlineData("t.jsonl")]
    public void A_written_table_reads_back_unchanged(string name)
    {
        string path = Path.Join(Folder, name);
        Assert.Equal(4, TableWriter.Convert(Sample, TableProfile.Infer(Sample), path));
        Assert.Equal(
            "x:number|label:category|flag:boolean|day:datetime|v:vector|id:identifier"
            + " / -1.5|=1+1|true|2024-02-01T00:00:00.25|[1, 2]|9007199254740993"
            + " / |NA||||2 / 0.30000000000000004| a;\"b\"\n|false|1970-01-01|[3.5, NaN]|-3 / |||||",
            Dump(path));
        if (name == "t.csv") Assert.StartsWith("-1.5,'=1+1,", File.ReadAllLines(path)[1], StringComparison.Ordinal);
    }

    [Fact]
    public void A_failed_write_keeps_the_old_file()
    {
        string path = Write("old");
        ColumnSpec[] columns = [new("a", ColumnKind.Number)];
        Table bad = Table.FromColumns(Column.FromTexts("a", ["x"]));
        Assert.Throws<InvalidDataException>(() =>
            TableWriter.Write(path, columns, bad.Read(columns).Select(static batch => batch.Columns)));
        Assert.Equal("old", File.ReadAllText(Assert.Single(Directory.GetFiles(Folder))));
    }

    [Fact]
    public void A_Spark_folder_is_read_in_natural_order_with_its_partitions()
    {
        Write("", "_SUCCESS");
        Write([0x1F, 0x8B, 8, 0, 0, 0, 0, 0, 0, 3, 3, 0, 0, 0, 0, 0, 0, 0, 0, 0], "k=a%20b/part-1.csv.gz");
        Write("junk", "k=a%20b/.part-2.csv.crc");
        Write("x,y\n1,2\n", "k=a%20b/part-2.csv");
        Write("Y;X\n4;3\n", "k=a%20b/part-10.csv");
        Write("{\"y\": 6, \"x\": NaN}\n", "k=c/part-0.jsonl");
        Assert.Equal("x:number|y:number|k:category / 1|2|a b / 3|4|a b / |6|c", Dump(Folder));
        Assert.Equal("x:number|y:number|k:category / 1|2|a b / 3|4|a b", Dump(Folder + "/**/*.csv"));
        Write("x,z\n1,2\n", "k=d/part-0.csv");
        AssertRefused(Folder, Path.Join("k=d", "part-0.csv"), "'y'", "'z'");
    }

    [Fact]
    public void A_flipped_bit_or_a_cut_in_Parquet_is_refused()
    {
        string path = Path.Join(Folder, "t.parquet");
        var random = new Random(1);
        Table table = Table.FromColumns(Column.FromNumbers("x", [.. Enumerable.Range(0, 1000).Select(_ => random.NextDouble())]));
        TableWriter.Convert(table, TableProfile.Infer(table), path);
        byte[] bytes = File.ReadAllBytes(path);
        AssertRefused(Write(bytes[..^9], "cut.parquet"), "cut.parquet", "truncated");
        bytes[2000] ^= 1;
        AssertRefused(Write(bytes, "t.parquet"), "rows 1 to 1000", "'x'", "checksum");
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public void Arrow_files_and_streams_are_read_whole_and_by_part(bool isStream)
    {
        using var memory = new MemoryStream();
        using RecordBatch first = Batch(1), second = Batch(2);
        using (ArrowStreamWriter writer = isStream
            ? new ArrowStreamWriter(memory, first.Schema)
            : new ArrowFileWriter(memory, first.Schema))
        {
            writer.WriteRecordBatch(first);
            writer.WriteRecordBatch(second);
            writer.WriteEnd();
        }

        Table table = Table.Open(Write(memory.ToArray(), "t.arrow"));
        Assert.Equal("n:number / 1 /  / 2 / ", Dump(table));
        ColumnSpec[] columns = [new("n", ColumnKind.Number)];
        Assert.Equal(2, table.ReadPart(table.GetParts(0, columns)[^1], columns).Last()[0].Numbers[0]);
        AssertRefused(Write(memory.ToArray()[..^8], "t.arrow"), "truncated");

        static RecordBatch Batch(int value) =>
            new RecordBatch.Builder().Append("n", true, new Int32Array.Builder().Append(value).AppendNull().Build()).Build();
    }

    [Fact]
    public void A_broken_JSON_line_is_refused_or_skipped()
    {
        string path = Write("{\"a\":1}\n{\"a\":\n\n{\"a\":3,\"b\":\"x\"}\n", "t.jsonl");
        AssertRefused(path, "line 2");
        Assert.Equal("a:number|b:category / 1| / 3|x", Dump(path, new() { SkipBadRows = true }));
    }

    [Fact]
    public void Keys_that_Spark_left_out_keep_their_place() => Assert.Equal(
        ["a", "b", "c", "d", "e"],
        Table.Open(Write("{\"c\":1}\n{\"a\":1,\"b\":1,\"c\":1,\"e\":1}\n{\"d\":1,\"e\":1}\n", "t.jsonl")).ColumnNames);

    [Fact]
    public void A_decimal_comma_does_not_apply_to_JSON_numbers() => Assert.Equal(
        "a:number / 1.234 / 2.5", Dump(Write("{\"a\":1.234}\n{\"a\":\"2,5\"}\n", "t.jsonl"), new() { DecimalMark = ',' }));

    [Fact]
    public void A_JSON_array_is_read_like_its_lines()
    {
        string[] rows =
            [.. Enumerable.Range(0, 9000).Select(static row => $$"""{"a": {{row}}, "b": "],\\\"{ {{row % 3}}\\"}"""), """{"c": [1]}"""];
        string array = $"\uFEFF// An export.\n [\r\n{string.Join(",\n", rows).Replace(": ", ":\n ")}\n]\n";
        Assert.Equal(Dump(Write(string.Join('\n', rows), "t.jsonl")), Dump(Write(array, "t.json")));
    }

    [Fact]
    public void A_JSON_array_may_have_the_NaN_of_Python_in_any_block()
    {
        string rows = string.Concat(Enumerable.Repeat("""{"a": NaN, "b": "x, NaN"}, """, 30_000));
        string expected = $"a:number|b:category{string.Concat(Enumerable.Repeat(" / |x, NaN", 30_000))} / 1.5|y";
        Assert.Equal(expected, Dump(Write($$"""[{{rows}}{"a": 1.5, "b": "y"}]""", "t.json")));
    }

    [Fact]
    public void An_element_of_a_JSON_array_is_limited_like_a_row() =>
        AssertRefused(Write($$"""[{"a": "{{new string('x', 9 << 20)}}"}]""", "t.json"), "exceeds 8388608 bytes");

    [Theory]
    [InlineData("""[{"a": 1}, {"a": 2}""", "truncated")]
    [InlineData("""[{"a": 1}] [{"a": 2}]""", "text after")]
    [InlineData("""[{"a": 1}, 2]""", "row 2")]
    [InlineData("[{\"a\": 1},\n{\"a\": 2}\n{\"a\": 3}]", "line 3 is not valid JSON")]
    public void A_bad_JSON_array_is_refused(string text, string named) => AssertRefused(Write(text, "t.json"), named);

    [Fact]
    public void Digits_stored_as_strings_keep_their_spelling()
    {
        string parquet = WriteParquet("t.parquet", Column.FromTexts("code", ["007", "1"]), Column.FromTexts("phone", ["+4930", "1020"]));
        string json = Path.Join(Folder, "t.jsonl");
        Table table = Table.Open(parquet);
        TableWriter.Convert(table, TableProfile.Infer(table), json);
        Assert.Equal(["""{"code":"007","phone":"+4930"}""", """{"code":"1","phone":"1020"}"""], File.ReadAllLines(json));
    }

    [Fact]
    public void A_column_with_another_type_in_one_file_is_refused()
    {
        WriteParquet("part-0.parquet", Column.FromIntegers("a", [1]));
        WriteParquet("part-1.parquet", Column.FromNumbers("a", [1.5]));
        Assert.Equal("a:number / 1 / 1.5", Dump(Folder));
        WriteParquet("part-2.parquet", Column.FromDateTimes("a", [DateTimeOffset.UnixEpoch]));
        AssertRefused(Folder, "'a'", "datetime in", "part-2.parquet", "number in", "part-0.parquet");
    }

    [Fact]
    public void A_column_without_values_in_one_file_may_have_any_type()
    {
        WriteParquet("part-0.parquet", Column.FromNumbers("a", [double.NaN]));
        WriteParquet("part-1.parquet", Column.FromTexts("a", ["x"]));
        Assert.Equal("a:category /  / x", Dump(Folder));
    }

    [Fact]
    public void A_timestamp_beyond_the_calendar_is_missing_with_a_notice()
    {
        ArrayData data = new Int64Array.Builder().Append(0).Append(long.MaxValue).Build().Data;
        var times = new TimestampArray(new(new TimestampType(TimeUnit.Microsecond, "UTC"), 2, 0, 0, data.Buffers));
        using RecordBatch batch = new RecordBatch.Builder().Append("at", true, times).Build();
        using var memory = new MemoryStream();
        using (var writer = new ArrowFileWriter(memory, batch.Schema))
        {
            writer.WriteRecordBatch(batch);
            writer.WriteEnd();
        }

        Table table = Table.Open(Write(memory.ToArray(), "t.arrow"));
        Assert.Equal("at:datetime / 1970-01-01 / ", Dump(table));
        Assert.Contains("'at'", Assert.Single(table.Notices), StringComparison.Ordinal);
    }

    [Fact]
    public void A_truncated_workbook_is_refused() => AssertRefused(
        Write(File.ReadAllBytes(Path.Join(AppContext.BaseDirectory, "Tables", "report.xlsx"))[..^100], "t.xlsx"), "t.xlsx", "truncated");

    [Fact]
    public void Images_are_a_table_of_paths_and_labels()
    {
        string first = Write("", "0/a.png"), second = Write("", "1/b.png");
        Assert.Equal($"path:identifier|label:category / {first}|0 / {second}|1", Dump(Data.Images.ImageSet.ToTable(Folder)));
    }

    [Theory]
    [InlineData("pyarrow.parquet")]
    [InlineData("pyarrow.feather")]
    public void Files_written_by_pyarrow_keep_their_values(string name) => Assert.Equal(
        "kind:category|cost:number|at:datetime|pair:vector|point:text|name:category"
        + """ / a|-1.1|1970-01-01T00:00:00.001|[1, 2]|{"x": 1, "y": "p"}|é / |||[3, 4]|| / b|2.5|1970-01-02|[5, 6]|{"x": 2, "y": null}|z""",
        Dump(Path.Join(AppContext.BaseDirectory, "Tables", name)));

    [Fact]
    public void A_workbook_is_read_past_its_notes_sheet_and_title() => Assert.Equal(
        "city:category|cost:number|day:datetime|paid:boolean / Bern|1.234|2024-01-31T10:30:00|true / Rome|2.5|2024-02-01|false / |||true",
        Dump(Path.Join(AppContext.BaseDirectory, "Tables", "report.xlsx")));

    [Fact]
    public void A_workbook_applies_one_notation_to_its_text_and_skips_its_totals() => Assert.Equal(
        "city:category|cost:number|count:number|rate:number / Bern|2.5|3350|1.234 / Rome|1234.5|12|0.5",
        Dump(Path.Join(AppContext.BaseDirectory, "Tables", "german.xlsx")));

    [Fact]
    public void A_data_view_is_a_table() => Assert.Equal("x:number / 0.5 / 1.5", Dump(Table.FromDataView(new Halves())));

    private string WriteParquet(string name, params Column[] columns)
    {
        string path = Path.Join(Folder, name);
        TableWriter.Write(path, [.. columns.Select(static column => new ColumnSpec(column.Name, column.Kind))], [columns]);
        return path;
    }

    private sealed class Halves : IDataView
    {
        public Halves()
        {
            var builder = new DataViewSchema.Builder();
            builder.AddColumn("x", NumberDataViewType.Single);
            Schema = builder.ToSchema();
        }

        public bool CanShuffle => false;
        public DataViewSchema Schema { get; }
        public long? GetRowCount() => 2;
        public DataViewRowCursor GetRowCursor(IEnumerable<DataViewSchema.Column> columnsNeeded, Random? rand = null) =>
            new Cursor(Schema);
        public DataViewRowCursor[] GetRowCursorSet(IEnumerable<DataViewSchema.Column> columnsNeeded, int n, Random? rand = null) =>
            [new Cursor(Schema)];
    }

    private sealed class Cursor(DataViewSchema schema) : DataViewRowCursor
    {
        private long row = -1;

        public override long Position => row;
        public override long Batch => 0;
        public override DataViewSchema Schema => schema;
        public override bool MoveNext() => ++row < 2;
        public override bool IsColumnActive(DataViewSchema.Column column) => true;
        public override ValueGetter<DataViewRowId> GetIdGetter() => throw new NotSupportedException();
        public override ValueGetter<T> GetGetter<T>(DataViewSchema.Column column) =>
            (ref value) => value = (T)(object)(row + 0.5f);
    }
}
