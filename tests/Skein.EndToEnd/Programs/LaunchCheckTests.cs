using System.Text.Json;

namespace Skein.EndToEnd;

/// <summary>The check of <c>skein launch</c> on a real program.</summary>
[Trait("Part", "faults")]
public sealed class LaunchCheckTests : IDisposable
{
    private readonly string directory = Directory.CreateTempSubdirectory("skein-launch-check-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Fact]
    [Trait("Workers", "Cold")]
    public async Task A_right_loop_with_dropout_passes_without_output_and_without_a_file()
    {
        string worker = Path.Combine(AppContext.BaseDirectory, "Skein.TrainingWorker.dll");
        string[] saving = ["--run-dir", Path.Combine(directory, "run"), "--checkpoint-every", "5", "--resume"];

        var check = await SkeinProcess.RunAsync(
            ["launch", "-n", "2", "--check", "--json", .. saving, "--", "dotnet", worker, "loop", "run", directory]);

        Assert.True(check.ExitCode == 0, string.Join('\n', check.Errors));
        using var result = JsonDocument.Parse(Assert.Single(check.Output));
        Assert.Equal(JsonValueKind.Null, result.RootElement.GetProperty("differs").ValueKind);
        Assert.Contains("note: --check runs without --run-dir, --checkpoint-every, --resume", check.Errors);
        Assert.Empty(Directory.EnumerateFileSystemEntries(directory));
    }

    [Fact]
    [Trait("Workers", "Cold")]
    [Trait("Duration", "Long")]
    public async Task A_launch_checks_a_right_port_once_and_refuses_a_wrong_one_without_changing_a_file()
    {
        string work = Directory.CreateDirectory(Path.Combine(directory, "work", "data")).Parent!.FullName;
        // Only a system that confines the check's writes can judge a program that has both a log and large data.
        using (FileStream data = File.Create(Path.Combine(work, "data", "large.bin"))) data.SetLength(HasLandlock() ? 100 << 20 : 100);
        string history = Path.Combine(work, "history.csv");

        (int Code, string[] Errors) first = await LaunchAsync(work, "Mean");
        (int Code, string[] Errors) second = await LaunchAsync(work, "Mean");
        await File.WriteAllTextAsync(history, "earlier results", TestContext.Current.CancellationToken);
        (int Code, string[] Errors) wrong = await LaunchAsync(work, "Sum");

        Assert.Equal((0, 0, 3), (first.Code, second.Code, wrong.Code));
        Assert.Contains(first.Errors, static line => line.Contains("agree in 12 steps", StringComparison.Ordinal));
        Assert.Empty(second.Errors);
        Assert.Contains("    loss = loop.Sum(loss);", wrong.Errors);
        Assert.Equal("earlier results", await File.ReadAllTextAsync(history, TestContext.Current.CancellationToken));
    }

    [Theory]
    [Trait("Workers", "Cold")]
    [Trait("Duration", "Long")]
    [InlineData("gathered", 0)]
    [InlineData("local", 3)]
    public async Task Noise_does_not_hide_a_loss_over_the_whole_batch(string negatives, int code)
    {
        string worker = Path.Combine(AppContext.BaseDirectory, "Skein.TrainingWorker.dll");

        var check = await SkeinProcess.RunAsync(["launch", "-n", "2", "--check", "--", "dotnet", worker, "contrastive", negatives]);

        Assert.True(check.ExitCode == code, string.Join('\n', check.Errors));
    }

    [Fact]
    [Trait("Workers", "Cold")]
    [Trait("Duration", "Long")]
    public async Task A_random_partner_within_the_batch_is_not_taken_for_a_fault()
    {
        string worker = Path.Combine(AppContext.BaseDirectory, "Skein.TrainingWorker.dll");

        var check = await SkeinProcess.RunAsync(["launch", "-n", "2", "--check", "--", "dotnet", worker, "mixup"]);

        Assert.Contains(check.Output.Concat(check.Errors), static line => line.Contains("could not judge", StringComparison.Ordinal));
        Assert.Equal(1, check.ExitCode);
    }

    // The thread ends with its confinement.
    private static bool HasLandlock()
    {
        bool isConfined = false;
        var thread = new Thread(() => isConfined = Core.Platform.Linux.Landlock.TryConfineWrites([]));
        thread.Start();
        return thread.Join(SkeinProcess.Prompt) && isConfined;
    }

    private async Task<(int Code, string[] Errors)> LaunchAsync(string folder, string reduction)
    {
        string worker = Path.Combine(AppContext.BaseDirectory, "Skein.TrainingWorker.dll");
        await using var launch = SkeinProcess.StartIn(
            folder, "dotnet", [("SKEIN_CHECK", null), ("XDG_CACHE_HOME", Path.Combine(directory, "cache"))],
            SkeinProcess.Program, "launch", "-n", "2", "--", "dotnet", worker, "checked", reduction);
        return (await launch.ExitAsync(), launch.Errors);
    }
}
