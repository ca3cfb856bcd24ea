using System.Data.Common;
using System.Text.Json;
using Apache.Arrow;
using Apache.Arrow.Ipc;
using Apache.Arrow.Types;
using Microsoft.Data.Sqlite;
using Skein.Edge;
using Skein.Export;

namespace Skein.Cli.Tests.Formats;

/// <summary>
/// A model of an <see cref="AwkwardTable"/> in any format predicts the same from all the others, and copied keys keep their values and
/// types. <c>FORMAT_TEST_SEED</c> draws another table.
/// </summary>
[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class EveryFormatTests : IDisposable
{
    private const int Rows = 120;

    private static readonly int Seed = int.TryParse(Environment.GetEnvironmentVariable("FORMAT_TEST_SEED"), out int seed) ? seed : 89;
    private static readonly AwkwardColumn[] Keys = [.. AwkwardColumn.All.Where(static column => column.Role is null)];
    private static readonly string KeyList = string.Join(',', Keys.Select(static key => key.Name));

    private readonly string folder = Directory.CreateTempSubdirectory("skein-formats-").FullName;
    private readonly AwkwardTable table = new(Seed, Rows);
    private readonly SqliteConnection database = new("Data Source=:memory:");

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    public void Dispose()
    {
        database.Dispose();
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    public async Task A_model_of_any_format_predicts_the_same_from_all_others()
    {
        string[] files = table.WriteFiles(folder);
        await database.OpenAsync(Token);
        table.Fill(database);
        System.Array objects = table.CreateObjects();
        foreach ((int index, string source) in files.Concat(["records", "database", "objects"]).Index())
        {
            // Only a linear model is certain to react to every cell, so the seed chooses few sources for the others.
            string kind = ((index + Seed) % 8) switch { 0 or 4 => "trees", 7 => "mlp", _ => "linear" };
            using TableModel model = await TrainAsync(source, objects, kind, Path.Join(folder, $"run-{index}"));
            CheckTypes(model, source);
            double[] expected = [.. model.PredictMany<double>(table.Records)];
            Assert.True(expected.Distinct().Count() > Rows / 2, $"the model of {source} hardly tells the rows apart");

            await using DbDataReader rows = await QueryAsync();
            Compare("the database", model.PredictMany<double>(rows));
            Compare("the objects", model.PredictMany<double>(objects));
            Compare("Skein.Edge", await ServeAsync(model));
            foreach (string file in files) Compare(file, await PredictAsync(model, file, knowsWords: !IsAmbiguous(source)));
            if (index == 0) await CheckJsonKeysAsync(model, files);

            void Compare(string reader, IEnumerable<double> actual)
            {
                int[] wrong = [.. actual.Index().Where(row => Math.Abs(row.Item - expected[row.Index]) > 1e-5).Select(row => row.Index)];
                Assert.Equal(Rows, actual.Count());
                Assert.True(wrong is [], $"seed {Seed}: the {kind} of {source} differs for {reader} in rows {string.Join(", ", wrong)}");
            }
        }
    }

    private static bool IsAmbiguous(string source) => Path.GetExtension(source) is ".csv" or ".xlsx";

    private static void CheckTypes(TableModel model, string source)
    {
        IEnumerable<string> actual = Workloads.ModelFolder.Describe(model.Path).Preprocessing!["columns"]!.AsArray()
            .Select(column => $"{source} {column!["name"]}:{column["type"]}");
        IEnumerable<string> expected = AwkwardColumn.All.Except(Keys).Select(column => $"{source} {column.Name}:{column.Role}");
        Assert.Equal(expected.Order(), actual.Order());
    }

    private static void CheckNote(IEnumerable<string> notes, string option, bool isExpected) => Assert.Equal(
        isExpected,
        notes.Any(note => note.Contains("'region'", StringComparison.Ordinal) && note.Contains(option, StringComparison.Ordinal)));

    // A format without a schema has int64 or decimals for integers, and keeps the text of times. JSON's dates are strings.
    private static AwkwardColumn AsCopiedFrom(string file, AwkwardColumn key) => (Path.GetExtension(file), key.Type) switch
    {
        ("", _) => AwkwardTable.InDelta(key),
        (".parquet" or ".arrow", _) => key,
        (".jsonl", Date32Type or TimestampType) or (_, Time64Type or DurationType) => key with { Type = StringType.Default },
        (_, UInt64Type) => key with { Type = new Decimal128Type(38, 0) },
        _ => key,
    };

    private static IEnumerable<string> Describe(IArrowArray array) => array switch
    {
        Decimal128Array values => Enumerable.Range(0, values.Length).Select(row => $"({values.Precision}) {values.GetString(row)}"),
        Date32Array values => values.Values.ToArray().Select(static day => $"day {day}"),
        TimestampArray values => values.Values.ToArray().Select(static value => $"timestamp {value}"),
        Time64Array values => values.Values.ToArray().Select(static value => $"time {value}"),
        DurationArray values => values.Values.ToArray().Select(static value => $"duration {value}"),
        Int64Array values => values.Values.ToArray().Select(static value => $"int64 {value}"),
        UInt64Array values => values.Values.ToArray().Select(static value => $"uint64 {value}"),
        _ => Enumerable.Range(0, array.Length).Select(row => $"string {((StringArray)array).GetString(row)}"),
    };

    // The class of the rows exists only at run time.
    private static Task<TableModel> TrainOnObjectsAsync(System.Array objects, JobSpec job)
    {
        Func<string[], JobSpec, Task<TableModel>> train = TrainOnRowsAsync;
        System.Reflection.MethodInfo typed = train.Method.GetGenericMethodDefinition().MakeGenericMethod(objects.GetValue(0)!.GetType());
        return (Task<TableModel>)typed.Invoke(null, [objects, job])!;
    }

    private static Task<TableModel> TrainOnRowsAsync<TRow>(TRow[] rows, JobSpec job) => new JobRunner().TrainAsync(rows, job, Token);

    private async Task<TableModel> TrainAsync(string source, System.Array objects, string kind, string run)
    {
        if (source is "records" or "database" or "objects")
        {
            var job = new JobSpec { Target = AwkwardTable.Target, Model = kind, MaxSteps = 8, Ignore = [KeyList], RunDirectory = run };
            if (source == "records") return await new JobRunner().TrainAsync(table.Records, job, Token);
            if (source == "objects") return await TrainOnObjectsAsync(objects, job);
            await using DbDataReader rows = await QueryAsync();
            return await new JobRunner().TrainAsync(rows, job, Token);
        }

        string[] notes = await InProcess.SucceedsAsync(
            "train", source, "--target", AwkwardTable.Target, "--model", kind, "--max-steps", "8", "--ignore", KeyList, "--run-dir", run);
        CheckNote(notes, "--missing \"\"", IsAmbiguous(source));
        return TableModel.Load(run);
    }

    private async Task<DbDataReader> QueryAsync()
    {
        // Disposing of the command would close its reader; the connection frees it.
        var query = new SqliteCommand("SELECT * FROM t", database);
        return await query.ExecuteReaderAsync(Token);
    }

    private async Task<double[]> ServeAsync(TableModel model)
    {
        string exported = Path.Join(model.Path, "served.onnx");
        await ModelExporter.ExportAsync(model.Path, exported);
        using var served = EdgePredictor.Open(exported);
        return [.. served.PredictMany(table.Records).Select(static result => (double)result.Value!)];
    }

    private async Task<double[]> PredictAsync(TableModel model, string file, bool knowsWords)
    {
        string output = Path.Join(folder, "out.parquet");
        string[] notes = await InProcess.SucceedsAsync("predict", model.Path, file, "--output", output, "--copy", KeyList);
        CheckNote(notes, "--missing NA", knowsWords && IsAmbiguous(file));

        using var reader = new ParquetSharp.Arrow.FileReader(output);
        using IArrowArrayStream batches = reader.GetRecordBatchReader();
        using RecordBatch batch = await batches.ReadNextRecordBatchAsync(Token);
        foreach (AwkwardColumn key in Keys)
        {
            using IArrowArray expected = AsCopiedFrom(file, key).ToArrow(table.ValuesOf(key));
            Assert.Equal(Describe(expected), Describe(batch.Column(key.Name)));
        }

        return ((DoubleArray)batch.Column("prediction")).Values.ToArray();
    }

    private async Task CheckJsonKeysAsync(TableModel model, string[] files)
    {
        string output = Path.Join(folder, "out.jsonl");
        foreach (string file in files)
        {
            await InProcess.SucceedsAsync("predict", model.Path, file, "--output", output, "--copy", KeyList);
            JsonElement[] rows = [.. File.ReadLines(output).Select(static line => JsonElement.Parse(line))];
            foreach (AwkwardColumn key in Keys)
            {
                IEnumerable<string> expected = AsCopiedFrom(file, key).Type is DurationType
                    ? table.ValuesOf(key).Cast<TimeSpan>().Select(static time => $"{time.TotalSeconds}")
                    : table.ValuesOf(key).Select(key.ToJson);
                Assert.Equal(expected, rows.Select(row => row.GetProperty(key.Name).GetRawText()));
            }
        }
    }
}
