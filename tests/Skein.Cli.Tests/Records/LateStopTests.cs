using Skein.Export;
using Skein.Jobs.Status;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>A stop while a job stores its model loses no finished model, and leaves no copy of it for long.</summary>
[Trait("Tier", "Full")]
public sealed class LateStopTests : IDisposable
{
    private const string Number = "1234567890123456789";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-late-stop-").FullName;

    private static IEnumerable<Row> Rows => Enumerable.Range(0, 100).Select(static row => new Row(row * 7919 % 101, row * 7919 % 101 * 3));

    private JobSpec Job => new() { Target = "Cost", Model = "trees", Trees = 30, RunDirectory = PathOf("run") };

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    [Trait("Duration", "Long")]
    public async Task Workers_that_have_stored_their_model_return_it_despite_the_token()
    {
        using var shutdown = new CancellationTokenSource();
        Task<TableModel> training = new JobRunner().TrainAsync(Rows, Job with { Workers = 2 }, shutdown.Token);
        await Poll.UntilAsync(() => training.IsCompleted || RunStatusIsDone());
        await shutdown.CancelAsync();

        using TableModel model = await training;

        Assert.Equal(150, model.Predict<double>(new Row(50, 0)), tolerance: 25);

        bool RunStatusIsDone() => new StatusStore(new(PathOf("run"), "", null, null)).Read()?.State == RunStanding.Done;
    }

    [Fact]
    public async Task The_next_job_and_export_delete_what_a_killed_process_was_writing_and_nothing_else()
    {
        (await new JobRunner().TrainAsync(Rows, Job)).Dispose();
        string[] abandoned =
        [
            $"run/model.{Number}.tmp/trees.txt", $"run/model.{Number}.old/trees.txt", $"run/summary.json.{Number}.tmp",
            $"run/checkpoints/step-00000005/index.json.{Number}.tmp", $"cost.onnx.{Number}.tmp",
        ];
        string[] foreign =
        [
            "run/notes.20270104.tmp", "run/model.1.old/trees.txt", $"run/model.{Number[1..]}.old/my-notes.txt",
            $"run/mine/data.{Number}.tmp", $"other.onnx.{Number}.tmp",
        ];
        foreach (string name in abandoned.Concat(foreign)) WriteLongAgo(PathOf(name));
        string inProgress = PathOf($"cost.onnx.{Number[1..]}.tmp");
        await File.WriteAllTextAsync(inProgress, "");

        using TableModel model = await new JobRunner().TrainAsync(Rows, Job);
        await ModelExporter.ExportAsync(model.Path, PathOf("cost.onnx"));

        Assert.DoesNotContain(abandoned, name => File.Exists(PathOf(name)));
        Assert.All(foreign.Select(PathOf).Append(inProgress), static path => Assert.True(File.Exists(path), path));
    }

    private static void WriteLongAgo(string path)
    {
        DateTime longAgo = DateTime.UtcNow.AddDays(-7);
        DirectoryInfo parent = Directory.CreateDirectory(Path.GetDirectoryName(path)!);
        File.WriteAllText(path, "");
        File.SetLastWriteTimeUtc(path, longAgo);
        parent.LastWriteTimeUtc = longAgo;
    }

    private string PathOf(string name) => Path.Combine(folder, name);

    private sealed record Row(double Amount, double Cost);
}
