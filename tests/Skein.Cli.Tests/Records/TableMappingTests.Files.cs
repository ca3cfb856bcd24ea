using Apache.Arrow.Ipc;
using Skein.Cli.Tests.Formats;
using Skein.Data;
using Skein.TestKit;
using RecordBatch = Apache.Arrow.RecordBatch;

namespace Skein.Cli.Tests;

/// <summary>Parts that cut or join files.</summary>
public sealed partial class TableMappingTests
{
    // More than a reader's batch.
    private const int CutRows = 9000;

    [Theory]
    [InlineData("cut.arrow")]
    [InlineData("cut.arrows")]
    [InlineData("cut.json")]
    [InlineData("cut.xlsx")]
    [Trait("Tier", "Full")]
    public async Task A_file_without_lines_is_cut_by_rows_and_resumed_on_more_workers(string name)
    {
        input = Path.Combine(folder, name);
        WriteCutRows(input);
        await Assert.ThrowsAsync<JobFailedException>(() => MapAsync(static row => row.Id == LateRow ? null! : [new(row.Id)]));

        MapResult result = await MapAsync(static row => [new(row.Id)], new() { Workers = 2 });

        Assert.InRange(result.ReusedRows, LateRow - (CutRows / 20), LateRow);
        Assert.Equal(Enumerable.Range(0, CutRows).Select(static id => (long)id), ReadIds());
    }

    [Theory]
    [InlineData("csv")]
    [InlineData("parquet")]
    [Trait("Tier", "Full")]
    public async Task Asynchronous_calls_overlap_across_files_and_keep_their_columns(string format)
    {
        const int Files = 100;
        for (int id = 0; id < Files; id++) WriteIds($"tiny/{id}.{format}", [id]);
        var fourth = new TaskCompletionSource(TaskCreationOptions.RunContinuationsAsynchronously);

        await new JobRunner().MapAsync<Row, Negated>($"{folder}/tiny", Output, async (row, token) =>
        {
            if (row.Id == 3) fourth.SetResult();
            await fourth.Task.WaitAsync(Ranks.Limit, token);
            return [new(-row.Id)];
        }, new() { KeepColumns = true }, Token);

        Assert.Equal(Enumerable.Range(0, Files).Select(static id => (long)id), ReadIds());
        IEnumerable<TableBatch> batches = Table.Open(Output).Read(new ColumnSpec("Minus", ColumnKind.Number));
        Assert.Equal(ReadIds().Select(static id => (double)-id), batches.SelectMany(static batch => batch[0].Numbers.ToArray()));
    }

    [Theory]
    [InlineData("oops")]
    [InlineData("1.5")]
    public async Task A_prefetched_bad_row_is_named_or_skipped(string cell)
    {
        await File.WriteAllTextAsync($"{folder}/in/a.csv", "id,note\n0,x\n", Token);
        await File.WriteAllTextAsync($"{folder}/in/b.csv", $"id,note\n{cell},x\n", Token);

        await AssertRefusedAsync("b.csv, line 2", RunAsync(new()));

        Assert.Equal(new(Rows + 1, Expected.Length, 1), await RunAsync(new() { SkipBadRows = true }));
        Assert.Equal(Expected, ReadIds());

        Task<MapResult> RunAsync(TableOptions reading) => new JobRunner().MapAsync<Row, Copy>(
            $"{folder}/in", Output, static row => Task.FromResult(Repeat(row)), new() { Reading = reading }, Token);
    }

    private static void WriteCutRows(string path)
    {
        IEnumerable<int> ids = Enumerable.Range(0, CutRows);
        switch (Path.GetExtension(path))
        {
            case ".json":
                File.WriteAllText(path, $"[{string.Join(',', ids.Select(static id => $"{{\"id\":\n{id}}}"))}]");
                break;
            case ".xlsx":
                const string Header = """<c t="inlineStr"><is><t>id</t></is></c>""";
                AwkwardTable.WriteWorkbook(path, [Header, "", .. ids.Select(static id => $"<c><v>{id}</v></c>")]);
                break;
            default:
                WriteArrow(path, ids.Chunk(700));
                break;
        }
    }

    private static void WriteArrow(string path, IEnumerable<int[]> batches)
    {
        var schema = new Apache.Arrow.Schema([new("id", Apache.Arrow.Types.Int32Type.Default, nullable: false)], null);
        using FileStream file = File.Create(path);
        using ArrowStreamWriter writer =
            Path.GetExtension(path) == ".arrow" ? new ArrowFileWriter(file, schema) : new ArrowStreamWriter(file, schema);
        foreach (int[] ids in batches)
        {
            using var batch = new RecordBatch(schema, [new Apache.Arrow.Int32Array.Builder().AppendRange(ids).Build()], ids.Length);
            writer.WriteRecordBatch(batch);
        }

        writer.WriteEnd();
    }

    private sealed record Negated(int Minus);
}
