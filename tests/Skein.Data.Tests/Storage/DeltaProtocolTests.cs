using System.Text.Json;
using System.Text.Json.Nodes;
using Skein.Data.Storage.Lake;
using Skein.Preprocessing.Csv;

namespace Skein.Data.Tests;

/// <summary>Empty tables, partition values, cut checkpoints, type changes and absolute paths.</summary>
public sealed class DeltaProtocolTests : DeltaTableTest
{
    private static readonly TableOptions Typed = new() { TypesPartitionValues = true };

    [Fact]
    public void A_table_without_live_files_has_its_columns_and_no_rows()
    {
        object list = new { type = "array", elementType = "double" };
        object[] columns = [Declare("key", "decimal(38,0)", 1), Declare("at", "timestamp", 2), Declare("list", list, 3)];
        Commit(Protocol, Metadata("id", columns));
        Assert.All(Places, static place => AssertEmpty($"{place}/*.parquet", version: 0));
        WritePart("day=1/1.parquet", ("any1", Numbers(5)));
        Commit(Add("day=1/1.parquet"));
        Commit(new { remove = new { path = "day=1/1.parquet" } });
        Assert.All(Places, static place =>
        {
            AssertEmpty(place, version: 2);
            AssertEmpty($"{place}/day=1", version: 2);
            AssertRefused($"{place}/day=1/1.parquet", "has no rows");
            Assert.Throws<FileNotFoundException>(() => Table.Open($"{place}/day=2"));
        });

        static void AssertEmpty(string path, int version)
        {
            var table = Table.Open(path);
            Assert.Equal(["key", "at", "list"], table.ColumnNames);
            Assert.Contains($"has no rows in version {version}", Assert.Single(table.Notices));
            var times = new ColumnSpec("at", ColumnKind.DateTime);
            Assert.Equal([0, 0, 0], ThreadGroup.Run(3, group => table.ShareOf(group).Read(times).Count()));
        }
    }

    [Theory]
    [InlineData("integer", "-7", "number / -7")]
    [InlineData("long", "9007199254740993", "number / 9007199254740993")]
    [InlineData("double", "1.0E10", "number / 10000000000")]
    [InlineData("double", "-Infinity", "number / -Infinity")]
    [InlineData("float", "0.1", "number / 0.10000000149011612")]
    [InlineData("decimal(10, 3)", "1.250", "number / 1.25")]
    [InlineData("decimal(38,0)", "900000000000000001", "number / 900000000000000001")]
    [InlineData("decimal(38,10)", "12345678901234561.5000000000", "number / 12345678901234561.5")]
    [InlineData("decimal(38,0)", "12345678901234567890123456789012345678", "category / 12345678901234567890123456789012345678")]
    [InlineData("boolean", "true", "boolean / true")]
    [InlineData("date", "2024-02-01", "datetime / 2024-02-01")]
    [InlineData("timestamp", "2024-02-01T10:30:00.250000Z", "datetime / 2024-02-01T10:30:00.25")]
    [InlineData("timestamp_ntz", "2024-02-01 10:30:00", "datetime / 2024-02-01T10:30:00")]
    [InlineData("string", "01/02/2024", "category / 01/02/2024")]
    [InlineData("string", "007", "category / 007")]
    [InlineData("long", "", "category / ")]
    public void A_partition_value_has_its_declared_type_and_replaces_the_files(string type, string value, string expected)
    {
        WritePart("1.parquet", ("part", Strings("stale")));
        Commit(Protocol, Metadata("none", Declare("part", type)), Add("1.parquet", new { part = value }));
        var table = Table.Open(Root, Typed);
        string inferred = Dump(table).Split(':', ' ')[1];
        Assert.Equal(expected, $"{inferred} / {ReadText(table)}");
    }

