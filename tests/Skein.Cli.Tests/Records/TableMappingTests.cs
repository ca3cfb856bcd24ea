using System.Net;
using Skein.Collectives;
using Skein.Collectives.Rendezvous;
using Skein.Collectives.Stores;
using Skein.Data;
using Skein.Data.Tables.Writing;
using Skein.TestKit;

namespace Skein.Cli.Tests;

public sealed partial class TableMappingTests : IDisposable
{
    private const int Rows = 6000, LateRow = 5900;

    private static readonly long[] Expected = [.. Enumerable.Range(0, Rows).SelectMany(static id => Enumerable.Repeat((long)id, id % 3))];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-map-").FullName;
    private string input;

    public TableMappingTests() => input = WriteInput("in/rows.csv", 0, Rows);

    private static MapOptions Incremental => new() { Incremental = true };

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    private string Output => Path.Combine(folder, "out");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("one.csv")]
    [InlineData("one.jsonl")]
    [InlineData("one.parquet")]
    [InlineData("one.csv.gz")]
    [Trait("Tier", "Full")]
    public async Task One_file_gives_the_same_records_on_any_workers(string name)
    {
        input = WriteInput(name, 0, Rows);

        Assert.Equal(new(Rows, Expected.Length, 0), await MapAsync(Repeat));
        Assert.Equal(Expected, ReadIds());
        Assert.Equal(25, Directory.GetFiles(Output).Length);

        Directory.Delete(Output, recursive: true);
        await OnRanksAsync(3, async options => Assert.Equal(Rows, (await MapAsync(Repeat, options with { Workers = 2 })).Rows));
        Assert.Equal(Expected, ReadIds());
    }

    [Fact]
    public async Task Many_files_keep_their_order_and_their_partition_columns()
    {
        for (int file = 0; file < 12; file++) WriteInput($"many/shop={file}/rows.parquet", file * 10, 10);

        await new JobRunner().MapAsync<Sale, Copy>(
            Path.Combine(folder, "many"), Output, static sale => [new((sale.Shop * 1000) + sale.Id)], new() { Workers = 3 }, Token);

        Assert.Equal(Enumerable.Range(0, 120).Select(static id => (id / 10 * 1000L) + id), ReadIds());
    }

    [Theory]
    [InlineData(0)]
    [InlineData(10_000)]
    public async Task Parts_may_be_empty_and_a_row_may_have_many_records(int count)
    {
        await MapAsync(row => Enumerable.Range(0, row.Id == LateRow ? count : 0).Select(static id => new Copy(id)));

        Assert.Equal(Enumerable.Range(0, count).Select(static id => (long)id), ReadIds());
    }

    [Fact]
    public async Task Every_rank_names_the_row_of_an_exception() => await OnRanksAsync(2, async options =>
    {
        JobFailedException error = await Assert.ThrowsAsync<JobFailedException>(() => MapAsync(FailLate, options));

        // Each row takes two lines.
        MessageAssert.Names($"rows.csv, line {2 + (2 * LateRow)}:…TaskCanceledException…no rate", error.Message);
        Assert.Equal(!error.Message.StartsWith("on rank", StringComparison.Ordinal), error.InnerException is TaskCanceledException);
    });

    [Fact]
    public async Task Unfinished_output_is_refused_until_other_workers_have_mapped_the_missing_part()
    {
        await Assert.ThrowsAsync<JobFailedException>(() => MapAsync(FailLate));
        foreach (string path in (string[])[Output, $"{Output}/*.parquet", $"{Output}/part-0000?-*", $"{folder}/o*/**"])
        {
            MessageAssert.Names("unfinished", Assert.Throws<InvalidDataException>(() => Table.Open(path)).Message);
        }

        // A copy with the same content is the same input.
        input = WriteInput("copy/rows.csv", 0, Rows);
        await OnRanksAsync(2, options => MapAsync(static row => row.Id < Rows / 2 ? null! : Repeat(row), options));

        Assert.Equal(Expected, ReadIds());
        Assert.Equal(new(Rows, Expected.Length, 0), await MapAsync(static _ => null!, Incremental));
    }

    [Theory]
    [InlineData(1)]
    [InlineData(2)]
    public async Task A_finished_map_is_computed_again(int ranks)
    {
        input = WriteInput("in/rows.csv", 0, 30);

        foreach (int rate in (int[])[2, 3])
        {
            if (ranks == 1) await ConvertAsync(new());
            else await OnRanksAsync(ranks, ConvertAsync);
            Assert.Equal(Enumerable.Range(0, 30).Select(id => (long)id * rate), ReadIds());

            async Task ConvertAsync(MapOptions options) =>
                Assert.Equal(0, (await MapAsync(row => [new(row.Id * rate)], options)).ReusedRows);
        }
    }

    [Fact]
    public async Task A_restarted_rank_passes_only_a_map_that_its_own_job_has_finished()
    {
        input = WriteInput("in/rows.csv", 0, 30);

        foreach ((string job, int rate, int stored) in ((string, int, int)[])[("monday", 2, 2), ("monday", 3, 2), ("tuesday", 4, 4)])
        {
            await OnRanksAsync(1, options => MapAsync(
                row => [new(row.Id * rate)], options with { Place = options.Place! with { JobId = job, Restarts = 1 } }));
            Assert.Equal(Enumerable.Range(0, 30).Select(id => (long)id * stored), ReadIds());
        }
    }

    [Fact]
    public async Task A_truncated_part_is_mapped_again()
    {
        await MapAsync(Repeat);
        await File.WriteAllTextAsync(Directory.GetFiles(Output)[0], "PAR1", Token);

        await MapAsync(Repeat, Incremental);

        Assert.Equal(Expected, ReadIds());
    }

    [Fact]
    public async Task A_changed_job_is_refused_and_changes_no_file()
    {
        await Assert.ThrowsAsync<JobFailedException>(() => MapAsync(FailLate));
        string[] before = Snapshot();

        await AssertRefusedAsync("Int64 Id…Int32 Shop", new JobRunner().MapAsync<Row, Sale>(input, Output, static _ => [], null, Token));
        input = WriteInput("other.csv", Rows, Rows);
        await AssertRefusedAsync("another table…rows.csv", MapAsync(Repeat));

        Assert.Equal(before, Snapshot());
    }

    [Fact]
    public async Task Parts_of_another_build_are_kept_only_on_request()
    {
        await Assert.ThrowsAsync<JobFailedException>(() => MapAsync(FailLate));
        // Invoke is a method of another assembly.
        Func<Row, IEnumerable<Copy>> rebuilt = new Func<Row, IEnumerable<Copy>>(Repeat).Invoke;

        await AssertRefusedAsync("AllowChangedProgram", MapAsync(rebuilt));
        await MapAsync(rebuilt, new() { AllowChangedProgram = true });

        Assert.Equal(Expected, ReadIds());
    }

    [Fact]
    public Task Input_that_changes_during_the_map_is_refused() => AssertRefusedAsync("rows.csv has changed", MapAsync(row =>
    {
        if (row.Id == LateRow) File.SetLastWriteTimeUtc(input, DateTime.UnixEpoch);
        return [];
    }));

    [Theory]
    [InlineData("in", "in/features", "part of the input")]
    [InlineData("in/**", "in/a/b", "part of the input")]
    [InlineData("in/rows.csv", "in", "holds rows.csv")]
    [InlineData("in/*.csv", "in/rows.csv", "is a file")]
    [InlineData("absent.csv", "out", "absent.csv")]
    public async Task Unsuitable_paths_are_refused(string from, string to, string message)
    {
        await AssertRefusedAsync(message, new JobRunner().MapAsync<Row, Copy>($"{folder}/{from}", $"{folder}/{to}", Repeat, null, Token));

        Assert.Equal(2, Directory.GetFileSystemEntries(folder, "*", SearchOption.AllDirectories).Length);
    }

    [Fact]
    public async Task A_second_program_is_refused_while_the_first_writes()
    {
        var started = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);
        using var refused = new ManualResetEventSlim();
        Task first = MapAsync(row =>
        {
            started.TrySetResult();
            Assert.True(refused.Wait(Ranks.Limit, Token));
            return Repeat(row);
        });
        await started.Task.WaitAsync(Ranks.Limit, Token);

        await AssertRefusedAsync("another program", MapAsync(Repeat));
        refused.Set();
        await first;

        Assert.Equal(Expected, ReadIds());
    }

    [Fact]
    public async Task Cancelling_one_rank_stops_all()
    {
        await OnRanksAsync(2, async options =>
        {
            using var cancellation = new CancellationTokenSource();
            await Assert.ThrowsAnyAsync<OperationCanceledException>(
                () => new JobRunner().MapAsync<Row, Copy>(input, Output, Endless, options, cancellation.Token));

            IEnumerable<Copy> Endless(Row row)
            {
                if (options.Place!.Rank == 1) cancellation.Cancel();
                while (true) yield return new(0);
            }
        });

        await MapAsync(Repeat);
        Assert.Equal(Expected, ReadIds());
    }

    private static IEnumerable<Copy> Repeat(Row row) => Enumerable.Repeat(new Copy(row.Id), row.Id % 3);

    private static IEnumerable<Copy> FailLate(Row row)
    {
        foreach (Copy copy in Repeat(row)) yield return copy;
        if (row.Id == LateRow) throw new TaskCanceledException("no rate");
    }

    private static async Task AssertRefusedAsync(string message, Task map) =>
        MessageAssert.Names(message, (await Assert.ThrowsAsync<UsageException>(() => map)).Message);

    [Fact]
    public async Task Ranks_without_a_file_learn_the_types_of_kept_columns()
    {
        string typed = Path.Combine(folder, "typed.parquet");
        Column[] columns = [Column.FromIntegers("Id", [1, 2, 3]), Column.FromIntegers("Shop", [7, 8, 9])];
        TableWriter.Write(typed, [new("Id", ColumnKind.WholeNumber), new("Shop", ColumnKind.WholeNumber)], [columns]);

        await OnRanksAsync(2, options => new JobRunner().MapAsync<Row, Copy>(
            typed, Output, static row => [new(row.Id)], options with { KeepColumns = true }, Token));

        IEnumerable<TableBatch> batches = Table.Open(Output).Read(new ColumnSpec("Shop", ColumnKind.Number));
        Assert.Equal([7.0, 8, 9], batches.SelectMany(static batch => batch[0].Numbers.ToArray()));
    }

    private static async Task OnRanksAsync(int count, Func<MapOptions, Task> run)
    {
        JobSecret secret = JobSecret.Generate();
        await using TcpStoreServer store = TcpStoreServer.Start(new IPEndPoint(IPAddress.Loopback, 0), secret);
        var job = new ProcessGroupOptions
        {
            WorldSize = count,
            Transport = TransportKind.Tcp,
            Secret = secret,
            StoreHostedByLauncher = true,
            MasterPort = store.Endpoint.Port,
        };
        IEnumerable<Task> ranks = Enumerable.Range(0, count).Select(rank => run(new() { Place = job with { Rank = rank } }));
        await Task.WhenAll(ranks).WaitAsync(Ranks.Limit, Token);
    }

    private Task<MapResult> MapAsync(Func<Row, IEnumerable<Copy>> function, MapOptions? options = null) =>
        new JobRunner().MapAsync(input, Output, function, options, Token);

    private string WriteInput(string name, int first, int count)
    {
        var random = new Random(0);
        long?[] ids = [.. Enumerable.Range(first, count).Select(static id => (long?)id)];
        string[] notes = Array.ConvertAll(ids, _ => $"x{random.GetHexString(30)}\nx{random.GetHexString(30)}");
        string path = Path.Combine(folder, name);
        Column[] columns = [Column.FromIntegers("id", ids), Column.FromTexts("note", notes)];
        TableWriter.Write(path, [new("id", ColumnKind.WholeNumber), new("note", ColumnKind.Text)], [columns]);
        return path;
    }

    private long[] ReadIds() => [.. Table.Open(Output).Read(new ColumnSpec("Id", ColumnKind.WholeNumber))
        .SelectMany(static batch => batch[0].Integers.ToArray().Cast<long>())];

    private string[] Snapshot() => [.. Directory.GetFiles(Output, "*", SearchOption.AllDirectories).Order(StringComparer.Ordinal)
        .Select(static file => $"{file} {Convert.ToBase64String(File.ReadAllBytes(file))}")];

    private sealed record Row(int Id);

    private sealed record Sale(int Id, int Shop);

    private sealed record Copy(long Id);
}
