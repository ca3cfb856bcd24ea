using System.Text.Json;

namespace Skein.EndToEnd;

/// <summary><c>skein launch --check</c> on a real program.</summary>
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
}
