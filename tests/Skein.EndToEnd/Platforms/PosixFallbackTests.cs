using Skein.TestKit;

namespace Skein.EndToEnd.Platforms;

/// <summary>The implementations that macOS takes, on Linux.</summary>
[Trait("Platform", "Linux")]
[Trait("Workers", "Cold")]
public sealed class PosixFallbackTests : IDisposable
{
    private const int User1 = 10;
    private static readonly (string, string?)[] Portable = [("SKEIN_PORTABLE", "1")];

    private readonly string run = Directory.CreateTempSubdirectory("skein-posix-").FullName;

    public void Dispose() => Directory.Delete(run, recursive: true);

    [Fact]
    public async Task Portable_unit_tests_pass()
    {
        string tests = Repository.PathOf("artifacts/bin/Skein.Collectives.Tests/release/Skein.Collectives.Tests.dll");
        await using var process = SkeinProcess.StartIn(run, "dotnet", Portable, tests, "--filter-trait", "Kind=System", "--no-ansi");

        Assert.True(await process.ExitAsync() == 0, string.Join('\n', process.Output));
    }

    [Fact]
    public async Task A_missing_temporary_folder_is_named_in_one_line()
    {
        await using var job = SkeinProcess.Start([.. Portable, ("TMPDIR", $"{run}/missing")], "train", "digits", "--run-dir", run);

        Assert.Equal(1, await job.ExitAsync());
        MessageAssert.Names($"{run}/missing…TMPDIR", Assert.Single(job.Errors));
    }

    [Fact]
    public async Task Workers_share_a_temporary_file_and_save_on_signals()
    {
        await using var job = SkeinProcess.Start(Portable, "train", "digits", "--epochs", "100000", "--workers", "2", "--run-dir", run);
        await TrainingResult.FirstStepAsync(run);
        Assert.Matches(@"/skein-[0-9a-f]{32} \(deleted\)", await File.ReadAllTextAsync($"/proc/{job.Worker(1)}/maps"));

        job.Signal(User1);
        using var limit = new CancellationTokenSource(TimeSpan.FromSeconds(120));
        while (!File.Exists($"{run}/checkpoints/latest")) await Task.Delay(20, limit.Token);
        job.Signal(SkeinProcess.Terminate);

        Assert.Equal(75, await job.ExitAsync());
        Assert.Empty(job.Descendants);
    }
}
