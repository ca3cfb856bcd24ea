using System.Text.Json;

namespace Skein.EndToEnd.Platforms;

/// <summary>The commands that use NCCL, with a process for each GPU. Only <c>./test gpu</c> runs this class.</summary>
[Trait("Device", "Gpu")]
[Trait("Platform", "Linux")]
[Trait("Workers", "Cold")]
public sealed class NcclCommandTests : IDisposable
{
    private readonly string folder;

    public NcclCommandTests()
    {
        Assert.SkipUnless(Environment.GetEnvironmentVariable("SKEIN_TEST_DEVICE") == "cuda", "./test gpu runs this class");
        folder = Directory.CreateTempSubdirectory("skein-nccl-").FullName;
    }

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Smoke", "Gpu")]
    public async Task Default_backend_has_the_loss_of_host_staging_and_keeps_gradients_off_the_transport()
    {
        JsonElement host = await TrainAsync("host", "--backend", "host"), nccl = await TrainAsync("nccl");
        Assert.Equal(host.GetProperty("test_loss").GetDouble(), nccl.GetProperty("test_loss").GetDouble(), 1e-4);
        Assert.Equal("cuda", host.GetProperty("device").GetString());
        string name = Assert.IsType<string>(host.GetProperty("device_name").GetString());
        Assert.Contains($"on 2 workers, using cuda ({name}).", Jobs.TrainSummary.Read(Path.Combine(folder, "host"))!.ForPeople());
        Assert.InRange(nccl.GetProperty("bytes_sent_per_worker").GetDouble(), 1, host.GetProperty("bytes_sent_per_worker").GetDouble() / 5);

        Task<JsonElement> TrainAsync(string run, params string[] options) =>
            JsonAsync(["train", "digits", "--max-steps", "20", "--run-dir", Path.Combine(folder, run), .. options]);
    }

    // It kills and freezes real processes, and restarts one in an elastic job.
    [Fact]
    public async Task Doctor_passes_every_check_of_the_gpus()
    {
        string[] expected =
        [
            "gpu-devices", "gpu-training", "gpu-memory", "gpu-adam", "gpu-attention", "gpu-autocast", "gpu-conv", "nccl", "nccl-training",
            "nccl-repeat", "nccl-streams", "nccl-memory", "nccl-kill", "nccl-freeze", "nccl-elastic", "gpu-speed",
        ];
        JsonElement[] checks = [.. (await JsonAsync("doctor")).GetProperty("checks").EnumerateArray().TakeLast(expected.Length)];
        Assert.Equal(expected, checks.Select(static check => $"{check.GetProperty("name")}"));
        Assert.All(checks, static check => Assert.Equal("ok", check.GetProperty("status").GetString()));
        Assert.All(checks[12..14], static check => Assert.Contains("rank 1", check.GetProperty("detail").GetString()));
    }

    private static async Task<JsonElement> JsonAsync(params string[] command)
    {
        await using var process = SkeinProcess.Start(
            [("SKEIN_TIMEOUT_SECONDS", null)], [.. command, "--device", "cuda", "--workers", "2", "--json"]);
        await process.ExitAsync(TimeSpan.FromMinutes(10));
        return await TrainingResult.OfAsync(process);
    }
}
