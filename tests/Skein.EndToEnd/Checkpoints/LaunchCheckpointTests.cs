using Skein.TestKit;

namespace Skein.EndToEnd;

/// <summary>The checkpoint options of <c>skein launch</c>, with a program that has no code for them.</summary>
[Trait("Part", "faults")]
public sealed class LaunchCheckpointTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-launch-checkpoints-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("trainers", SkeinProcess.Interrupt, 130)]
    [InlineData("elastic", SkeinProcess.Terminate, 75, Traits = ["Duration", "Long"])]
    public async Task A_stopped_program_saves_and_resumes_to_the_same_bits(string kind, int signal, int exitCode)
    {
        string[] saving = ["--run-dir", directory, "--checkpoint-every", "50", "--keep", "2"];
        await using (SkeinProcess job = SkeinProcess.Start(Launch(kind, saving, "wait")))
        {
            await job.WaitForLinesAsync(2, static line => line.Contains("waiting", StringComparison.Ordinal));
            job.Signal(signal);
            Assert.Equal(exitCode, await job.ExitAsync());
            Assert.Single(job.Errors, static line => line.Contains("is saved: continue with --resume", StringComparison.Ordinal));
            MessageAssert.Names("Continue with: …launch …--keep 2 --resume -- ", job.Errors[^1]);
            Assert.DoesNotContain(job.Errors.Concat(job.Output), static line => line.Contains("Exception", StringComparison.Ordinal));
        }

        Assert.Equal(2, (await SkeinProcess.RunAsync(Launch(kind, saving, "run"))).ExitCode);
        var resumed = await SkeinProcess.RunAsync(Launch(kind, [.. saving, "--resume"], "run"));
        var whole = await SkeinProcess.RunAsync(Launch(kind, [], "run"));
        Assert.Equal((0, 0), (resumed.ExitCode, whole.ExitCode));
        Assert.Equal(
            kind == "elastic" ? 1 : 2, resumed.Errors.Count(static line => line.Contains("resumed from", StringComparison.Ordinal)));
        Assert.DoesNotContain(resumed.Errors, static line => line.Contains("no effect", StringComparison.Ordinal));
        Assert.Equal(Result(whole.Output), Result(resumed.Output));
    }

    [Fact]
    [Trait("Platform", "Unix")]
    public async Task A_program_that_never_saves_gets_a_warning()
    {
        var (code, _, errors) =
            await SkeinProcess.RunAsync("launch", "-n", "1", "--run-dir", directory, "--checkpoint-every", "5", "--", "true");
        Assert.Equal(0, code);
        Assert.Contains("--checkpoint-every had no effect", Assert.Single(errors), StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("--resume")]
    [InlineData("--checkpoint-dir", "gs://bucket/prefix")]
    [InlineData("--checkpoint-dir", "unused", "--checkpoint-every", "0")]
    [Trait("Platform", "Unix")]
    public async Task Unusable_options_are_refused(params string[] options) =>
        Assert.Equal(2, (await SkeinProcess.RunAsync(["launch", "-n", "1", .. options, "--", "true"])).ExitCode);

    private static string[] Launch(string kind, string[] options, string mode) =>
    [
        "launch", "-n", "2", .. kind == "elastic" ? ["--elastic", "2:2"] : (string[])[], .. options, "--", "dotnet",
        Path.Combine(AppContext.BaseDirectory, "Skein.TrainingWorker.dll"), "plain", kind, mode,
    ];

    private static string Result(string[] output) =>
        Assert.Single(output.SelectMany(static line => line.Split("result ").Skip(1)).Distinct());
}
