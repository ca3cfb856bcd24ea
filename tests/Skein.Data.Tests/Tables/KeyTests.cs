using Apache.Arrow;
using Apache.Arrow.Types;
using Skein.Data.Prediction;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Storage;
using Skein.Data.Tables.Formats;
using Skein.Data.Tables.Writing;
using Skein.TestKit;

namespace Skein.Data.Tests;

/// <summary>Keys keep their digits and their types, and a note names what a format leaves open.</summary>
public sealed class KeyTests : DeltaTableTest
{
    private static readonly TableOptions Latest = new() { InfersFormatsAlike = true };

    private readonly List<string> notices = [];

    [Theory]
    [InlineData(0, "900000000000000001", "-99999999999999999999999999999999999999", "7")]
    [InlineData(10, "900000000000000001", "900000000000000002", "100")]
    [InlineData(20, "0.00000000000000000001", "-12345678.12345678901234567891", "1.5")]
    public void Decimals_keep_their_digits_as_text_and_through_conversion(int scale, params string[] keys)
    {
        string path = WritePart("keys.parquet", ("key", Decimals(scale, keys)));
        string converted = Path.Join(Folder, "converted.parquet");
        var table = Table.Open(path, new() { DecimalMark = ',' });
        TableWriter.Convert(table, TableProfile.Infer(table), converted);

        Assert.Equal(keys, ReadTexts(table));
        Assert.Equal(keys, ReadTexts(table.ShareOf(ReadingGroup.Alone)));
        Assert.Equal(keys, ReadTexts(Table.Open(converted)));
        Assert.Equal(
            keys.Select(static key => double.Parse(key, System.Globalization.CultureInfo.InvariantCulture)),
            table.Read(new ColumnSpec("key", ColumnKind.Number)).Single()[0].Numbers.ToArray());
    }

    [Fact]
    public void A_model_of_rounded_keys_knows_the_exact_ones()
    {
        var keys = new CategoryEncoder { Name = "key", Values = ["9.00000000000001E+17", "900000000000003000"] };
        string[] exact = ["900000000000001001", "900000000000002001", "900000000000003001"];
        Assert.Equal([1, 0, 0], exact.Select(keys.IdOf));
    }

    [Fact]
    public void Earlier_rules_round_decimals_with_a_note()
    {
        var table = Table.Open(WritePart("keys.parquet", ("key", Decimals(0, "900000000000000001"))), new() { RoundsDecimals = true });
        Assert.Equal(["9E+17"], ReadTexts(table));
        MessageAssert.Names("'key'…rounded", Assert.Single(table.Notices));
    }

