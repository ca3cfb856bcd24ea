namespace Skein.Cli.Tests.Faults;

/// <summary>Jobs that are stopped during their folds, or in the middle of a step.</summary>
[Trait("Tier", "Full")]
public sealed class InterruptedWorkTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-interrupted-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Finished_folds_are_not_trained_again()
    {
        JobSpec job = CreateJob("trees") with { Folds = 3, Trees = 5 };
        using var stop = new CancellationTokenSource();
        await new JobRunner { Logger = new LineWatch("fold 1 of", stop.Cancel) }.RunAsync(job, stop.Token);

        int trained = 0;
        JobResult resumed = await new JobRunner { Logger = new LineWatch("fold ", () => trained++) }.RunAsync(job with { Resume = true });

        Assert.Equal(2, trained);
        Assert.Equal((await RunUndisturbedAsync(job)).TestMetrics, resumed.Summary!.TestMetrics);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_cancelled_candidate_does_not_count_as_a_step()
    {
        JobSpec job = CreateJob("auto");
        using var stop = new CancellationTokenSource();
        // The delay aims at the last candidate's fit. Wherever it hits, the result must be the same.
        var watch = new LineWatch("candidate 3/", () => stop.CancelAfter(TimeSpan.FromMilliseconds(50)));
        await new JobRunner { Logger = watch, Verbose = true }.RunAsync(job, stop.Token);

        TrainSummary resumed = (await new JobRunner().RunAsync(job with { Resume = true })).Summary!;

        TrainSummary expected = await RunUndisturbedAsync(job);
        Assert.Equal((expected.Steps, expected.ParameterChecksum), (resumed.Steps, resumed.ParameterChecksum));
    }

    private JobSpec CreateJob(string model) =>
        new() { Workload = TaskSamples.NoisyTable(folder), Target = "label", Model = model, RunDirectory = Path.Combine(folder, "run") };

    private async Task<TrainSummary> RunUndisturbedAsync(JobSpec job) =>
        (await new JobRunner().RunAsync(job with { RunDirectory = Path.Combine(folder, "undisturbed") })).Summary!;
}
