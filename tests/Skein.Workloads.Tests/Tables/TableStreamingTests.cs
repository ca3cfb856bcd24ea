using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Training;
using Skein.Training.Data;
using Skein.Workloads.Tables;
using Skein.Workloads.Tables.Streaming;
using Skein.Workloads.Tasks;
using static TorchSharp.torch;

namespace Skein.Workloads.Tests;

public sealed class TableStreamingTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-streaming-").FullName;
    private int preparations;

    private TableStreaming Streamed => new() { MemoryBytes = 0, Cache = new(folder) };

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData(true)]
    [InlineData(false)]
    public async Task Every_split_has_the_same_rows_streamed_shared_and_in_memory(bool isClassification)
    {
        var task = new TableTask("y") { IsClassification = isClassification, TestData = TableOf(50) };
        using TrainingData memory = await LoadAsync(Streamed with { MemoryBytes = 1 << 30 }, task);
        using TrainingData streamed = await LoadAsync(Streamed, task);
        // Windows may list a deleted file until it is closed.
        if (!OperatingSystem.IsWindows()) Assert.Empty(Directory.GetFiles(folder));
        using TrainingData shared =
            await LoadAsync(Streamed with { MemoryBytes = 1 << 30, IsShared = true, Identify = static () => "" }, task);

        Assert.IsType<InMemoryDataset>(shared.Train);
        Assert.IsType<StreamedRows>(streamed.Train);
        Assert.All([streamed, shared], other =>
        {
            Assert.Equal(memory.Train.Checksum!.Value, other.Train.Checksum);
            Assert.Equal(RowsOf(memory.Train), RowsOf(other.Train));
            Assert.Equal(RowsOf(memory.Validation!.Data), RowsOf(other.Validation!.Data));
            Assert.Equal(RowsOf(memory.Test), RowsOf(other.Test));
        });
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Table_of_several_windows_trains_to_the_same_parameters()
    {
        PreparedTable table = new(TableOf(540_000), new("y") { ValidationSplit = 0.01 });
        Assert.NotNull(BlockShuffle.For((int)table.Split.TrainingRows, RowFile.RowBytes(table.Preprocessor.Width), 0, 0));
        Assert.Equal(await TrainAsync(Streamed with { MemoryBytes = 1 << 30 }), await TrainAsync(Streamed));

        async Task<float[]> TrainAsync(TableStreaming streaming)
        {
            using TrainingData data = await TableWorkload.Create(() => table, streaming).LoadAsync(TestContext.Current.CancellationToken);
            using nn.Module<Tensor, Tensor> model = data.Fitted!.CreateModel("linear", seed: 1);
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), data.Fitted.Objective) { MaxSteps = 10 };
            await trainer.FitAsync(data.Train, 1, TestContext.Current.CancellationToken);
            return [.. model.parameters().SelectMany(static parameter => parameter.data<float>().ToArray())];
        }
    }

    // The test data repeats the first 50 of the 300 rows.
    [Theory]
    [InlineData(null, 300)]
    [InlineData(5, 300)]
    [InlineData(2, 250)]
    public async Task Rows_that_the_test_data_repeats_are_trained_on_except_under_early_rules(int? rules, int expected)
    {
        double[] x = [.. Enumerable.Range(0, 300).Select(static row => Math.Sqrt(row))];
        var task = new TableTask("y") { TestData = FirstRows(50), Rules = rules is { } version ? new(version) : null };
        var table = new PreparedTable(FirstRows(300), task);
        using TrainingData data = await TableWorkload.Create(table).LoadAsync(TestContext.Current.CancellationToken);

        Assert.Equal((expected, 50), (data.Train.Count + data.Validation!.Data.Count, data.Test.Count));
        Assert.Contains(table.Warnings, static warning => warning.StartsWith("50 ", StringComparison.Ordinal));

        Table FirstRows(int rows) =>
            Table.FromColumns(Column.FromNumbers("x", x[..rows]), Column.FromNumbers("y", [.. x[..rows].Select(Math.Sin)]));
    }

    [Theory]
    [InlineData(4, 4)]
    [InlineData(5, 2)]
    public void A_program_reads_its_table_under_the_rules_of_its_run(int rules, int categories)
    {
        string[] grades = ["A", "A  ", "B", "B  "];
        var table = Table.FromColumns(
            Column.FromTexts("grade", [.. Enumerable.Range(0, 200).Select(row => grades[row % 4])]),
            Column.FromNumbers("y", [.. Enumerable.Range(0, 200).Select(static row => Math.Sqrt(row))]));

        var prepared = new PreparedTable(table, new("y") { Rules = new(rules) });

        Assert.Equal(categories, prepared.Profile.Columns[0].Distinct);
    }

    [Fact]
    public void Cached_rows_keep_their_rules_and_columns()
    {
        TableStreaming shared = Streamed with { IsShared = true, Identify = static () => "" };
        EncodedTable.Open(static () => new(TableOf(300), new("y") { Rules = new(4) }), shared);
        var cached = EncodedTable.Open(static () => throw new InvalidOperationException("the rows are cached"), shared);

        Assert.Equal(4, cached.Rules.Version);
        Assert.Equal(new() { ["y"] = "target", ["x"] = "number" }, cached.Report.Columns!.Used);
    }

    [Fact]
    [Trait("Platform", "Unix")]
    public async Task Table_is_read_once_until_it_changes_or_its_cache_file_is_damaged()
    {
        string version = "1";
        TableStreaming shared = Streamed with { IsShared = true, Identify = () => version };
        await Task.WhenAll(Enumerable.Range(0, 3).Select(_ => Task.Run(() => LoadAsync(shared))));
        Assert.Equal(1, preparations);

        string file = Assert.Single(Directory.GetFiles(folder));
        byte[] half = (await File.ReadAllBytesAsync(file, TestContext.Current.CancellationToken))[..1000];
        File.Delete(file);
        await File.WriteAllBytesAsync(file, half, TestContext.Current.CancellationToken);
        await LoadAsync(shared);
        version = "2";
        await LoadAsync(shared);
        Assert.Equal(3, preparations);
    }

    [Theory]
    [InlineData(0)]
    [InlineData(1 << 30)]
    public async Task Change_during_reading_is_refused_and_not_cached(long memory)
    {
        await Assert.ThrowsAsync<InvalidDataException>(
            () => LoadAsync(Streamed with { MemoryBytes = memory, Identify = () => $"{preparations}" }));
        Assert.Empty(Directory.GetFiles(folder));
    }

    [Fact]
    public async Task Full_cache_stops_only_a_table_that_does_not_fit_into_memory()
    {
        TableStreaming full = Streamed with { Cache = new(folder, limit: 10), IsShared = true, Identify = static () => "" };
        Assert.Contains("SKEIN_DATA_CACHE_SIZE", (await Assert.ThrowsAsync<IOException>(() => LoadAsync(full))).Message);
        using TrainingData data = await LoadAsync(full with { MemoryBytes = 1 << 30 });
        Assert.Equal(240, data.Train.Count);
    }

    private static Table TableOf(int rows)
    {
        var random = new Random(rows);
        double[] x = [.. Enumerable.Range(0, rows).Select(_ => random.NextDouble())];
        return Table.FromColumns(
            Column.FromNumbers("x", x), Column.FromNumbers("y", [.. x.Select(value => (double)random.Next((int)(5 * value)))]));
    }

    // Consecutive and scattered rows.
    private static string[] RowsOf(Dataset<(Tensor Features, Tensor Labels)> data)
    {
        using var scope = NewDisposeScope();
        (Tensor features, Tensor labels) = data.Gather([.. Enumerable.Sequence(0L, data.Count - 1, 1), 7, 3, 3, 5, 9, 10], CPU);
        return [$"{labels.dtype}", Convert.ToHexString(features.bytes), Convert.ToHexString(labels.bytes)];
    }

    private Task<TrainingData> LoadAsync(TableStreaming streaming, TableTask? task = null) => TableWorkload.Create(
        () =>
        {
            Interlocked.Increment(ref preparations);
            return new PreparedTable(TableOf(300), task ?? new("y"));
        },
        streaming).LoadAsync();
}