    [Theory]
    [InlineData(10_000_000_000_000_000)]
    [InlineData(-900_000_000_000_000_000)]
    public void Neighboring_long_keys_are_distinct_and_get_a_note_as_numbers(long first)
    {
        long[] keys = [.. Enumerable.Range(0, 60).Select(at => first + at)];
        string[] paths =
        [
            Write($"card\n{string.Join('\n', keys)}\n"),
            WritePart("long.parquet", ("card", new Int64Array.Builder().AppendRange(keys).Build())),
            WritePart("decimal.parquet", ("card", Decimals(2, [.. keys.Select(static key => $"{key}")]))),
        ];
        foreach (TableProfile profile in paths.Select(static path => TableProfile.Infer(Table.Open(path, Latest))))
        {
            Assert.Equal(60, profile.Columns[0].Distinct);
            MessageAssert.Names("'card'…rounded…--column card:category", Assert.Single(profile.Notices));
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public void Only_a_declared_decimal_gets_a_note_for_its_long_fraction()
    {
        const string Rate = "0.12345678901234567891";
        Assert.Single(TableProfile.Infer(Table.Open(WritePart("rate.parquet", ("rate", Decimals(20, Rate))), Latest)).Notices);
        Assert.Empty(TableProfile.Infer(Table.Open(Write($"rate\n{Rate}\n"), Latest)).Notices);
    }

    [Theory]
    [InlineData("t.csv", "int64", "1|-20|", "1|-20|null")]
    [InlineData("t.csv", "decimal128", "1|18446744073709551616", "1|18446744073709551616")]
    [InlineData("t.csv", "double", "1.5|2.0|1e-05|inf", "1.5|2.0|1e-05|\"inf\"")]
    [InlineData("t.csv", "double", "12.50|13.25", "12.50|13.25")]
    [InlineData("t.csv", "utf8", "1.10|1.1", "\"1.10\"|\"1.1\"")]
    [InlineData("t.csv", "utf8", "1002|1002.0", "\"1002\"|\"1002.0\"")]
    [InlineData("t.csv", "utf8", "14:35:07|2:35 PM", "\"14:35:07\"|\"2:35 PM\"")]
    [InlineData("t.csv", "timestamp", "9999-12-31 23:59:59.999999", "\"9999-12-31T23:59:59.999999\"")]
    [InlineData("t.csv", "utf8", "12|007", "\"12\"|\"007\"")]
    [InlineData("t.csv", "utf8", "12|1E5", "\"12\"|\"1E5\"")]
    [InlineData("t.csv", "utf8", "+4930123456", "\"+4930123456\"")]
    [InlineData("t.csv", "bool", "True|False", "true|false")]
    [InlineData("t.csv", "date32", "1969-12-31|2024-02-29", "\"1969-12-31\"|\"2024-02-29\"")]
    [InlineData("t.csv", "timestamp", "2024-01-31 00:00:00|2024-01-31T12:30:01.5", "\"2024-01-31T00:00:00\"|\"2024-01-31T12:30:01.5\"")]
    [InlineData("t.csv", "timestamp", "2024-01-31T12:00:00+01:00", "\"2024-01-31T11:00:00Z\"")]
    [InlineData("t.jsonl", "utf8", "\"12\"|\"13\"", "\"12\"|\"13\"")]
    [InlineData("t.jsonl", "double", "1.10|2.5|3", "1.10|2.5|3")]
    [Trait("Tier", "Full")]
    public void A_key_without_a_schema_gets_the_type_that_changes_no_value(string name, string type, string cells, string json)
    {
        bool isCsv = name == "t.csv";
        IEnumerable<string> rows = cells.Split('|').Select(cell => isCsv ? $"{cell},1\n" : $"{{\"key\":{cell},\"x\":1}}\n");
        string path = Write((isCsv ? "key,x\n" : "") + string.Concat(rows), name);
        Assert.Equal(type, CopyToParquet(path).Data.DataType.Name);
        Assert.Equal(json.Split('|'), CopyToJson(path));
    }

    [Fact]
    public void A_copied_key_keeps_its_declared_type()
    {
        var noon = new DateTimeOffset(1965, 3, 1, 12, 0, 0, 123, TimeSpan.Zero);
        var uuid = new ArrayData(new FixedSizeBinaryType(2), 2, 0, 0, [ArrowBuffer.Empty, new(new byte[] { 0, 255, 18, 52 })]);
        IArrowArray[] keys =
        [
            new Int8Array.Builder().Append(-128).AppendNull().Build(),
            new UInt64Array.Builder().Append(ulong.MaxValue).Append(0).Build(),
            new FloatArray.Builder().Append(0.1f).Append(float.NegativeInfinity).Build(),
            new BooleanArray.Builder().Append(false).Append(true).Build(),
            new TimestampArray.Builder(TimeUnit.Millisecond, "Europe/Berlin").Append(noon).AppendNull().Build(),
            new Time64Array.Builder(TimeUnit.Microsecond).Append(52_507_000_001).Append(0).Build(),
            new Time32Array.Builder(TimeUnit.Millisecond).Append(52_507_001).Append(0).Build(),
            Times(new Time64Type(TimeUnit.Nanosecond), 45_296_123_456_789, 1),
            Times(new TimestampType(TimeUnit.Nanosecond, "UTC"), 1_701_339_620_123_456_789, -1),
            Times(new TimestampType(TimeUnit.Microsecond, (string?)null), 253_402_300_799_999_999, 1),
            Times(DurationType.Nanosecond, long.MaxValue, -1),
            new Decimal256Array.Builder(new(50, 2)).Append(-1.5m).Append(decimal.MaxValue).Build(),
            Decimals(4, "-0.0001", "12"),
            Strings("12", "007   "),
            ArrowArrayFactory.BuildArray(uuid),
        ];
        foreach (IArrowArray key in keys)
        {
            IArrowArray copy = CopyToParquet(WriteArrow(key));
            Assert.Equal(StoredType.Of(key.Data.DataType), StoredType.Of(copy.Data.DataType));
            Assert.Equal(key.Data.DataType.TypeId, copy.Data.DataType.TypeId);
            Assert.Equal(key.NullCount, copy.NullCount);
            int bytes = key.Data.DataType is FixedWidthType { BitWidth: var bits } ? Math.Max(1, bits * (2 - key.NullCount) / 8) : 7;
            Assert.Equal(key.Data.Buffers[^1].Span[..bytes], copy.Data.Buffers[^1].Span[..bytes]);
        }
    }

    [Fact]
    public void Copied_times_are_written_with_all_their_digits()
    {
        Assert.Equal(
            ["\"12:34:56.123456789\"", "\"00:00:00\""],
            CopyToJson(WriteArrow(Times(new Time64Type(TimeUnit.Nanosecond), 45_296_123_456_789, 0))));
        IArrowArray stamps = Times(new TimestampType(TimeUnit.Nanosecond, (string?)null), 1_701_339_620_123_456_789, -1);
        string path = WritePart("stamps.parquet", ("key", stamps), ("x", Numbers(1, 2)));
        Assert.Equal(["key,prediction", "2023-11-30T10:20:20.123456789,0", "1969-12-31T23:59:59.999999999,0"], CopyToCsv(path));
    }

    [Fact]
    public void A_thousand_with_a_point_is_not_copied_as_a_fraction() =>
        Assert.Equal(["\"12\"", "\"1.234\""], CopyToJson(Write("key;x\n12;1,5\n1.234;2,5\n")));

    [Fact]
    public void The_pass_for_the_types_of_keys_can_be_cancelled()
    {
        PredictionOptions options = new() { CopyColumns = ["key"], WritesTypes = true, CancellationToken = new(canceled: true) };
        Assert.ThrowsAny<OperationCanceledException>(() => KeyTypes.ToCopy(Table.Open(Write("key,x\n1,2\n")), options));
    }

    [Theory]
    [InlineData("127", ArrowTypeId.Int8)]
    [InlineData("200", ArrowTypeId.Int64)]
    [InlineData("007", null)]
    [InlineData("A7", null)]
    public void A_catalog_gets_the_declared_type_only_if_it_fits(string item, ArrowTypeId? expected)
    {
        var table = Table.Open(WriteArrow(new Int8Array.Builder().Append(1).Append(2).Build()));
        Assert.Equal(expected, KeyTypes.AddType(table, new("key", ColumnKind.Text), ["1", item], new() { WritesTypes = true }).Stored?.Id);
    }

    [Fact]
    public void A_model_without_a_record_of_its_reading_knows_its_words()
    {
        var model = new TablePreprocessor([new CategoryEncoder { Name = "region", Values = ["EU", "NA"] }], new Target("y"));
        using var predictor = new TablePredictor(model, model.Encode);
        string output = Path.Join(Folder, "out.csv");
        predictor.Predict(Write("region,x\nEU,1\nNA,2\nN/A,3\n"), output);
        Assert.Equal(["prediction", "1", "2", "0"], File.ReadAllLines(output));
    }

    [Theory]
    [InlineData(4, "1 0 0 0")]
    [InlineData(5, "1 1 2 3")]
    public void Only_the_latest_rules_train_without_padding(int rules, string ids)
    {
        var model = new TablePreprocessor([new CategoryEncoder { Name = "c", Values = ["A", "B ", ""] }], new Target("y"));
        string path = WritePart("t.parquet", ("c", Strings("A", "A ", "B", "  ")), ("y", Numbers(1, 2, 3, 4)));
        EncodedRows rows = model.Read(Table.Open(path, new TableOptions().Under(new(rules)))).Single();
        Assert.Equal(ids, string.Join(' ', rows.Features));
    }

    [Theory]
    [InlineData(4, 1)]
    [InlineData(5, 0)]
    public void A_rare_padded_category_keeps_the_feature_of_its_rules(int rules, int unseen)
    {
        string rows = string.Concat(Enumerable.Range(0, 100).Select(static row => $"{"AB"[row % 2]},{row}.5\n"));
        var prepared = new PreparedTable(Table.Open(Write($"c,y\n{rows}\"A \",0.25\n")), new("y") { Rules = new(rules) });
        Assert.Equal(unseen, prepared.Read().Sum(static batch => batch.Rows.Features.Count(static id => id == 0)));
    }

    [Fact]
    public void Earlier_rules_read_dashes_and_padded_placeholders_as_data()
    {
        TableOptions earlier = new TableOptions { Missing = ["none"] }.Under(new(4));
        Assert.Equal(["---", "none "], ReadTexts(Table.Open(Write("key,b\n---,--\n\"none \",v\n"), earlier)));
    }

    [Fact]
    public void A_copied_partition_column_has_the_type_of_its_Delta_schema()
    {
        WritePart("part.parquet", ("x", Numbers(1)));
        Commit(Protocol, Metadata("none", Declare("x", "integer"), Declare("key", "string")), Add("part.parquet", new { key = "12" }));
        Assert.Equal(["\"12\""], CopyToJson(Root));
    }

    [Fact]
    public void Ranks_agree_on_the_types_of_copied_keys()
    {
        string rows = string.Concat(Enumerable.Range(1, 300).Select(static row => $"{row},{row},{row}\n"));
        string text = Write($"a,b,c\n{rows}301,007,18446744073709551616\n");
        WritePart("parts/1.parquet", ("a", Decimals(2, "1.5")), ("b", Numbers(1)));
        WritePart("parts/2.parquet", ("a", Decimals(2, "2")), ("b", new Int64Array.Builder().Append(long.MinValue).Build()));

        Check(text, new(ArrowTypeId.Int64), null, new(ArrowTypeId.Decimal128, 38));
        Check($"{Root}/parts", new(ArrowTypeId.Decimal128, 38, 2), new(ArrowTypeId.Int64));

        static void Check(string path, params StoredType?[] expected) => Assert.All(
            ThreadGroup.Run(3, group =>
            {
                Table share = Table.Open(path).ShareOf(group, keepsColumns: false);
                return KeyTypes.ToCopy(share, new() { CopyColumns = share.ColumnNames, WritesTypes = true });
            }),
            specs => Assert.Equal(expected, specs.Select(static spec => spec.Stored)));
    }

    [Fact]
    public void A_copied_word_that_is_read_as_missing_gets_a_note()
    {
        Assert.Equal(["\"EU\"", "null"], CopyToJson(Write("key,x\nEU,1\nNA,2\n")));
        MessageAssert.Names("'key'…'NA'…Table.Missing = [\"\"]", Assert.Single(notices));
    }

    [Theory]
    [InlineData("c,n\nEurope,1\nN/A,2\n", true)]
    [InlineData("c,n\nEU,NA\nNA,2\nUS,3\n", true)]
    [InlineData("c,n\nfemale,NA\nNA,2\nmale,3\n", false)]
    [InlineData("c,n\n\"EU\",1\nNA,2\n", false)]
    [InlineData("c,n\nEU,1\n#N/A,2\n", false)]
    public void Training_notes_a_missing_word_that_may_be_a_category(string text, bool isNoted)
    {
        IReadOnlyList<string> notes = TableProfile.Infer(Table.Open(Write(text), Latest)).Notices;
        Assert.Equal(isNoted, notes.Any(static note => note.Contains("--missing \"\"", StringComparison.Ordinal)));
    }

    [Theory]
    [InlineData("id,amount\n--,------\n1,2.5\n2,NULL\n\n(2 rows affected)\n")]
    [InlineData("id   ,amount    \r\n-----,----------\r\n    1,       2.5\r\n    2,      NULL\r\n\r\n(2 row(s) affected)\r\n")]
    [InlineData(" id | amount \n----+--------\n  1 |    2.5\n  2 |       \n(2 rows)\n")]
    public void The_dashes_and_the_row_count_of_a_query_are_skipped(string text) =>
        Assert.Equal("id:identifier|amount:number / 1|2.5 / 2|", Dump(Write(text)));

    private static Decimal128Array Decimals(int scale, params string[] values) =>
        new Decimal128Array.Builder(new(38, scale)).AppendRange(values).Build();

    private static IArrowArray Times(IArrowType type, params long[] counts)
    {
        ArrowBuffer values = new ArrowBuffer.Builder<long>().AppendRange(counts).Build();
        return ArrowArrayFactory.BuildArray(new(type, counts.Length, 0, 0, [ArrowBuffer.Empty, values]));
    }

    private static IEnumerable<string?> ReadTexts(Table table) =>
        table.Read(new ColumnSpec("key", ColumnKind.Text)).SelectMany(static batch => batch[0].Texts.ToArray());

    private string WriteArrow(IArrowArray keys)
    {
        var schema = new Schema([new("key", keys.Data.DataType, nullable: true), new("x", Int32Type.Default, nullable: true)], null);
        using var batch = new RecordBatch(schema, [ArrowArrayFactory.BuildArray(keys.Data.Clone()), Numbers(1, 2)], keys.Length);
        string path = Path.Join(Folder, "keys.arrow");
        using var writer = new Apache.Arrow.Ipc.ArrowFileWriter(File.Create(path), schema);
        writer.WriteRecordBatch(batch);
        writer.WriteEnd();
        return path;
    }

    private string Copy(string path, string name)
    {
        var model = new TablePreprocessor([new NumberEncoder { Name = "x", Center = 0, Spread = 1 }], new Target("y"));
        using var predictor = new TablePredictor(model, static columns => new float[columns[0].Length]);
        string output = Path.Join(Folder, name);
        predictor.Predict(path, output, new() { CopyColumns = ["key"], Notice = notices.Add });
        return output;
    }

    private string[] CopyToCsv(string path) => File.ReadAllLines(Copy(path, "out.csv"));

    private IEnumerable<string> CopyToJson(string path) => File.ReadAllLines(Copy(path, "out.jsonl"))
        .Select(static line => System.Text.Json.JsonElement.Parse(line).GetProperty("key").GetRawText());

    private IArrowArray CopyToParquet(string path)
    {
        using var reader = new ParquetSharp.Arrow.FileReader(Copy(path, "out.parquet"));
        using Apache.Arrow.Ipc.IArrowArrayStream batches = reader.GetRecordBatchReader();
        using RecordBatch batch = batches.ReadNextRecordBatchAsync().AsTask().Result;
        return ArrowArrayFactory.BuildArray(batch.Column(0).Data.Clone());
    }
}
