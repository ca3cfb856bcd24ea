using Skein.Core.Numerics;
using Skein.Data.Preprocessing.Splitting;
using Skein.Data.Storage;

namespace Skein.Cli.Tests.Splitting;

/// <summary>The warning of <c>--init-from</c> about held-out text that the initial model has learned.</summary>
public sealed class RetrainedTextTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-retrained-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public void Sketches_estimate_the_shared_part_of_two_texts()
    {
        TextSketch trained = Sketch(0, 50_000);

        Assert.Equal(0.25, trained.EstimateShareOf(Sketch(45_000, 20_000))!.Value, 0.05);
        Assert.Equal(0, trained.EstimateShareOf(Sketch(50_000, 20_000)));
        Assert.Null(trained.EstimateShareOf(Sketch(0, 10)));
        Assert.Null(trained.EstimateShareOf(trained with { HasLines = false }));
        Assert.Equal(trained.Hashes, Sketch(0, 30_000).Join(Sketch(20_000, 30_000)).Hashes);

        static TextSketch Sketch(int first, int count) => TextSketch.Collect(
            Enumerable.Range(first, count).Select(static line => SplitMix64.Hash((ulong)line)), hasLines: true, ReadingGroup.Alone);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_grown_text_gets_a_warning_but_not_the_same_split_or_new_text()
    {
        var random = new Random(1);
        string[] lines = [.. Enumerable.Range(0, 60).Select(_ => random.GetString("abcdefgh", random.Next(25, 60)))];
        string initial = Path.Combine(folder, "first");

        Assert.False(await WarnsAsync("first", lines[..30], null));
        Assert.False(await WarnsAsync("same", lines[..30], initial));
        Assert.False(await WarnsAsync("new", lines[30..], initial));
        Assert.True(await WarnsAsync("grown", lines[..43], initial));
    }

    private async Task<bool> WarnsAsync(string name, string[] lines, string? initial)
    {
        var job = new JobSpec
        {
            Workload = TaskSamples.Lines(folder, "text.txt", lines),
            Task = "language-model",
            Context = 32,
            BatchSize = 2,
            MaxSteps = 1,
            InitFrom = initial,
            RunDirectory = Path.Combine(folder, name),
        };
        JobResult result = await NewTaskTests.Runner.RunAsync(job, TestContext.Current.CancellationToken);
        return result.Summary!.Notices!.Any(static notice => notice.Code == "already-trained");
    }
}
