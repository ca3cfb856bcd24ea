using System.Security.Cryptography;
using System.Text.Json;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Workloads;

namespace Skein.EndToEnd;

/// <summary>Job files, custom workloads and refusals, over real processes.</summary>
[Trait("Workers", "Cold")]
public sealed class JobTests : IDisposable
{
    private static readonly string[] Rings = ["--workloads", Path.Combine(AppContext.BaseDirectory, "OwnWorkload.dll")];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-job-").FullName;

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_custom_workload_is_reproduced_by_its_job_file_and_by_replay()
    {
        JsonElement first = await SucceedAsync(
            ["train", "rings", .. Rings, "--elastic", "1:2", "--strategy", "sharded", "--max-steps", "5", "--seed", "3", "--run-dir", Run]);
        JsonElement again = await SucceedAsync(
            ["train", "--config", Path.Combine(Run, "job.json"), .. Rings, "--run-dir", Path.Combine(folder, "again")]);
        Assert.Equal(first.Checksum(), again.Checksum());

        // As a run directory of an older release.
        File.Delete(Path.Combine(Run, "job.json"));
        Assert.Equal(first.Checksum(), (await SucceedAsync(["replay", Run, .. Rings])).Checksum());
        using var model = TrainedModel.Load(first.GetProperty("model_directory").GetString()!, OwnWorkload.Rings.Workload);
        Assert.Equal(first.Checksum(), ParameterChecksum.Of(model.Module));
    }

    [Theory]
    [InlineData(1)]
    [InlineData(2)]
    [Trait("Duration", "Long")]
    public async Task A_job_that_its_workers_refuse_changes_no_file(int workers)
    {
        string[] saving = ["--max-steps", "4", "--checkpoint-every", "2", "--run-dir", Run];
        await SucceedAsync(["train", "digits", "--workers", $"{workers + 1}", .. saving]);
        string[] before = Snapshot();
        string[][] refused =
        [
            ["hospitals", "--resume", .. saving],
            ["hospitals", "--resume-from", Run, "--run-dir", Path.Combine(folder, "new", "run")],
            ["digits", "--checkpoint-dir", Path.Combine(Run, "checkpoints"), .. saving],
        ];
        foreach (string[] arguments in refused)
        {
            (int code, _, _) = await SkeinProcess.RunAsync(["train", .. arguments, "--workers", $"{workers}"]);
            Assert.InRange(code, 1, 2);
            Assert.Equal(before, Snapshot());
        }

        await SkeinProcess.RunAsync(
            "launch", "-n", $"{workers}", "--run-dir", Run, "--", "dotnet", SkeinProcess.Program, "train", "hospitals", "--resume");
        Assert.Equal(before, Snapshot());
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true, Traits = ["Duration", "Long"])]
    public async Task A_refused_job_changes_no_file_under_a_scheduler_or_on_several_nodes(bool launches)
    {
        int[] codes = await RunRanksAsync(launches, "digits", "--max-steps", "2", "--checkpoint-every", "2");
        Assert.Equal([0, 0], codes);
        string[] before = Snapshot();
        Assert.Equal(2, before.Count(static entry => entry.EndsWith(".recorder", StringComparison.Ordinal)));

        Assert.All(await RunRanksAsync(launches, "hospitals", "--resume"), static code => Assert.InRange(code, 1, 2));
        Assert.Equal(before, Snapshot());
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Ranks_that_divide_a_table_fit_the_preprocessing_of_one_process()
    {
        string table = Path.Combine(folder, "table.csv");
        await File.WriteAllLinesAsync(
            table, Enumerable.Range(0, 200).Select(static row => $"{row % 17},c{row % 5},{row * 7 % 31},{row % 3}").Prepend("a,b,c,y"),
            TestContext.Current.CancellationToken);

        int[] codes = await RunRanksAsync(launches: false, table, "--target", "y", "--max-steps", "2");

        Assert.Equal([0, 0], codes);
        var alone = new PreparedTable(Table.Open(table), new TableTask("y")).Preprocessor.ToJson();
        Assert.Equal(alone["columns"]!.ToJsonString(), ModelFolder.Describe(Run).Preprocessing!["columns"]!.ToJsonString());
    }

    [Fact]
    public async Task A_text_that_is_not_Unicode_is_bad_input()
    {
        string text = Path.Combine(folder, "text.txt");
        await File.WriteAllBytesAsync(text, [(byte)'a', 0xE9, (byte)'b'], TestContext.Current.CancellationToken);
        (int code, _, string[] errors) = await SkeinProcess.RunAsync("train", text, "--task", "language-model", "--run-dir", Run);
        Assert.Equal(2, code);
        Assert.Contains("line 1", errors[^1], StringComparison.Ordinal);
        Assert.False(Directory.Exists(Run));
    }

    private static async Task<JsonElement> SucceedAsync(string[] arguments)
    {
        (int code, string[] output, string[] errors) = await SkeinProcess.RunAsync([.. arguments, "--json"]);
        Assert.True(code == 0, string.Join('\n', errors));
        return TrainingResult.Parse(output[^1]);
    }

    /// <summary>Runs two ranks, each under its own launcher or else as a scheduler starts it.</summary>
    private async Task<int[]> RunRanksAsync(bool launches, params string[] job)
    {
        int port = LoopbackPorts.Free();
        await using SkeinProcess first = Start(0), second = Start(1);
        return [await first.ExitAsync(), await second.ExitAsync()];

        SkeinProcess Start(int rank) => launches
            ? SkeinProcess.Start(
                [("SKEIN_JOB_SECRET", SkeinProcess.Secret(1))],
                [
                    "launch", "-n", "1", "--nodes", "2", "--node-rank", $"{rank}", "--rendezvous", $"127.0.0.1:{port}", "--run-dir",
                    Run, "--", "dotnet", SkeinProcess.Program, "train", .. job,
                ])
            : SkeinProcess.Start(
                [
                    ("SKEIN_JOB_SECRET", SkeinProcess.Secret(1)), ("RANK", $"{rank}"), ("WORLD_SIZE", "2"),
                    ("MASTER_ADDR", "127.0.0.1"), ("MASTER_PORT", $"{port}"),
                ],
                ["train", .. job, "--run-dir", Run]);
    }

    private string[] Snapshot() =>
    [
        .. Directory.GetFileSystemEntries(folder, "*", SearchOption.AllDirectories).Order(StringComparer.Ordinal)
            .Select(static path =>
                File.Exists(path) ? $"{Convert.ToHexString(SHA256.HashData(File.ReadAllBytes(path)))[..8]} {path}" : path),
    ];
}
