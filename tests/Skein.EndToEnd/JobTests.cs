using System.Security.Cryptography;
using System.Text.Json;
using Skein.Training;
using Skein.Workloads;

namespace Skein.EndToEnd;

/// <summary>Job files, custom workloads and refusals, over real processes.</summary>
public sealed class JobTests : IDisposable
{
    private static readonly string[] Rings = ["--workloads", Path.Combine(AppContext.BaseDirectory, "OwnWorkload.dll")];

    private readonly string folder = Directory.CreateTempSubdirectory("skein-job-").FullName;

    private string Run => Path.Combine(folder, "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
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

    private static async Task<JsonElement> SucceedAsync(string[] arguments)
    {
        (int code, string[] output, string[] errors) = await SkeinProcess.RunAsync([.. arguments, "--json"]);
        Assert.True(code == 0, string.Join('\n', errors));
        return TrainingResult.Parse(output[^1]);
    }

    private string[] Snapshot() =>
    [
        .. Directory.GetFileSystemEntries(folder, "*", SearchOption.AllDirectories).Order(StringComparer.Ordinal)
            .Select(static path =>
                File.Exists(path) ? $"{Convert.ToHexString(SHA256.HashData(File.ReadAllBytes(path)))[..8]} {path}" : path),
    ];
}