    [Fact]
    public void Earlier_data_rules_keep_the_logs_spelling_and_an_order_makes_strings_dates()
    {
        WritePart("1.parquet", ("x", Numbers(1)));
        Commit(Protocol, Metadata("none", Declare("part", "double"), Declare("day", "string")));
        Commit(Add("1.parquet", new { part = "1.0", day = "01/02/2024" }));
        Assert.Equal(("1", "1.0"), (ReadText(Table.Open(Root, Typed)), ReadText(Table.Open(Root))));
        Assert.Contains("--date-order", TableProfile.Infer(Table.Open(Root)).Notices[^1]);
        Assert.Equal("part:number|day:datetime / 1|2024-02-01", Dump(Root, new() { DayFirst = true }));
    }

    [Theory]
    [InlineData(false, "2024-02-01 10:30:00")]
    [InlineData(true, "2024-02-01T10:30:00")]
    public void A_model_reads_partition_values_as_its_training_did(bool wasTyped, string expected)
    {
        WritePart("1.parquet", ("x", Numbers(1)));
        Commit(Protocol, Metadata("none", Declare("part", "timestamp")), Add("1.parquet", new { part = "2024-02-01 10:30:00" }));
        JsonNode stored = Table.Open(Root, new() { TypesPartitionValues = wasTyped }).RecordReading([]).ToJson();
        Assert.Equal(wasTyped, stored["typed_partitions"] is not null);
        Assert.Equal(expected, ReadText(Table.Open(Root, new() { TypesPartitionValues = !wasTyped }).As(TableReading.FromJson(stored))));
    }

    [Fact]
    public void A_folder_that_is_no_partition_is_not_taken_for_an_emptied_one()
    {
        Assert.All(["day=1", "day=2", "export"], folder => WritePart($"{folder}/1.parquet", ("x", Numbers(1))));
        Commit(Protocol, Metadata("none", Declare("x", "long")), Add("day=1/1.parquet"));
        Assert.Equal(0, TableProfile.Infer(Table.Open($"{Root}/day=2")).Rows);
        AssertRefused($"{Root}/export", "has no rows");
    }

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public void A_JSON_checkpoint_that_is_cut_at_the_end_of_a_line_loses_no_file(bool hasPointer)
    {
        for (int part = 1; part <= 2; part++) WritePart($"{part}.parquet", ("x", Numbers(part)));
        object metadata = Metadata("none", Declare("x", "long"));
        Commit(Protocol, metadata, Add("1.parquet"));
        Commit(Add("2.parquet"));
        WriteLog($"{1:D20}.checkpoint.{Guid.Empty}.json", Protocol, metadata, Add("1.parquet"));
        if (hasPointer) WriteLog("_last_checkpoint", new { version = 1, numOfAddFiles = 2 });
        AssertRows("x:number / 1 / 2");
        Assert.Contains("lists only 1 of its 2 files", Table.Open(Root).Notices[1]);
        if (!hasPointer) return;

        File.Delete($"{Root}/_delta_log/{0:D20}.json");
        Assert.All(Places, static place => AssertRefused(place, "lists only 1 of its 2 files"));
    }

    [Fact]
    public void A_partition_column_without_a_value_is_missing_and_a_bad_value_is_named()
    {
        WritePart("1.parquet", ("part", Numbers(5)), ("x", Numbers(6)));
        string schemaString = JsonSerializer.Serialize(new { fields = new[] { Declare("x", "long"), Declare("part", "long") } });
        string[] partitionColumns = ["Part"];
        Commit(Protocol, new { metaData = new { schemaString, partitionColumns } }, Add("1.parquet"));
        AssertRows("x:number|part:category / 6|");
        Commit(Add("1.parquet", new { part = "1.5" }));
        string message = Assert.Throws<InvalidDataException>(() => ReadText(Table.Open(Root, Typed))).Message;
        Assert.Matches(@"column 'part'.*1\.5.*not a valid long", message);
    }

