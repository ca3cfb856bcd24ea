using System.Text.Json;
using Apache.Arrow;
using Skein.Data.Storage;

namespace Skein.Data.Tests;

/// <summary>Writes the log and the files of a Delta Lake table, which is also served as an object store.</summary>
public abstract class DeltaTableTest : TableTest
{
    private static readonly string[] Features = ["deletionVectors", "columnMapping", "v2Checkpoint"];
    private int version;

    protected DeltaTableTest()
    {
        string scheme = $"s{Guid.NewGuid():N}";
        Places = [Root, $"{scheme}://bucket/t"];
        var store = new ObjectStoreTests.FolderStore($"{scheme}://bucket/", $"{Folder}/a/") { Cache = new($"{Folder}/cache") };
        ObjectStore.Register(scheme, store);
    }

    protected static object Protocol => new { protocol = new { minReaderVersion = 3, readerFeatures = Features } };

    protected string Root => $"{Folder}/a/t";

    protected string[] Places { get; }

    protected static object Declare(string name, object type, int id = 0) => new
    {
        name,
        type,
        metadata = new Dictionary<string, object> { ["delta.columnMapping.id"] = id, ["delta.columnMapping.physicalName"] = $"col-{id}" },
    };

    protected static object Metadata(string mapping, params object[] fields) => new
    {
        metaData = new
        {
            schemaString = JsonSerializer.Serialize(new { fields }),
            configuration = new Dictionary<string, string> { ["delta.columnMapping.mode"] = mapping },
        },
    };

    protected static object Add(string path, object? partitionValues = null, object? deletionVector = null) =>
        new { add = new { path, partitionValues, deletionVector } };

    protected static IArrowArray Numbers(params IEnumerable<int> values) => new Int32Array.Builder().AppendRange(values).Build();

    protected static IArrowArray Strings(params IEnumerable<string> values) => new StringArray.Builder().AppendRange(values).Build();

    /// <summary>A name that ends with a digit has that digit as its field id.</summary>
    protected static StructArray Struct(params (string Name, IArrowArray Values)[] fields) => new(
        new Apache.Arrow.Types.StructType([.. fields.Select(ToField)]), fields[0].Values.Length, fields.Select(static one => one.Values),
        ArrowBuffer.Empty);

    protected static ListArray OneList(IArrowArray values) => new(
        new Apache.Arrow.Types.ListType(values.Data.DataType), 1, new ArrowBuffer.Builder<int>().Append(0).Append(values.Length).Build(),
        values, ArrowBuffer.Empty);

    protected void Commit(params object[] actions) => WriteLog($"{version++:D20}.json", actions);

    protected void WriteLog(string name, params object[] actions) => Write(
        string.Join('\n', actions.Select(static action => JsonSerializer.Serialize(action, JsonSerializerOptions.Web))),
        $"a/t/_delta_log/{name}");

    protected string WritePart(string name, params (string Name, IArrowArray Values)[] columns)
    {
        string path = Path.GetFullPath(Write("", $"a/t/{name}"));
        var schema = new Schema(columns.Select(ToField), null);
        using var batch = new RecordBatch(schema, columns.Select(static column => column.Values), columns[0].Values.Length);
        using var writer = new ParquetSharp.Arrow.FileWriter(path, schema);
        writer.WriteRecordBatch(batch, chunkSize: 30_000);
        writer.Close();
        return path;
    }

    protected void AssertRows(string expected) => Assert.All(Places, place => Assert.Equal(expected, Dump(place)));

    private static Field ToField((string Name, IArrowArray Values) column) => new(
        column.Name, column.Values.Data.DataType, nullable: true,
        char.IsDigit(column.Name[^1]) ? [new("PARQUET:field_id", column.Name[^1..])] : null);
}