    [Theory]
    [InlineData("byte", "long", true)]
    [InlineData("long", "integer", false)]
    [InlineData("float", "double", true)]
    [InlineData("integer", "double", true)]
    [InlineData("long", "double", false)]
    [InlineData("date", "timestamp_ntz", true)]
    [InlineData("date", "timestamp", false)]
    [InlineData("decimal(6, 2)", "decimal(10,4)", true)]
    [InlineData("decimal(6,2)", "decimal(7,4)", false)]
    [InlineData("decimal(6,2)", "decimal(9,1)", false)]
    [InlineData("byte", "decimal(4,1)", true)]
    [InlineData("integer", "decimal(10,1)", false)]
    [InlineData("long", "decimal(21,1)", true)]
    [InlineData("long", "decimal(19,0)", false)]
    [InlineData("integer", "string", false)]
    public void Only_the_protocols_type_changes_are_accepted_also_in_nested_fields(string fromType, string toType, bool isAccepted)
    {
        WritePart("1.parquet", ("x", Numbers(5)));
        var metadata = new Dictionary<string, object> { ["delta.typeChanges"] = new[] { new { fromType, toType, fieldPath = "element" } } };
        object inner = new { name = "inner", type = new { type = "array", elementType = toType }, metadata };
        Commit(Protocol, Metadata("none", Declare("x", "long"), Declare("outer", new { type = "struct", fields = new[] { inner } })));
        Commit(Add("1.parquet"));
        if (isAccepted) Assert.Equal("x:number|outer:category / 5|", Dump(Root));
        else AssertRefused(Root, $"'inner.element' from {fromType} to {toType}");
    }

    [Fact]
    [Trait("Platform", "Unix")]
    public void An_absolute_path_through_a_link_is_the_tables_own_file()
    {
        for (int part = 1; part <= 3; part++) WritePart($"{part}.parquet", ("x", Numbers(10 * part)));
        Directory.CreateSymbolicLink($"{Folder}/mount", $"{Folder}/a");
        Commit(Protocol, Metadata("none", Declare("x", "long")), Add($"file://localhost{Root}/1.parquet"), Add("./2.parquet"));
        Commit(Add($"file:{Folder}/mount/t/3.parquet"), new { remove = new { path = $"{Folder}/mount/t/2.parquet" } });
        Assert.Equal("x:number / 10 / 30", Dump(Root));
        Commit(Add($"file:{Folder}/mount/t2/3.parquet"));
        AssertRefused(Root, "shallow clone");
    }

    [Theory]
    [InlineData("s3://data/t", "s3a://data/t/day=1/a", true)]
    [InlineData("s3://data/t", "gs://data/t/day=1/a", true)]
    [InlineData("s3://data/t", "/t/day=1/a", true)]
    [InlineData("s3://data", "S3N://data/day=1/a", true)]
    [InlineData("s3://data/t", "s3a://data/t2/day=1/a", false)]
    [InlineData("s3://data/t", "s3a://data/T/day=1/a", false)]
    [InlineData("s3://data/t", "s3://other/t/day=1/a", false)]
    [InlineData("s3://data/t", "az://data/t/day=1/a", false)]
    [InlineData("s3://data/t", "file:///t/day=1/a", false)]
    [InlineData("az://data/t", "abfss://data@lake.dfs.core.windows.net/t/day=1/a", true)]
    [InlineData("wasbs://data@lake-secondary.blob.core.windows.net/t", "https://LAKE.dfs.core.windows.net/data/t/day=1/a", true)]
    [InlineData("abfss://data@lake.dfs.core.windows.net/t", "abfss://data@other.dfs.core.windows.net/t/day=1/a", false)]
    [InlineData("abfss://w@ab12.zab.dfs.fabric.microsoft.com/t", "abfss://w@onelake.dfs.fabric.microsoft.com/t/day=1/a", true)]
    public void Other_spellings_of_a_URL_lead_into_the_table(string table, string path, bool isInside) =>
        Assert.Equal(isInside ? "day=1/a" : path, LakePaths.MakeRelative(table, path));

    private static string? ReadText(Table table) => table.Read(new ColumnSpec("part", ColumnKind.Text)).Single()[0].Texts[0];
}
